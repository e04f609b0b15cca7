//! The record of what has been imported. `hk` is the shard-key hash.

use std::collections::{BTreeSet, HashSet};

use seawall_policy::placement::hash;
use seawall_store::{Batch, Op, Sql, Value};

use super::placement::short_hash;
use super::rows::id;
use super::{ChannelLocation, Storage, StorageError, hk_guild, hk_user};
use crate::id::Id;
use crate::import::GLOBAL;
use crate::model::Message;

/// The topic of the changes that hold imported messages. Only the search index decodes them, so they reach no session and
/// notify no user.
pub(super) const TOPIC: &str = "import";
const ROWS_PER_READ: usize = 400;

pub(super) const SCHEMA: &str = "
    -- Placed with the guild, or by source_hash if guild_id is 0. The row of an erased account stays, so that a later
    -- import does not bring its messages back.
    CREATE TABLE chat_import_keys (
        hk BIGINT NOT NULL,
        guild_id BIGINT NOT NULL,
        source_hash BYTEA NOT NULL,
        id BIGINT NOT NULL,
        PRIMARY KEY (hk, guild_id, source_hash)
    );
    -- The messages and threads that were imported into a channel, placed and deleted with it.
    CREATE TABLE chat_import_ids (
        hk BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        kind BIGINT NOT NULL,
        id BIGINT NOT NULL,
        PRIMARY KEY (hk, channel_id, kind, id)
    );";

const KEY: Sql = Sql {
    name: "an imported key",
    text: "SELECT id FROM chat_import_keys WHERE hk = $1 AND guild_id = $2 AND source_hash = $3",
};
const PUT_KEY: Sql = Sql {
    name: "put an imported key",
    text: "INSERT INTO chat_import_keys (hk, guild_id, source_hash, id) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, guild_id, source_hash) DO UPDATE SET id = $4",
};
pub(super) const DELETE_KEYS: Sql = Sql {
    name: "delete a guild's imported keys",
    text: "DELETE FROM chat_import_keys WHERE hk = $1 AND guild_id = $2",
};
const IDS: Sql = Sql {
    name: "imported ids",
    text: "SELECT id FROM chat_import_ids WHERE hk = $1 AND channel_id = $2 AND kind = $3 AND id >= $4
           ORDER BY id LIMIT $5",
};
const INSERT_ID: Sql = Sql {
    name: "insert an imported id",
    text: "INSERT INTO chat_import_ids (hk, channel_id, kind, id) VALUES ($1, $2, $3, $4)",
};
pub(super) const SWEEP_IDS: Sql = Sql {
    name: "sweep imported ids",
    text: "DELETE FROM chat_import_ids WHERE hk = $1 AND channel_id = $2 AND (kind, id) IN
               (SELECT i.kind, i.id FROM chat_import_ids AS i WHERE i.hk = $1 AND i.channel_id = $2
                ORDER BY i.kind, i.id LIMIT $3)
           RETURNING id",
};
const MARK_ROOT: Sql = Sql {
    name: "mark the message that a thread starts from",
    text: "UPDATE chat_messages SET flags = flags | $4 WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const SET_THREAD_TOTALS: Sql = Sql {
    name: "set a thread's totals",
    text: "UPDATE chat_threads SET message_count = $4, last_message_id = $5 WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
const DIRECT_IDS: Sql = Sql {
    name: "the open and closed direct messages of a user",
    text: "SELECT channel_id FROM chat_user_directs WHERE hk = $1 AND user_id = $2 AND channel_id > $3
           ORDER BY channel_id LIMIT $4",
};

/// The values are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdKind {
    Message = 0,
    Thread = 1,
}

/// A row that only an import writes.
#[derive(Debug, Clone, PartialEq)]
pub enum ImportRow {
    Key {
        scope: Id,
        key: String,
        id: Id,
    },
    Id {
        channel: Id,
        kind: IdKind,
        id: Id,
    },
    /// Flags the message that has a thread's id, if there is one.
    ThreadRoot {
        channel: Id,
        thread: Id,
    },
    ThreadTotals {
        guild: Id,
        thread: Id,
        messages: u64,
        last: Option<Id>,
    },
}

impl ImportRow {
    pub(crate) fn op(&self, hk: i64) -> Op {
        let hk = Value::from(hk);
        match *self {
            ImportRow::Key { scope, ref key, id } => {
                Op::one(&PUT_KEY, vec![hk, scope.into(), Value::Blob(key_hash(key).to_vec()), id.into()])
            }
            ImportRow::Id { channel, kind, id } => {
                Op::one(&INSERT_ID, vec![hk, channel.into(), (kind as i64).into(), id.into()])
            }
            ImportRow::ThreadRoot { channel, thread } => Op::any(
                &MARK_ROOT,
                vec![hk, channel.into(), thread.into(), Message::HAS_THREAD.cast_signed().into()],
            ),
            ImportRow::ThreadTotals { guild, thread, messages, last } => {
                let args = vec![hk, guild.into(), thread.into(), messages.cast_signed().into(), last.into()];
                Op::one(&SET_THREAD_TOTALS, args)
            }
        }
    }
}

pub(crate) fn key_hash(key: &str) -> [u8; 16] {
    short_hash(&[b"import".as_slice(), key.as_bytes()])
}

fn hk_key(scope: Id, key: &str) -> i64 {
    if scope == GLOBAL { hash::hk(&key_hash(key)) } else { hk_guild(scope) }
}

/// The change for imported messages. Its key is the id of their guild, or that of their DM and a zero byte.
pub(crate) fn change(location: ChannelLocation, subject: Id, messages: &[&Message]) -> seawall_store::Event {
    let mut key = subject.0.to_be_bytes().to_vec();
    if location.guild().is_none() {
        key.push(0);
    }
    seawall_store::Event::new(TOPIC, &key, serde_json::to_vec(messages).expect("a message serialises"))
}

impl Storage {
    /// What a key was imported as. `scope` is a guild or [`GLOBAL`].
    pub(crate) async fn imported(&self, scope: Id, key: &str) -> Result<Option<Id>, StorageError> {
        let args = vec![scope.into(), Value::Blob(key_hash(key).to_vec())];
        self.read(&KEY, hk_key(scope, key), args).await?.rows.first().map(|row| id(row, 0)).transpose()
    }

    /// Records a key of the scope [`GLOBAL`].
    pub(crate) async fn record_import(&self, key: &str, id: Id) -> Result<(), StorageError> {
        let hk = hk_key(GLOBAL, key);
        let row = ImportRow::Key { scope: GLOBAL, key: key.to_owned(), id };
        self.write_resolved(Batch::new(hk, vec![row.op(hk)])).await.map(drop)
    }

    /// Those of `wanted` that were imported into a channel. Neighbouring ids take one read.
    pub(crate) async fn imported_ids(
        &self,
        location: ChannelLocation,
        channel: Id,
        kind: IdKind,
        mut wanted: BTreeSet<Id>,
    ) -> Result<HashSet<Id>, StorageError> {
        let mut found = HashSet::new();
        while let Some(&first) = wanted.first() {
            let args =
                vec![channel.into(), (kind as i64).into(), first.into(), (ROWS_PER_READ as i64).into()];
            let rows = self.read(&IDS, location.hk(channel), args).await?.rows;
            let page = rows.iter().map(|row| id(row, 0)).collect::<Result<Vec<_>, _>>()?;
            found.extend(page.iter().copied().filter(|id| wanted.contains(id)));

            let Some(last) = page.get(ROWS_PER_READ - 1) else { break };
            wanted.retain(|id| id > last);
        }
        Ok(found)
    }

    /// All of a user's DMs, the closed ones and the groups too, by id.
    pub(crate) async fn all_direct_ids(&self, user: Id) -> Result<Vec<Id>, StorageError> {
        let mut ids = self
            .read_all_pages(&DIRECT_IDS, hk_user(user), user, |row| id(row, 0), |channel| *channel)
            .await?;
        ids.extend(self.group_ids(user).await?);
        ids.sort_unstable();
        Ok(ids)
    }
}
