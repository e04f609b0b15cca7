//! Numbers a writer's transactions, so that they commit in order or not at all.
//!
//! A transaction that carries its own COMMIT could take effect at any later time: behind one that was rolled back, or
//! from a connection that the writer has given up. So each writer has an entry in `sw_meta` with the number and time of
//! its last commit, and such a transaction fails unless it finds its predecessor's number there. Any other transaction
//! of the writer overwrites the entry, which cancels all that are still on their way. Older builds ignore the entries.

use seawall_policy::Mono;

use crate::shard_core::Core;
use crate::sql::postgres::history;
use crate::sql::postgres::session::{Call, CommitOutcome, Session, call, call_no_args};
use crate::sql::postgres::transaction::{BEGIN, first_int};
use crate::sql::statements;
use crate::types::{Epoch, Sql};

/// Takes the shard's lock and `$1` positions at epoch `$2`, and changes entry `$3` from `$4` to `$5`. The entry is
/// checked before the lock too, so that a transaction that must fail does not wait for it.
const FOLLOW: Sql = Sql {
    name: "follow the writer's last commit",
    text: "WITH locked AS (
               UPDATE sw_shard SET seq = seq + $1 WHERE epoch = $2
               AND EXISTS (SELECT FROM sw_meta WHERE name = $3 AND split_part(value, ' ', 1) = $4) RETURNING seq),
           numbered AS (
               UPDATE sw_meta SET value = $5 || ' ' || date_part('epoch', now())::int8 FROM locked
               WHERE name = $3 AND split_part(value, ' ', 1) = $4 RETURNING seq)
           SELECT 1 / count(*), set_config('seawall.last', max(seq)::text, true), set_config('seawall.answer', '', true),
                  set_config('seawall.numbers', '', true)
           FROM numbered",
};

/// Sets entry `$1` to `$2`. Of the other writers' entries it keeps the newest 32, and those of the last minute. A writer
/// that finds its entry gone pays with one stepwise transaction.
const RESTART: Sql = Sql {
    name: "number a commit",
    text: "WITH surplus AS (
               SELECT name, split_part(value, ' ', 2)::int8 AS at FROM sw_meta
               WHERE starts_with(name, 'server_writer_') AND name <> $1 ORDER BY 2 DESC OFFSET 32),
           deleted AS (
               DELETE FROM sw_meta WHERE name IN (SELECT name FROM surplus WHERE at < date_part('epoch', now()) - 60))
           INSERT INTO sw_meta (name, value) VALUES ($1, $2 || ' ' || date_part('epoch', now())::int8)
           ON CONFLICT (name) DO UPDATE SET value = excluded.value",
};

const LAST: Sql = Sql {
    name: "the writer's last commit",
    text: "SELECT split_part(value, ' ', 1)::int8 FROM sw_meta WHERE name = $1",
};

pub(in crate::sql::postgres) struct Sequence {
    /// The entry's name. `None` if the host has no randomness; all transactions are then stepwise.
    name: Option<String>,
    /// The newest transaction's number. None is used twice.
    newest: i64,
    /// The number of the transaction that the next one follows.
    pub(super) predecessor: i64,
    /// Whether that transaction has committed or is expected to.
    is_intact: bool,
}

impl Sequence {
    pub(super) fn new() -> Sequence {
        let name = seawall_net::random::hex_id().ok().map(|id| format!("server_writer_{id}"));
        Sequence { name, newest: 0, predecessor: 0, is_intact: false }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.is_intact
    }

    /// Records that the newest transaction may not commit.
    pub(super) fn interrupt(&mut self) {
        self.is_intact = false;
    }

    /// The next transaction's number and first statement, which leaves its last position in `seawall.last`.
    pub(super) fn follow(&mut self, epoch: Epoch, positions: u64) -> Option<(i64, Call<'static>)> {
        let args = vec![
            (positions as i64).into(),
            epoch.to_sql().into(),
            self.name.as_deref()?.into(),
            self.predecessor.to_string().into(),
            (self.newest + 1).to_string().into(),
        ];
        self.newest += 1;
        self.predecessor = self.newest;
        Some((self.newest, call(&FOLLOW, args)))
    }

    /// The statement for a stepwise transaction. Call [`Sequence::confirm`] once that has committed.
    pub(in crate::sql::postgres) fn restart(&mut self) -> Option<Call<'static>> {
        self.interrupt();
        self.newest += 1;
        self.predecessor = self.newest;
        Some(call(&RESTART, vec![self.name.as_deref()?.into(), self.newest.to_string().into()]))
    }

    pub(in crate::sql::postgres) fn confirm(&mut self) {
        self.is_intact = self.name.is_some();
    }

    /// Returns the number up to which transactions are durable, and cancels the later ones. After `None` nothing is known,
    /// and the session must be closed.
    pub(super) fn resolve(
        &mut self,
        session: &mut Session,
        core: &Core,
        epoch: Epoch,
        deadline: Mono,
    ) -> Option<i64> {
        let calls = [
            call_no_args(&BEGIN),
            call(&statements::ADVANCE, vec![0_i64.into(), epoch.to_sql().into()]),
            call_no_args(&history::WRITE_STAMP),
            call(&LAST, vec![self.name.as_deref()?.into()]),
        ];
        let results = loop {
            let results = session.run_all(&calls, deadline).ok()?;
            if history::may_write(session, core, &results[2].rows, deadline).ok()? {
                break results;
            }
        };
        let has_lock = !results[1].rows.is_empty();
        let last = first_int(&results[3].rows).filter(|_| has_lock)?;

        // This COMMIT also waits until a synchronous standby has the earlier ones.
        let (outcome, _) = session.commit_traced(vec![self.restart()?], deadline).ok()?;
        self.is_intact = matches!(outcome, CommitOutcome::Durable) && core.witness.record_commit();
        self.is_intact.then_some(last)
    }
}
