//! Runs a Seawall system ("ours") and a baseline under the same load, in alternating rounds.
//!
//! ```text
//! links/                      starts both sides, verifies their responses, runs the rounds and reports
//! comparison.rs               measures a round: requests served (wrk.rs) and CPU time used (cpu.rs)
//! evaluation.rs, targets.rs   decide whether the result is conclusive and meets the target
//! ```
//!
//! The other benchmarks are built alike, and share the targets and verdicts:
//! [`Bench::Balancer`] (several workloads against two baselines), [`Bench::Policy`]
//! (function calls, no servers), [`Bench::Chat`] (fan-out of one message to 1,000 subscribers),
//! [`Bench::Graph`] (single operations and mixed workloads against several baselines), [`Bench::Feed`] (home
//! feeds), [`Bench::Registry`] (clusters) and [`Bench::Store`] (the storage layer). [`Bench::Cluster`] compares
//! rates across a network, and [`Bench::Counts`] has no baseline.
//!
//! # Validating the benchmarks
//!
//! Two injected faults act as controls. [`InjectedFault::Itself`] replaces our side with a second copy of the
//! baseline, so the ratio must be 1. [`InjectedFault::SlowServer`] adds a proxy hop whose CPU time counts as
//! ours; with both faults, a benchmark that otherwise meets its target must miss it.

mod balancer;
mod chat;
mod cluster;
pub mod comparison;
mod counts;
pub mod cpu;
pub mod estimate;
pub mod evaluation;
mod feed;
pub mod figures;
mod geodns;
mod graph;
mod links;
pub mod operations;
mod outcome;
mod policy;
mod postgres;
mod registry;
mod report;
mod schedule;
pub mod store;
pub mod targets;
mod transport;
pub mod wrk;

use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::Duration;

pub use balancer::Workload;
use evaluation::Verdict;
use figures::Figures;
pub use schedule::Selection;
use targets::Targets;

use crate::LabError;
use seawall_testkit::servers::program::{Cores, pin_current_thread};
use seawall_testkit::servers::seawall::{Setup, System};

/// Receives each line of a report as soon as it is ready.
pub type Print<'a> = &'a mut dyn FnMut(&str);

/// Printed before the summary if a target was missed.
const MISS_HINT: &str = "  see crates/seawall-lab/targets.toml for the targets' rationale and docs/internals/benchmarks.md for known misses";

/// The available benchmarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Bench {
    /// Redirects with click analytics, against an nginx `map`; memory; reading statistics.
    Links,
    /// Proxying of HTTP, TLS, WebSockets and TCP, against nginx and HAProxy.
    Balancer,
    /// DNS queries for the nearest region, against gdnsd.
    Geodns,
    /// Per-request resilience policies, against one `fetch_add` and against other crates.
    Policy,
    /// Fan-out to authenticated sessions, against nats-server and nchan.
    Chat,
    /// Objects and associations, against Redis, PostgreSQL and Redis as a cache for PostgreSQL.
    Graph,
    /// Home feeds and fan-out, against PostgreSQL.
    Feed,
    /// Key-value operations on a three-node cluster, against etcd; look-ups, against Consul; memory.
    Registry,
    /// Durable writes, against pgbench; shard migration under write load.
    Store,
    /// Writes to a PostgreSQL across a network, from one and three processes, against pgbench.
    Cluster,
    /// System calls and instructions per operation.
    Counts,
}

impl Bench {
    pub const ALL: &[Bench] = &[
        Bench::Links,
        Bench::Balancer,
        Bench::Geodns,
        Bench::Policy,
        Bench::Chat,
        Bench::Graph,
        Bench::Feed,
        Bench::Registry,
        Bench::Store,
        Bench::Cluster,
        Bench::Counts,
    ];

    /// The number of rounds and their duration. The shorter a round, the more alike the machine is for both sides.
    pub fn default_rounds(self) -> (u32, Duration) {
        let (rounds, millis) = match self {
            Bench::Balancer | Bench::Geodns => (40, 250),
            Bench::Chat | Bench::Feed | Bench::Registry => (30, 500),
            // Analytics work in long cycles, so the load lasts a minute in all.
            Bench::Links => (60, 1_000),
            // These also alternate within a round.
            Bench::Policy | Bench::Graph => (20, 1_000),
            // Each round has a new database, which must reach its checkpoints.
            Bench::Store => (24, 2_000),
            Bench::Cluster | Bench::Counts => (8, 1_000),
        };
        (rounds, Duration::from_millis(millis))
    }

    /// The rows that can be run alone.
    fn rows(self) -> Vec<String> {
        match self {
            Bench::Balancer => balancer::rows(),
            Bench::Cluster => cluster::rows(),
            Bench::Counts => counts::rows(),
            Bench::Feed => feed::rows(),
            Bench::Graph => graph::rows(),
            Bench::Registry => registry::rows(),
            _ => Vec::new(),
        }
    }
}

/// A fault injected into our side to check that the benchmark detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum InjectedFault {
    /// Replace our side with a second copy of the baseline; any ratio other than 1 is measurement error.
    Itself,
    /// Add an nginx proxy in front of our side and count its CPU time as ours. The graph (no proxy speaks
    /// RESP), feed, registry and GeoDNS benchmarks instead send each request twice and count it once.
    SlowServer,
    /// Add a lock in front of our circuit breaker.
    SlowBreaker,
}

#[derive(Debug, Clone)]
pub struct Options {
    /// Path to the `seawall` binary.
    pub seawall: PathBuf,
    /// Rounds per side.
    pub rounds: u32,
    /// Duration of a round.
    pub duration: Duration,
    /// Whether to run with the full setup, a warm-up and a verdict. If false, this is a smoke run that only
    /// checks that the benchmark works.
    pub full: bool,
    /// Whether to use a smaller setup. The results suit development, not publication.
    pub quick: bool,
    /// Faults to inject into our side.
    pub faults: Vec<InjectedFault>,
    /// The rows to run.
    pub only: Selection,
    /// Receives the results as data.
    pub figures: Figures,
}

impl Options {
    fn injects(&self, fault: InjectedFault) -> bool {
        self.faults.contains(&fault)
    }

    /// Our side's setup, pinned to the server core.
    fn setup(&self, systems: &[System], settings: &[(&'static str, &'static str)], cores: Cores) -> Setup {
        let (binary, systems, settings) = (self.seawall.clone(), systems.to_vec(), settings.to_vec());
        Setup { binary, systems, settings, core: cores.server, ..Setup::default() }
    }

    /// Prints each injected fault, given what the two server faults do in this benchmark.
    fn print_faults(&self, itself: &str, slow_server: &str, print: Print<'_>) {
        for fault in &self.faults {
            let effect = match fault {
                InjectedFault::Itself => itself,
                InjectedFault::SlowServer => slow_server,
                InjectedFault::SlowBreaker => "nothing; slow-breaker applies only to the policy benchmark",
            };
            print(&format!("  injected: {effect}"));
        }
    }

    #[cfg(test)]
    fn for_test(full: bool) -> Options {
        Options {
            seawall: "none".into(),
            rounds: 3,
            duration: Duration::from_secs(1),
            full,
            quick: false,
            faults: Vec::new(),
            only: Selection::default(),
            figures: Figures::default(),
        }
    }
}

/// Runs one benchmark, passing each report line to `print` as soon as it is ready. The summary comes last.
///
/// # Errors
/// If a program is missing, a server does not start or responds incorrectly, or requests fail.
pub async fn run(bench: Bench, options: &Options, print: Print<'_>) -> Result<Verdict, LabError> {
    options.only.check(&bench.rows())?;
    let targets = Targets::read()?;
    let cores = Cores::separate();
    match bench {
        Bench::Links => run_on_load_core(cores, print, async |print| {
            links::run(&targets.links, options, cores, print).await
        }),
        Bench::Balancer => run_on_load_core(cores, print, async |print| {
            balancer::run(&targets.balancer, options, cores, print).await
        }),
        Bench::Geodns => run_on_load_core(cores, print, async |print| {
            geodns::run(&targets.geodns, options, cores, print).await
        }),
        Bench::Policy => policy::run(&targets.policy, options, cores, print),
        Bench::Chat => chat::run(&targets.chat, options, cores, print).await,
        Bench::Graph => run_on_load_core(cores, print, async |print| {
            graph::run(&targets.graph, options, cores, print).await
        }),
        Bench::Feed => run_on_load_core(cores, print, async |print| {
            feed::run(&targets.feed, options, cores, print).await
        }),
        Bench::Registry => run_on_load_core(cores, print, async |print| {
            registry::run(&targets.registry, options, cores, print).await
        }),
        Bench::Cluster => cluster::run(&targets.cluster, options, print).await,
        Bench::Counts => counts::run(options, print).await,
        // The store drives connections that must not run inside a runtime.
        Bench::Store => run_on_thread(print, |print| store::run(&targets.store, options, cores, print)),
    }
}

/// Runs `workload` and all its clients on a dedicated thread pinned to the load core.
fn run_on_load_core(
    cores: Cores,
    print: Print<'_>,
    workload: impl AsyncFnOnce(Print<'_>) -> Result<Verdict, LabError> + Send,
) -> Result<Verdict, LabError> {
    run_on_thread(print, |print| {
        pin_current_thread(cores.load);
        runtime()?.block_on(workload(print))
    })
}

/// Runs `work` on a dedicated thread, and prints its lines on this one.
fn run_on_thread<T: Send>(print: Print<'_>, work: impl FnOnce(Print<'_>) -> T + Send) -> T {
    std::thread::scope(|scope| {
        let (sender, receiver) = channel();
        // A send fails only if the printing thread is gone, in which case the worker ends too.
        let worker = scope.spawn(move || work(&mut |line| drop(sender.send(line.to_owned()))));
        receiver.iter().for_each(|line: String| print(&line));
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn runtime() -> Result<tokio::runtime::Runtime, LabError> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().map_err(LabError::io("start a runtime"))
}
