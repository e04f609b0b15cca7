//! Registry benchmark: key-value operations on a three-node cluster, against a three-node etcd; then [`lookups`]
//! against Consul, and [`watchers`].
//!
//! ```text
//! seawall.rs   HTTP/1.1, one connection per client
//! etcd.rs      gRPC, several clients per connection
//! report.rs    prints the results
//! ```
//!
//! All six nodes share one core and one disk. A majority syncs each write before it is acknowledged. Clients
//! are spread round-robin over their side's nodes. Both clusters have the same keys and the same election
//! timeout.
//!
//! [`InjectedFault::Itself`] replaces our side with a second etcd. [`InjectedFault::SlowServer`] counts only
//! every other response of ours.

mod clients;
mod etcd;
mod lookups;
mod report;
mod seawall;
mod watchers;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};

use super::cpu::{self, CpuTime};
use super::evaluation::Verdict;
use super::outcome::{Outcome, UsageSnapshot};
use super::targets::{RegistryTargets, Target};
use super::{InjectedFault, Options, Print};
use crate::LabError;
use crate::bench::schedule::turns;
use report::Finding;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};
use seawall_testkit::servers::{self, Server};

const NODES: usize = 3;
/// The most concurrent clients, also used while loading keys.
const CLIENTS_MAX: usize = 256;
/// Fewer than clients, because gRPC multiplexes calls.
const ETCD_CONNECTIONS: usize = 4 * NODES;
/// The value of every key.
const VALUE: [u8; 256] = [b'v'; 256];
/// etcd's defaults. With six nodes on one core, shorter timeouts would trigger elections whenever a node is
/// busy.
const SETTINGS: &[(&str, &str)] =
    &[("registry.cluster.heartbeat", "100ms"), ("registry.cluster.election", "1s")];
const SEED: u64 = 0x5EA_CA11;

/// Number of keys and round duration.
#[derive(Debug, Clone, Copy)]
struct RunSize {
    keys: usize,
    duration: Duration,
}

impl RunSize {
    fn from_options(options: &Options) -> RunSize {
        let duration = options.duration;
        match () {
            () if !options.full => RunSize { keys: 1_000, duration: Duration::from_millis(100) },
            () if options.quick => RunSize { keys: 20_000, duration },
            () => RunSize { keys: 100_000, duration },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Put,
    /// Linearizable: sees every write acknowledged before the read started.
    Read,
    /// Served from the node's local state.
    StaleRead,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Read => "linearizable read",
            Operation::StaleRead => "stale read",
        }
    }
}

/// One measured case: an operation and a number of clients, each with one request in flight.
#[derive(Debug, Clone, Copy)]
struct Case {
    operation: Operation,
    clients: usize,
    target: fn(&RegistryTargets) -> &Target,
}

impl Case {
    fn name(self) -> String {
        format!("{}, {} clients", self.operation.name(), self.clients)
    }
}

const CASES: [Case; 4] = [
    Case { operation: Operation::Put, clients: 64, target: |targets| &targets.puts },
    Case { operation: Operation::Put, clients: CLIENTS_MAX, target: |targets| &targets.puts_256_clients },
    Case { operation: Operation::Read, clients: 64, target: |targets| &targets.reads },
    Case { operation: Operation::StaleRead, clients: 64, target: |targets| &targets.stale_reads },
];

#[derive(Debug)]
enum Connection {
    Ours(seawall::Connection),
    Etcd(etcd::Connection),
}

impl Connection {
    fn queue_request(&mut self, operation: Operation, slot: usize, key: usize) {
        let key = format!("bench/{key:08}");
        match self {
            Connection::Ours(connection) => connection.queue_request(operation, &key),
            Connection::Etcd(connection) => connection.queue_request(operation, slot, &key),
        }
    }

    /// Waits for a response and returns the slot of its request.
    async fn next_response(&mut self, operation: Operation) -> Result<usize, LabError> {
        match self {
            Connection::Ours(connection) => connection.next_response(operation).await.map(|()| 0),
            Connection::Etcd(connection) => connection.next_response(operation).await,
        }
    }
}

#[derive(Debug)]
struct Side {
    name: &'static str,
    nodes: Vec<Server>,
    connections: Vec<Connection>,
    /// How many responses count as one operation.
    responses_per_operation: u64,
    /// Memory per key on each node.
    key_bytes: f64,
}

/// Both sides' rounds of one case.
#[derive(Debug)]
struct Results {
    case: Case,
    ours: Vec<Outcome>,
    baseline: Vec<Outcome>,
}

pub(super) fn rows() -> Vec<String> {
    CASES.map(Case::name).into_iter().chain(["lookups", "watchers"].map(str::to_owned)).collect()
}

pub(super) async fn run(
    targets: &RegistryTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let mut findings = against_etcd(targets, options, cores, print).await?;
    // These have no baseline that could stand in for our side.
    if !options.injects(InjectedFault::Itself) {
        if options.only.includes("lookups") {
            findings.extend(lookups::run(targets, options, cores, print).await?);
        }
        if options.only.includes("watchers") {
            findings.extend(watchers::run(targets, options, cores, print).await?);
        }
    }
    Ok(report::summary(&findings, print))
}

async fn against_etcd(
    targets: &RegistryTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Vec<Finding>, LabError> {
    let cases = CASES.into_iter().filter(|case| options.only.includes(&case.name()));
    let mut results =
        Vec::from_iter(cases.map(|case| Results { case, ours: Vec::new(), baseline: Vec::new() }));
    if results.is_empty() {
        return Ok(Vec::new());
    }

    let (size, clock) = (RunSize::from_options(options), SystemClock::new());
    report::header(options, size, cores, print);
    let mut baseline = Side::etcd("etcd", cores).await?;
    let mut ours = if options.injects(InjectedFault::Itself) {
        Side::etcd("second etcd", cores).await?
    } else {
        Side::ours(options, cores).await?
    };
    for side in [&mut ours, &mut baseline] {
        side.fill(&clock, size.keys).await?;
    }
    report::memory([&ours, &baseline], print);
    options.figures.plain("key/seawall", "bytes", [ours.key_bytes]);
    options.figures.plain("key/baseline", "bytes", [baseline.key_bytes]);
    if options.injects(InjectedFault::SlowServer) {
        ours.responses_per_operation = 2;
    }

    let rng = RefCell::new(Rng::new(SEED));
    for round in 0..options.rounds + u32::from(options.full) {
        for Results { case, ours: our_rounds, baseline: baseline_rounds } in &mut results {
            for (side, rounds) in turns(round, [(&mut ours, our_rounds), (&mut baseline, baseline_rounds)]) {
                let deadline = clock.now().0 + size.duration.as_nanos() as u64;
                let key =
                    || (clock.now().0 < deadline).then(|| rng.borrow_mut().below(size.keys as u64) as usize);
                let outcome = side.round(&clock, *case, &key).await?;
                // In a full run, the first round is a warm-up.
                if round > 0 || !options.full {
                    rounds.push(outcome);
                }
            }
        }
    }
    Ok(report::cases(targets, &results, options, print))
}

impl Side {
    async fn ours(options: &Options, cores: Cores) -> Result<Side, LabError> {
        let setup = options.setup(&[System::Registry], SETTINGS, cores);
        let nodes = Seawall::cluster(&setup, NODES).await?;
        let nodes: Vec<_> = nodes.into_iter().map(Seawall::into_server).collect();
        let mut connections = Vec::new();
        for i in 0..CLIENTS_MAX {
            let connection = seawall::Connection::open(nodes[i % NODES].address()).await?;
            connections.push(Connection::Ours(connection));
        }
        Ok(Side { name: "seawall registry", nodes, connections, responses_per_operation: 1, key_bytes: 0.0 })
    }

    async fn etcd(name: &'static str, cores: Cores) -> Result<Side, LabError> {
        let nodes = servers::etcd::start(NODES, cores.server).await?;
        let mut connections = Vec::new();
        for i in 0..ETCD_CONNECTIONS {
            let slots = CLIENTS_MAX.div_ceil(ETCD_CONNECTIONS);
            let connection = etcd::Connection::open(nodes[i % NODES].address(), slots).await?;
            connections.push(Connection::Etcd(connection));
        }
        Ok(Side { name, nodes, connections, responses_per_operation: 1, key_bytes: 0.0 })
    }

    /// Writes every key and measures the memory they take.
    async fn fill(&mut self, clock: &SystemClock, keys: usize) -> Result<(), LabError> {
        let (before, next) = (cpu::total_resident_bytes(&self.nodes)?, Cell::new(0));
        let key = || (next.get() < keys).then(|| next.replace(next.get() + 1));
        let case = Case { clients: CLIENTS_MAX, ..CASES[0] };
        self.round(clock, case, &key).await?;
        let after = cpu::total_resident_bytes(&self.nodes)?;
        self.key_bytes = (after as f64 - before as f64) / (keys * NODES) as f64;
        Ok(())
    }

    /// Runs the clients until `next` returns no more keys.
    async fn round(
        &mut self,
        clock: &SystemClock,
        Case { operation, clients, .. }: Case,
        next: &impl Fn() -> Option<usize>,
    ) -> Result<Outcome, LabError> {
        let (latencies, connections) = (RefCell::new(Vec::new()), self.connections.len());
        let start = UsageSnapshot::now(clock, self.cpu_time()?)?;
        let workers = self.connections.iter_mut().enumerate().map(async |(i, connection)| {
            // Spread the clients evenly over the connections.
            let slots = clients / connections + usize::from(i < clients % connections);
            let (mut sent_at, mut in_flight) = (vec![0; slots], 0);
            for (slot, sent_at) in sent_at.iter_mut().enumerate() {
                if let Some(key) = next() {
                    *sent_at = clock.now().0;
                    connection.queue_request(operation, slot, key);
                    in_flight += 1;
                }
            }
            while in_flight > 0 {
                let slot = connection.next_response(operation).await?;
                let now = clock.now().0;
                latencies.borrow_mut().push(u32::try_from(now - sent_at[slot]).unwrap_or(u32::MAX));
                match next() {
                    Some(key) => {
                        sent_at[slot] = now;
                        connection.queue_request(operation, slot, key);
                    }
                    None => in_flight -= 1,
                }
            }
            Ok::<_, LabError>(())
        });
        try_join_all(workers).await?;
        let after = UsageSnapshot::now(clock, self.cpu_time()?)?;
        let mut outcome = start.outcome(&after, self.name, latencies.into_inner())?;
        outcome.operations /= self.responses_per_operation;
        Ok(outcome)
    }

    fn cpu_time(&self) -> Result<CpuTime, LabError> {
        self.nodes.iter().map(|node| cpu::process_time(node.pid())).sum()
    }
}
