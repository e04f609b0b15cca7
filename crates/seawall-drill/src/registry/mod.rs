//! Clients of the registry's keys who write down every call, so that it can be decided whether all answers together
//! were right ([`crate::check::linearizable`]).
//!
//! They call any node, as users do behind a round-robin name, and all write to the same few keys: where nobody
//! disagrees, nothing is proved. Some watch keys instead and must hear of every change. Values are unique.
//!
//! The hard part is honesty about what is not known. A call that broke off may have been done, or be done later, when
//! a stopped process goes on; `No cluster leader` is also what a node says that lost its lead in the middle of a
//! write. Only a refused connection and a refusal in words (4xx) mean that nothing was done.

mod caller;
mod probes;
mod watcher;
mod wire;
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
use caller::Caller;
pub(crate) use probes::{Probes, Tally};
pub use watcher::Watched;
use watcher::Watcher;
pub(crate) use writer::{Writer, Written};

/// How long a watcher may take to hear of the last change: far less than it would wait for one, so that one who was
/// forgotten is not taken for a slow one.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
/// Between two looks at whether all have heard.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Who does what.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The nodes' HTTP addresses.
    pub nodes: Vec<SocketAddr>,
    /// Clients with one call at a time each.
    pub clients: usize,
    /// Clients that wait for changes, of one key each.
    pub watchers: usize,
    /// Keys they all share.
    pub keys: usize,
    /// What the keys' names begin with; new for every run on the same data.
    pub prefix: String,
    /// Whether keys are locked by sessions, too.
    pub has_locks: bool,
    /// After which a client gives a call up and its outcome is unknown.
    pub patience: Duration,
    /// Of everything random.
    pub seed: u64,
}

/// What was recorded. Times are microseconds since the load began.
#[derive(Debug, Default)]
pub struct Recording {
    /// Every call, and every answer a watcher got.
    pub history: History<Key>,
    /// Calls that were answered or may have been done.
    pub calls: u64,
    /// Of those, without an answer.
    pub unknown: u64,
    /// Calls that overlap each of the fault windows.
    pub struck: Vec<u64>,
    /// Most calls in flight at once.
    pub in_flight_max: usize,
    /// What went wrong, by kind.
    pub errors: BTreeMap<String, u64>,
    /// One for each watcher.
    pub watched: Vec<Watched>,
}

/// What everybody in one run shares.
struct Shared {
    plan: Plan,
    clock: Arc<dyn Clock>,
    began: Mono,
    is_over: AtomicBool,
    in_flight: AtomicUsize,
    in_flight_max: AtomicUsize,
}

impl Shared {
    /// Microseconds since the load began: what a history's reader can still read.
    fn now(&self) -> u64 {
        self.time(self.clock.now())
    }

    fn time(&self, at: Mono) -> u64 {
        at.since(self.began).as_micros() as u64
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn key(&self, number: usize) -> String {
        format!("{}{number}", self.plan.prefix)
    }

    fn enter(&self) {
        let now = self.in_flight.fetch_add(1, Ordering::Relaxed) + 1;
        self.in_flight_max.fetch_max(now, Ordering::Relaxed);
    }

    fn leave(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A load on its way. Dropping it ends it without a result.
pub struct Load {
    shared: Arc<Shared>,
    callers: JoinSet<Recording>,
    watchers: Vec<Watcher>,
    rng: Rng,
}

impl Load {
    /// Starts all clients and watchers.
    #[must_use]
    pub fn start(plan: Plan, clock: Arc<dyn Clock>) -> Load {
        let mut rng = Rng::new(plan.seed);
        let (clients, watchers) = (plan.clients, plan.watchers);
        let began = clock.now();
        let shared = Arc::new(Shared {
            plan,
            clock,
            began,
            is_over: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
            in_flight_max: AtomicUsize::new(0),
        });
        let watchers = (0..watchers).map(|number| Watcher::start(number, shared.clone())).collect();
        let mut callers = JoinSet::new();
        for number in 0..clients {
            callers.spawn(Caller::new(number, shared.clone(), rng.next_u64()).run());
        }
        Load { shared, callers, watchers, rng }
    }

    /// When it began.
    #[must_use]
    pub fn began(&self) -> Mono {
        self.shared.began
    }

    /// Ends the load; to be called once. Lets every call end, writes to every watched key once more, waits until all watchers heard of it,
    /// and counts the calls that overlap each fault.
    ///
    /// # Errors
    /// When a client of ours panicked.
    pub async fn stop(&mut self, faults: &[(Mono, Mono)]) -> Result<Recording, JoinError> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let mut all = Recording::default();
        while let Some(one) = self.callers.join_next().await {
            all.merge(one?);
        }
        all.struck = faults
            .iter()
            .map(|(from, to)| all.overlapping(self.shared.time(*from), self.shared.time(*to)))
            .collect();
        all.in_flight_max = self.shared.in_flight_max.load(Ordering::Relaxed);

        let mut last = Caller::new(self.shared.plan.clients, self.shared.clone(), self.rng.next_u64());
        let mut newest = Vec::new();
        for watcher in &self.watchers {
            newest.push(last.write_until_seen(watcher.key()).await);
        }
        all.merge(last.into_recording());
        let rung = self.shared.clock.now();
        let has_heard = |(watcher, newest): (&Watcher, &u64)| watcher.index() >= *newest;
        while !self.watchers.iter().zip(&newest).all(has_heard)
            && self.shared.clock.now().since(rung) < HEARD_WITHIN
        {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        for (watcher, newest) in self.watchers.drain(..).zip(newest) {
            let (watched, history) = watcher.stop(newest);
            all.history.merge(history);
            all.watched.push(watched);
        }
        Ok(all)
    }

    /// Reads every key once more, asking until it is answered: to be added to the history after a restart.
    pub async fn read_back(&self) -> Recording {
        let mut reader =
            Caller::new(self.shared.plan.clients + 1, self.shared.clone(), self.shared.plan.seed);
        for key in 0..self.shared.plan.keys {
            reader.read_until_seen(key).await;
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

    /// Calls under way between these times, without those that were refused at once.
    fn overlapping(&self, from: u64, to: u64) -> u64 {
        let calls = self.history.keys().flat_map(|(_, calls)| calls);
        let is_struck = |call: &&Call<Key>| {
            call.from <= to && call.to >= from && !matches!(call.outcome, Outcome::Failed)
        };
        calls.filter(is_struck).count() as u64
    }
}
