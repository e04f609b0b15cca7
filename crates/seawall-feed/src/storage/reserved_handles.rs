//! The handles of deleted accounts, so that old mentions and links lead to no other user. Only their hashes are
//! stored, without the account's id. `hk` is the shard-key hash.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql, hk};

use super::accounts::hash;
use super::{Storage, StorageError};

pub(super) const SCHEMA: &str = "
    CREATE TABLE feed_reserved_handles (
        hk BIGINT NOT NULL,
        hash BYTEA NOT NULL,
        PRIMARY KEY (hk, hash)
    );";

const RESERVE: Sql = Sql {
    name: "reserve a handle",
    text: "INSERT INTO feed_reserved_handles (hk, hash) VALUES ($1, $2) ON CONFLICT (hk, hash) DO NOTHING",
};
const FIND: Sql = Sql {
    name: "find a reserved handle",
    text: "SELECT hk FROM feed_reserved_handles WHERE hk = $1 AND hash = $2",
};

impl Storage {
    pub(crate) async fn reserve_handle(&self, handle: &str, deadline: Deadline) -> Result<(), StorageError> {
        let hk = hk(handle.as_bytes());
        let reserve = Op::any(&RESERVE, vec![hk.into(), hash(handle).into()]);
        self.write(Batch::new(hk, vec![reserve]), deadline).await.map(drop)
    }

    pub(crate) async fn is_handle_reserved(&self, handle: &str) -> Result<bool, StorageError> {
        Ok(!self.read(&FIND, hk(handle.as_bytes()), vec![hash(handle).into()]).await?.is_empty())
    }
}
