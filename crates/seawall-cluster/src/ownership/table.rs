//! Stores the layout and the leases on the first shard of a database. `hk` is the shard-key hash.
//!
//! The layout lives in the row that holds the leader's lease in releases without ranges, and every renewal renews that
//! lease too. So in a rolling upgrade either one such leader owns everything or the members do, never both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use seawall_policy::{Clock, Wall};
use seawall_store::limits::CONTROL_TIME_MAX;
use seawall_store::{Batch, Committed, Expect, Freshness, Op, Row, Shard, Sql, StorageError, Value};

use super::layout::{Layout, Member};

/// The holder of the leader's lease while the layout is valid.
const MEMBERS: &str = "ranges";

/// The SQL that prepares `$table (hk, holder, address, secret, renewed_at)` for [`ownership_table`](crate::ownership_table).
#[macro_export]
macro_rules! ownership_migration {
    ($table:literal) => {
        concat!(
            "ALTER TABLE ", $table, " ADD COLUMN version BIGINT NOT NULL DEFAULT 0;
             ALTER TABLE ", $table, " ADD COLUMN layout TEXT NOT NULL DEFAULT '';
             CREATE TABLE cluster_leases (
                 hk BIGINT NOT NULL, holder TEXT NOT NULL, renewals BIGINT NOT NULL, PRIMARY KEY (hk, holder)
             );"
        )
    };
}

/// The [`Statements`] for a table that [`ownership_migration`](crate::ownership_migration) has prepared.
#[macro_export]
macro_rules! ownership_table {
    ($table:literal) => {
        &const {
            $crate::ownership::Statements::new(
                concat!(
                    "SELECT version, holder, renewed_at, address, secret, layout FROM ", $table, " WHERE hk = $1
                     UNION ALL SELECT -1, holder, renewals, '', '', '' FROM cluster_leases WHERE hk = $1"
                ),
                concat!(
                    "UPDATE ", $table, " SET renewed_at = CASE WHEN renewed_at < $3 THEN $3 ELSE renewed_at + 1 END
                     WHERE hk = $1 AND holder = $2"
                ),
                concat!(
                    "INSERT INTO ", $table, " (hk, holder, renewed_at, address, secret, layout, version)
                     VALUES ($1, $2, $3, $4, $5, $6, $7) ON CONFLICT (hk) DO UPDATE
                     SET holder = $2, renewed_at = $3, address = $4, secret = $5, layout = $6, version = $7
                     WHERE ", $table, ".version = $7 - 1 AND ", $table, ".holder = $8
                         AND ($8 = $2 OR ", $table, ".renewed_at = $9)"
                ),
            )
        }
    };
}

/// The statements that name a system's table. Made by [`ownership_table`](crate::ownership_table).
#[derive(Debug)]
pub struct Statements {
    read: Sql,
    touch: Sql,
    swap: Sql,
}

impl Statements {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(read: &'static str, touch: &'static str, swap: &'static str) -> Statements {
        Statements {
            read: Sql { name: "read the layout", text: read },
            touch: Sql { name: "renew the members' joint lease", text: touch },
            swap: Sql { name: "swap the layout", text: swap },
        }
    }
}

const GRANT: Sql = Sql {
    name: "grant a lease",
    text: "INSERT INTO cluster_leases (hk, holder, renewals) VALUES ($1, $2, $3)
           ON CONFLICT (hk, holder) DO UPDATE SET renewals = $3",
};
const RENEW: Sql = Sql {
    name: "renew a lease",
    text: "UPDATE cluster_leases SET renewals = $3 WHERE hk = $1 AND holder = $2",
};
const REVOKE: Sql = Sql {
    name: "revoke an expired lease",
    text: "DELETE FROM cluster_leases WHERE hk = $1 AND holder = $2 AND renewals = $3",
};
const DELETE: Sql =
    Sql { name: "delete a lease", text: "DELETE FROM cluster_leases WHERE hk = $1 AND holder = $2" };
const CLEAR: Sql = Sql { name: "delete all leases", text: "DELETE FROM cluster_leases WHERE hk = $1" };

fn invalid_layout() -> StorageError {
    StorageError::Failed("the stored layout is invalid".to_owned())
}

/// What a renewal stores: the holder's wall time, and a counter so that it differs from earlier ones whatever the clock
/// does. It is negative, unlike the counts of release 0.2.0, which only tests it for equality.
fn stamp(wall: Wall) -> i64 {
    static COUNTER: AtomicU16 = AtomicU16::new(0);
    !(wall.0.clamp(0, i64::MAX >> u16::BITS) << u16::BITS
        | i64::from(COUNTER.fetch_add(1, Ordering::Relaxed)))
}

/// The wall time in a [`stamp`].
pub(super) fn stamped_at(stamp: i64) -> Option<Wall> {
    (stamp < 0).then_some(Wall(!stamp >> u16::BITS))
}

/// Both tables at one instant.
#[derive(Default)]
pub(super) struct Snapshot {
    version: i64,
    has_layout: bool,
    /// Empty while there is a single leader.
    pub(super) layout: Layout,
    /// The [`stamp`] of each lease, by holder. Release 0.2.0 stores a count.
    pub(super) leases: BTreeMap<String, i64>,
    /// The leader of a release without ranges, and its last renewal.
    pub(super) single_leader: Option<(Member, Wall)>,
}

impl Snapshot {
    fn parse(rows: &[Row]) -> Result<Snapshot, StorageError> {
        let mut snapshot = Snapshot::default();
        for row in rows {
            let (version, holder, renewal) = (row.int(0)?, row.text(1)?.to_owned(), row.int(2)?);
            if version < 0 {
                snapshot.leases.insert(holder, renewal);
                continue;
            }
            (snapshot.version, snapshot.has_layout) = (version, holder == MEMBERS);
            if snapshot.has_layout {
                snapshot.layout = Layout::parse(row.text(5)?).ok_or_else(invalid_layout)?;
            } else {
                let (address, key) = (row.text(3)?.to_owned(), row.text(4)?.to_owned());
                snapshot.single_leader =
                    Some((Member { holder, address, key, ..Member::default() }, Wall(renewal)));
            }
        }
        if !snapshot.has_layout {
            snapshot.leases.clear();
        }
        Ok(snapshot)
    }
}

/// Each write returns the state after it, or `None` if its precondition did not hold.
#[derive(Clone)]
pub(super) struct Table {
    pub(super) shard: Shard,
    pub(super) statements: &'static Statements,
    pub(super) clock: Arc<dyn Clock>,
}

impl Table {
    pub(super) async fn read(&self) -> Result<Snapshot, StorageError> {
        let args = vec![self.shard.hk_min().into()];
        Snapshot::parse(&self.shard.read(Freshness::Primary, &self.statements.read, args).await?.rows)
    }

    pub(super) async fn renew(&self, holder: &str) -> Result<Option<Snapshot>, StorageError> {
        // Without expectations the store needs one round trip, and does not keep the shard locked between regions.
        let expect = if self.shard.is_home() { Expect::Rows(1) } else { Expect::Any };
        let touch = self.op(&self.statements.touch, expect, [MEMBERS.into(), self.clock.wall().0.into()]);
        let renewed = self
            .write(
                vec![touch, self.op(&RENEW, expect, [holder.into(), stamp(self.clock.wall()).into()])],
                false,
            )
            .await?;
        Ok(renewed.filter(|snapshot| snapshot.leases.contains_key(holder)))
    }

    pub(super) async fn revoke(&self, holder: &str, renewals: i64) -> Result<Option<Snapshot>, StorageError> {
        self.write(vec![self.op(&REVOKE, Expect::Rows(1), [holder.into(), renewals.into()])], true).await
    }

    /// Replaces the layout of `seen`, deletes the leases of removed members, and grants one to `joiner`.
    pub(super) async fn swap(
        &self,
        seen: &Snapshot,
        layout: &Layout,
        joiner: Option<&Member>,
    ) -> Result<Option<Snapshot>, StorageError> {
        // Standbys of a release without ranges send their requests to this member.
        let contact = layout.members.iter().find(|member| member.is_placed).cloned().unwrap_or_default();
        let (holder, renewed_at) =
            seen.single_leader.as_ref().map_or((MEMBERS, 0), |(m, at)| (&m.holder, at.0));
        let args = [
            MEMBERS.into(),
            self.clock.wall().0.into(),
            contact.address.into(),
            contact.key.into(),
            serde_json::to_string(layout).map_err(|_| invalid_layout())?.into(),
            (seen.version + 1).into(),
            holder.into(),
            renewed_at.into(),
        ];
        let mut ops = vec![self.op(&self.statements.swap, Expect::Rows(1), args)];
        if !seen.has_layout {
            ops.push(self.op(&CLEAR, Expect::Any, []));
        }
        let removed = seen.leases.keys().filter(|holder| layout.members.iter().all(|m| m.holder != **holder));
        ops.extend(removed.map(|holder| self.op(&DELETE, Expect::Any, [holder.as_str().into()])));
        let grant = |m: &Member| [m.holder.as_str().into(), stamp(self.clock.wall()).into()];
        ops.extend(joiner.map(|member| self.op(&GRANT, Expect::Any, grant(member))));
        self.write(ops, true).await
    }

    fn op<const N: usize>(&self, sql: &'static Sql, expect: Expect, args: [Value; N]) -> Op {
        Op { sql, args: std::iter::once(self.shard.hk_min().into()).chain(args).collect(), expect }
    }

    async fn write(&self, mut ops: Vec<Op>, is_announced: bool) -> Result<Option<Snapshot>, StorageError> {
        ops.push(self.op(&self.statements.read, Expect::Any, []));
        let batch = Batch::new(self.shard.hk_min(), ops);
        let deadline = self.clock.now() + CONTROL_TIME_MAX;
        let outcome = match is_announced {
            true => self.shard.write_despite_lag(batch, deadline, Duration::ZERO).await,
            false => self.shard.write_unannounced(batch, deadline).await,
        };
        match Committed::from_written(outcome) {
            Ok(committed) => committed.rows.last().map(|rows| Snapshot::parse(rows)).transpose(),
            Err(StorageError::Conflict { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
