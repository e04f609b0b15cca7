//! Tracks what this process has seen of a shard, and on which server.
//!
//! Every transaction returns a stamp, because behind a pooler the server can change without a new connection. A
//! result may be used only if its stamp is from the admitted server.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::identity::started_sql;
use super::record::{Lineage, Mark};
use super::verdict::{Saved, Seen};
use crate::history;
use crate::types::{Position, Sql};
use crate::value::Row;

/// SQL for the standbys that a commit waits for. Seawall raises the level `off`, but respects `local`.
macro_rules! synchronous_sql {
    () => {
        "CASE current_setting('synchronous_commit') WHEN 'local' THEN ''
         ELSE current_setting('synchronous_standby_names') END"
    };
}

/// The stamp of a read on the primary. It begins with the position.
pub(in crate::sql::postgres) const READ_STAMP: Sql = Sql {
    name: "the newest position",
    text: concat!("SELECT seq, ", started_sql!(), ", tableoid::int8 FROM sw_shard"),
};

/// Counts a commit, and returns its stamp. Runs after the positions were allocated.
pub(in crate::sql::postgres) const WRITE_STAMP: Sql = Sql {
    name: "count a commit",
    text: concat!(
        "WITH counted AS (
             UPDATE sw_meta SET value = (split_part(value, ' ', 1)::int8 + 1) || ' ' || (SELECT seq FROM sw_shard)
             WHERE name = 'server_commits' RETURNING value)
         SELECT seq, ",
        started_sql!(),
        ", tableoid::int8, (SELECT value FROM counted), ",
        synchronous_sql!(),
        ", (SELECT value FROM sw_meta WHERE name = 'history') FROM sw_shard"
    ),
};

/// The columns of a poll's stamp, for a query on `sw_shard` of `schema`.
pub(in crate::sql::postgres) fn poll_stamp_sql(schema: &str) -> String {
    let entry = |name: &str| format!(r#"(SELECT value FROM "{schema}".sw_meta WHERE name = '{name}')"#);
    let (commits, history) = (entry(super::record::COMMITS), entry(history::KEY));
    format!("seq, {}, tableoid::int8, {commits}, {}, {history}", started_sql!(), synchronous_sql!())
}

/// The stamp of an admission.
pub(super) const ADMISSION_STAMP: Sql = Sql {
    name: "identify a shard's server",
    text: concat!(
        "SELECT seq, ",
        started_sql!(),
        ", tableoid::int8, NULL::text, ",
        synchronous_sql!(),
        " FROM sw_shard"
    ),
};

/// The stamp of a read on a standby, which has a start time of its own. It begins with the position.
pub(in crate::sql::postgres) const STANDBY_STAMP: Sql = Sql {
    name: "a standby's position",
    text: "SELECT seq, (SELECT value FROM sw_meta WHERE name = 'history'),
                  (SELECT value FROM sw_meta WHERE name = 'server_lineage') FROM sw_shard",
};

/// Where a result came from. It changes with the server, at a restart, and when a dump is restored in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sql::postgres) struct Source {
    pub(super) started: i64,
    pub(super) table: i64,
}

/// What a transaction on the primary has seen.
pub(in crate::sql::postgres) struct Stamp<'a> {
    pub(in crate::sql::postgres) source: Source,
    pub(super) mark: Mark,
    pub(super) synchronous: Option<&'a str>,
    /// Only in the stamps of writes and polls.
    pub(in crate::sql::postgres) history: u64,
}

impl<'a> Stamp<'a> {
    pub(in crate::sql::postgres) fn parse(row: &'a Row) -> Option<Stamp<'a>> {
        let text = |column: usize| (column < row.values().len()).then(|| row.text(column).ok()).flatten();
        Some(Stamp {
            source: Source { started: row.int(1).ok()?, table: row.int(2).ok()? },
            mark: Mark::new(row.int(0).ok()?, text(3)),
            synchronous: text(4),
            history: history::parse(text(5)),
        })
    }
}

/// One shard's witness in this process.
#[derive(Default)]
pub(crate) struct Witness {
    state: Mutex<State>,
    /// Held by the one thread that is admitting a server.
    pub(super) admission: Mutex<()>,
    /// Held from reading the state until it is on disk, so that an older one cannot replace it.
    pub(super) saving: Mutex<()>,
    is_used: AtomicBool,
}

#[derive(Default)]
struct State {
    /// `None` until a server was admitted.
    admitted: Option<Admitted>,
    /// The write transaction in progress.
    uncommitted: Option<(Source, Mark)>,
}

#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) source: Source,
    /// The name under which the process is registered.
    pub(super) process: i64,
    pub(super) seen: Seen,
    /// Another server is being admitted. What was seen must not grow once the process may have vouched for it.
    pub(super) is_closed: bool,
}

impl State {
    fn open(&mut self) -> Option<&mut Admitted> {
        self.admitted.as_mut().filter(|admitted| !admitted.is_closed)
    }

    fn seen_on(&mut self, source: Source) -> Option<&mut Seen> {
        self.open().filter(|admitted| admitted.source == source).map(|admitted| &mut admitted.seen)
    }
}

impl Witness {
    /// Records a poll. Returns whether its result may be used.
    pub(in crate::sql::postgres) fn record_poll(&self, stamp: &Stamp<'_>) -> bool {
        let mut state = self.lock();
        let Some(seen) = state.seen_on(stamp.source) else { return false };
        seen.mark.raise_to(stamp.mark);
        stamp.synchronous.into_iter().for_each(|names| names.clone_into(&mut seen.synchronous));
        true
    }

    /// Records a read on the primary. Returns whether its result may be used.
    pub(in crate::sql::postgres) fn record_read(&self, stamp: &Stamp<'_>) -> bool {
        self.is_used.store(true, Ordering::Relaxed);
        self.record_poll(stamp)
    }

    /// Records a read with a [`STANDBY_STAMP`]. Returns whether its positions mean what they mean to this process.
    pub(in crate::sql::postgres) fn record_standby_read(&self, stamp: &Row) -> bool {
        self.is_used.store(true, Ordering::Relaxed);
        let mut state = self.lock();
        let (Some(Admitted { seen, .. }), Ok(position)) = (state.open(), stamp.int(0)) else { return false };
        let lineage = stamp.text(2).ok().and_then(Lineage::parse);
        let is_usable = history::parse(stamp.text(1).ok()) == seen.history
            && lineage.is_some_and(|lineage| lineage.matches(seen.lineage));
        if is_usable {
            seen.mark.raise_to(Mark::new(position, None));
        }
        is_usable
    }

    /// Returns whether a write transaction may go on.
    pub(in crate::sql::postgres) fn begin_write(&self, stamp: &Stamp<'_>) -> bool {
        self.is_used.store(true, Ordering::Relaxed);
        let mut state = self.lock();
        state.uncommitted = Some((stamp.source, stamp.mark));
        let Some(seen) = state.seen_on(stamp.source) else { return false };
        stamp.synchronous.into_iter().for_each(|names| names.clone_into(&mut seen.synchronous));
        true
    }

    /// Records the commit of that transaction. Returns false if its server has been replaced meanwhile, so that
    /// it must not be acknowledged.
    pub(in crate::sql::postgres) fn record_commit(&self) -> bool {
        let mut state = self.lock();
        let Some((source, mark)) = state.uncommitted.take() else { return true };
        state.seen_on(source).map(|seen| seen.mark.raise_to(mark)).is_some()
    }

    /// The newest position that any transaction of this process has seen.
    pub(crate) fn position(&self) -> Position {
        Position(self.lock().admitted.as_ref().map_or(0, |admitted| admitted.seen.mark.position as u64))
    }

    /// Whether the shard was read or written since the last call.
    pub(in crate::sql::postgres) fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    /// The admitted server, and the name under which the process is registered there.
    pub(super) fn registration(&self) -> Option<(Source, i64)> {
        self.lock().open().map(|admitted| (admitted.source, admitted.process))
    }

    pub(super) fn to_saved(&self) -> Option<Saved> {
        self.lock().open().map(|admitted| Saved { process: admitted.process, seen: admitted.seen.clone() })
    }

    /// Stops accepting results from the admitted server, and returns what was seen there.
    pub(super) fn close(&self) -> Option<Admitted> {
        let mut state = self.lock();
        state.admitted.iter_mut().for_each(|admitted| admitted.is_closed = true);
        state.admitted.clone()
    }

    pub(super) fn open(&self, admitted: Admitted) {
        self.is_used.store(true, Ordering::Relaxed);
        self.lock().admitted = Some(admitted);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
