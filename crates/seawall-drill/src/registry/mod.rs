//! Registry key-value clients that record every call for the linearizability checker
//! ([`crate::check::linearizable`]).
//!
//! They call a random node, like users behind round-robin DNS, and all write unique values to the same few
//! keys, because a history without contention proves nothing. Some clients watch keys instead and must be
//! notified of changes.
//!
//! The hard part is classifying errors. An interrupted call may have taken effect, or may do so when a paused
//! process resumes. A node that loses leadership during a write also returns `No cluster leader`. Only a
//! refused connection or an explicit rejection (4xx) means that the call had no effect.

mod client;
mod probes;
mod watcher;
pub(crate) mod wire;
mod writer;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_policy::{Clock, Mono, Rng};
use tokio::task::{JoinError, JoinSet};

use crate::check::linearizable::key::Key;
use crate::check::linearizable::{Call, History, Outcome};
use client::KvClient;
pub(crate) use probes::{Probes, Tally};
pub use watcher::WatchReport;
use watcher::Watcher;
pub(crate) use writer::{WriteLog, Writer};

/// Time for a watcher to see the last change. Far below its blocking-query wait, so that a missed wake-up is
/// not mistaken for slowness.
const WATCH_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone)]
pub struct Plan {
    pub nodes: Vec<SocketAddr>,
    /// Number of clients, each with one call in flight.
    pub clients: usize,
    /// Number of watchers, each watching one key.
    pub watchers: usize,
    /// Number of shared keys.
    pub keys: usize,
    /// Key prefix; must be unique for each run on the same data.
    pub prefix: String,
    /// Whether clients also lock keys with sessions.
    pub has_locks: bool,
    /// Request timeout, after which the call's outcome is unknown.
    pub timeout: Duration,
    pub seed: u64,
}

/// The recorded calls. Times are microseconds since the load started.
#[derive(Debug, Default)]
pub struct Recording {
    /// Every client call and every watcher response.
    pub history: History<Key>,
    /// Calls that completed or have an unknown outcome.
    pub calls: u64,
    /// Calls with an unknown outcome.
    pub unknown: u64,
    /// Number of calls that overlap each fault window.
    pub calls_during_faults: Vec<u64>,
    /// Most calls in flight at once.
    pub in_flight_max: usize,
    pub errors: BTreeMap<String, u64>,
    pub watchers: Vec<WatchReport>,
}

/// State shared by all clients of a run.
struct Shared {
    plan: Plan,
    clock: Arc<dyn Clock>,
    started: Mono,
    is_stopped: AtomicBool,
    in_flight: AtomicUsize,
    in_flight_max: AtomicUsize,
}

impl Shared {
    /// Microseconds since the load started, a unit that keeps histories readable.
    fn now(&self) -> u64 {
        self.time(self.clock.now())
    }

    fn time(&self, at: Mono) -> u64 {
        at.since(self.started).as_micros() as u64
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn key(&self, number: usize) -> String {
        format!("{}{number}", self.plan.prefix)
    }

    fn begin_call(&self) {
        let in_flight = self.in_flight.fetch_add(1, Ordering::Relaxed) + 1;
        self.in_flight_max.fetch_max(in_flight, Ordering::Relaxed);
    }

    fn end_call(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A running load. Dropping it stops it without a result.
pub struct Load {
    shared: Arc<Shared>,
    client_tasks: JoinSet<Recording>,
    watchers: Vec<Watcher>,
    rng: Rng,
}

impl Load {
    /// Starts all clients and watchers.
    #[must_use]
    pub fn start(plan: Plan, clock: Arc<dyn Clock>) -> Load {
        let mut rng = Rng::new(plan.seed);
        let (clients, watchers) = (plan.clients, plan.watchers);
        let started = clock.now();
        let shared = Arc::new(Shared {
            plan,
            clock,
            started,
            is_stopped: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
            in_flight_max: AtomicUsize::new(0),
        });
        let watchers = (0..watchers).map(|number| Watcher::start(number, shared.clone())).collect();
        let mut client_tasks = JoinSet::new();
        for number in 0..clients {
            client_tasks.spawn(KvClient::new(number, shared.clone(), rng.next_u64()).run());
        }
        Load { shared, client_tasks, watchers, rng }
    }

    #[must_use]
    pub fn started(&self) -> Mono {
        self.shared.started
    }

    /// Stops the load; call it once. Waits for calls in flight, counts those that overlap each fault window,
    /// writes once more to every watched key, and waits for the watchers to see that write.
    ///
    /// # Errors
    /// If a client task panicked.
    pub async fn stop(&mut self, faults: &[(Mono, Mono)]) -> Result<Recording, JoinError> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let mut all = Recording::default();
        while let Some(recording) = self.client_tasks.join_next().await {
            all.merge(recording?);
        }
        all.calls_during_faults = faults
            .iter()
            .map(|(from, to)| all.overlapping(self.shared.time(*from), self.shared.time(*to)))
            .collect();
        all.in_flight_max = self.shared.in_flight_max.load(Ordering::Relaxed);

        let mut final_writer =
            KvClient::new(self.shared.plan.clients, self.shared.clone(), self.rng.next_u64());
        let mut newest = Vec::new();
        for watcher in &self.watchers {
            newest.push(final_writer.write_with_retry(watcher.key()).await);
        }
        all.merge(final_writer.into_recording());
        let written_at = self.shared.clock.now();
        let is_caught_up = |(watcher, newest): (&Watcher, &u64)| watcher.index() >= *newest;
        while !self.watchers.iter().zip(&newest).all(is_caught_up)
            && self.shared.clock.now().since(written_at) < WATCH_CATCH_UP_TIMEOUT
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for (watcher, newest) in self.watchers.drain(..).zip(newest) {
            let (report, history) = watcher.stop(newest);
            all.history.merge(history);
            all.watchers.push(report);
        }
        Ok(all)
    }

    /// Reads every key again, with retries. Add the result to the history after a restart.
    pub async fn read_back(&self) -> Recording {
        let plan = &self.shared.plan;
        let mut reader = KvClient::new(plan.clients + 1, self.shared.clone(), plan.seed);
        for key in 0..plan.keys {
            reader.read_with_retry(key).await;
        }
        reader.into_recording()
    }
}

impl Recording {
    fn merge(&mut self, other: Recording) {
        self.history.merge(other.history);
        self.calls += other.calls;
        self.unknown += other.unknown;
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }

    /// Counts the calls in flight between these times, excluding definite failures.
    fn overlapping(&self, from: u64, to: u64) -> u64 {
        let calls = self.history.keys().flat_map(|(_, calls)| calls);
        let overlaps = |call: &&Call<Key>| {
            call.start <= to && call.end >= from && !matches!(call.outcome, Outcome::Failed)
        };
        calls.filter(overlaps).count() as u64
    }
}
