//! Statements for DMs and channel locations. `hk` is the shard-key hash.

use seawall_store::{Op, Sql};

use crate::id::Id;
use crate::model::User;
use crate::storage::rows::to_json;
use crate::storage::{ChannelLocation, hk_channel, hk_direct, hk_user};

const LOCATION: Sql = Sql {
    name: "put a channel's location",
    text: "INSERT INTO chat_homes (hk, channel_id, guild_id) VALUES ($1, $2, $3)
           ON CONFLICT (hk, channel_id) DO NOTHING",
};
const CLAIM: Sql = Sql {
    name: "claim a direct message",
    text: "INSERT INTO chat_user_directs (hk, user_id, other_id, channel_id, is_open)
           VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, user_id, other_id) DO UPDATE SET is_open = (chat_user_directs.is_open OR $5)
           RETURNING channel_id",
};
const CLOSE: Sql = Sql {
    name: "close a direct message",
    text: "UPDATE chat_user_directs SET is_open = $4 WHERE hk = $1 AND user_id = $2 AND other_id = $3",
};
const PUT: Sql = Sql {
    name: "put a direct message",
    text: "INSERT INTO chat_directs (hk, channel_id, recipients) VALUES ($1, $2, $3)
           ON CONFLICT (hk, channel_id) DO UPDATE SET recipients = $3",
};

/// Records a channel's location; written before the channel. Shard key: the channel.
#[must_use]
pub fn location_put(channel: Id, location: ChannelLocation) -> Op {
    Op::any(&LOCATION, vec![hk_channel(channel).into(), channel.into(), location.guild().into()])
}

/// Claims `channel` as `user`'s DM with `other`, and returns the channel of the first claim. `open` opens the
/// DM for `user`; false never closes it. Run it first for the older user (the smaller id), whose row is
/// authoritative, then with its result for the younger. Shard key: `user`.
#[must_use]
pub fn direct_claim(user: Id, other: Id, channel: Id, open: bool) -> Op {
    Op::one(&CLAIM, vec![hk_user(user).into(), user.into(), other.into(), channel.into(), open.into()])
}

/// Closes a DM for `user`. Shard key: `user`.
#[must_use]
pub fn direct_close(user: Id, other: Id) -> Op {
    Op::any(&CLOSE, vec![hk_user(user).into(), user.into(), other.into(), false.into()])
}

/// Inserts a DM or updates its recipients' profiles. Shard key: the DM.
#[must_use]
pub fn direct_put(channel: Id, recipients: &[User]) -> Op {
    Op::one(&PUT, vec![hk_direct(channel).into(), channel.into(), to_json(recipients)])
}
