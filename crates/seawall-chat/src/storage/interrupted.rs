//! Sessions that could not resume after lost commits, kept for the session that their client opens next.
//! `hk` is the shard-key hash.

use futures_util::{StreamExt, TryStreamExt, stream};
use seawall_policy::Wall;
use seawall_store::limits::IDLE_CONNECTIONS_KEPT;
use seawall_store::{Batch, Fork, Op, Sql};

use super::{Storage, StorageError, hk_session};

pub(super) const SCHEMA: &str = "
    -- client is the token's hash with the intents and the shard of the session.
    CREATE TABLE chat_interrupted (
        hk BIGINT NOT NULL,
        client TEXT NOT NULL,
        session TEXT NOT NULL,
        gateway TEXT NOT NULL,
        seq BIGINT NOT NULL,
        refused_at BIGINT NOT NULL,
        PRIMARY KEY (hk, client)
    );";

const PUT: Sql = Sql {
    name: "put an interrupted session",
    text: "INSERT INTO chat_interrupted (hk, client, session, gateway, seq, refused_at) VALUES ($1, $2, $3, $4, $5, $6)
           ON CONFLICT (hk, client) DO UPDATE SET session = $3, gateway = $4, seq = $5, refused_at = $6",
};
const FIND: Sql = Sql {
    name: "an interrupted session",
    text: "SELECT session, gateway, seq FROM chat_interrupted WHERE hk = $1 AND client = $2 AND refused_at >= $3",
};
const DELETE: Sql = Sql {
    name: "delete an interrupted session",
    text: "DELETE FROM chat_interrupted WHERE hk = $1 AND client = $2 AND session = $3",
};
pub(super) const SWEEP: Sql = Sql {
    name: "sweep interrupted sessions",
    text: "DELETE FROM chat_interrupted WHERE (hk, client) IN
               (SELECT s.hk, s.client FROM chat_interrupted AS s WHERE s.refused_at < $1 LIMIT $2)",
};

pub(crate) struct InterruptedSession {
    /// What its successor must have in common with it.
    pub(crate) client: String,
    pub(crate) id: String,
    /// The gateway process whose journal has it.
    pub(crate) gateway: String,
    /// The last sequence number that its client received.
    pub(crate) seq: u64,
}

impl Storage {
    /// Replaces an earlier session of the same client.
    pub(crate) async fn interrupted_put(&self, session: &InterruptedSession) -> Result<(), StorageError> {
        let hk = hk_session(&session.client);
        let args = vec![
            hk.into(),
            session.client.as_str().into(),
            session.id.as_str().into(),
            session.gateway.as_str().into(),
            session.seq.cast_signed().into(),
            self.now().0.into(),
        ];
        self.write_resolved(Batch::new(hk, vec![Op::one(&PUT, args)])).await.map(drop)
    }

    /// The client's session that was refused at `since` or later.
    pub(crate) async fn interrupted(
        &self,
        client: String,
        since: Wall,
    ) -> Result<Option<InterruptedSession>, StorageError> {
        let found =
            self.read(&FIND, hk_session(&client), vec![client.as_str().into(), since.0.into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let (id, gateway) = (row.text(0)?.to_owned(), row.text(1)?.to_owned());
        Ok(Some(InterruptedSession { client, id, gateway, seq: row.int(2)?.cast_unsigned() }))
    }

    pub(crate) async fn interrupted_delete(&self, session: &InterruptedSession) -> Result<(), StorageError> {
        let hk = hk_session(&session.client);
        let args = vec![hk.into(), session.client.as_str().into(), session.id.as_str().into()];
        self.write_resolved(Batch::new(hk, vec![Op::any(&DELETE, args)])).await.map(drop)
    }

    /// Where each shard's history left the previous one. Once they are read, they stay in memory.
    pub(crate) async fn forks(&self) -> Result<&[Option<Fork>], StorageError> {
        if let Some(forks) = self.forks.get() {
            return Ok(forks.as_slice());
        }

        let reads = stream::iter(0..self.shards()).map(|shard| self.shards.get(shard).fork());
        let forks = reads.buffered(IDLE_CONNECTIONS_KEPT).try_collect::<Vec<Option<Fork>>>().await?;
        Ok(self.forks.get_or_init(|| forks).as_slice())
    }
}
