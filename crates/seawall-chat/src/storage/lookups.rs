//! Finds lookup rows that are missing although their targets exist. That happens only if the row's shard has lost
//! commits and the target's has not. `hk` is the shard-key hash.

use seawall_store::{Op, Row, Sql, Value};

use super::rows::{id, json};
use super::{
    ChannelLocation, Storage, StorageError, groups, hk_channel, hk_invite, hk_name, hk_user, ops, read_shard,
};
use crate::id::Id;
use crate::model::User;

// Each returns a page in key order, with the key in the first three columns.
const CHANNELS: Sql = Sql {
    name: "a page of channels",
    text: "SELECT hk, guild_id, id FROM chat_channels WHERE (hk, guild_id, id) > ($1, $2, $3)
           ORDER BY hk, guild_id, id LIMIT 500",
};
const THREADS: Sql = Sql {
    name: "a page of threads",
    text: "SELECT hk, guild_id, id FROM chat_threads WHERE (hk, guild_id, id) > ($1, $2, $3)
           ORDER BY hk, guild_id, id LIMIT 500",
};
const WEBHOOKS: Sql = Sql {
    name: "a page of webhooks",
    text: "SELECT hk, guild_id, id FROM chat_webhooks WHERE (hk, guild_id, id) > ($1, $2, $3)
           ORDER BY hk, guild_id, id LIMIT 500",
};
const MEMBERS: Sql = Sql {
    name: "a page of members",
    text: "SELECT hk, guild_id, user_id FROM chat_members WHERE (hk, guild_id, user_id) > ($1, $2, $3)
           ORDER BY hk, guild_id, user_id LIMIT 500",
};
const INVITES: Sql = Sql {
    name: "a page of invites",
    text: "SELECT hk, guild_id, code FROM chat_invites WHERE (hk, guild_id, code) > ($1, $2, $3)
           ORDER BY hk, guild_id, code LIMIT 500",
};
// These two have a key of two columns.
const DIRECTS: Sql = Sql {
    name: "a page of direct messages",
    text: "SELECT hk, channel_id, recipients, group_dm FROM chat_directs WHERE (hk, channel_id) > ($1, $2)
           ORDER BY hk, channel_id LIMIT 500",
};
const USERS: Sql = Sql {
    name: "a page of users",
    text: "SELECT hk, id, username FROM chat_users WHERE (hk, id) > ($1, $2) ORDER BY hk, id LIMIT 500",
};

const HAS_GUILD: Sql = Sql {
    name: "a user's guild lookup row",
    text: "SELECT hk FROM chat_user_guilds WHERE hk = $1 AND user_id = $2 AND guild_id = $3",
};
const HAS_DIRECT: Sql = Sql {
    name: "a user's direct message lookup row",
    text: "SELECT hk FROM chat_user_directs WHERE hk = $1 AND user_id = $2 AND other_id = $3",
};
const HAS_CHANNEL: Sql = Sql {
    name: "a channel's lookup row",
    text: "SELECT hk FROM chat_homes WHERE hk = $1 AND channel_id = $2",
};
const HAS_INVITE: Sql = Sql {
    name: "an invite's lookup row",
    text: "SELECT hk FROM chat_invite_codes WHERE hk = $1 AND code = $2",
};
const HAS_NAME: Sql =
    Sql { name: "a username's lookup row", text: "SELECT hk FROM chat_names WHERE hk = $1 AND name = $2" };

/// A table that lookup rows point to.
#[derive(Debug, Clone, Copy)]
enum Target {
    Channels,
    Members,
    Invites,
    Directs,
    Users,
    Threads,
    Webhooks,
}

const TARGETS: [Target; 7] = [
    Target::Channels,
    Target::Members,
    Target::Invites,
    Target::Directs,
    Target::Users,
    Target::Threads,
    Target::Webhooks,
];

/// A lookup row that must exist.
struct Lookup {
    hk: i64,
    find: &'static Sql,
    /// The arguments of `find` after `hk`.
    key: Vec<Value>,
    put: Op,
}

/// A position in a scan of all targets on all shards. The default is the start.
#[derive(Debug, Clone, Default)]
pub(crate) struct LookupScan {
    /// Counts the tables of each shard in turn.
    table: usize,
    after: Option<Vec<Value>>,
}

impl Target {
    /// The statement that reads a page, and the key before all rows, without its `hk`.
    fn start(self) -> (&'static Sql, Vec<Value>) {
        let before = || Value::Int(-1);
        match self {
            Target::Channels => (&CHANNELS, vec![before(), before()]),
            Target::Threads => (&THREADS, vec![before(), before()]),
            Target::Webhooks => (&WEBHOOKS, vec![before(), before()]),
            Target::Members => (&MEMBERS, vec![before(), before()]),
            Target::Invites => (&INVITES, vec![before(), "".into()]),
            Target::Directs => (&DIRECTS, vec![before()]),
            Target::Users => (&USERS, vec![before()]),
        }
    }

    /// A row's key, and the lookup rows that point to it.
    fn parse(self, row: &Row) -> Result<(Vec<Value>, Vec<Lookup>), StorageError> {
        let parent = id(row, 1)?;
        let mut key: Vec<Value> = vec![row.int(0)?.into(), parent.into()];
        let channel = |channel: Id, location| {
            let put = ops::location_put(channel, location);
            Lookup { hk: hk_channel(channel), find: &HAS_CHANNEL, key: vec![channel.into()], put }
        };
        let of_user = |user: Id, find, other: Id, put| Lookup {
            hk: hk_user(user),
            find,
            key: vec![user.into(), other.into()],
            put,
        };
        let lookups = match self {
            Target::Channels | Target::Threads | Target::Webhooks => {
                key.push(row.int(2)?.into());
                vec![channel(id(row, 2)?, ChannelLocation::Guild(parent))]
            }
            Target::Members => {
                let user = id(row, 2)?;
                key.push(user.into());
                vec![of_user(user, &HAS_GUILD, parent, ops::user_guild_put(user, parent))]
            }
            Target::Invites => {
                let code = row.text(2)?;
                key.push(code.into());
                let put = ops::invite_lookup_put(code, parent);
                vec![Lookup { hk: hk_invite(code), find: &HAS_INVITE, key: vec![code.into()], put }]
            }
            Target::Directs => {
                let mut lookups = vec![channel(parent, ChannelLocation::Direct)];
                if let [a, b] = json::<Vec<User>>(row, 2)?.as_slice() {
                    let side = |(user, other)| {
                        of_user(user, &HAS_DIRECT, other, ops::direct_claim(user, other, parent, true))
                    };
                    lookups.extend([(a.id, b.id), (b.id, a.id)].map(side));
                }
                for user in groups::parse(parent, row, 3)?.into_iter().flat_map(|group| group.recipients) {
                    lookups.push(of_user(
                        user.id,
                        &groups::HAS_LOOKUP,
                        parent,
                        groups::lookup_put(user.id, parent),
                    ));
                }
                lookups
            }
            Target::Users => {
                let name = row.text(2)?;
                let (key, put) = (vec![super::fold_case(name).into()], ops::name_claim(name, parent));
                vec![Lookup { hk: hk_name(name), find: &HAS_NAME, key, put }]
            }
        };
        Ok((key, lookups))
    }
}

impl Storage {
    /// Checks a page of targets. Returns the writes that restore their missing lookup rows, each with its `hk`, and
    /// where to continue; `None` at the end.
    pub(crate) async fn missing_lookups(
        &self,
        scan: &LookupScan,
    ) -> Result<Option<(Vec<(i64, Op)>, LookupScan)>, StorageError> {
        let Some(shard) = self.shards.iter().nth(scan.table / TARGETS.len()) else { return Ok(None) };
        let target = TARGETS[scan.table % TARGETS.len()];
        let (sql, start) = target.start();
        let after = scan.after.clone().unwrap_or_else(|| [vec![shard.hk_min().into()], start].concat());
        let (mut missing, mut next) = (Vec::new(), LookupScan { table: scan.table + 1, after: None });
        for row in &read_shard(shard, sql, after).await?.rows {
            let (key, lookups) = target.parse(row)?;
            next = LookupScan { table: scan.table, after: Some(key) };
            for Lookup { hk, find, key, put } in lookups {
                if self.read(find, hk, key).await?.rows.is_empty() {
                    missing.push((hk, put));
                }
            }
        }
        Ok(Some((missing, next)))
    }
}
