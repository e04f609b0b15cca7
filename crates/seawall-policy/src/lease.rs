//! Lease table: expires keys whose lease was not renewed within its TTL.
//!
//! ## Pause detection
//!
//! A pause of this process must not expire healthy clients. A registry that was stopped for two minutes
//! (SIGSTOP, a long stall, a suspended laptop) would find every lease expired, although each client sent its
//! renewals on time. A new leader, or a node that just loaded a snapshot, likewise has only old renewal
//! times: Nacos deleted most of its instances this way while scaling (its issue 7697; loading 300,000
//! instances took 16 s with a 15 s timeout). So every lease gets a full new TTL after a restart, a leader
//! change, or a gap between polls longer than the `pause_max` given to [`Table::new`]. In return, a client
//! that did die during the gap is detected one TTL later.
//!
//! ## Renewal cost
//!
//! 100,000 leases renewed every 10 s make 10,000 renewals per second, against a handful of expiries. A
//! renewal therefore only updates the map (one hash lookup). The expiry heap keeps the old time, and an entry
//! that is popped too early is reinserted: one heap operation per lease per TTL, not per renewal.

use std::collections::{BinaryHeap, HashMap};
use std::hash::Hash;
use std::time::Duration;

use crate::Mono;
use crate::heap::Entry;

/// Heap entries examined per call of [`Table::expired`]: well below a millisecond at about 100 ns each. Call
/// again immediately if this many keys were returned, or if [`Table::next_deadline`] is already due.
pub const STEP_MAX: usize = 4_096;

/// Extra stale heap entries tolerated, beyond one per lease, so that small tables are not rebuilt constantly.
const STALE_ENTRIES_MIN: usize = 64;

/// Leases by key.
#[derive(Debug)]
pub struct Table<K> {
    leases: HashMap<K, Lease>,
    /// Min-heap with at least one entry per lease, at or before its real expiry. The lease's `serial`
    /// identifies the current entry.
    heap: BinaryHeap<Entry<Mono, K>>,
    serial: u64,
    pause_max: Duration,
    last_poll: Option<Mono>,
}

#[derive(Debug)]
struct Lease {
    ttl: Duration,
    expires_at: Mono,
    serial: u64,
}

impl<K: Clone + Eq + Hash> Table<K> {
    /// Creates an empty table. A gap of more than `pause_max` between two calls of [`Table::expired`] counts
    /// as a pause of this process and expires nothing. Use several times the polling interval, but less than
    /// the shortest TTL.
    #[must_use]
    pub fn new(pause_max: Duration) -> Table<K> {
        Table { leases: HashMap::new(), heap: BinaryHeap::new(), serial: 0, pause_max, last_poll: None }
    }

    /// Grants `key` a lease of `ttl` from now, replacing any existing lease.
    pub fn grant(&mut self, key: K, ttl: Duration, now: Mono) {
        self.serial += 1;
        let lease = Lease { ttl, expires_at: now + ttl, serial: self.serial };
        self.heap.push(Entry { at: lease.expires_at, serial: lease.serial, value: key.clone() });
        self.leases.insert(key, lease);
        self.compact();
    }

    /// Extends the lease to a full TTL from now. Returns false if there is none: the client must register
    /// again.
    ///
    /// An overdue lease that [`Table::expired`] has not yet removed is renewed normally, since the client is
    /// alive.
    pub fn renew(&mut self, key: &K, now: Mono) -> bool {
        let Some(lease) = self.leases.get_mut(key) else { return false };
        // A renewal processed out of order must not shorten the lease.
        lease.expires_at = lease.expires_at.max(now + lease.ttl);
        true
    }

    /// Ends a lease early, for example on deregistration. Returns false if there was none.
    pub fn remove(&mut self, key: &K) -> bool {
        let existed = self.leases.remove(key).is_some();
        self.compact();
        existed
    }

    /// Removes and returns the expired keys, earliest first, at most [`STEP_MAX`] per call. After a pause it
    /// returns none and gives every lease a full TTL.
    pub fn expired(&mut self, now: Mono) -> Vec<K> {
        if self.has_paused(now) {
            self.refresh_all(now);
        }
        self.last_poll = self.last_poll.max(Some(now));
        let mut expired_keys = Vec::new();
        for _ in 0..STEP_MAX {
            match self.heap.peek() {
                Some(entry) if entry.at <= now => {}
                _ => break,
            }
            let Some(entry) = self.heap.pop() else { break };
            match self.leases.get(&entry.value) {
                Some(lease) if lease.serial != entry.serial => {}
                Some(lease) if lease.expires_at > now => {
                    self.heap.push(Entry { at: lease.expires_at, ..entry })
                }
                Some(_) => {
                    self.leases.remove(&entry.value);
                    expired_keys.push(entry.value);
                }
                None => {}
            }
        }
        expired_keys
    }

    /// Gives every lease a full TTL from now. Call after a restart, on becoming leader, and after a pause.
    pub fn refresh_all(&mut self, now: Mono) {
        for lease in self.leases.values_mut() {
            lease.expires_at = lease.expires_at.max(now + lease.ttl);
        }
        self.last_poll = Some(now);
        self.rebuild();
    }

    /// Whether more than `pause_max` has passed since the last poll. [`Table::expired`] checks this itself.
    #[must_use]
    pub fn has_paused(&self, now: Mono) -> bool {
        self.last_poll.is_some_and(|last_poll| now.since(last_poll) > self.pause_max)
    }

    /// When to call [`Table::expired`] next: at or before the first expiry. `None` if the table is empty.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        if self.leases.is_empty() { None } else { self.heap.peek().map(|entry| entry.at) }
    }

    /// The number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Drops stale heap entries once they outnumber the leases, so that churn cannot grow memory without
    /// bound.
    fn compact(&mut self) {
        if self.heap.len() > 2 * self.leases.len() + STALE_ENTRIES_MIN {
            self.rebuild();
        }
    }

    fn rebuild(&mut self) {
        let Table { leases, heap, .. } = self;
        heap.clear();
        heap.extend(leases.iter().map(|(key, l)| Entry {
            at: l.expires_at,
            serial: l.serial,
            value: key.clone(),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }
    const TTL: Duration = Duration::from_secs(90);

    /// Polls every second, as a registry does.
    fn poll_each_second(table: &mut Table<u32>, seconds: std::ops::Range<u64>) -> Vec<(u64, u32)> {
        seconds.flat_map(|s| table.expired(at(s)).into_iter().map(move |k| (s, k))).collect()
    }

    fn table() -> Table<u32> {
        Table::new(Duration::from_secs(10))
    }

    #[test]
    fn lease_expires_after_ttl_without_renewal() {
        let mut t = table();
        t.grant(1, TTL, at(0));
        assert_eq!(poll_each_second(&mut t, 0..200), [(90, 1)]);
        assert!(t.is_empty() && t.next_deadline().is_none());
        assert!(!t.renew(&1, at(200)), "an expired client must register again");
    }

    #[test]
    fn regular_renewals_keep_the_lease() {
        let mut t = table();
        t.grant(1, TTL, at(0));
        for s in 0..3_600 {
            if s % 30 == 0 {
                assert!(t.renew(&1, at(s)));
            }
            assert!(t.expired(at(s)).is_empty());
        }
    }

    #[test]
    fn process_pause_expires_no_leases() {
        let mut t = table();
        (0..1_000).for_each(|k| t.grant(k, TTL, at(0)));
        assert!(poll_each_second(&mut t, 0..60).is_empty());
        // SIGSTOP from second 60 to 180: every lease would be long expired.
        assert!(t.expired(at(180)).is_empty());
        assert_eq!(t.len(), 1_000);
        let expired_keys = poll_each_second(&mut t, 181..400);
        assert!(
            expired_keys.len() == 1_000 && expired_keys.iter().all(|(s, _)| *s == 180 + 90),
            "each lease should get exactly one new TTL"
        );
    }

    #[test]
    fn refresh_all_restores_every_ttl() {
        let mut t = table();
        t.grant(1, TTL, at(0));
        t.grant(2, Duration::from_secs(15), at(0));
        t.refresh_all(at(100));
        assert_eq!(poll_each_second(&mut t, 100..300), [(115, 2), (190, 1)]);
    }

    #[test]
    fn first_poll_is_not_a_pause() {
        let mut t = table();
        t.grant(1, TTL, at(1_000));
        assert!(!t.has_paused(at(5_000)));
        assert_eq!(t.expired(at(5_000)), [1]);
    }

    #[test]
    fn remove_takes_effect_immediately() {
        let mut t = table();
        t.grant(1, TTL, at(0));
        assert!(t.remove(&1) && !t.remove(&1));
        assert!(poll_each_second(&mut t, 0..200).is_empty());
    }

    #[test]
    fn grant_replaces_the_existing_ttl() {
        let mut t = table();
        t.grant(1, TTL, at(0));
        t.grant(1, Duration::from_secs(5), at(1));
        t.grant(2, Duration::from_secs(5), at(1));
        t.grant(2, TTL, at(2));
        assert_eq!(poll_each_second(&mut t, 0..200), [(6, 1), (92, 2)]);
    }

    #[test]
    fn mass_expiry_is_returned_in_bounded_batches() {
        let mut t = table();
        (0..10_000).for_each(|k| t.grant(k, TTL, at(0)));
        assert!(t.expired(at(0)).is_empty());
        t.last_poll = Some(at(89));
        let steps: Vec<usize> = (0..4).map(|_| t.expired(at(90)).len()).collect();
        assert_eq!(steps, [STEP_MAX, STEP_MAX, 10_000 - 2 * STEP_MAX, 0]);
    }

    #[test]
    fn churn_does_not_grow_the_heap() {
        let mut t = table();
        for k in 0..100_000 {
            t.grant(k, TTL, at(0));
            t.remove(&k);
        }
        assert!(t.heap.len() <= STALE_ENTRIES_MIN + 2, "{}", t.heap.len());
    }

    proptest::proptest! {
        /// Compares with a reference model that scans a list on every poll.
        #[test]
        fn matches_reference_model(ops in proptest::collection::vec((0u8..4, 0u32..6, 1u64..8, 0u64..5), 1..200)) {
            let mut t = Table::new(Duration::from_secs(1_000));
            let mut model: Vec<(u32, u64, u64)> = Vec::new(); // key, ttl, until
            let mut now = 0;
            for (op, key, ttl, elapsed) in ops {
                now += elapsed;
                match op {
                    0 => {
                        t.grant(key, Duration::from_secs(ttl), at(now));
                        model.retain(|l| l.0 != key);
                        model.push((key, ttl, now + ttl));
                    }
                    1 => {
                        let existed = model.iter_mut().find(|l| l.0 == key).map(|l| l.2 = now + l.1).is_some();
                        proptest::prop_assert_eq!(t.renew(&key, at(now)), existed);
                    }
                    2 => {
                        let existed = model.iter().any(|l| l.0 == key);
                        model.retain(|l| l.0 != key);
                        proptest::prop_assert_eq!(t.remove(&key), existed);
                    }
                    _ => {
                        let mut expired_keys = t.expired(at(now));
                        expired_keys.sort_unstable();
                        let mut expected: Vec<u32> = model.iter().filter(|l| l.2 <= now).map(|l| l.0).collect();
                        expected.sort_unstable();
                        model.retain(|l| l.2 > now);
                        proptest::prop_assert_eq!(expired_keys, expected);
                    }
                }
                let first = model.iter().map(|l| at(l.2)).min();
                proptest::prop_assert!(t.next_deadline() <= first || first.is_none());
                proptest::prop_assert_eq!(t.next_deadline().is_none(), first.is_none());
                proptest::prop_assert_eq!(t.len(), model.len());
            }
        }
    }
}
