//! Which server a connection leads to, and the newest one that the process has met.
//!
//! With several hosts in the URL, `server::primary` already prefers the highest timeline. This also covers one address that
//! leads to changing servers, such as a pooler or a virtual IP.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use tokio_postgres::Client;

/// SQL for the server's start time. It differs after a restart and on any other server, and costs almost nothing.
macro_rules! started_sql {
    () => {
        "(date_part('epoch', pg_postmaster_start_time()) * 1e6)::int8"
    };
}
pub(super) use started_sql;

/// SQL for the server's clock, in microseconds since 1970.
pub(super) const NOW: &str = "(date_part('epoch', clock_timestamp()) * 1e6)::int8";
const SYSTEM: &str = "(SELECT system_identifier FROM pg_control_system())";
/// The first eight digits of the WAL file names. The control file has it only after the next checkpoint.
const TIMELINE: &str = "('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int8";
const UNKNOWN: &str = "0::int8";

/// What a writable server says about itself. Times are its own, in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Identity {
    pub(super) started: i64,
    pub(super) now: i64,
    /// The cluster's system identifier; 0 if the server does not tell.
    pub(super) system: i64,
    /// 0 if the server does not tell.
    pub(super) timeline: i64,
}

impl Identity {
    /// `None` if the server is a standby. A stock server lets any user call these functions; a managed one may not.
    pub(super) async fn query(client: &Client) -> Result<Option<Identity>, tokio_postgres::Error> {
        let query = async |system: &str, timeline: &str| {
            let text = format!(
                "SELECT {}, {NOW}, {system}, {timeline} WHERE NOT pg_is_in_recovery()",
                started_sql!()
            );
            let rows = client.query_typed(&text, &[]).await?;
            let Some(row) = rows.first() else { return Ok(None) };
            let [started, now, system, timeline] = [0, 1, 2, 3].map(|column| row.try_get(column));
            Ok(Some(Identity { started: started?, now: now?, system: system?, timeline: timeline? }))
        };
        for (system, timeline) in [(SYSTEM, TIMELINE), (UNKNOWN, TIMELINE), (SYSTEM, UNKNOWN)] {
            match query(system, timeline).await {
                Err(error) if is_unavailable(&error) => {}
                result => return result,
            }
        }
        query(UNKNOWN, UNKNOWN).await
    }

    fn is_on_timeline_of(&self, other: &Identity) -> bool {
        (self.system, self.timeline) == (other.system, other.timeline)
    }

    fn was_replaced_by(&self, other: &Identity) -> bool {
        self.system == other.system && self.timeline != 0 && self.timeline < other.timeline
    }
}

/// Whether a function is unsupported, missing, not permitted or not configured.
fn is_unavailable(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|state| ["0A000", "42883", "42501", "55000"].contains(&state.code()))
}

/// The servers that a process has met. It outlives a set that is opened again.
#[derive(Default)]
pub(crate) struct Contacts {
    /// By shard location: the newest server, and when the process first met its timeline.
    newest: Mutex<HashMap<String, (Identity, i64)>>,
    process: OnceLock<i64>,
}

/// A server that is not known to have been replaced.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    pub(super) server: Identity,
    /// When the process first met this server's timeline, for any shard.
    pub(super) since: i64,
    /// Names the process in the database: the time of its first contact with any server.
    pub(super) process: i64,
}

impl Contacts {
    /// Records `server` as the one that has `shard`, unless a promotion has replaced it.
    pub(super) fn record(&self, shard: &str, server: Identity) -> Result<Contact, String> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, _)) = newest.get(shard).filter(|(known, _)| server.was_replaced_by(known)) {
            return Err(format!(
                "the server is a former primary: its timeline is {}, but {} was seen; make it a standby, or \
                 restart Seawall if it was restored on purpose",
                server.timeline, known.timeline
            ));
        }
        let same = newest
            .values()
            .find(|(known, _)| known.started == server.started && known.is_on_timeline_of(&server));
        let since = same.map_or(server.now, |(_, since)| *since);
        newest.insert(shard.to_owned(), (server, since));
        Ok(Contact { server, since, process: *self.process.get_or_init(|| server.now) })
    }
}
