//! Single-flight cache fills: concurrent misses on one key share one read.
//!
//! The filler registers a [`Flight`] before it reads, under the lock that changes also take. A change that
//! arrives during the read raises the flight's version floor, and a result below the floor is read again. A
//! slow read therefore cannot restore a value that was already invalidated. No lock is held while waiting.
//!
//! The filler may be cancelled at any time when its client disconnects. One of the waiters then takes over
//! ([`Filler`], [`Waiter`]), so no waiter is stranded.

use tokio::sync::oneshot;

use super::entry::HashedKey;
use super::{Cache, Requirement, seconds};
use crate::call::{GraphError, Key, Version};
use crate::limits::FILL_ATTEMPTS_MAX;
use crate::message::{FillResponse, KeyState, ListHead};
use seawall_policy::Mono;

/// Maximum times a caller joins a fill whose result does not meet its requirement.
const JOINS_MAX: u32 = 8;

/// A fill in progress, and its waiters.
#[derive(Default)]
pub(super) struct Flight {
    /// The combined requirement of all callers.
    need: Requirement,
    /// The newest version seen since the flight began.
    pub(super) floor: Version,
    /// Set by an unversioned invalidation, which the result in flight may predate.
    pub(super) is_invalidated: bool,
    waiters: Vec<oneshot::Sender<Wakeup>>,
}

/// What a waiter is woken with.
enum Wakeup {
    /// The fill completed: the requirement it was made with, and its result.
    Completed(Requirement, Result<FillResponse, GraphError>),
    /// The filler was cancelled, and this waiter takes over.
    TakeOver,
}

enum Step {
    Hit(KeyState),
    Fill,
    Wait(oneshot::Receiver<Wakeup>),
}

impl Cache {
    /// Returns the key's state from the cache if it meets `need`, and otherwise from `load`, which runs once
    /// for all concurrent callers with their combined requirement. A result that a concurrent change has
    /// outdated is loaded again, in at most [`FILL_ATTEMPTS_MAX`] attempts. A result marked stale goes to all
    /// waiters but is not cached.
    ///
    /// If the store itself lacks the required version (a forged ticket), its result is returned without
    /// waiting.
    ///
    /// # Errors
    /// An error from `load` goes to all waiters, except [`GraphError::DeadlineExceeded`]: that is specific to
    /// one caller, so a waiter takes over. [`GraphError::Busy`] if the key changes faster than it can be
    /// loaded.
    pub async fn fetch<F, A>(
        &self,
        key: Key,
        need: Requirement,
        now: Mono,
        load: F,
    ) -> Result<FillResponse, GraphError>
    where
        F: Fn(Requirement) -> A,
        A: Future<Output = Result<FillResponse, GraphError>>,
    {
        let hashed = HashedKey::from(key);
        for joins in 0..JOINS_MAX {
            let wakeup = match self.step(&hashed, key, need, now, joins == 0) {
                Step::Hit(state) => return Ok(FillResponse { state, is_stale: false }),
                Step::Fill => Wakeup::TakeOver,
                Step::Wait(wakeup) => Waiter { cache: self, hashed, wakeup }.wait().await,
            };
            match wakeup {
                Wakeup::TakeOver => {
                    return Filler { cache: self, hashed, is_finished: false }.run(now, load).await;
                }
                Wakeup::Completed(_, Err(error)) => return Err(error),
                Wakeup::Completed(requested, Ok(response)) if need.is_met_by(requested, &response) => {
                    return Ok(response);
                }
                // The fill began before this caller joined and does not meet its requirement.
                Wakeup::Completed(..) => {}
            }
        }
        Err(GraphError::Busy)
    }

    /// Decides under the lock whether the caller has a hit, fills or waits.
    fn step(&self, hashed: &HashedKey, key: Key, need: Requirement, now: Mono, is_counted: bool) -> Step {
        let mut segment = self.write(hashed);
        let segment = &mut *segment;
        let mut floor = Version::default();
        if let Some((entry, is_fresh)) = segment.find(hashed, need.min_version, seconds(now)) {
            if is_fresh && entry.covers(need.edges) {
                let state = entry.state(key);
                segment.count_hit(is_counted);
                return Step::Hit(state);
            }
            // Other clients may have read this unexpired version, so never return an older one.
            if !segment.is_expired(entry, seconds(now)) {
                floor = entry.version();
            }
        }
        segment.misses += u64::from(is_counted);
        if let Some(flight) = segment.flights.get_mut(&hashed.packed) {
            flight.need = flight.need.union(need);
            // Prune cancelled waiters each time the list may have doubled.
            if flight.waiters.len().is_power_of_two() {
                flight.waiters.retain(|waiter| !waiter.is_closed());
            }
            let (sender, wakeup) = oneshot::channel();
            flight.waiters.push(sender);
            return Step::Wait(wakeup);
        }
        segment.flights.insert(hashed.packed, Flight { need, floor, ..Flight::default() });
        Step::Fill
    }

    /// Promotes a waiter to filler, or ends the flight if there is none.
    fn promote_waiter(&self, hashed: &HashedKey) {
        let mut segment = self.write(hashed);
        let Some(flight) = segment.flights.get_mut(&hashed.packed) else { return };
        while let Some(next) = flight.waiters.pop() {
            if next.send(Wakeup::TakeOver).is_ok() {
                return;
            }
        }
        segment.flights.remove(&hashed.packed);
    }
}

/// The caller that performs the fill. If it is dropped early, a waiter takes over.
struct Filler<'a> {
    cache: &'a Cache,
    hashed: HashedKey,
    is_finished: bool,
}

impl Filler<'_> {
    async fn run<F, A>(mut self, now: Mono, load: F) -> Result<FillResponse, GraphError>
    where
        F: Fn(Requirement) -> A,
        A: Future<Output = Result<FillResponse, GraphError>>,
    {
        for _ in 0..FILL_ATTEMPTS_MAX {
            let need = self.begin();
            match load(need).await {
                Ok(response) => {
                    if self.complete(need, &response, now) {
                        return Ok(response);
                    }
                }
                Err(GraphError::DeadlineExceeded) => return Err(GraphError::DeadlineExceeded),
                Err(error) => {
                    self.fail(need, &error);
                    return Err(error);
                }
            }
        }
        let need = self.begin();
        self.fail(need, &GraphError::Busy);
        Err(GraphError::Busy)
    }

    fn begin(&self) -> Requirement {
        let mut segment = self.cache.write(&self.hashed);
        let flight = segment.flights.entry(self.hashed.packed).or_default();
        flight.is_invalidated = false;
        Requirement { edges: flight.need.edges, min_version: flight.need.min_version.max(flight.floor) }
    }

    /// Caches the result and wakes the waiters. Returns `false` instead if the result is already outdated.
    fn complete(&mut self, need: Requirement, response: &FillResponse, now: Mono) -> bool {
        let mut segment = self.cache.write(&self.hashed);
        let Some(flight) = segment.flights.get(&self.hashed.packed) else { return true };
        if !response.is_stale && (flight.is_invalidated || response.state.version() < flight.floor) {
            return false;
        }
        if !response.is_stale {
            segment.insert_filled(&self.hashed, &response.state, seconds(now));
        }
        let waiters = segment.flights.remove(&self.hashed.packed).map(|flight| flight.waiters);
        drop(segment);
        self.wake_waiters(waiters, need, &Ok(response.clone()));
        true
    }

    fn fail(&mut self, need: Requirement, error: &GraphError) {
        let mut segment = self.cache.write(&self.hashed);
        let waiters = segment.flights.remove(&self.hashed.packed).map(|flight| flight.waiters);
        drop(segment);
        self.wake_waiters(waiters, need, &Err(error.clone()));
    }

    fn wake_waiters(
        &mut self,
        waiters: Option<Vec<oneshot::Sender<Wakeup>>>,
        need: Requirement,
        result: &Result<FillResponse, GraphError>,
    ) {
        self.is_finished = true;
        for waiter in waiters.into_iter().flatten() {
            // A send fails only if the waiter was cancelled.
            _ = waiter.send(Wakeup::Completed(need, result.clone()));
        }
    }
}

impl Drop for Filler<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.cache.promote_waiter(&self.hashed);
        }
    }
}

/// A caller that waits for a fill. If it is dropped after being promoted, it passes the promotion on.
struct Waiter<'a> {
    cache: &'a Cache,
    hashed: HashedKey,
    wakeup: oneshot::Receiver<Wakeup>,
}

impl Waiter<'_> {
    async fn wait(mut self) -> Wakeup {
        // A sender is dropped only with an abandoned flight; the next caller starts a new one.
        (&mut self.wakeup).await.unwrap_or(Wakeup::Completed(Requirement::default(), Err(GraphError::Busy)))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.wakeup.close();
        if let Ok(Wakeup::TakeOver) = self.wakeup.try_recv() {
            self.cache.promote_waiter(&self.hashed);
        }
    }
}

impl Requirement {
    fn union(self, other: Requirement) -> Requirement {
        Requirement {
            edges: self.edges.max(other.edges),
            min_version: self.min_version.max(other.min_version),
        }
    }

    /// Whether the result of a fill made with `requested` meets this requirement.
    fn is_met_by(self, requested: Requirement, response: &FillResponse) -> bool {
        let is_new_enough =
            requested.min_version >= self.min_version || response.state.version() >= self.min_version;
        let is_long_enough = match &response.state {
            KeyState::Object(_) => true,
            KeyState::List(head) => requested.edges >= self.edges || covers(head, self.edges),
        };
        is_new_enough && is_long_enough
    }
}

fn covers(head: &ListHead, edges: u32) -> bool {
    head.edges.len() >= edges as usize || head.is_complete()
}
