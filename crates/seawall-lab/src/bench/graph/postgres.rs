//! PostgreSQL alone: TAO's three tables, prepared statements in binary, several of them in one round trip.
//!
//! An edge with its inverse and both counts is **one statement**, the least that PostgreSQL can do it with: `BEGIN`, four
//! statements and `COMMIT` in one round trip, which do not even tell new edges from overwritten ones, took as much CPU
//! time or up to a fifth more (pgbench, 64 clients).

use std::net::SocketAddr;

use super::op::{Data, Edge, Key, Kind, Op, stamp};
use super::world::Loaded;
use crate::LabError;
use crate::bench::postgres::{Connection, Found, Param};

const SIDE: &str = "PostgreSQL";
/// How often a transaction that another one was in the way of is begun again.
const AGAIN_MAX: u32 = 100;
/// Serialisation failure and deadlock.
const IN_THE_WAY: [&str; 2] = ["40001", "40P01"];

const TABLES: &str = "
CREATE TABLE objects (id bigint PRIMARY KEY, version bigint NOT NULL, data bytea NOT NULL);
CREATE TABLE assocs (id1 bigint, atype smallint, id2 bigint, time bigint NOT NULL, data bytea NOT NULL,
    PRIMARY KEY (id1, atype, id2));
CREATE TABLE counts (id1 bigint, atype smallint, count bigint NOT NULL, version bigint NOT NULL,
    PRIMARY KEY (id1, atype))";

const AFTER_LOAD: &str = "
CREATE INDEX assocs_by_time ON assocs (id1, atype, time DESC, id2 DESC);
INSERT INTO counts SELECT id1, atype, count(*), 1 FROM assocs GROUP BY 1, 2";

/// Outside of a transaction, one by one.
const TIDY: [&str; 2] = ["VACUUM ANALYZE", "CHECKPOINT"];

/// Name and text of each.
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
    // In the order of ids, so that two of them never wait for each other.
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

/// One client's connection.
#[derive(Debug)]
pub(super) struct Postgres(Connection);

impl Postgres {
    pub(super) async fn connect(address: SocketAddr) -> Result<Postgres, LabError> {
        Connection::connect(address, STATEMENTS).await.map(Postgres)
    }

    /// Makes the tables and puts everything in.
    pub(super) async fn load(address: SocketAddr, loaded: &Loaded) -> Result<(), LabError> {
        let mut postgres = Connection::bare(address).await?;
        postgres.simple(TABLES).await?;
        let objects = loaded.objects.iter().map(|object| {
            let text = Data { stamp: 0, len: object.len }.text();
            format!("{}\t1\t{}\n", object.id, String::from_utf8_lossy(&text))
        });
        postgres.copy("objects", objects).await?;
        let edges = loaded.edges.iter().flat_map(|(edge, time, len)| {
            let text = Data { stamp: 0, len: *len }.text();
            [Some(*edge), edge.back()].into_iter().flatten().map(move |Edge { id1, kind, id2 }| {
                let kind = kind.number();
                format!("{id1}\t{kind}\t{id2}\t{time}\t{}\n", String::from_utf8_lossy(&text))
            })
        });
        postgres.copy("assocs", edges).await?;
        postgres.simple(AFTER_LOAD).await?;
        for line in TIDY {
            postgres.simple(line).await?;
        }
        Ok(())
    }

    /// Does one operation of a mix; how often it had to be begun again.
    pub(super) async fn call(&mut self, op: &Op) -> Result<u64, LabError> {
        for again in 0..AGAIN_MAX {
            self.put(op);
            self.0.sync();
            let settled = self.0.settle().await;
            let is_in_the_way = |found: &str| IN_THE_WAY.iter().any(|code| found.starts_with(code));
            if matches!(&settled, Err(LabError::WrongAnswer { found, .. }) if is_in_the_way(found)) {
                continue;
            }
            return settled.map(|_| u64::from(again));
        }
        Err(LabError::Load {
            side: SIDE.to_owned(),
            errors: u64::from(AGAIN_MAX),
            detail: "a transaction that others were always in the way of".to_owned(),
        })
    }

    /// The same, for what it reads.
    pub(super) async fn read(&mut self, op: &Op) -> Result<Vec<Found>, LabError> {
        self.put(op);
        self.0.sync();
        self.0.settle().await
    }

    /// The stamp that a read shows now.
    pub(super) async fn look(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        let op = match key {
            Key::Object(id) => Op::Get(id),
            Key::Edge(Edge { id1, kind, id2 }) => Op::Points { id1, kind, id2s: vec![id2] },
        };
        Ok(self.read(&op).await?.first().and_then(|row| stamp(&row.last)))
    }

    /// Puts the statements of an operation together. What stands before one `Sync` is one transaction.
    fn put(&mut self, op: &Op) {
        use Param::{Big, Bigs, Bytes, Small};
        let big = |id: u64| Big(id.cast_signed());
        let small = |kind: Kind| Small(kind.number());
        match op {
            Op::Get(id) => self.0.bind("get", &[big(*id)]),
            Op::Many { objects, edges } => {
                if !objects.is_empty() {
                    self.0.bind("many", &[Bigs(objects)]);
                }
                for Edge { id1, kind, id2 } in edges {
                    self.0.bind("point", &[big(*id1), small(*kind), big(*id2)]);
                }
            }
            Op::Points { id1, kind, id2s } => match id2s.as_slice() {
                [id2] => self.0.bind("point", &[big(*id1), small(*kind), big(*id2)]),
                id2s => self.0.bind("points", &[big(*id1), small(*kind), Bigs(id2s)]),
            },
            Op::Range { id1, kind, limit, high } => {
                let high = Big(high.map_or(i64::MAX, i64::from));
                self.0.bind("range", &[big(*id1), small(*kind), high, Big(i64::from(*limit))]);
            }
            Op::Count { id1, kind } => self.0.bind("count", &[big(*id1), small(*kind)]),
            Op::Add { id, data } => self.0.bind("add", &[big(*id), Bytes(&data.text())]),
            Op::Update { id, data } => self.0.bind("update", &[big(*id), Bytes(&data.text())]),
            Op::Delete { id, .. } => self.0.bind("delete", &[big(*id)]),
            Op::Link { edge: Edge { id1, kind, id2 }, time, data } => {
                let (time, text) = (Big(i64::from(*time)), data.text());
                match kind.inverse() {
                    None => self.0.bind("link", &[big(*id1), small(*kind), big(*id2), time, Bytes(&text)]),
                    Some(back) => self.0.bind(
                        "link_both",
                        &[big(*id1), small(*kind), big(*id2), time, Bytes(&text), small(back)],
                    ),
                }
            }
            Op::Unlink { edge, .. } => {
                for Edge { id1, kind, id2 } in [Some(*edge), edge.back()].into_iter().flatten() {
                    self.0.bind("unlink", &[big(id1), small(kind), big(id2)]);
                }
            }
            Op::Writes(writes) => {
                // In the order of ids: fewer transactions wait for each other in a circle.
                let mut writes: Vec<Op> = writes.clone();
                writes.sort_by_cached_key(|op| {
                    op.clone().write().map(|(key, ..)| match key {
                        Key::Object(id) => id,
                        Key::Edge(edge) => edge.id1,
                    })
                });
                writes.iter().for_each(|op| self.put(op));
            }
        }
    }
}
