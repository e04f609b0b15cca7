//! The servers' last responses, by request and token.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use seawall_net::access::Token;
use seawall_net::exchange::InlineResponse;
use seawall_policy::Wall;
use tokio::sync::watch;

use super::upstream::Secret;
use crate::api::error::ApiError;
use crate::api::response::INDEX;
use crate::decode;
use crate::machine::catalog::InstanceView;

/// Entries that no client waits on; `registry.watchers_max` bounds the others.
const ENTRIES_MAX: usize = 4096;
/// An entry is dropped after this long without a read, as in Consul.
const IDLE_MAX: Duration = Duration::from_secs(72 * 3600);

/// Identifies a response. Only a caller with the same token gets it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// With its query, in a canonical form.
    pub(super) path: String,
    /// The token's SHA-256, so that the copy on disk holds no token. Empty without one.
    pub(super) token: String,
}

impl Key {
    pub(super) fn new(path: String, token: &Secret) -> Key {
        Key {
            path,
            token: token.as_ref().map(|secret| Token::new("", secret, Vec::new()).sha256).unwrap_or_default(),
        }
    }

    /// Whether the response may be served while the servers are away. Keys and sessions decide who holds a lock, so
    /// the client must have asked for stale data.
    pub(super) fn outlasts_servers(&self) -> bool {
        let (path, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let allows_stale = query.split('&').any(|part| part == "stale" || part.starts_with("max_stale="));
        allows_stale || !(path.starts_with("/v1/kv/") || path.starts_with("/v1/session/"))
    }
}

/// One response of the servers.
pub(super) struct Snapshot {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// 0 if the endpoint has no blocking queries.
    pub(super) index: u64,
    /// Unlike the index, it differs between any two snapshots, also after a restore.
    pub(super) serial: u64,
    instances: OnceLock<Result<Vec<InstanceView>, String>>,
    nodes: OnceLock<Result<HashMap<IpAddr, String>, String>>,
}

impl Snapshot {
    pub(super) fn new(InlineResponse { status, headers, body }: InlineResponse) -> Arc<Snapshot> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        let index = headers.get(INDEX).and_then(|index| index.to_str().ok()?.parse().ok()).unwrap_or(0);
        // Copies, because the originals keep the connection's whole read buffer alive.
        let copy = |value: &http::HeaderValue| http::HeaderValue::from_bytes(value.as_bytes()).ok();
        let headers = headers.iter().filter_map(|(name, value)| Some((name.clone(), copy(value)?))).collect();
        Arc::new(Snapshot {
            status,
            headers,
            body: Bytes::copy_from_slice(&body),
            index,
            serial: SERIAL.fetch_add(1, Ordering::Relaxed),
            instances: OnceLock::new(),
            nodes: OnceLock::new(),
        })
    }

    pub(super) fn response(&self) -> InlineResponse {
        InlineResponse { status: self.status, headers: self.headers.clone(), body: self.body.clone() }
    }

    /// Whether it is a result rather than an error. 404 is the result for a missing key or query.
    pub(super) fn is_result(&self) -> bool {
        matches!(self.status, StatusCode::OK | StatusCode::NOT_FOUND)
    }

    /// The body of `/v1/health/service/NAME`, decoded once.
    pub(super) fn instances(&self) -> Result<&[InstanceView], String> {
        self.instances.get_or_init(|| decode::instances(&self.body)).as_deref().map_err(Clone::clone)
    }

    /// The first node with this address in the body of `/v1/catalog/nodes`, which is decoded once.
    pub(super) fn node_at(&self, address: IpAddr) -> Result<Option<String>, String> {
        let nodes = self.nodes.get_or_init(|| {
            let nodes = decode::nodes(&self.body)?.into_iter().rev();
            Ok(nodes.filter_map(|node| Some((node.address.parse().ok()?, node.name))).collect())
        });
        Ok(nodes.as_ref()?.get(&address).cloned())
    }

    fn is_empty(&self) -> bool {
        self.status != StatusCode::OK || matches!(&*self.body, b"[]" | b"null")
    }
}

/// The state of the blocking query that keeps an entry current.
#[derive(Clone, Default)]
pub(super) enum Watch {
    #[default]
    Idle,
    Starting,
    Live,
    /// No server responds. The query is retried.
    Failing(ApiError),
    /// The query has ended with this error from a server.
    Refused(Arc<Snapshot>),
}

impl Watch {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Watch::Starting | Watch::Live | Watch::Failing(_))
    }
}

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) snapshot: Option<Arc<Snapshot>>,
    /// When the snapshot was last known to be current.
    pub(super) confirmed: Wall,
    pub(super) watch: Watch,
}

pub(super) struct Entry {
    pub(super) key: Key,
    /// Its receivers are the clients that wait.
    pub(super) contents: watch::Sender<Contents>,
    /// The wall time of the last read.
    used: AtomicI64,
    /// Until this wall time the entry is kept current even if no client waits.
    pub(super) wanted_until: AtomicI64,
    /// From this monotonic time on, a cache hit has the servers check its token.
    pub(super) token_check_due: AtomicU64,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.key.path.len()
            + self.contents.borrow().snapshot.as_ref().map_or(0, |snapshot| snapshot.body.len())
    }
}

pub(super) struct Cache {
    entries: Mutex<HashMap<Key, Arc<Entry>>>,
    /// Exact after a sweep, and an upper bound until the next.
    bytes: AtomicUsize,
    bytes_max: usize,
    /// What the last sweep had to keep beyond the limits: entries, and bytes. Without it, every request would sweep.
    excess: [AtomicUsize; 2],
    /// Whether the copy on disk is outdated.
    pub(super) has_changed: AtomicBool,
    /// Whether the copy on disk may hold a response that its token has since been refused.
    pub(super) has_refusal: AtomicBool,
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Cache {
        let (entries, bytes, excess, has_changed, has_refusal) = Default::default();
        Cache { entries, bytes, bytes_max, excess, has_changed, has_refusal }
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<Key, Arc<Entry>>> {
        self.entries.lock()
    }

    pub(super) fn all(&self) -> Vec<Arc<Entry>> {
        self.entries().values().cloned().collect()
    }

    /// Finds or creates an entry, and marks it as used.
    pub(super) fn entry(&self, key: Key, now: Wall) -> Arc<Entry> {
        if self.entries().len() > ENTRIES_MAX + self.excess[0].load(Ordering::Relaxed) {
            self.sweep(now);
        }
        let create = |key: &Key| {
            let (contents, used, wanted_until, token_check_due) = Default::default();
            self.bytes.fetch_add(key.path.len(), Ordering::Relaxed);
            Arc::new(Entry { key: key.clone(), contents, used, wanted_until, token_check_due })
        };
        let entry = self.entries().entry(key).or_insert_with_key(create).clone();
        entry.used.store(now.0, Ordering::Relaxed);
        entry
    }

    /// Records a response. Only the entry's own blocking query (`is_watch`) may replace the result of a live one, which
    /// would otherwise miss that it has been set back.
    pub(super) fn store(&self, entry: &Entry, snapshot: &Arc<Snapshot>, is_watch: bool, now: Wall) {
        if matches!(snapshot.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            // The other refusals concern one resource, and this one the token.
            let is_invalid =
                snapshot.status == StatusCode::UNAUTHORIZED || snapshot.body.starts_with(b"ACL not found");
            if is_invalid {
                self.forget(&entry.key.token);
            }
            self.drop_refused(entry);
            self.has_changed.store(true, Ordering::Relaxed);
        }
        if !snapshot.is_result() {
            return;
        }
        entry.contents.send_if_modified(|contents| {
            let is_live = matches!(contents.watch, Watch::Live);
            if is_live && !is_watch {
                return false;
            }
            let old = contents.snapshot.replace(snapshot.clone());
            let is_new =
                old.as_ref().is_none_or(|old| old.index != snapshot.index || old.body != snapshot.body);
            let growth = snapshot.body.len().saturating_sub(old.map_or(0, |old| old.body.len()));
            self.bytes.fetch_add(growth, Ordering::Relaxed);
            self.has_changed.fetch_or(is_new && entry.key.outlasts_servers(), Ordering::Relaxed);
            contents.confirmed = now;
            if is_watch {
                contents.watch = Watch::Live;
            }
            is_new || (is_watch && !is_live)
        });
        if self.bytes.load(Ordering::Relaxed) > self.bytes_max + self.excess[1].load(Ordering::Relaxed) {
            self.sweep(now);
        }
    }

    /// Drops the responses of the token with this hash.
    pub(super) fn forget(&self, token: &str) {
        for entry in self.all().into_iter().filter(|entry| entry.key.token == token) {
            self.drop_refused(&entry);
        }
        self.has_changed.store(true, Ordering::Relaxed);
    }

    fn drop_refused(&self, entry: &Entry) {
        entry.contents.send_modify(|contents| {
            if contents.snapshot.take().is_some() && entry.key.outlasts_servers() {
                self.has_refusal.store(true, Ordering::Release);
            }
        });
    }

    /// Drops idle entries, and others until an eighth of each limit is free. Empty results go first, so that lookups of
    /// unknown names displace nothing; then the least recently used. Returns the entries and bytes that are left.
    pub(super) fn sweep(&self, now: Wall) -> (usize, usize) {
        let mut entries = self.entries();
        let mut ranked: Vec<_> = entries.values().cloned().collect();
        ranked.sort_by_cached_key(|entry| {
            let is_useful =
                entry.contents.borrow().snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_empty());
            Reverse((is_useful, entry.used.load(Ordering::Relaxed)))
        });
        let (entries_max, bytes_max) = (ENTRIES_MAX / 8 * 7, self.bytes_max / 8 * 7);
        let (mut count, mut bytes, mut excess) = (0, 0, [0, 0]);
        for entry in ranked {
            let size = entry.bytes();
            let is_recent = elapsed(Wall(entry.used.load(Ordering::Relaxed)), now) < IDLE_MAX;
            let is_needed = entry.key.outlasts_servers() || entry.contents.borrow().watch.is_running();
            if is_recent && is_needed && count < entries_max && bytes + size <= bytes_max {
                (count, bytes) = (count + 1, bytes + size);
            } else if entry.contents.receiver_count() > 0 {
                excess = [excess[0] + 1, excess[1] + size];
            } else {
                entry.wanted_until.store(0, Ordering::Relaxed);
                self.has_changed.fetch_or(entry.key.outlasts_servers(), Ordering::Relaxed);
                entries.remove(&entry.key);
            }
        }
        self.bytes.store(bytes + excess[1], Ordering::Relaxed);
        self.excess.iter().zip(excess).for_each(|(stored, value)| stored.store(value, Ordering::Relaxed));
        (entries.len(), bytes + excess[1])
    }
}

/// Zero if the clock was set back.
pub(super) fn elapsed(since: Wall, now: Wall) -> Duration {
    Duration::from_millis(u64::try_from(now.0.saturating_sub(since.0)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(cache: &Cache, path: &str, body: &str, now: i64) -> Arc<Entry> {
        let entry = cache.entry(Key::new(path.to_owned(), &None), Wall(now));
        let snapshot =
            Snapshot::new(InlineResponse { body: body.to_owned().into(), ..InlineResponse::default() });
        cache.store(&entry, &snapshot, false, Wall(now));
        entry
    }

    fn paths(cache: &Cache) -> Vec<String> {
        let mut paths: Vec<_> = cache.all().iter().map(|entry| entry.key.path.clone()).collect();
        paths.sort();
        paths
    }

    #[test]
    fn unknown_names_stay_within_the_limit_and_displace_nothing() {
        let cache = Cache::new(1 << 20);
        put(&cache, "/web", "[1]", 0);
        (1..10_000).for_each(|number| drop(put(&cache, &format!("/{number}"), "[]", number)));
        assert!(paths(&cache).len() <= ENTRIES_MAX + 1 && paths(&cache).contains(&"/web".to_owned()));
    }

    #[test]
    fn old_oversized_and_idle_entries_go_unless_a_client_waits() {
        let (cache, body) = (Cache::new(1000), "x".repeat(400));
        let _waiter = put(&cache, "/waited", &body, 0).contents.subscribe();
        put(&cache, "/old", &body, 1);
        put(&cache, "/a", &body, 2);
        put(&cache, "/b", &body, 3);
        put(&cache, "/huge", &"x".repeat(2000), 4);
        assert_eq!(paths(&cache), ["/a", "/b", "/waited"]);
        cache.sweep(Wall(2 + IDLE_MAX.as_millis() as i64));
        assert_eq!(paths(&cache), ["/b", "/waited"]);
    }
}
