//! Finds out from a promoted standby whether a COMMIT that got no response on the old primary took effect.
//!
//! The transaction's id alone does not tell: a standby that never received it gives the same id to another
//! transaction. So the WAL position before the COMMIT is noted too. A standby that replayed less cannot have the
//! commit, and one that replayed more knows the id.

use std::sync::Arc;

use seawall_policy::Mono;
use tokio_postgres::types::Type;

use super::budget::Class;
use super::pool::Pool;
use crate::types::Sql;
use crate::value::{Row, Rows};

/// Runs just before the COMMIT.
pub(super) const IDENTIFY: Sql =
    Sql { name: "identify a transaction", text: "SELECT txid_current(), pg_current_wal_insert_lsn()::text" };

/// After a promotion, `pg_last_wal_replay_lsn` stays where the timelines part. The status of an id that is not in
/// use yet is an error, so it is asked for only where the id is known.
const STATUS: &str = "SELECT CASE WHEN pg_last_wal_replay_lsn() <= $2::pg_lsn THEN 'aborted'
                                  WHEN pg_last_wal_replay_lsn() IS NOT NULL THEN txid_status($1) END";

/// What is known about a transaction whose COMMIT may have got no response.
pub(super) enum Trace {
    None,
    Identified { id: i64, wal_position: String, timeline: i64 },
}

impl Trace {
    /// From the result of [`IDENTIFY`].
    pub(super) fn identified(rows: &Rows, timeline: i64) -> Trace {
        let parse = |row: &Row| {
            Some(Trace::Identified {
                id: row.int(0).ok()?,
                wal_position: row.text(1).ok()?.to_owned(),
                timeline,
            })
        };
        rows.first().and_then(parse).unwrap_or(Trace::None)
    }

    /// Whether the transaction is committed on the new primary, which it waits for during a switchover. `None` if
    /// that cannot be known, as when no standby was promoted.
    pub(super) fn resolve(&self, pool: &Arc<Pool>, class: Class, deadline: Mono) -> Option<bool> {
        let (id, wal_position, timeline) = match self {
            Trace::None => return None,
            Trace::Identified { id, wal_position, timeline } => (id, wal_position, *timeline),
        };
        if pool.timeline() == timeline && pool.hold_left().is_zero() {
            return None;
        }
        let mut session = pool.checkout(class, deadline).ok()?;
        // After a second promotion the replayed position belongs to another timeline.
        if session.driver.link.timeline != timeline + 1 {
            session.release();
            return None;
        }
        let ask = async |client: &tokio_postgres::Client| {
            client.query_typed(STATUS, &[(id, Type::INT8), (wal_position, Type::TEXT)]).await
        };
        let rows = session.try_with_client(ask, deadline).ok()?.ok()?;
        session.release();
        match rows.first()?.try_get(0).ok()? {
            "committed" => Some(true),
            "aborted" => Some(false),
            _ => None,
        }
    }
}
