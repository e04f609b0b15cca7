//! Reads of guilds with their roles, channels, members and bans. `hk` is the shard-key hash.

use std::collections::{BTreeMap, HashMap};

use seawall_store::{Position, ReadError, Row, Sql};

use super::rows::{id, json, narrow_int, opt_id, opt_text};
use super::{Storage, StorageError, hk_guild, read_shard, rows};
use crate::id::Id;
use crate::model::{Ban, Channel, Guild, Member, Overwrite, Role};
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Rows per read, or fewer if they are large: a member with 250 roles takes 6 KB, a channel with 500
/// overwrites 60 KB.
const PAGE_ROWS: usize = 2000;

const GUILD: Sql = Sql {
    name: "a guild",
    text: "SELECT id, name, icon, owner_id, description, system_channel_id FROM chat_guilds
           WHERE hk = $1 AND id = $2",
};
const ROLES: Sql = Sql {
    name: "the roles of a guild",
    text: "SELECT id, name, color, hoist, position, permissions, mentionable FROM chat_roles
           WHERE hk = $1 AND guild_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const CHANNELS: Sql = Sql {
    name: "the channels of a guild",
    text:
        "SELECT c.id, c.kind, c.name, c.topic, c.position, c.parent_id, c.nsfw, c.slow_seconds, c.overwrites,
               (SELECT m.id FROM chat_messages AS m WHERE m.hk = c.hk AND m.channel_id = c.id
                ORDER BY m.id DESC LIMIT 1),
               (SELECT s.last_id FROM chat_segments AS s WHERE s.hk = c.hk AND s.channel_id = c.id
                ORDER BY s.first_id DESC LIMIT 1)
           FROM chat_channels AS c WHERE c.hk = $1 AND c.guild_id = $2 AND c.id > $3 ORDER BY c.id LIMIT $4",
};
const MEMBERS: Sql = Sql {
    name: "the members of a guild",
    text: "SELECT m.profile, m.nick, m.roles, m.joined_at, m.flags, t.ends_at FROM chat_members AS m
           LEFT JOIN chat_timeouts AS t ON t.hk = m.hk AND t.guild_id = m.guild_id AND t.user_id = m.user_id
           WHERE m.hk = $1 AND m.guild_id = $2 AND m.user_id > $3 ORDER BY m.user_id LIMIT $4",
};
const MEMBER: Sql = Sql {
    name: "whether a user is a member",
    text: "SELECT user_id FROM chat_members WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};
const TIMEOUT: Sql = Sql {
    name: "a user's timeout",
    text: "SELECT ends_at FROM chat_timeouts WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};
const CHANNEL_IDS: Sql = Sql {
    name: "the ids of a guild's channels and threads",
    text: "SELECT id FROM chat_channels WHERE hk = $1 AND guild_id = $2 AND id > $3
           UNION ALL SELECT id FROM chat_threads WHERE hk = $1 AND guild_id = $2 AND id > $3
           ORDER BY id LIMIT $4",
};
const GUILD_IDS: Sql = Sql {
    name: "the guilds of a shard",
    text: "SELECT hk, id FROM chat_guilds WHERE hk > $1 OR (hk = $1 AND id > $2) ORDER BY hk, id LIMIT $3",
};
const BANS: Sql = Sql {
    name: "the bans of a guild",
    text: "SELECT profile, reason FROM chat_bans WHERE hk = $1 AND guild_id = $2 AND user_id > $3
           ORDER BY user_id LIMIT $4",
};
const BAN: Sql = Sql {
    name: "whether a user is banned",
    text: "SELECT user_id FROM chat_bans WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};

impl Storage {
    /// Loads a whole guild, and a position up to which it contains every commit. It may also contain parts of
    /// later commits; applying the events after that position makes it consistent.
    pub async fn guild(&self, guild: Id) -> Result<Option<(GuildState, Position)>, StorageError> {
        let hk = hk_guild(guild);
        let channels =
            || self.read_all_pages(&CHANNELS, hk, guild, move |row| parse_channel(row, guild), |c| c.id);
        let (mut state, at, channels) = if let Some((state, at)) = self.shared_guild(guild).await? {
            (state, at, channels().await?)
        } else {
            // Read first, so that its position is the oldest of all.
            let settings = self.read(&GUILD, hk, vec![guild.into()]).await?;
            let Some(row) = settings.rows.first() else { return Ok(None) };
            let state = Box::pin(self.guild_without_channels(parse_guild(row)?, settings.at));
            let (state, channels) = tokio::try_join!(state, channels())?;
            (state, settings.at, channels)
        };

        state.channels = channels.into_iter().map(|c| (c.id, c)).collect();
        state.threads = self.threads(&state).await?;
        drop_deleted_roles(&mut state);
        Ok(Some((state, at)))
    }

    /// Adds the roles and members to the settings that were read at `at`.
    async fn guild_without_channels(
        &self,
        settings: Guild,
        at: Position,
    ) -> Result<GuildState, StorageError> {
        let guild = settings.id;
        let hk = hk_guild(guild);
        let (roles, members) = tokio::try_join!(
            self.read_all_pages(&ROLES, hk, guild, parse_role, |r| r.id),
            self.read_all_pages(&MEMBERS, hk, guild, parse_member, |m| m.user.id),
        )?;
        let state = GuildState {
            guild: settings,
            roles: roles.into_iter().map(|r| (r.id, r)).collect::<BTreeMap<_, _>>(),
            channels: BTreeMap::new(),
            threads: BTreeMap::new(),
            members: members.into_iter().map(|m| (m.user.id, m)).collect::<HashMap<_, _>>(),
        };
        self.share_guild(&state, at).await;
        Ok(state)
    }

    /// A page of at most `max` (`hk`, guild id) pairs of a shard, sorted, starting after `after`.
    pub async fn guild_page(
        &self,
        shard: u32,
        after: Option<(i64, Id)>,
        max: u32,
    ) -> Result<Vec<(i64, Id)>, StorageError> {
        let shard = self.shards.get(shard);
        let (hk, id) = after.map_or((shard.hk_min(), -1), |(hk, id)| (hk, id.to_sql()));
        let args = vec![hk.into(), id.into(), i64::from(max).into()];
        let found = read_shard(shard, &GUILD_IDS, args).await?.rows;
        found.iter().map(|row| Ok((row.int(0)?, rows::id(row, 1)?))).collect()
    }

    /// The channels and threads of a guild, in the order of ids.
    pub async fn channel_ids(&self, guild: Id) -> Result<Vec<Id>, StorageError> {
        self.read_all_pages(&CHANNEL_IDS, hk_guild(guild), guild, |row| id(row, 0), |id| *id).await
    }

    /// A guild's bans, ordered by user id.
    pub async fn bans(&self, guild: Id) -> Result<Vec<Ban>, StorageError> {
        let ban = |row: &Row| Ok(Ban { user: json(row, 0)?, reason: opt_text(row, 1)? });
        self.read_all_pages(&BANS, hk_guild(guild), guild, ban, |ban| ban.user.id).await
    }

    /// The end of a user's timeout in a guild, whether or not the user is a member.
    pub async fn timeout(&self, guild: Id, user: Id) -> Result<Option<String>, StorageError> {
        let found = self.read(&TIMEOUT, hk_guild(guild), vec![guild.into(), user.into()]).await?;
        found.rows.first().map_or(Ok(None), |row| opt_text(row, 0))
    }

    pub(super) async fn is_member(&self, guild: Id, user: Id) -> Result<bool, StorageError> {
        Ok(!self.read(&MEMBER, hk_guild(guild), vec![guild.into(), user.into()]).await?.rows.is_empty())
    }

    /// A guild that has both users as members. It takes one round trip less if the `likely` one does.
    pub(crate) async fn common_guild(
        &self,
        one: Id,
        other: Id,
        likely: Option<Id>,
    ) -> Result<Option<Id>, StorageError> {
        if let Some(guild) = likely
            && matches!(self.are_members(guild, one, other).await, Ok(true))
        {
            return Ok(likely);
        }

        let (mut guilds, of_other) = tokio::try_join!(self.guilds_of(one), self.guilds_of(other))?;
        guilds.retain(|guild| of_other.contains(guild));

        // A lookup row may be stale. An unavailable shard matters only if no other guild has both users.
        let mut result = Ok(None);
        for guild in guilds {
            match self.are_members(guild, one, other).await {
                Ok(true) => return Ok(Some(guild)),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn are_members(&self, guild: Id, one: Id, other: Id) -> Result<bool, StorageError> {
        Ok(tokio::try_join!(self.is_member(guild, one), self.is_member(guild, other))? == (true, true))
    }

    pub async fn is_banned(&self, guild: Id, user: Id) -> Result<bool, StorageError> {
        Ok(!self.read(&BAN, hk_guild(guild), vec![guild.into(), user.into()]).await?.rows.is_empty())
    }

    /// Reads all pages of a statement whose arguments are `hk`, parent id, id to start after, and limit.
    pub(super) async fn read_all_pages<T>(
        &self,
        sql: &'static Sql,
        hk: i64,
        parent: Id,
        parse: impl Fn(&Row) -> Result<T, StorageError>,
        key: impl Fn(&T) -> Id,
    ) -> Result<Vec<T>, StorageError> {
        let (mut all, mut page_size): (Vec<T>, _) = (Vec::new(), PAGE_ROWS);
        loop {
            let after = all.last().map_or(-1, |last| key(last).to_sql());
            let args = vec![parent.into(), after.into(), (page_size as i64).into()];
            let found = match self.read_raw(sql, hk, args).await {
                Err(ReadError::TooMany) if page_size > 1 => {
                    page_size /= 2;
                    continue;
                }
                found => found?.rows,
            };
            for row in &found {
                all.push(parse(row)?);
            }
            if found.len() < page_size {
                return Ok(all);
            }
        }
    }
}

/// A deleted role stays in member and channel rows, because updating ten thousand members would not fit in
/// one batch. Ids are never reused, so filtering on load is equivalent.
fn drop_deleted_roles(state: &mut GuildState) {
    let GuildState { roles, channels, members, .. } = state;
    for member in members.values_mut() {
        member.roles.retain(|r| roles.contains_key(r));
    }
    for channel in channels.values_mut() {
        channel.permission_overwrites.retain(|o| o.kind != Overwrite::ROLE || roles.contains_key(&o.id));
    }
}

fn parse_guild(row: &Row) -> Result<Guild, StorageError> {
    Ok(Guild {
        id: id(row, 0)?,
        name: row.text(1)?.to_owned(),
        icon: opt_text(row, 2)?,
        owner_id: id(row, 3)?,
        description: opt_text(row, 4)?,
        system_channel_id: opt_id(row, 5)?,
    })
}

fn parse_role(row: &Row) -> Result<Role, StorageError> {
    Ok(Role {
        id: id(row, 0)?,
        name: row.text(1)?.to_owned(),
        color: narrow_int(row, 2)?,
        hoist: row.bool(3)?,
        position: row.int(4)?,
        permissions: Permissions(row.int(5)?.cast_unsigned()),
        mentionable: row.bool(6)?,
    })
}

fn parse_channel(row: &Row, guild: Id) -> Result<Channel, StorageError> {
    Ok(Channel {
        name: opt_text(row, 2)?,
        topic: opt_text(row, 3)?,
        position: row.int(4)?,
        parent_id: opt_id(row, 5)?,
        nsfw: row.bool(6)?,
        rate_limit_per_user: narrow_int(row, 7)?,
        permission_overwrites: json(row, 8)?,
        last_message_id: opt_id(row, 9)?.max(opt_id(row, 10)?),
        ..Channel::new(id(row, 0)?, narrow_int(row, 1)?, Some(guild))
    })
}

fn parse_member(row: &Row) -> Result<Member, StorageError> {
    Ok(Member {
        nick: opt_text(row, 1)?,
        roles: json(row, 2)?,
        flags: row.int(4)?.cast_unsigned(),
        communication_disabled_until: opt_text(row, 5)?,
        ..Member::new(json(row, 0)?, row.text(3)?.to_owned())
    })
}
