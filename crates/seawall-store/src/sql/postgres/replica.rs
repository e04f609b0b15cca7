//! What a read-only process knows of a shard's server, which is usually a standby: whether its results may be used,
//! and how old they may be.
//!
//! ## Which results may be used
//!
//! Such a process cannot take part in an admission (see `history`), so it relies on those of the writers. A shard
//! records its lineage before the first write on it, and a lineage never loses commits. All servers that show the
//! same history and lineage therefore have prefixes of one sequence of commits. A result is used unless its position
//! is below one that was polled before, as on a standby that was rebuilt from an older backup. Any other lineage
//! makes the set outdated, even if the writers lost nothing: this process may have seen more than they did.
//!
//! ## How old they may be
//!
//! A standby that has replayed all it received may have an idle primary, or none. `pg_stat_wal_receiver` does not
//! settle that: its times need `pg_read_all_stats`, and an upstream standby that is itself cut off still sends
//! keep-alives. But the primary is never idle while a process uses its shards, because that process renews its
//! registration every [`limits::REGISTRATION_EVERY`]. So the age of the last replayed commit, which any role can
//! read, exceeds the lag by that interval at most.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::{Clock, Mono};

use super::Server;
use super::location::SchemaLocation;
use super::schema::{SchemaSession, connect};
use super::session::call_no_args;
use crate::error::OpenError;
use crate::layout::ShardId;
use crate::outdated::Outdated;
use crate::shard_core::Core;
use crate::types::{Position, Sql};
use crate::value::Row;
use crate::{history, limits};

/// The columns of a stamp, for a query on `sw_shard`. `$meta` names the table `sw_meta`.
macro_rules! stamp_sql {
    ($meta:literal) => {
        concat!(
            "seq, (SELECT value FROM ",
            $meta,
            " WHERE name = 'history'), concat(tableoid, ' ', (SELECT value FROM ",
            $meta,
            " WHERE name = 'server_lineage')),
             (date_part('epoch', CASE WHEN pg_is_in_recovery() THEN pg_last_xact_replay_timestamp() ELSE now() END)
              * 1e6)::int8,
             (date_part('epoch', now()) * 1e6)::int8"
        )
    };
}

/// The stamp of a read. It begins with the position.
pub(super) const STAMP: Sql = Sql {
    name: "a read-only shard's position",
    text: concat!("SELECT ", stamp_sql!("sw_meta"), " FROM sw_shard"),
};

/// The same columns for a poll of `schema`.
pub(super) fn poll_stamp_sql(schema: &str) -> String {
    stamp_sql!("\"{schema}\".sw_meta").replace("{schema}", schema)
}

struct Stamp<'a> {
    position: Position,
    history: u64,
    /// The lineage, and the table's OID, which changes when a dump is restored in place.
    lineage: &'a str,
    /// When the primary made the last commit that was replayed, in microseconds since 1970 by its clock. `None` if
    /// the standby has replayed none since it started. On a primary, the same as `now`.
    replayed: Option<i64>,
    now: i64,
}

impl<'a> Stamp<'a> {
    fn parse(row: &'a Row) -> Option<Stamp<'a>> {
        Some(Stamp {
            position: Position(row.int(0).ok()? as u64),
            history: history::parse(row.text(1).ok()),
            lineage: row.text(2).ok()?,
            replayed: row.int(3).ok(),
            now: row.int(4).ok()?,
        })
    }
}

/// One read-only shard's view of its server.
pub(crate) struct Replica {
    /// When the set was opened.
    pub(crate) history: u64,
    pub(crate) position: Position,
    lineage: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// From the last poll that was accepted.
    age: Option<Age>,
    is_behind: bool,
}

/// How long ago the last replayed commit was made.
#[derive(Clone, Copy)]
struct Age {
    replayed: i64,
    measured: Duration,
    measured_at: Mono,
}

impl Age {
    /// The servers' clocks may differ. Until the next commit, the age therefore grows at least by this process's own
    /// clock, or a primary whose clock is ahead would hide a cut for as long.
    fn measure(stamp: &Stamp<'_>, previous: Option<Age>, now: Mono) -> Option<Age> {
        let replayed = stamp.replayed?;
        let reported = Duration::from_micros(stamp.now.saturating_sub(replayed).max(0) as u64);
        let observed =
            previous.filter(|age| age.replayed == replayed).map_or(Duration::ZERO, |age| age.at(now));
        Some(Age { replayed, measured: reported.max(observed), measured_at: now })
    }

    fn at(self, now: Mono) -> Duration {
        self.measured + now.since(self.measured_at)
    }
}

impl Replica {
    pub(crate) fn open(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<Replica, OpenError> {
        let (mut session, started) = (connect(location, clock)?, clock.now());
        let rows = SchemaSession::new(&mut session, location, started + limits::OPEN_TIME_MAX)
            .query(call_no_args(&STAMP))?;
        let missing = || location.server.corrupt_tables("the sw_shard row is missing".to_owned());
        let stamp = rows.first().and_then(Stamp::parse).ok_or_else(missing)?;
        Ok(Replica {
            history: stamp.history,
            position: stamp.position,
            lineage: stamp.lineage.to_owned(),
            state: Mutex::new(State { age: Age::measure(&stamp, None, started), is_behind: false }),
        })
    }

    /// Whether a result with this stamp may be used. `polled` is the shard's newest position before the query began.
    pub(super) fn accepts(&self, core: &Core, stamp: &Row, polled: Position) -> bool {
        let Some(stamp) = Stamp::parse(stamp).filter(|stamp| core.check_history(stamp.history)) else {
            return false;
        };
        if stamp.lineage != self.lineage && !core.is_outdated() {
            tracing::info!(shard = core.name, "the shard has a new primary; its set must be opened again");
            core.outdated.raise(Outdated::Promoted);
        }
        stamp.lineage == self.lineage && stamp.position >= polled
    }

    /// Records a poll that began at `started`. Returns whether its result may be used.
    pub(super) fn record_poll(&self, core: &Core, stamp: &Row, started: Mono) -> bool {
        let polled = *core.newest.borrow();
        let is_accepted = self.accepts(core, stamp, polled);
        let mut state = self.lock();
        let was_behind = std::mem::replace(&mut state.is_behind, !is_accepted);
        if is_accepted {
            state.age = Stamp::parse(stamp).and_then(|stamp| Age::measure(&stamp, state.age, started));
        } else if !was_behind && !core.is_outdated() {
            tracing::warn!(
                shard = core.name,
                "the server lacks commits that it had; not using it until it has them"
            );
        }
        is_accepted
    }

    /// See [`Shard::staleness`](crate::Shard::staleness).
    pub(crate) fn staleness(&self, now: Mono) -> Option<Duration> {
        self.lock().age.map(|age| age.at(now))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fails if the role may not read a shard of `set`. Other queries would report missing tables, because the search
/// path skips a schema that the role may not use.
pub(crate) fn check_privileges(server: &Server, set: &str, clock: &Arc<dyn Clock>) -> Result<(), OpenError> {
    const UNREADABLE: Sql = Sql {
        name: "find unreadable shards",
        text: "SELECT n.nspname::text FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
               WHERE c.relname = 'sw_meta'
               AND NOT (has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'))",
    };
    let location = |schema: &str| SchemaLocation { server: server.clone(), schema: schema.to_owned() };
    let catalog = location("pg_catalog");
    let found =
        SchemaSession::new(&mut connect(&catalog, clock)?, &catalog, clock.now() + limits::OPEN_TIME_MAX)
            .query(call_no_args(&UNREADABLE))?;
    let mut schemas = found.iter().filter_map(|row| row.text(0).ok());
    match schemas.find(|schema| ShardId::parse(schema, set, '_').is_some()) {
        Some(schema) => Err(OpenError::Unreadable { place: location(schema).to_string() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_grows_without_commits_even_if_the_primarys_clock_is_ahead() {
        let mut age = None;
        let mut poll = |replayed: i64, now: u64| {
            let (replayed, micros) = (Some(replayed * 1_000_000), now as i64 * 1_000_000);
            let stamp = Stamp { position: Position(0), history: 0, lineage: "", replayed, now: micros };
            let now = Mono(0) + Duration::from_secs(now);
            age = Age::measure(&stamp, age, now);
            age.map(|age| age.at(now).as_secs())
        };
        let ages = [(3600, 0), (3600, 30), (3631, 31), (2, 32), (2, 40)].map(|(at, now)| poll(at, now));
        assert_eq!(ages, [0, 30, 0, 30, 38].map(Some));
    }
}
