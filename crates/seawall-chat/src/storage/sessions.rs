//! Session records: which gateway process holds each session. Its dispatches are in that process's journal.
//! `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Batch, Op, Sql};

use super::changes::{self, SessionMove};
use super::rows::id;
use super::{Storage, StorageError, hk_session};
use crate::id::Id;

/// Records deleted or refreshed in one step, so that no caller waits behind a long write.
const STEP_ROWS: i64 = 500;
/// Steps of one refresh on one shard.
const TOUCH_STEPS_MAX: usize = 200;

const PUT: Sql = Sql {
    name: "put a session",
    text: "INSERT INTO chat_sessions (hk, id, user_id, token_hash, gateway, generation, created_at, seen_at)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
           ON CONFLICT (hk, id) DO UPDATE SET user_id = $3, token_hash = $4, gateway = $5, generation = $6,
               created_at = $7, seen_at = $8",
};
const FIND: Sql = Sql {
    name: "a session",
    text: "SELECT user_id, token_hash, gateway, generation, created_at FROM chat_sessions
           WHERE hk = $1 AND id = $2",
};
/// Also matches its own result, so that it can be repeated.
const TAKE_OVER: Sql = Sql {
    name: "take over a session",
    text: "UPDATE chat_sessions SET gateway = $5, generation = $6, seen_at = $7
           WHERE hk = $1 AND id = $2
               AND (gateway = $3 AND generation = $4 OR gateway = $5 AND generation = $6)
           RETURNING hk",
};
const DELETE: Sql = Sql {
    name: "delete a session",
    text: "DELETE FROM chat_sessions WHERE hk = $1 AND id = $2 AND gateway = $3",
};
const SET_PRESENCE: Sql = Sql {
    name: "set a session's presence",
    text: "UPDATE chat_sessions SET presence = $4 WHERE hk = $1 AND id = $2 AND gateway = $3",
};
const PRESENCE: Sql = Sql {
    name: "a session's presence",
    text: "SELECT presence FROM chat_sessions WHERE hk = $1 AND id = $2",
};
const TOUCH: Sql = Sql {
    name: "touch the sessions of a gateway",
    text: "UPDATE chat_sessions SET seen_at = $2 WHERE (hk, id) IN
               (SELECT s.hk, s.id FROM chat_sessions AS s WHERE s.seen_at < $3 AND s.gateway = $1
                ORDER BY s.seen_at LIMIT $4)
           RETURNING hk",
};
const SWEEP: Sql = Sql {
    name: "sweep old sessions",
    text: "DELETE FROM chat_sessions WHERE (hk, id) IN
               (SELECT s.hk, s.id FROM chat_sessions AS s WHERE s.seen_at < $1 ORDER BY s.seen_at LIMIT $2)
           RETURNING id",
};
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionRecord {
    pub id: String,
    pub user: Id,
    /// Hash of the token that opened the session; only that token may resume it.
    pub token_hash: [u8; 32],
    /// The gateway process whose journal has it.
    pub gateway: String,
    /// Increases with every change of gateway.
    pub generation: u64,
    /// When it was opened.
    pub created: Wall,
}

impl Storage {
    /// Inserts or replaces a session's record.
    pub async fn session_put(&self, record: &SessionRecord) -> Result<(), StorageError> {
        let hk = hk_session(&record.id);
        let args = vec![
            hk.into(),
            record.id.as_str().into(),
            record.user.into(),
            record.token_hash.into(),
            record.gateway.as_str().into(),
            record.generation.cast_signed().into(),
            record.created.0.into(),
            self.now().0.into(),
        ];
        let committed = self.write_resolved(Batch::new(hk, vec![Op::one(&PUT, args)])).await?;
        self.share_session(record, committed.at).await;
        Ok(())
    }

    pub async fn session(&self, session: &str) -> Result<Option<SessionRecord>, StorageError> {
        let found = self.read(&FIND, hk_session(session), vec![session.into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let hash = row.blob(1)?;
        let malformed =
            |_| StorageError::Failed(format!("stored token hash has {} bytes, expected 32", hash.len()));
        Ok(Some(SessionRecord {
            id: session.to_owned(),
            user: id(row, 0)?,
            token_hash: hash.try_into().map_err(malformed)?,
            gateway: row.text(2)?.to_owned(),
            generation: row.int(3)?.cast_unsigned(),
            created: Wall(row.int(4)?),
        }))
    }

    /// Takes over a session if its (gateway, generation) still equals `from`, and increments the generation.
    /// The change stream notifies the previous gateway. A gateway can take over its own session to make
    /// concurrent takeovers fail. Returns false if another gateway won or the session is gone.
    ///
    /// A retry with the same arguments resolves an unknown outcome.
    pub async fn session_take_over(
        &self,
        session: &str,
        from: (&str, u64),
        to_gateway: &str,
    ) -> Result<bool, StorageError> {
        let hk = hk_session(session);
        let (gateway, generation) = from;
        let next = generation + 1;
        let args = vec![
            hk.into(),
            session.into(),
            gateway.into(),
            generation.cast_signed().into(),
            to_gateway.into(),
            next.cast_signed().into(),
            self.now().0.into(),
        ];
        let is_move = gateway != to_gateway;
        // A move is announced only if it happens, so the batch must fail otherwise.
        let mut take_over = Batch::new(hk, vec![if is_move { Op::one } else { Op::any }(&TAKE_OVER, args)]);
        if is_move {
            let session_move =
                SessionMove { session: session.to_owned(), gateway: to_gateway.to_owned(), generation: next };
            take_over.tell.push(changes::session_move_event(&session_move));
        }
        // Redis needs a position to hide the old record. Otherwise a position would only make followers read.
        let written = if is_move || self.shared.is_some() {
            self.write_resolved(take_over).await
        } else {
            self.write_unannounced(take_over).await
        };
        match written {
            Ok(committed) if committed.rows.iter().all(Vec::is_empty) => Ok(false),
            Ok(committed) => {
                self.hide_session(session, committed.at).await;
                Ok(true)
            }
            Err(StorageError::Conflict { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Saves the presence that a client has set, for a gateway that takes its session over from `gateway`.
    pub async fn session_set_presence(
        &self,
        session: &str,
        gateway: &str,
        presence: String,
    ) -> Result<(), StorageError> {
        let hk = hk_session(session);
        let set = Op::any(&SET_PRESENCE, vec![hk.into(), session.into(), gateway.into(), presence.into()]);
        self.write_resolved(Batch::new(hk, vec![set])).await.map(|_| ())
    }

    /// Empty if none was saved.
    pub async fn session_presence(&self, session: &str) -> Result<String, StorageError> {
        let found = self.read(&PRESENCE, hk_session(session), vec![session.into()]).await?;
        Ok(found.rows.first().map(|row| row.text(0)).transpose()?.unwrap_or_default().to_owned())
    }

    /// Deletes a session's record, unless another gateway than `gateway` has taken it over.
    pub async fn session_delete(&self, session: &str, gateway: &str) -> Result<(), StorageError> {
        let hk = hk_session(session);
        self.write_resolved(Batch::new(
            hk,
            vec![Op::any(&DELETE, vec![hk.into(), session.into(), gateway.into()])],
        ))
        .await
        .map(|_| ())
    }

    /// Marks those sessions of a gateway as alive that were last seen before `before`, so that
    /// [`Storage::sessions_sweep`] keeps them. Returns how many.
    pub async fn sessions_touch(&self, gateway: &str, before: Wall) -> Result<usize, StorageError> {
        let mut touched = 0;
        for shard in self.shards.iter() {
            for _ in 0..TOUCH_STEPS_MAX {
                let args = vec![gateway.into(), self.now().0.into(), before.0.into(), STEP_ROWS.into()];
                let touch = Batch::new(shard.hk_min(), vec![Op::any(&TOUCH, args)]);
                let rows = self.write_resolved(touch).await?.rows.iter().flatten().count();
                touched += rows;
                if rows < STEP_ROWS as usize {
                    break;
                }
            }
        }
        Ok(touched)
    }

    /// Deletes records not seen since `before`, a bounded number of each shard. Returns how many.
    pub async fn sessions_sweep(&self, before: Wall) -> Result<usize, StorageError> {
        let mut swept = 0;
        for shard in self.shards.iter() {
            let sweep = |sql| Op::any(sql, vec![before.0.into(), STEP_ROWS.into()]);
            let sweeps = vec![sweep(&SWEEP), sweep(&super::interrupted::SWEEP)];
            let committed = self.write_resolved(Batch::new(shard.hk_min(), sweeps)).await?;
            swept += committed.rows.iter().map(Vec::len).sum::<usize>();
        }
        Ok(swept)
    }
}
