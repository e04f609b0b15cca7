//! The PostgreSQL baseline: TAO's three tables, accessed with pipelined binary prepared statements.
//!
//! Writing an edge with its inverse and both counts is **one statement**, the cheapest way in PostgreSQL.
//! `BEGIN`, four statements and `COMMIT` in one round trip, which cannot even distinguish new edges from
//! overwritten ones, took the same CPU time or up to a fifth more (pgbench, 64 clients).

use std::net::SocketAddr;

use super::dataset::SeedData;
use super::op::{AssocType, Data, Edge, Key, Op, stamp};
use crate::LabError;
use crate::bench::postgres::{Connection, Param, ResultRow};

const SIDE: &str = "PostgreSQL";
/// Attempt limit for a transaction that conflicts with others.
const ATTEMPTS_MAX: u32 = 100;
/// SQLSTATE codes for serialization failure and deadlock.
const CONFLICT_CODES: [&str; 2] = ["40001", "40P01"];

const TABLES: &str = "
CREATE TABLE objects (id bigint PRIMARY KEY, version bigint NOT NULL, data bytea NOT NULL);
CREATE TABLE assocs (id1 bigint, atype smallint, id2 bigint, time bigint NOT NULL, data bytea NOT NULL,
    PRIMARY KEY (id1, atype, id2));
CREATE TABLE counts (id1 bigint, atype smallint, count bigint NOT NULL, version bigint NOT NULL,
    PRIMARY KEY (id1, atype))";

const AFTER_LOAD: &str = "
CREATE INDEX assocs_by_time ON assocs (id1, atype, time DESC, id2 DESC);
INSERT INTO counts SELECT id1, atype, count(*), 1 FROM assocs GROUP BY 1, 2";

/// Run one by one, outside a transaction.
const MAINTENANCE: [&str; 2] = ["VACUUM ANALYZE", "CHECKPOINT"];

/// (name, SQL) of each prepared statement.
const STATEMENTS: &[(&str, &str)] = &[
    ("get", "SELECT data FROM objects WHERE id = $1"),
    ("many", "SELECT id, data FROM objects WHERE id = ANY($1)"),
    ("point", "SELECT id2, time, data FROM assocs WHERE id1 = $1 AND atype = $2 AND id2 = $3"),
    ("points", "SELECT id2, time, data FROM assocs WHERE id1 = $1 AND atype = $2 AND id2 = ANY($3)"),
    (
        "range",
        "SELECT id2, time, data FROM assocs WHERE id1 = $1 AND atype = $2 AND time <= $3 \
         ORDER BY time DESC, id2 DESC LIMIT $4",
    ),
    ("count", "SELECT count FROM counts WHERE id1 = $1 AND atype = $2"),
    ("add", "INSERT INTO objects VALUES ($1, 1, $2)"),
    ("update", "UPDATE objects SET data = $2, version = version + 1 WHERE id = $1"),
    ("delete", "DELETE FROM objects WHERE id = $1"),
    (
        "link",
        "WITH edge AS (INSERT INTO assocs VALUES ($1, $2, $3, $4, $5) \
         ON CONFLICT (id1, atype, id2) DO UPDATE SET time = EXCLUDED.time, data = EXCLUDED.data \
         RETURNING id1, atype, (xmax = 0)::int AS fresh) \
         INSERT INTO counts SELECT id1, atype, fresh, 1 FROM edge ON CONFLICT (id1, atype) \
         DO UPDATE SET count = counts.count + EXCLUDED.count, version = counts.version + 1",
    ),
    // Locks rows in id order, so that two of these statements cannot deadlock.
    (
        "link_both",
        "WITH edge AS (INSERT INTO assocs SELECT * FROM (VALUES \
         ($1::bigint, $2::smallint, $3::bigint, $4::bigint, $5::bytea), \
         ($3::bigint, $6::smallint, $1::bigint, $4::bigint, $5::bytea)) AS both_ways ORDER BY 1 \
         ON CONFLICT (id1, atype, id2) DO UPDATE SET time = EXCLUDED.time, data = EXCLUDED.data \
         RETURNING id1, atype, (xmax = 0)::int AS fresh) \
         INSERT INTO counts SELECT id1, atype, fresh, 1 FROM edge ORDER BY id1 ON CONFLICT (id1, atype) \
         DO UPDATE SET count = counts.count + EXCLUDED.count, version = counts.version + 1",
    ),
    (
        "unlink",
        "WITH gone AS (DELETE FROM assocs WHERE id1 = $1 AND atype = $2 AND id2 = $3 RETURNING id1, atype) \
         UPDATE counts SET count = count - 1, version = version + 1 FROM gone \
         WHERE counts.id1 = gone.id1 AND counts.atype = gone.atype",
    ),
];

#[derive(Debug)]
pub(super) struct Postgres(Connection);

impl Postgres {
    pub(super) async fn connect(address: SocketAddr) -> Result<Postgres, LabError> {
        Connection::connect(address, STATEMENTS).await.map(Postgres)
    }

    pub(super) async fn load(address: SocketAddr, seed_data: &SeedData) -> Result<(), LabError> {
        let mut postgres = Connection::connect_unprepared(address).await?;
        postgres.simple_query(TABLES).await?;
        let objects = seed_data.objects.iter().map(|object| {
            let text = Data { stamp: 0, len: object.len }.text();
            format!("{}\t1\t{}\n", object.id, String::from_utf8_lossy(&text))
        });
        postgres.copy("objects", objects).await?;
        let edges = seed_data.edges.iter().flat_map(|(edge, time, len)| {
            let text = Data { stamp: 0, len: *len }.text();
            [Some(*edge), edge.inverse()].into_iter().flatten().map(move |Edge { id1, kind, id2 }| {
                let kind = kind.number();
                format!("{id1}\t{kind}\t{id2}\t{time}\t{}\n", String::from_utf8_lossy(&text))
            })
        });
        postgres.copy("assocs", edges).await?;
        postgres.simple_query(AFTER_LOAD).await?;
        for statement in MAINTENANCE {
            postgres.simple_query(statement).await?;
        }
        Ok(())
    }

    /// Runs one operation of a mix and returns the number of retries.
    pub(super) async fn call(&mut self, op: &Op) -> Result<u64, LabError> {
        for retries in 0..ATTEMPTS_MAX {
            let result = self.execute(op).await;
            let is_conflict = |error: &str| CONFLICT_CODES.iter().any(|code| error.starts_with(code));
            if matches!(&result, Err(LabError::WrongResponse { actual: error, .. }) if is_conflict(error)) {
                continue;
            }
            return result.map(|_| u64::from(retries));
        }
        Err(LabError::requests_failed(SIDE, ATTEMPTS_MAX.into(), "a transaction conflicted on every attempt"))
    }

    /// Runs an operation once and returns its rows.
    pub(super) async fn execute(&mut self, op: &Op) -> Result<Vec<ResultRow>, LabError> {
        self.queue(op);
        self.0.sync();
        self.0.round_trip().await
    }

    pub(super) async fn read_stamp(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        Ok(self.execute(&key.read_op()).await?.first().and_then(|row| stamp(&row.last)))
    }

    /// Queues an operation's statements. Everything before one `Sync` is one transaction.
    fn queue(&mut self, op: &Op) {
        use Param::{BigInt, BigIntArray, Bytes, SmallInt};
        let big = |id: u64| BigInt(id.cast_signed());
        let small = |kind: AssocType| SmallInt(kind.number());
        match op {
            Op::Get(id) => self.0.bind("get", &[big(*id)]),
            Op::MultiGet { objects, edges } => {
                if !objects.is_empty() {
                    self.0.bind("many", &[BigIntArray(objects)]);
                }
                for Edge { id1, kind, id2 } in edges {
                    self.0.bind("point", &[big(*id1), small(*kind), big(*id2)]);
                }
            }
            Op::GetEdges { id1, kind, id2s } => match id2s.as_slice() {
                [id2] => self.0.bind("point", &[big(*id1), small(*kind), big(*id2)]),
                id2s => self.0.bind("points", &[big(*id1), small(*kind), BigIntArray(id2s)]),
            },
            Op::Range { id1, kind, limit, high } => {
                let high = BigInt(high.map_or(i64::MAX, i64::from));
                self.0.bind("range", &[big(*id1), small(*kind), high, BigInt(i64::from(*limit))]);
            }
            Op::Count { id1, kind } => self.0.bind("count", &[big(*id1), small(*kind)]),
            Op::Add { id, data } => self.0.bind("add", &[big(*id), Bytes(&data.text())]),
            Op::Update { id, data } => self.0.bind("update", &[big(*id), Bytes(&data.text())]),
            Op::Delete { id, .. } => self.0.bind("delete", &[big(*id)]),
            Op::PutEdge { edge: Edge { id1, kind, id2 }, time, data } => {
                let (time, text) = (BigInt(i64::from(*time)), data.text());
                match kind.inverse() {
                    None => self.0.bind("link", &[big(*id1), small(*kind), big(*id2), time, Bytes(&text)]),
                    Some(inverse) => self.0.bind(
                        "link_both",
                        &[big(*id1), small(*kind), big(*id2), time, Bytes(&text), small(inverse)],
                    ),
                }
            }
            Op::DeleteEdge { edge, .. } => {
                for Edge { id1, kind, id2 } in [Some(*edge), edge.inverse()].into_iter().flatten() {
                    self.0.bind("unlink", &[big(id1), small(kind), big(id2)]);
                }
            }
            Op::WriteBatch(writes) => {
                // Sort by id to reduce deadlocks.
                let mut writes: Vec<Op> = writes.clone();
                writes.sort_by_cached_key(|op| {
                    op.clone().as_write_mut().map(|(key, ..)| match key {
                        Key::Object(id) => id,
                        Key::Edge(edge) => edge.id1,
                    })
                });
                writes.iter().for_each(|op| self.queue(op));
            }
        }
    }
}
