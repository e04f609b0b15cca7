//! Graceful degradation: tracks which capabilities each shard has lost and reports them on `/-/ready`.
//!
//! | lost | redirects | create, delete, list | `/-/ready` |
//! |---|---|---|---|
//! | nothing | from the cache, else the store | served | ready |
//! | Redis | from the in-process cache, else the store | served | degraded, with the cause |
//! | a shard's change stream | from the store, else the cache | served | degraded |
//! | a standby's replication | from the cache, else the standby, marked stale; 503 instead of 404 | not served in that mode | degraded |
//! | writes to a shard | unaffected | 503 with Retry-After for that shard | degraded |
//! | reads of a shard | from the cache, however stale; else 503 | 503 with Retry-After for that shard | degraded |
//!
//! Without the change stream, a delete by another process would go unnoticed until the entry expires, so the
//! cache is bypassed while the store is readable. If it is not, a possibly stale redirect is better than an
//! error.
//!
//! A process that has lost the change streams of all its shards on a database server is not ready, so that balancers
//! prefer one that can reach it. It still serves the requests that it gets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use seawall_net::host::State;
use tokio::sync::watch;

/// A capability that a shard can lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capability {
    /// In redirect-only mode, a standby that is known to keep up with its primary.
    Replication,
    /// Cache invalidations from the change stream.
    ChangeStream,
    Writes,
    Reads,
    /// The analytics store as a whole, which is reported as shard 0.
    Analytics,
}

impl Capability {
    fn impact(self) -> &'static str {
        match self {
            Capability::Replication => {
                "the standby is behind or cut off from its primary, redirects are stale and unknown codes fail"
            }
            Capability::ChangeStream => "change stream unavailable, redirects read the store first",
            Capability::Writes => "the store rejects writes, creates and deletes fail",
            Capability::Reads => "store reads fail, redirects are served from the cache only",
            Capability::Analytics => "the analytics store is unavailable, clicks wait in memory",
        }
    }
}

/// The set of currently lost capabilities. Cheap to clone.
#[derive(Clone)]
pub struct Degradation(Arc<Inner>);

struct Inner {
    state: watch::Sender<State>,
    lost: Mutex<BTreeSet<(Capability, u32)>>,
    /// Why Redis is unusable. Locked after `lost`.
    redis_problem: Mutex<Option<String>>,
    /// Whether each shard's change stream is connected. Atomic because every request reads it.
    stream_connected: Box<[AtomicBool]>,
    /// The same for [`Capability::Replication`].
    replicating: Box<[AtomicBool]>,
    /// The shard set is outdated.
    is_retired: AtomicBool,
}

impl Degradation {
    /// Creates the tracker in the `Starting` state, with nothing lost.
    #[must_use]
    pub fn new(shards: u32) -> Degradation {
        Degradation(Arc::new(Inner {
            state: watch::Sender::new(State::Starting("opening the store")),
            lost: Mutex::default(),
            redis_problem: Mutex::default(),
            stream_connected: (0..shards).map(|_| AtomicBool::new(true)).collect(),
            replicating: (0..shards).map(|_| AtomicBool::new(true)).collect(),
            is_retired: AtomicBool::new(false),
        }))
    }

    /// The state that `/-/ready` reports.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.0.state.subscribe()
    }

    pub fn mark_started(&self) {
        self.update(|_| true);
    }

    /// Distrusts the cache for good, and stops reporting: an outdated shard set fails every call.
    pub fn retire(&self) {
        self.0.is_retired.store(true, Ordering::Release);
    }

    fn is_retired(&self) -> bool {
        self.0.is_retired.load(Ordering::Acquire)
    }

    /// Marks a capability as lost. Idempotent.
    pub fn mark_lost(&self, capability: Capability, shard: u32) {
        if self.is_retired() {
            return;
        }
        self.set_flag(capability, shard, false);
        if self.update(|lost| lost.insert((capability, shard))) {
            tracing::warn!(shard, impact = capability.impact(), "degraded");
        }
    }

    pub fn mark_restored(&self, capability: Capability, shard: u32) {
        self.set_flag(capability, shard, true);
        if self.update(|lost| lost.remove(&(capability, shard))) {
            tracing::info!(shard, ?capability, "no longer degraded");
        }
    }

    /// Returns the observer of the shared cache, which takes the reason why Redis is unusable or `None`.
    pub fn redis_observer(&self) -> impl Fn(Option<String>) + Send + Sync + use<> {
        let degradation = self.clone();
        move |problem| {
            degradation.update(|_| {
                *degradation.0.redis_problem.lock() = problem;
                // Degraded counts as ready, which a process that is still starting is not.
                !matches!(*degradation.0.state.borrow(), State::Starting(_))
            });
        }
    }

    /// False once the shard's change stream is known to be lost.
    #[must_use]
    pub fn trusts_cache(&self, shard: u32) -> bool {
        self.0.stream_connected[shard as usize].load(Ordering::Acquire) && !self.is_retired()
    }

    /// Whether the shard's store may lack changes, so that nothing read from it is known to be current.
    #[must_use]
    pub fn is_behind(&self, shard: u32) -> bool {
        !self.0.replicating[shard as usize].load(Ordering::Acquire)
    }

    /// Whether no shard's change stream is connected.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.0.stream_connected.iter().all(|connected| !connected.load(Ordering::Acquire))
    }

    fn set_flag(&self, capability: Capability, shard: u32, is_present: bool) {
        let flags = match capability {
            Capability::ChangeStream => &self.0.stream_connected,
            Capability::Replication => &self.0.replicating,
            _ => return,
        };
        flags[shard as usize].store(is_present, Ordering::Release);
    }

    fn update(&self, apply: impl FnOnce(&mut BTreeSet<(Capability, u32)>) -> bool) -> bool {
        let mut lost = self.0.lost.lock();
        let changed = apply(&mut lost);
        if changed {
            let redis_problem = self.0.redis_problem.lock();
            self.0.state.send_replace(readiness(&lost, redis_problem.as_deref()));
        }
        changed
    }
}

fn readiness(lost: &BTreeSet<(Capability, u32)>, redis_problem: Option<&str>) -> State {
    let mut reasons = Vec::new();
    for same in Vec::from_iter(lost).chunk_by(|a, b| a.0 == b.0) {
        let shards: Vec<_> = same.iter().map(|(_, shard)| shard.to_string()).collect();
        reasons.push(format!("{} (shard {})", same[0].0.impact(), shards.join(", ")));
    }
    reasons.extend(redis_problem.map(|problem| format!("cannot use Redis: {problem}")));
    State::serving(&reasons)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_lists_lost_capabilities_until_restored() {
        let degradation = Degradation::new(3);
        assert_eq!(*degradation.state().borrow(), State::Starting("opening the store"));
        degradation.mark_started();
        degradation.mark_lost(Capability::ChangeStream, 0);
        degradation.mark_lost(Capability::ChangeStream, 2);
        degradation.mark_lost(Capability::Writes, 2);
        let state = degradation.state().borrow().to_string();
        assert_eq!(
            state,
            "degraded: change stream unavailable, redirects read the store first (shard 0, 2); the \
                 store rejects writes, creates and deletes fail (shard 2)"
        );
        assert!(degradation.state().borrow().is_ready());
        assert_eq!([0, 1, 2].map(|s| degradation.trusts_cache(s)), [false, true, false]);
        degradation.mark_restored(Capability::ChangeStream, 0);
        degradation.mark_restored(Capability::ChangeStream, 2);
        degradation.mark_restored(Capability::Writes, 2);
        assert_eq!(*degradation.state().borrow(), State::Ready);
    }

    #[test]
    fn redis_problem_shows_from_the_start_until_it_ends() {
        let degradation = Degradation::new(1);
        let observe = degradation.redis_observer();
        observe(Some("it requires a password".to_owned()));
        assert!(!degradation.state().borrow().is_ready());
        degradation.mark_started();
        assert_eq!(
            degradation.state().borrow().to_string(),
            "degraded: cannot use Redis: it requires a password"
        );
        observe(None);
        assert_eq!(*degradation.state().borrow(), State::Ready);
    }

    #[test]
    fn cache_stays_trusted_without_reads_or_writes() {
        let degradation = Degradation::new(1);
        degradation.mark_lost(Capability::Writes, 0);
        degradation.mark_lost(Capability::Reads, 0);
        assert!(degradation.trusts_cache(0));
    }
}
