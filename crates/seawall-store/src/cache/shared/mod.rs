//! The Redis (L2) cache tier, shared by all processes.
//!
//! ## Consistency
//!
//! The rule is the same as in [`local`](super::local): no value from below the floor is accepted. Here the
//! floor is stored in Redis beside the entries, and means that *every change up to this position has been
//! invalidated in these entries*.
//!
//! - Every process follows the change stream and applies invalidations in order
//!   ([`SharedCache::invalidate`]). It continues only if the floor is not behind what it has already applied,
//!   so any process can go first, and lost invalidations are repeated.
//! - An entry is stored only if it was read at or after the floor ([`FILL`]).
//! - A process trusts an entry only if the floor or the entry is at least as new as its own floor
//!   ([`SharedCache::probe`]).
//!
//! A floor and its entries share a hash slot, so one server holds both and each step is one script. Any data
//! loss in Redis (a lossy failover, a restart from an old snapshot, a flush) affects both together: the floor
//! moves back, processes distrust the entries, and the invalidations are replayed. If those are gone from the
//! change stream, the *base* is raised, and entries from below it are ignored.
//!
//! ## Request coalescing across processes
//!
//! On a miss a process sets a load marker ([`PROBE`]) and reads the source; other processes that see the
//! marker wait briefly for the result. Correctness does not depend on the marker: if it is lost or expires,
//! the source is read twice.
//!
//! ## When Redis is down
//!
//! No request waits for a connection, calls have a timeout and a concurrency limit, and five consecutive
//! failures open the breaker for a second. Requests then go to the source, up to three in four at once, and
//! only its own concurrency limit protects it. A health check ([`CHECK`]) finds the cause. `hk` is the shard-key hash.

mod config;
mod connect;
mod link;
mod problem;
mod url;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redis::{Cmd, FromRedisValue};
use seawall_net::tasks::Tasks;
use seawall_policy::admission::{AdmissionRequest, Chain, ConcurrencyLimit, Parts};
use seawall_policy::breaker::Breaker;
use seawall_policy::inflight::Limit;
use seawall_policy::placement::hash;
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Outcome, Rng, cache};

use self::link::{Link, Observer, needs_reconnect};
use self::url::Topology;
use super::CacheError;
use super::metrics::{CallOutcome, RedisMetrics};
use crate::types::Position;

pub use config::Config;

/// TTL of a load marker. Longer than a point read; if a load takes longer, the next caller starts another.
const LOAD_MARKER_TTL: Duration = Duration::from_millis(250);
/// Pauses between probes while another process loads the key. After 75 ms in total the caller reads the
/// source itself.
const PROBE_PAUSES_MS: [u64; 4] = [5, 10, 20, 40];
/// Hash slots per shard in a cluster: about five for each of three masters. Each slot costs one call per
/// batch of invalidations.
const SLOTS: u64 = 16;

/// KEYS: floor, entry, marker. ARGV: marker TTL in ms. Returns the floor, the entry, and whether the caller
/// should load.
const PROBE: &str = "
local floor, entry = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])
if entry then return {floor, entry, 0} end
local first = redis.call('SET', KEYS[3], '', 'NX', 'PX', ARGV[1])
return {floor, false, first and 1 or 0}";

/// KEYS: floor, entry, marker. Removes the marker, and returns the floor and the entry.
const ABORT_LOAD: &str = "
redis.call('DEL', KEYS[3])
return redis.call('MGET', KEYS[1], KEYS[2])";

/// KEYS: floor, entry, marker. ARGV: read position, entry, TTL in ms.
const FILL: &str = "
redis.call('DEL', KEYS[3])
local applied = string.match(redis.call('GET', KEYS[1]) or '', ' (%d+)$')
local known = string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) ') or '0'
local at = tonumber(ARGV[1])
if not applied or at < tonumber(applied) or at < tonumber(known) then return 0 end
redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[3])
return 1";

/// KEYS: floor, then the changed entries. ARGV: the range of changes (from, exclusive; to, inclusive), 1 if
/// earlier changes are gone, and the floor's TTL in ms. Entries read at or after `to` stay. Returns the
/// resulting floor. If that is below `from`, earlier invalidations are missing and nothing was changed.
const INVALIDATE: &str = "
local from, to = tonumber(ARGV[1]), tonumber(ARGV[2])
local base, applied = string.match(redis.call('GET', KEYS[1]) or '', '^(%d+) (%d+)$')
if not applied or (ARGV[3] == '1' and tonumber(applied) < to) then
  base, applied = ARGV[2], ARGV[2]
elseif tonumber(applied) < from then
  return applied
end
for i = 2, #KEYS do
  local known = string.match(redis.call('GET', KEYS[i]) or '', '^(%d+) ')
  if known and tonumber(known) < to then redis.call('DEL', KEYS[i]) end
end
if tonumber(applied) < to then applied = ARGV[2] end
redis.call('SET', KEYS[1], base .. ' ' .. applied, 'PX', ARGV[4])
return applied";

/// KEYS: a key of its own. Runs every command that the other scripts use, so that it fails if any of them would.
const CHECK: &str = "
redis.call('SET', KEYS[1], '', 'PX', 1000)
redis.call('GET', KEYS[1])
redis.call('MGET', KEYS[1])
return redis.call('DEL', KEYS[1])";

pub(super) struct SharedCache {
    link: Link,
    admission: Chain,
    clock: Arc<dyn Clock>,
    metrics: RedisMetrics,
    ttl: Duration,
    timeout: Duration,
    /// The key prefix of each shard.
    prefixes: Box<[String]>,
    slots: u64,
}

enum Probe {
    /// A value that is valid up to the given position.
    Hit(Option<Bytes>, Position),
    /// No usable entry: the caller should read the source.
    Miss,
    /// Another process is reading the source.
    Loading,
}

#[derive(Debug)]
pub(super) struct Unavailable;

impl SharedCache {
    /// Creates the tier without connecting. `prefixes` has one key prefix per shard, which must be unique to
    /// this cache.
    ///
    /// # Errors
    /// The URL is invalid, or the password file is unreadable.
    pub(super) fn new(
        config: &Config,
        prefixes: Box<[String]>,
        clock: Arc<dyn Clock>,
        metrics: RedisMetrics,
    ) -> Result<SharedCache, CacheError> {
        let url = config.parse_url().map_err(CacheError::Url)?;
        connect::read_password(&config.password_file).map_err(CacheError::Password)?;
        let slots = if matches!(url.topology, Topology::Cluster(_)) { SLOTS } else { 1 };
        let admission = Chain::new(Parts {
            places: ConcurrencyLimit::Fixed(Limit::new(config.in_flight_max)),
            breaker: Some(Breaker::new(config.breaker.clone())),
            ..Parts::default()
        });
        let link = Link::new(url, config.password_file.clone());
        let Config { ttl, timeout, .. } = *config;
        Ok(SharedCache { link, admission, clock, metrics, ttl, timeout, prefixes, slots })
    }

    /// Maintains the connection until shutdown.
    pub(super) async fn keep_connected(self: Arc<SharedCache>, tasks: Tasks) {
        // Each master of a cluster has its own ACL rules.
        let check =
            |slot| script(CHECK, &[format!("{}:check", self.slot_prefix(0, slot))], |command| command);
        let checks: Vec<Cmd> = (0..self.slots).map(check).collect();
        self.link.maintain(&checks, self.timeout, &tasks).await;
    }

    pub(super) fn observe(&self, observer: Observer) {
        self.link.observe(observer);
    }

    /// Returns the key's value if it is valid up to at least `floor`, with the position it is valid up to.
    /// Waits briefly if another process is loading the key. `None` means that the caller should read the
    /// source.
    pub(super) async fn find(
        &self,
        shard: u32,
        key: &str,
        floor: Position,
    ) -> Option<(Option<Bytes>, Position)> {
        for pause in PROBE_PAUSES_MS.map(Duration::from_millis) {
            match self.probe(shard, key, floor).await.ok()? {
                Probe::Hit(value, at) => return Some((value, at)),
                Probe::Miss => return None,
                Probe::Loading => tokio::time::sleep(pause).await,
            }
        }
        match self.probe(shard, key, floor).await.ok()? {
            Probe::Hit(value, at) => Some((value, at)),
            Probe::Miss | Probe::Loading => None,
        }
    }

    /// Like [`SharedCache::find`], without a load marker.
    pub(super) async fn get(
        &self,
        shard: u32,
        key: &str,
        floor: Position,
    ) -> Option<(Option<Bytes>, Position)> {
        let mut command = redis::cmd("MGET");
        command.arg(&self.keys(shard, key)[..2]);
        let (redis_floor, entry): (Option<String>, Option<Vec<u8>>) = self.call(&command).await.ok()?;
        validate_entry(redis_floor, entry?, floor)
    }

    /// Releases the load marker after the source failed. Returns the cached value only if it is valid up to
    /// `floor`: an older one may be a value that this process knows to be deleted.
    pub(super) async fn abort_load(&self, shard: u32, key: &str, floor: Position) -> Option<Bytes> {
        let (redis_floor, entry): (Option<String>, Option<Vec<u8>>) =
            self.call(&script(ABORT_LOAD, &self.keys(shard, key), |command| command)).await.ok()?;
        validate_entry(redis_floor, entry?, floor)?.0
    }

    async fn probe(&self, shard: u32, key: &str, floor: Position) -> Result<Probe, Unavailable> {
        let command = script(PROBE, &self.keys(shard, key), |c| c.arg(LOAD_MARKER_TTL.as_millis() as u64));
        let (redis_floor, entry, should_load): (Option<String>, Option<Vec<u8>>, u8) =
            self.call(&command).await?;
        let Some(entry) = entry else {
            return Ok(if should_load == 1 { Probe::Miss } else { Probe::Loading });
        };
        Ok(validate_entry(redis_floor, entry, floor).map_or(Probe::Miss, |(value, at)| Probe::Hit(value, at)))
    }

    /// Stores a value read at position `at`, unless it may have changed since. Negative entries use
    /// `absent_ttl`.
    pub(super) async fn fill(
        &self,
        shard: u32,
        key: &str,
        value: Option<&Bytes>,
        at: Position,
        absent_ttl: Duration,
    ) {
        let ttl = if value.is_some() { self.ttl } else { absent_ttl };
        self.fill_for(shard, key, value, at, ttl).await;
    }

    pub(super) async fn fill_for(
        &self,
        shard: u32,
        key: &str,
        value: Option<&Bytes>,
        at: Position,
        ttl: Duration,
    ) {
        // Jitter the TTL by key and time, so that entries filled together do not expire together.
        let mut rng = Rng::new(hash::hk(key.as_bytes()) as u64 ^ self.clock.now().0);
        let ttl = cache::jitter_ttl(ttl, &mut rng).as_millis().max(1) as u64;
        let command =
            script(FILL, &self.keys(shard, key), |c| c.arg(at.0).arg(encode_entry(value, at)).arg(ttl));
        // A failed fill only causes another read of the source.
        let _ = self.call::<u8>(&command).await;
    }

    /// Invalidates the keys changed in `(from, to]`; `is_gap` means that earlier changes are gone from the
    /// stream. Returns the position to resume from. Bypasses admission control: followers pace themselves and
    /// must notice when Redis recovers.
    pub(super) async fn invalidate(
        &self,
        shard: u32,
        (from, to): (Position, Position),
        is_gap: bool,
        changed: &[&str],
    ) -> Result<Position, Unavailable> {
        let mut next = to;
        for slot in 0..self.slots {
            let prefix = self.slot_prefix(shard, slot);
            let in_slot = changed.iter().filter(|key| self.slot(key) == slot);
            let keys: Vec<_> = std::iter::once(floor_key(&prefix))
                .chain(in_slot.map(|key| entry_key(&prefix, key)))
                .collect();
            // The floor is renewed every second, and the minimum configurable TTL is one second.
            let floor_ttl_ms = 2 * self.ttl.as_millis() as u64;
            let command = script(INVALIDATE, &keys, |c| {
                c.arg(from.0).arg(to.0).arg(u8::from(is_gap)).arg(floor_ttl_ms)
            });
            let (generation, mut connection) = self.link.current().ok_or(Unavailable)?;
            let reply = tokio::time::timeout(self.timeout, connection.call::<String>(&command)).await;
            match reply.map(|reply| reply.map(|text| text.parse())) {
                Ok(Ok(Ok(redis_floor))) => next = next.min(Position(redis_floor)),
                Ok(Ok(Err(_))) => return Err(Unavailable),
                failed => {
                    if failed.is_err() || failed.is_ok_and(|f| f.is_err_and(|error| needs_reconnect(&error)))
                    {
                        self.link.mark_lost(generation);
                    }
                    return Err(Unavailable);
                }
            }
        }
        Ok(next)
    }

    async fn call<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Unavailable> {
        let Some((generation, mut connection)) = self.link.current() else {
            self.metrics.record_call(CallOutcome::Skipped);
            return Err(Unavailable);
        };
        let started = self.clock.now();
        let Ok(permit) = self.admission.admit(&AdmissionRequest::new(Priority::P0), started) else {
            self.metrics.record_call(CallOutcome::Skipped);
            return Err(Unavailable);
        };
        let reply = tokio::time::timeout(self.timeout, connection.call(command)).await;
        let (outcome, call, is_lost) = match &reply {
            Ok(Ok(_)) => (Outcome::Success, CallOutcome::Succeeded, false),
            Ok(Err(error)) => (Outcome::Failed, CallOutcome::Failed, needs_reconnect(error)),
            Err(_) => (Outcome::Timeout, CallOutcome::Failed, true),
        };
        if is_lost {
            self.link.mark_lost(generation);
        }
        let now = self.clock.now();
        if let Some(change) = permit.report(outcome, now) {
            tracing::warn!(
                from = change.from.as_str(),
                to = change.to.as_str(),
                "breaker of the shared cache changed state"
            );
        }
        self.metrics.record_call(call);
        self.metrics.redis_seconds.observe(now.since(started).as_secs_f64());
        reply.map_err(|_| Unavailable)?.map_err(|_| Unavailable)
    }

    fn keys(&self, shard: u32, key: &str) -> [String; 3] {
        let prefix = self.slot_prefix(shard, self.slot(key));
        [floor_key(&prefix), entry_key(&prefix, key), format!("{prefix}:asking:{key}")]
    }

    fn slot(&self, key: &str) -> u64 {
        // The upper bits select the shard.
        hash::hk(key.as_bytes()) as u64 % self.slots
    }

    /// The key prefix of a slot. Redis Cluster places keys by the hash tag in braces.
    fn slot_prefix(&self, shard: u32, slot: u64) -> String {
        format!("{{{}:{slot}}}", self.prefixes[shard as usize])
    }
}

fn floor_key(prefix: &str) -> String {
    format!("{prefix}:heard")
}

fn entry_key(prefix: &str, key: &str) -> String {
    format!("{prefix}:entry:{key}")
}

/// Builds an EVAL with the full script text: Redis caches the compiled script, and NOSCRIPT cannot occur.
fn script(text: &str, keys: &[String], args: impl FnOnce(&mut Cmd) -> &mut Cmd) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(text).arg(keys.len()).arg(keys);
    args(&mut command);
    command
}

/// Returns an entry's value and the position it is valid up to, if that is at least `floor`. `redis_floor` is
/// the floor stored in Redis.
fn validate_entry(
    redis_floor: Option<String>,
    entry: Vec<u8>,
    floor: Position,
) -> Option<(Option<Bytes>, Position)> {
    let ((base, applied), (at, value)) = (parse_floor(&redis_floor?)?, parse_entry(entry)?);
    // Valid when it was read, and up to the last invalidation that the tier has applied.
    let valid_at = at.max(applied);
    (at >= base && valid_at >= floor).then_some((value, valid_at))
}

/// Parses `BASE FLOOR`.
fn parse_floor(text: &str) -> Option<(Position, Position)> {
    let (base, floor) = text.split_once(' ')?;
    Some((Position(base.parse().ok()?), Position(floor.parse().ok()?)))
}

/// Encodes an entry: the read position, then `+` and the value, or `-` for a negative entry.
fn encode_entry(value: Option<&Bytes>, at: Position) -> Vec<u8> {
    let mut text = format!("{} ", at.0).into_bytes();
    match value {
        Some(value) => {
            text.push(b'+');
            text.extend_from_slice(value);
        }
        None => text.push(b'-'),
    }
    text
}

fn parse_entry(text: Vec<u8>) -> Option<(Position, Option<Bytes>)> {
    let space = text.iter().position(|b| *b == b' ')?;
    let at = Position(std::str::from_utf8(&text[..space]).ok()?.parse().ok()?);
    match text.get(space + 1)? {
        b'+' => Some((at, Some(Bytes::from(text).slice(space + 2..)))),
        b'-' => Some((at, None)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_round_trips_and_rejects_malformed_input() {
        for value in [None, Some(Bytes::new()), Some(Bytes::from_static(b"http://x/ +-"))] {
            assert_eq!(parse_entry(encode_entry(value.as_ref(), Position(42))), Some((Position(42), value)));
        }
        for malformed in ["", "42", "42 ", "x +y", "42 *y", " +y"] {
            assert_eq!(parse_entry(malformed.into()), None, "{malformed:?}");
        }
        assert_eq!(parse_floor("3 14"), Some((Position(3), Position(14))));
        assert_eq!([parse_floor("3"), parse_floor("3 x")], [None, None]);
    }
}
