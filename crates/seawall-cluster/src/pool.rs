//! Client-side load balancing over the instances of a service, with a circuit breaker per instance.
//!
//! The pool skips instances whose breaker is open, picks among the rest, and reports the call's outcome to
//! the breaker.
//!
//! **Skipped instances are probed.** Once a breaker's open period ends it admits one probe; otherwise its
//! instance could never return.
//!
//! **If every untried instance has an open breaker, one is tried anyway.** When all instances fail at once,
//! the cause is usually the caller's own network, and an attempt may still succeed. Such an attempt is
//! flagged ([`Selection::is_last_resort`]) and should not be retried.
//!
//! Among eligible instances the pool picks the less loaded of two random ones ([`p2c`]).

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use seawall_policy::breaker::{Breaker, Permit, Policy, Transition};
use seawall_policy::placement::p2c;
use seawall_policy::{Mono, Outcome, Rng};
use tokio::sync::watch;

use crate::Snapshot;

/// The instances of one service, each behind a breaker of its own.
#[derive(Debug)]
pub struct Pool {
    policy: Arc<Policy>,
    members: RwLock<Arc<[Arc<Member>]>>,
    /// Set by [`Pool::following`].
    source: Option<Mutex<watch::Receiver<Snapshot>>>,
}

#[derive(Debug)]
struct Member {
    addr: SocketAddr,
    breaker: Breaker,
    in_flight: AtomicUsize,
}

/// Permission for one call to one instance. If dropped without a report, the call counts as abandoned.
#[derive(Debug)]
#[must_use = "make the call and pass its outcome to `report`"]
pub struct Selection {
    member: Arc<Member>,
    permit: Option<Permit>,
    since: Mono,
    is_last_resort: bool,
}

impl Pool {
    /// Creates an empty pool. All breakers share `policy`; [`Policy::ratio_or_consecutive`] is designed for
    /// this use.
    #[must_use]
    pub fn new(policy: impl Into<Arc<Policy>>) -> Pool {
        Pool { policy: policy.into(), members: RwLock::new(Arc::new([])), source: None }
    }

    /// Creates a pool that always has the current instances of a [`Discovery::watch`](crate::Discovery::watch).
    #[must_use]
    pub fn following(policy: impl Into<Arc<Policy>>, mut instances: watch::Receiver<Snapshot>) -> Pool {
        let pool = Pool::new(policy);
        pool.copy_from(&mut instances);
        Pool { source: Some(Mutex::new(instances)), ..pool }
    }

    fn copy_from(&self, source: &mut watch::Receiver<Snapshot>) {
        let instances = source.borrow_and_update().instances.clone();
        self.set(instances.iter().map(|instance| instance.addr));
    }

    /// Replaces the instance list. Instances that remain keep their breaker and in-flight count.
    pub fn set(&self, addrs: impl IntoIterator<Item = SocketAddr>) {
        let previous = self.members.read().unwrap_or_else(PoisonError::into_inner).clone();
        let previous: HashMap<SocketAddr, &Arc<Member>> = previous.iter().map(|m| (m.addr, m)).collect();
        let member = |addr| match previous.get(&addr) {
            Some(existing) => Arc::clone(existing),
            None => {
                let breaker = Breaker::new(self.policy.clone());
                Arc::new(Member { addr, breaker, in_flight: AtomicUsize::new(0) })
            }
        };
        let members = addrs.into_iter().map(member).collect();
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = members;
    }

    /// Picks an instance that is not in `tried`, or returns `None` if there is none.
    #[must_use]
    pub fn choose(&self, tried: &[SocketAddr], rng: &mut Rng, now: Mono) -> Option<Selection> {
        let members = self.members();
        let mut candidates: Vec<&Arc<Member>> = members.iter().filter(|m| !tried.contains(&m.addr)).collect();
        let last_resort =
            p2c::choose(rng, candidates.len(), |i| candidates[i].load()).map(|i| candidates[i].clone())?;
        while let Some(i) = p2c::choose(rng, candidates.len(), |i| candidates[i].load()) {
            let member = candidates.swap_remove(i);
            if let Ok(permit) = member.breaker.admit(now) {
                return Some(member.begin(Some(permit), now));
            }
        }
        Some(last_resort.begin(None, now))
    }

    /// Picks the first instance at or after index `start` whose breaker admits a call, or the one at `start`
    /// if none does. For callers that stick to one instance while it responds: pass the returned index as the
    /// next `start`. Returns `None` if the pool is empty.
    #[must_use]
    pub fn choose_from(&self, start: usize, now: Mono) -> Option<(usize, Selection)> {
        let members = self.members();
        let from = start.checked_rem(members.len())?;
        for index in (from..members.len()).chain(0..from) {
            if let Ok(permit) = members[index].breaker.admit(now) {
                return Some((index, members[index].begin(Some(permit), now)));
            }
        }
        Some((from, members[from].begin(None, now)))
    }

    fn members(&self) -> Arc<[Arc<Member>]> {
        if let Some(source) = &self.source {
            let mut source = source.lock().unwrap_or_else(PoisonError::into_inner);
            if source.borrow().has_changed() {
                self.copy_from(&mut source);
            }
        }
        self.members.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Member {
    fn load(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    fn begin(self: &Arc<Member>, permit: Option<Permit>, now: Mono) -> Selection {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        Selection { member: self.clone(), is_last_resort: permit.is_none(), permit, since: now }
    }
}

impl Selection {
    /// The address to call.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.member.addr
    }

    /// Whether every instance not yet tried has an open breaker. If so, make one call and do not retry.
    #[must_use]
    pub fn is_last_resort(&self) -> bool {
        self.is_last_resort
    }

    /// Reports the call's outcome. Returns the breaker's state transition, if any, for logging.
    pub fn report(mut self, outcome: Outcome, now: Mono) -> Option<Transition> {
        self.end(outcome, now)
    }

    fn end(&mut self, outcome: Outcome, now: Mono) -> Option<Transition> {
        self.member.breaker.report(self.permit.take()?, outcome, now)
    }
}

impl Drop for Selection {
    fn drop(&mut self) {
        self.end(Outcome::Abandoned, self.since);
        self.member.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[doc(hidden)]
#[deprecated = "use `Selection`"]
pub type Chosen = Selection;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn pool(ports: std::ops::RangeInclusive<u16>) -> Pool {
        let pool = Pool::new(Policy::ratio_or_consecutive());
        pool.set(ports.map(addr));
        pool
    }

    /// Reports failures for the instance at `port` until its breaker opens.
    fn trip_breaker(pool: &Pool, port: u16, now: Mono) {
        let member = pool.members().iter().find(|m| m.addr == addr(port)).unwrap().clone();
        while let Ok(permit) = member.breaker.admit(now) {
            member.begin(Some(permit), now).report(Outcome::Failed, now);
        }
    }

    fn count_choices(pool: &Pool, now: Mono, calls: u32) -> BTreeMap<u16, u32> {
        let (mut rng, mut count) = (Rng::new(1), BTreeMap::new());
        for _ in 0..calls {
            let choice = pool.choose(&[], &mut rng, now).unwrap();
            *count.entry(choice.addr().port()).or_default() += 1;
            choice.report(Outcome::Success, now);
        }
        count
    }

    #[test]
    fn skips_instance_with_open_breaker() {
        let pool = pool(1..=3);
        trip_breaker(&pool, 2, at(1));
        let count = count_choices(&pool, at(2), 1_000);
        assert_eq!(count.keys().copied().collect::<Vec<_>>(), [1, 3]);
        assert!(count.values().all(|n| *n > 400), "{count:?}");
    }

    #[test]
    fn successful_probe_restores_instance_after_open_period() {
        let pool = pool(1..=3);
        trip_breaker(&pool, 2, at(1));
        assert_eq!(count_choices(&pool, at(30), 1_000).len(), 2);
        assert_eq!(count_choices(&pool, at(31), 1_000).len(), 3);
    }

    #[test]
    fn picks_last_resort_when_all_breakers_are_open() {
        let pool = pool(1..=2);
        (1..=2).for_each(|port| trip_breaker(&pool, port, at(1)));
        let choice = pool.choose(&[], &mut Rng::new(1), at(2)).unwrap();
        assert!(choice.is_last_resort());
        assert!(choice.report(Outcome::Failed, at(2)).is_none());
    }

    #[test]
    fn never_picks_an_already_tried_instance() {
        let pool = pool(1..=2);
        let mut rng = Rng::new(1);
        let first = pool.choose(&[], &mut rng, at(1)).unwrap().addr();
        let second = pool.choose(&[first], &mut rng, at(1)).unwrap().addr();
        assert_ne!(first, second);
        assert!(pool.choose(&[first, second], &mut rng, at(1)).is_none());
    }

    #[test]
    fn picks_less_loaded_instance() {
        let pool = pool(1..=2);
        let mut rng = Rng::new(1);
        let busy = pool.choose(&[], &mut rng, at(1)).unwrap();
        assert!((0..100).all(|_| pool.choose(&[], &mut rng, at(1)).unwrap().addr() != busy.addr()));
    }

    #[test]
    fn abandoned_call_releases_probe_and_in_flight_count() {
        let pool = pool(1..=1);
        trip_breaker(&pool, 1, at(1));
        for _ in 0..5 {
            assert!(!pool.choose(&[], &mut Rng::new(1), at(31)).unwrap().is_last_resort());
        }
        assert_eq!(pool.members()[0].load(), 0);
    }

    #[test]
    fn remaining_instances_keep_breakers_when_list_changes() {
        let pool = pool(1..=3);
        trip_breaker(&pool, 2, at(1));
        pool.set([addr(2), addr(4)]);
        assert_eq!(count_choices(&pool, at(2), 100).into_keys().collect::<Vec<_>>(), [4]);
        pool.set([]);
        assert!(pool.choose(&[], &mut Rng::new(1), at(2)).is_none());
        assert!(pool.choose_from(5, at(2)).is_none());
    }

    #[test]
    fn following_pool_has_the_current_instances_and_keeps_their_breakers() {
        let snapshot = |ports: &[u16]| {
            let instance = |port: &u16| {
                let (tags, meta) = Default::default();
                crate::Instance { id: port.to_string(), addr: addr(*port), weight: 1, tags, meta }
            };
            Snapshot { instances: ports.iter().map(instance).collect(), freshness: crate::Freshness::Fresh }
        };
        let (discovery, instances) = watch::channel(snapshot(&[1, 2]));
        let pool = Pool::following(Policy::ratio_or_consecutive(), instances);
        trip_breaker(&pool, 2, at(1));
        assert!(count_choices(&pool, at(2), 100).into_keys().eq([1]));
        discovery.send_replace(snapshot(&[2, 3]));
        assert!(count_choices(&pool, at(2), 100).into_keys().eq([3]));
    }

    #[test]
    fn choose_from_skips_open_breakers_unless_all_are_open() {
        let pool = pool(1..=3);
        let port = |start, now| pool.choose_from(start, now).unwrap().1.addr().port();
        assert_eq!([0, 1, 2, 3].map(|start| port(start, at(1))), [1, 2, 3, 1]);
        trip_breaker(&pool, 2, at(1));
        assert_eq!([0, 1, 2, 4].map(|start| port(start, at(2))), [1, 3, 3, 3]);
        let indexes = [1, 5].map(|start| pool.choose_from(start, at(2)).unwrap().0);
        assert_eq!(indexes, [2, 2], "index of the selected instance");
        [1, 3].into_iter().for_each(|other| trip_breaker(&pool, other, at(2)));
        assert_eq!([0, 1, 2].map(|start| port(start, at(2))), [1, 2, 3]);
        assert!(pool.choose_from(0, at(2)).unwrap().1.is_last_resort());
    }
}
