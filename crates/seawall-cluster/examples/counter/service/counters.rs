//! The owner's work. Only a counter's owner writes it, so the owner can serve reads from memory.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use futures_util::future::BoxFuture;
use http::{HeaderMap, Uri};
use seawall_cluster::ownership::{Hooks, Range, Term};
use seawall_net::degradation::Driver;
use seawall_net::idempotency;
use seawall_net::problem::Problem;
use seawall_net::telemetry::{Counter, Scope};
use seawall_policy::deadline::Deadline;
use seawall_policy::placement::hash;
use seawall_store::{Batch, IdempotencyKey, Op, Row, ShardSet, Sql, StorageError};

use super::degradation::Load;

const READ: Sql = Sql { name: "read", text: "SELECT total FROM counters WHERE hk = $1 AND name = $2" };
const INCREMENT: Sql = Sql {
    name: "increment",
    text: "INSERT INTO counters (hk, name, total) VALUES ($1, $2, 1)
           ON CONFLICT (hk, name) DO UPDATE SET total = counters.total + 1 RETURNING total",
};
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const NAME_BYTES_MAX: usize = 64;
/// Cached counters per range. None is evicted, because a slow read could then cache an older total.
const CACHED_MAX: usize = 1_024;

pub(super) struct Counters {
    shards: ShardSet,
    /// One for each range.
    caches: Vec<Mutex<HashMap<String, i64>>>,
    degradation: Driver<Load>,
    increments: Counter,
}

impl Counters {
    pub(super) fn new(shards: ShardSet, degradation: Driver<Load>, metrics: &Scope) -> Counters {
        let caches = Range::all().map(|_| Mutex::default()).collect();
        let increments = metrics.counter("increments", "Increments that this process committed");
        Counters { shards, caches, degradation, increments }
    }

    fn cache(&self, term: &Term) -> MutexGuard<'_, HashMap<String, i64>> {
        self.caches[term.range().index()].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Caches and returns the total in `rows`. Results arrive in any order, and the highest is the latest.
    fn remember(&self, term: &Term, name: &str, rows: &[Row]) -> Result<i64, StorageError> {
        let total = rows.first().map_or(Ok(0), |row| row.int(0))?;

        let mut cache = self.cache(term);
        if let Some(cached) = cache.get_mut(name) {
            *cached = total.max(*cached);
        } else if !term.has_ended() && cache.len() < CACHED_MAX {
            cache.insert(name.to_owned(), total);
        }
        Ok(total)
    }
}

impl Hooks for Counters {
    fn prepare<'a>(&'a self, _: &'a [Arc<Term>]) -> BoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    fn ended(&self, terms: &[Arc<Term>], _: bool) {
        terms.iter().for_each(|term| self.cache(term).clear());
    }
}

/// Not percent-decoded, so that the forwarder and the handlers hash the same bytes.
fn name_of(uri: &Uri) -> Result<&str, Problem> {
    let name = uri.path().strip_prefix("/counters/").filter(|name| name.len() <= NAME_BYTES_MAX);
    name.ok_or_else(|| Problem::bad_request(format!("a name has at most {NAME_BYTES_MAX} bytes")))
}

pub(super) fn range_of(request: &Request) -> Option<Range> {
    let name = request.uri().path().strip_prefix("/counters/")?;
    Some(Range::of(hash::hk(name.as_bytes())))
}

/// Includes `hk`, so that a client may use one key for several counters.
fn stored_key(hk: i64, key: &str) -> IdempotencyKey {
    let key = (i128::from(hk) << 64) | i128::from(hash::of(key.as_bytes()));
    IdempotencyKey { hk, key: key.to_be_bytes(), fingerprint: 0 }
}

pub(super) async fn read(
    State(counters): State<Arc<Counters>>,
    Extension(term): Extension<Arc<Term>>,
    uri: Uri,
) -> Result<Json<i64>, Problem> {
    let name = name_of(&uri)?;
    let cached = counters.cache(&term).get(name).copied();
    if let Some(total) = cached {
        return Ok(Json(total));
    }

    let hk = hash::hk(name.as_bytes());
    let rows = counters.shards.of(hk).query(&READ, vec![hk.into(), name.into()], READ_TIMEOUT).await;
    let rows = rows.map_err(StorageError::into_problem)?;
    counters.remember(&term, name, &rows).map(Json).map_err(StorageError::into_problem)
}

pub(super) async fn increment(
    State(counters): State<Arc<Counters>>,
    Extension(term): Extension<Arc<Term>>,
    Extension(deadline): Extension<Deadline>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Json<i64>, Problem> {
    let name = name_of(&uri)?;
    if counters.degradation.effects().read_only {
        return Err(Problem::read_only("increments are paused because of high load"));
    }

    let hk = hash::hk(name.as_bytes());
    let shard = counters.shards.of(hk);
    let batch = Batch {
        key: idempotency::key(&headers)?.map(|key| stored_key(hk, key)),
        owned: Some(term.fence(shard.index())),
        ..Batch::new(hk, vec![Op::one(&INCREMENT, vec![hk.into(), name.into()])])
    };

    let result = shard.commit(batch, deadline.at).await;
    if matches!(
        result,
        Err(StorageError::Fenced | StorageError::OutcomeUnknown | StorageError::DeadlineExceeded)
    ) {
        // Another process has claimed the range, or the write may still commit, so the cache can no longer be trusted.
        term.end();
    }

    let committed = result.map_err(StorageError::into_problem)?;
    counters.increments.inc_by(u64::from(!committed.replayed));
    counters.remember(&term, name, &committed.rows[0]).map(Json).map_err(StorageError::into_problem)
}
