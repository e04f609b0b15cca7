//! The rows of group DMs. `hk` is the shard-key hash.
//!
//! A group is a row of `chat_directs` whose column `recipients` is an empty list. A process of 0.2.0 therefore admits no
//! one to it, and does not take it for the DM of two of its recipients. Without the row, that process would sweep its
//! messages as those of a deleted channel.

use seawall_store::{Op, Row, Sql};
use serde::{Deserialize, Serialize};

use super::rows::{id, json, opt_text, to_json};
use super::{Storage, StorageError, hk_direct, hk_user};
use crate::id::Id;
use crate::model::{Channel, User};

pub(super) const SCHEMA: &str = "
    ALTER TABLE chat_directs ADD COLUMN group_dm TEXT;
    CREATE TABLE chat_user_groups (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, channel_id)
    );";

const PUT: Sql = Sql {
    name: "put a group DM",
    text: "INSERT INTO chat_directs (hk, channel_id, recipients, group_dm) VALUES ($1, $2, '[]', $3)
           ON CONFLICT (hk, channel_id) DO UPDATE SET group_dm = $3",
};
const PUT_LOOKUP: Sql = Sql {
    name: "put a group DM's lookup row",
    text: "INSERT INTO chat_user_groups (hk, user_id, channel_id) VALUES ($1, $2, $3)
           ON CONFLICT (hk, user_id, channel_id) DO NOTHING",
};
const DELETE_LOOKUP: Sql = Sql {
    name: "delete a group DM's lookup row",
    text: "DELETE FROM chat_user_groups WHERE hk = $1 AND user_id = $2 AND channel_id = $3",
};
pub(super) const HAS_LOOKUP: Sql = Sql {
    name: "a group DM's lookup row",
    text: "SELECT hk FROM chat_user_groups WHERE hk = $1 AND user_id = $2 AND channel_id = $3",
};
const IDS: Sql = Sql {
    name: "the group DMs of a user",
    text: "SELECT channel_id FROM chat_user_groups WHERE hk = $1 AND user_id = $2 AND channel_id > $3
           ORDER BY channel_id LIMIT $4",
};

/// The column `group_dm`.
#[derive(Serialize, Deserialize)]
struct Stored {
    name: Option<String>,
    owner_id: Option<Id>,
    /// In the order of joining.
    recipients: Vec<User>,
}

/// Shard key: the group.
pub(crate) fn put(group: &Channel) -> Op {
    let stored =
        Stored { name: group.name.clone(), owner_id: group.owner_id, recipients: group.recipients.clone() };
    Op::one(&PUT, vec![hk_direct(group.id).into(), group.id.into(), to_json(&stored)])
}

/// Shard key: `user`.
pub(crate) fn lookup_put(user: Id, group: Id) -> Op {
    Op::any(&PUT_LOOKUP, vec![hk_user(user).into(), user.into(), group.into()])
}

/// Shard key: `user`.
pub(crate) fn lookup_delete(user: Id, group: Id) -> Op {
    Op::any(&DELETE_LOOKUP, vec![hk_user(user).into(), user.into(), group.into()])
}

/// Parses the column `group_dm`; `None` for a DM of two.
pub(super) fn parse(channel: Id, row: &Row, column: usize) -> Result<Option<Channel>, StorageError> {
    if opt_text(row, column)?.is_none() {
        return Ok(None);
    }
    let Stored { name, owner_id, recipients } = json(row, column)?;
    Ok(Some(Channel { name, owner_id, recipients, ..Channel::new(channel, Channel::GROUP_DM, None) }))
}

impl Storage {
    /// The groups in a user's lookup rows, oldest first. Some may be stale: a group's recipients are authoritative.
    pub(crate) async fn group_ids(&self, user: Id) -> Result<Vec<Id>, StorageError> {
        self.read_all_pages(&IDS, hk_user(user), user, |row| id(row, 0), |group| *group).await
    }
}
