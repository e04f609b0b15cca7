//! The resources a system runs with, and its lifecycle.
//!
//! A system starts with a [`Host`], returns a [`Running`], and finishes with an [`End`]. State that outlives
//! a restart (bound sockets, metrics, the restart history) is owned by the process. Anything that contains a
//! runtime type belongs to the system's own runtime and is dropped with it.

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_policy::Clock;
use tokio::sync::watch;

use crate::listeners::{BindError, GroupError, Listeners};
use crate::node::Node;
use crate::tasks::Tasks;
use crate::telemetry::Scope;

pub use crate::fault::{Drained, End, Fault, chain};

/// The resources that the process provides to one incarnation of a system.
#[derive(Clone)]
pub struct Host {
    /// The only source of time.
    pub clock: Arc<dyn Clock>,
    /// Sockets, bound once per process.
    pub listeners: Listeners,
    /// This system's metrics.
    pub metrics: Scope,
    /// Spawns all of the system's tasks.
    pub tasks: Tasks,
    /// Number of threads for the system's runtime. Its RESP port gets the same number.
    pub workers: usize,
    /// Seed for the system's random number generators.
    pub seed: u64,
    /// The system's restart history.
    pub life: RestartHistory,
    /// Failpoints enabled for tests and drills; empty in production.
    pub plants: Failpoints,
}

impl Host {
    /// The process's certificate, tokens and advertised address.
    #[must_use]
    pub fn node(&self) -> &Node {
        self.listeners.node()
    }
}

/// What a system's `start` returns.
///
/// It is boxed to keep the build parallel. The body of an `async fn` is compiled in the crate that polls it, together
/// with everything it awaits or spawns, so all systems would otherwise be compiled in the binary's crate, on one core.
pub type Starting<E = Fault> = Pin<Box<dyn Future<Output = Result<Running, E>> + Send>>;

/// A system that accepts connections.
pub struct Running {
    /// The addresses it serves, for the table printed at start-up.
    pub endpoints: Vec<Endpoint>,
    /// The state reported by `/-/ready`.
    pub state: watch::Receiver<State>,
    tasks: Tasks,
}

impl Running {
    /// Creates the value that `start` returns once the sockets accept connections.
    #[must_use]
    pub fn new(endpoints: Vec<Endpoint>, state: watch::Receiver<State>, tasks: &Tasks) -> Running {
        Running { endpoints, state, tasks: tasks.clone() }
    }

    /// Signals the system to deregister, stop accepting, and drain within `grace`. Returns immediately.
    pub fn stop(&self, grace: Duration) {
        self.tasks.stop(grace);
    }

    /// Waits for the system to end. Call only once.
    pub async fn ended(&self) -> End {
        self.tasks.ended().await
    }
}

/// An address that a system serves, with an example command.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// A label of one or two words.
    pub what: &'static str,
    /// The listening address.
    pub addr: SocketAddr,
    /// An example shell command that uses the endpoint.
    pub try_it: String,
}

/// The readiness of a running system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Not ready yet; the text says what it is waiting for.
    Starting(&'static str),
    /// Serving normally.
    Ready,
    /// Serving, with the described loss of function.
    Degraded(Arc<str>),
    /// Shutting down.
    Draining {
        /// Connections still open.
        left: usize,
    },
}

impl State {
    /// The state of a system that serves: degraded by these losses of function, or ready if there are none.
    #[must_use]
    pub fn serving(losses: &[String]) -> State {
        if losses.is_empty() { State::Ready } else { State::Degraded(losses.join("; ").into()) }
    }

    /// Whether a balancer should send requests here.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        matches!(self, State::Ready | State::Degraded(_))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::Starting(waiting_for) => write!(f, "starting: {waiting_for}"),
            State::Ready => f.write_str("ready"),
            State::Degraded(reason) => write!(f, "degraded: {reason}"),
            State::Draining { left } => write!(f, "draining: {left} connections left"),
        }
    }
}

impl From<BindError> for Fault {
    fn from(error: BindError) -> Fault {
        Fault::new(chain(&error))
    }
}

impl From<GroupError> for Fault {
    fn from(error: GroupError) -> Fault {
        Fault::new(chain(&error))
    }
}

/// A system's restart history in this process. Cheap to clone; shared with the supervisor.
#[derive(Debug, Clone, Default)]
pub struct RestartHistory(Arc<Mutex<Record>>);

/// A snapshot of a system's restart history.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize, PartialEq, Eq)]
pub struct Record {
    /// Number of restarts.
    pub restarts: u64,
    /// Why the last incarnation ended.
    pub last_end: Option<String>,
}

impl RestartHistory {
    /// Records that an incarnation ended and the system will be restarted.
    pub fn record_restart(&self, reason: String) {
        let mut record = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        record.restarts += 1;
        record.last_end = Some(reason);
    }

    /// The history so far.
    #[must_use]
    pub fn record(&self) -> Record {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Failpoints: deliberately injected faults, which prove that tests, drills and checkers can fail.
///
/// Enabled only by a hidden option of `seawall up`, never by configuration, and announced in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Failpoints {
    names: Arc<[String]>,
}

impl Failpoints {
    /// The name and effect of every failpoint.
    pub const KNOWN: &'static [(&'static str, &'static str)] = &[
        ("ack-before-commit", "the store acknowledges before COMMIT: a kill loses acknowledged writes"),
        ("ack-before-log", "the registry alone acknowledges writes before it logs them: a kill loses them"),
        (
            "backups-by-clock",
            "the wall clock orders backups: after it steps back, a restore misses later writes",
        ),
        ("bootstrap-after-restore", "a restored registry server asks no peer: each founds its own cluster"),
        ("drop-fanout", "the feed skips fan-out: followers see new posts only when their feed is rebuilt"),
        (
            "drop-invalidation",
            "the graph's follower drops invalidations for one key in four, and links for all edits: reads go stale",
        ),
        ("empty-stale-reads", "a restarted registry server serves stale reads before it has its state"),
        ("forget-watchers", "the registry skips waking watchers for one change in eight: they miss it"),
        ("history-error-as-empty", "chat leaves out the messages that it cannot read from its history tier"),
        ("keep-comments", "the feed leaves the comments of a deleted post in the graph"),
        ("keep-lost-voters", "an empty registry server does not replace the lost one at its address"),
        ("no-backup-handover", "a reinstalled host may not continue its backups"),
        ("no-drain", "the process exits without waiting for requests in flight"),
        ("no-fencing", "a leader ignores the end of its lease, and the graph's writes carry no epoch"),
        ("no-handover", "a stopping process keeps its ranges until it exits"),
        ("no-journal", "the chat gateway keeps no journal: sessions cannot resume after a kill"),
        ("no-last-good", "a starting balancer ignores its copy of the registry's configuration"),
        ("no-lock-delay", "the registry grants a lost lock at once"),
        (
            "no-repair",
            "the graph does not repair writes interrupted between two databases: the two sides disagree",
        ),
        ("no-stale-reads", "a registry server without a leader refuses stale reads"),
        ("no-takeover", "no process takes over a lost host's ranges, or its share of an application"),
        ("no-validation", "graph transactions do not check what they read: concurrent ones lose updates"),
        ("no-withdrawal", "an anycast node stops without withdrawing its route"),
        ("one-backup", "the registry's backup schedule ends after its first backup"),
        ("panic", "the links system panics in a critical task on a request for the code `panic-now`"),
        ("panic-on-reload", "the balancer panics at its first reload, and restarts"),
        ("partial-reload", "the balancer applies the routes of a configuration whose port is taken"),
        ("self-approval", "the operator approves a region's failover itself"),
        ("slow-reopen", "a system pauses for 1 s before it opens its shards after a split"),
        ("slow-store", "the links store serves four reads at a time, each in 20 ms"),
        ("stop-on-disk-error", "a full disk stops the registry, so that reads fail too"),
    ];

    /// Enables the named failpoints.
    ///
    /// # Errors
    /// A name is not in [`Failpoints::KNOWN`].
    pub fn new(names: &[String]) -> Result<Failpoints, String> {
        match names.iter().find(|n| !Failpoints::KNOWN.iter().any(|(k, _)| k == n)) {
            Some(unknown) => Err(format!("unknown failpoint `{unknown}`")),
            None => Ok(Failpoints { names: names.into() }),
        }
    }

    /// Whether the failpoint `name` is enabled.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        debug_assert!(Failpoints::KNOWN.iter().any(|(k, _)| *k == name), "{name} is not a known failpoint");
        self.names.iter().any(|n| n == name)
    }
}

#[doc(hidden)]
#[deprecated = "use `RestartHistory`"]
pub type Life = RestartHistory;

#[doc(hidden)]
#[deprecated = "use `Failpoints`"]
pub type Plants = Failpoints;
