//! Reads of DM channels and channel locations. `hk` is the shard-key hash.

use seawall_store::{Row, Sql};

use super::rows::{id, json, opt_id};
use super::{ChannelLocation, Storage, StorageError, groups, hk_channel, hk_direct, hk_user};
use crate::id::Id;
use crate::model::{Channel, User};

/// Maximum open DMs listed for a user, newest first. Each costs one more read.
pub const DIRECTS_MAX: usize = 200;

const LOCATION: Sql = Sql {
    name: "the location of a channel",
    text: "SELECT guild_id FROM chat_homes WHERE hk = $1 AND channel_id = $2",
};
const DIRECT: Sql = Sql {
    name: "a direct message",
    text: "SELECT d.channel_id, d.recipients,
               (SELECT m.id FROM chat_messages AS m WHERE m.hk = d.hk AND m.channel_id = d.channel_id
                ORDER BY m.id DESC LIMIT 1),
               d.group_dm,
               (SELECT s.last_id FROM chat_segments AS s WHERE s.hk = d.hk AND s.channel_id = d.channel_id
                ORDER BY s.first_id DESC LIMIT 1)
           FROM chat_directs AS d WHERE d.hk = $1 AND d.channel_id = $2",
};
const BETWEEN: Sql = Sql {
    name: "the direct message between two users",
    text: "SELECT channel_id FROM chat_user_directs WHERE hk = $1 AND user_id = $2 AND other_id = $3",
};
const DIRECTS_OF: Sql = Sql {
    name: "the direct messages of a user",
    text: "SELECT channel_id FROM chat_user_directs WHERE hk = $1 AND user_id = $2 AND is_open = $3
           ORDER BY channel_id DESC LIMIT $4",
};

impl Storage {
    /// A channel's location; `None` if it never existed or was deleted long ago. Cached after the first read.
    pub async fn channel_location(&self, channel: Id) -> Result<Option<ChannelLocation>, StorageError> {
        if let Some(location) = self.locations.get(&channel) {
            return Ok(Some(location));
        }
        if let Some(location) = self.shared_location(channel).await {
            self.locations.insert(channel, location);
            return Ok(Some(location));
        }
        let found = self.find_local(&LOCATION, hk_channel(channel), vec![channel.into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let location = opt_id(row, 0)?.map_or(ChannelLocation::Direct, ChannelLocation::Guild);
        self.locations.insert(channel, location);
        self.share_location(channel, location, found.at).await;
        Ok(Some(location))
    }

    /// A DM or group DM, with all its users as `recipients`.
    pub async fn direct(&self, channel: Id) -> Result<Option<Channel>, StorageError> {
        let found = self.read(&DIRECT, hk_direct(channel), vec![channel.into()]).await?;
        found.rows.first().map(parse_direct).transpose()
    }

    /// Like [`Storage::direct`], to check a client's access.
    pub(crate) async fn local_direct(&self, channel: Id) -> Result<Option<Channel>, StorageError> {
        let found = self.find_local(&DIRECT, hk_direct(channel), vec![channel.into()]).await?;
        found.rows.first().map(parse_direct).transpose()
    }

    /// A user's group DMs and at most [`DIRECTS_MAX`] open DMs, the newest first; `recipients` are the others.
    pub async fn directs_of(&self, user: Id) -> Result<Vec<Channel>, StorageError> {
        let args = vec![user.into(), true.into(), (DIRECTS_MAX as i64).into()];
        let mut ids = self.group_ids(user).await?;
        for row in &self.read(&DIRECTS_OF, hk_user(user), args).await?.rows {
            ids.push(id(row, 0)?);
        }
        ids.sort_unstable_by_key(|id| std::cmp::Reverse(*id));

        let mut channels = Vec::new();
        for id in ids {
            // A lookup row is stale if a process crashed while the user was joining or leaving.
            let found = self.direct(id).await?.filter(|channel| channel.recipient(user).is_some());
            let Some(mut channel) = found else { continue };
            channel.recipients.retain(|r| r.id != user);
            channels.push(channel);
        }
        Ok(channels)
    }

    /// The channel of two users, if one was ever opened.
    pub async fn direct_between(&self, one: Id, other: Id) -> Result<Option<Id>, StorageError> {
        let (older, younger) = (one.min(other), one.max(other));
        let found = self.read(&BETWEEN, hk_user(older), vec![older.into(), younger.into()]).await?;
        found.rows.first().map(|row| id(row, 0)).transpose()
    }
}

fn parse_direct(row: &Row) -> Result<Channel, StorageError> {
    let id = id(row, 0)?;
    let channel = match groups::parse(id, row, 3)? {
        Some(group) => group,
        None => Channel { recipients: json::<Vec<User>>(row, 1)?, ..Channel::new(id, Channel::DM, None) },
    };
    Ok(Channel { last_message_id: opt_id(row, 2)?.max(opt_id(row, 4)?), ..channel })
}
