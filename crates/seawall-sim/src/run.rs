//! Runs one simulation and checks the result.

use std::fmt;

use crate::chaos::{Chaos, heal};
use crate::client::Clients;
use crate::cluster::{Event, SimCluster};
use crate::machine::Fault;
use crate::network::MS;

/// Fault-free time at the end, for the cluster to converge.
const SETTLE_TIME: u64 = 10_000 * MS;

#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Determines every random choice.
    pub seed: u64,
    /// Number of voters.
    pub nodes: usize,
    pub clients: usize,
    /// Simulated milliseconds of fault injection.
    pub millis: u64,
    pub fault: Option<Fault>,
}

impl Options {
    /// The defaults: three or five nodes and ten clients. A meaningful history needs at least eight.
    #[must_use]
    pub fn new(seed: u64) -> Options {
        let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
        Options { seed, nodes, clients: 10, millis: 15_000, fault: None }
    }
}

#[derive(Debug, Clone)]
pub struct Report {
    pub seed: u64,
    /// A hash of all messages and events with their times. Equal seeds must give equal hashes.
    pub trace: u64,
    pub completed: usize,
    pub unknown: usize,
    pub faults: usize,
    /// The first violated invariant, if any.
    pub violation: Option<String>,
}

#[must_use]
pub fn run(options: Options) -> Report {
    let Options { seed, nodes, clients, millis, fault } = options;
    let mut cluster = SimCluster::new(nodes, seed, fault);
    let faults_end = 1500 * MS + millis * MS;
    let mut clients = Clients::new(clients, 5, &mut cluster);
    let mut chaos = Chaos::new(faults_end, &mut cluster);
    while let Some(event) = cluster.next_event(faults_end) {
        match event {
            Event::Client { id, sequence } => clients.step(&mut cluster, id, sequence),
            Event::Responses => clients.handle_responses(&mut cluster),
            _ => chaos.step(&mut cluster),
        }
    }
    heal(&mut cluster);
    let settle_end = cluster.now() + SETTLE_TIME;
    while let Some(event) = cluster.next_event(settle_end) {
        if matches!(event, Event::Responses) {
            clients.handle_responses(&mut cluster);
        }
    }
    clients.finish(&cluster);
    let violation = cluster.violation.take().or_else(|| divergence(&cluster)).or_else(|| {
        let checked = clients.history.check();
        (!checked.is_linearizable()).then(|| checked.to_string())
    });
    let (completed, unknown) = (clients.completed, clients.unknown);
    Report { seed, trace: cluster.trace(), completed, unknown, faults: chaos.count, violation }
}

/// Describes how the nodes differ, if they have not converged.
fn divergence(cluster: &SimCluster) -> Option<String> {
    let states = cluster.hosts.iter().enumerate().map(|(node, host)| {
        let state = host.replica.as_ref().map(|replica| {
            let fingerprint = replica.machine().state().machine().fingerprint();
            (replica.core().members().0.len(), replica.applied().index, fingerprint)
        });
        (node, state)
    });
    let states: Vec<_> = states.collect();
    let has_converged = states.iter().all(|(_, state)| *state == states[0].1 && state.is_some());
    (!has_converged).then(|| format!("nodes did not converge in voters, applied index or state: {states:?}"))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, trace, completed, unknown, faults, violation } = self;
        write!(
            f,
            "seed {seed}: {completed} completed, {unknown} unknown, {faults} faults, trace {trace:016x}"
        )?;
        if let Some(violation) = violation { write!(f, "\n{violation}") } else { Ok(()) }
    }
}
