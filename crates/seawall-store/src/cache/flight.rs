//! Request coalescing (single flight): concurrent requests for one key share one load.
//!
//! The load runs in its own task, not in the first caller's future, which may be cancelled and strand the
//! others. If the key is invalidated during a load, later callers start a new one ([`Flights::detach`]),
//! because the old result may be stale for them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::watch;

use crate::types::Position;

/// In-flight loads by key. Bounded by the listener's limit on concurrent requests.
pub(super) struct Flights<T>(Arc<Mutex<Table<T>>>);

type Table<T> = HashMap<Arc<str>, InFlight<T>>;

struct InFlight<T> {
    receiver: watch::Receiver<Option<T>>,
    /// The invalidation floor when the load started. Its result is at least that fresh.
    floor: Position,
    started: Mono,
}

/// The caller's role after joining.
pub(super) enum JoinResult<T> {
    /// No load is in flight: the caller must run it.
    First(Flight<T>),
    /// A load is already in flight.
    Waiting(Waiter<T>),
}

/// The obligation to load a key. Dropping it without a result (panic, shutdown) releases the waiters.
pub(super) struct Flight<T> {
    table: Arc<Mutex<Table<T>>>,
    key: Arc<str>,
    sender: watch::Sender<Option<T>>,
}

/// Waits for the result of a load.
pub(super) struct Waiter<T>(watch::Receiver<Option<T>>);

impl<T> Flights<T> {
    pub(super) fn new() -> Flights<T> {
        Flights(Arc::default())
    }

    /// `floor` is the newest invalidation that the caller knows of.
    pub(super) fn join(&self, key: &Arc<str>, floor: Position, now: Mono) -> JoinResult<T> {
        let mut table = lock(&self.0);
        if let Some(InFlight { receiver, .. }) = table.get(key) {
            return JoinResult::Waiting(Waiter(receiver.clone()));
        }
        let (sender, receiver) = watch::channel(None);
        table.insert(key.clone(), InFlight { receiver, floor, started: now });
        JoinResult::First(Flight { table: self.0.clone(), key: key.clone(), sender })
    }

    /// The key changed at `at`: new callers no longer join a load that started before that change.
    pub(super) fn detach(&self, key: &str, at: Position) {
        let mut table = lock(&self.0);
        if table.get(key).is_some_and(|load| load.floor < at) {
            table.remove(key);
        }
    }

    /// New callers no longer join a load of `key` that started more than `age_max` ago.
    pub(super) fn detach_if_older(&self, key: &str, age_max: Duration, now: Mono) {
        let mut table = lock(&self.0);
        if table.get(key).is_some_and(|load| now.since(load.started) > age_max) {
            table.remove(key);
        }
    }

    /// Detaches all loads, because any key may have changed.
    pub(super) fn detach_all(&self) {
        lock(&self.0).clear();
    }
}

impl<T> Flight<T> {
    pub(super) fn waiter(&self) -> Waiter<T> {
        Waiter(self.sender.subscribe())
    }

    /// Sends the result to all waiters. Later callers find it in the cache or start a new load.
    pub(super) fn complete(self, result: T) {
        self.sender.send_replace(Some(result));
    }
}

impl<T> Drop for Flight<T> {
    fn drop(&mut self) {
        let mut table = lock(&self.table);
        // After an invalidation, the entry may belong to a newer load.
        let is_ours = |load: &InFlight<T>| load.receiver.same_channel(&self.sender.subscribe());
        if table.get(&self.key).is_some_and(is_ours) {
            table.remove(&self.key);
        }
    }
}

impl<T: Clone> Waiter<T> {
    /// Returns the result, or `None` if the load was aborted.
    pub(super) async fn wait(mut self) -> Option<T> {
        self.0.wait_for(Option::is_some).await.ok()?.clone()
    }
}

fn lock<T>(table: &Mutex<Table<T>>) -> MutexGuard<'_, Table<T>> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(flights: &Flights<u32>, key: &str) -> Flight<u32> {
        match flights.join(&key.into(), Position(5), Mono(0)) {
            JoinResult::First(flight) => flight,
            JoinResult::Waiting(_) => panic!("a load of {key} is already in flight"),
        }
    }

    fn waiting(flights: &Flights<u32>, key: &str) -> Waiter<u32> {
        match flights.join(&key.into(), Position(5), Mono(0)) {
            JoinResult::First(_) => panic!("no load of {key} is in flight"),
            JoinResult::Waiting(waiting) => waiting,
        }
    }

    #[tokio::test]
    async fn concurrent_callers_share_one_load() {
        let flights = Flights::new();
        let flight = first(&flights, "abc");
        let (own, others) = (flight.waiter(), [0; 3].map(|_| waiting(&flights, "abc")));
        drop(first(&flights, "xyz"));
        flight.complete(7);
        assert_eq!(own.wait().await, Some(7));
        for other in others {
            assert_eq!(other.wait().await, Some(7));
        }
        drop(first(&flights, "abc"));
    }

    #[tokio::test]
    async fn dropped_flight_releases_waiters() {
        let flights = Flights::new();
        let flight = first(&flights, "abc");
        let waiting = waiting(&flights, "abc");
        drop(flight);
        assert_eq!(waiting.wait().await, None);
        drop(first(&flights, "abc"));
    }

    #[tokio::test]
    async fn callers_after_invalidation_start_a_new_load() {
        let flights = Flights::new();
        let (old, before) = (first(&flights, "abc"), waiting(&flights, "abc"));
        flights.detach("abc", Position(6));
        let (new, after) = (first(&flights, "abc"), waiting(&flights, "abc"));
        old.complete(1);
        // Completing the old load must not remove the new one.
        let also_after = waiting(&flights, "abc");
        new.complete(2);
        assert_eq!((before.wait().await, after.wait().await), (Some(1), Some(2)));
        assert_eq!(also_after.wait().await, Some(2));
    }

    #[test]
    fn load_from_before_a_pause_is_not_joined() {
        let flights = Flights::new();
        let age_max = Duration::from_secs(1);
        let _old = first(&flights, "abc");
        flights.detach_if_older("abc", age_max, Mono(0) + age_max);
        drop(waiting(&flights, "abc"));
        flights.detach_if_older("abc", age_max, Mono(1) + age_max);
        drop(first(&flights, "abc"));
    }

    #[tokio::test]
    async fn older_invalidation_does_not_detach_load() {
        let flights = Flights::new();
        let flight = first(&flights, "abc");
        flights.detach("abc", Position(5));
        let after = waiting(&flights, "abc");
        flight.complete(1);
        assert_eq!(after.wait().await, Some(1));
    }
}
