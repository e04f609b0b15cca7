//! Keys that three nodes agree on, against etcd with as many.
//!
//! ```text
//! ours.rs     HTTP/1.1, a connection for each client
//! etcd.rs     gRPC, several clients on a connection
//! report.rs   what is printed
//! ```
//!
//! All six nodes are on one core and their folders on one disk; each write is synced by a majority before it is answered.
//! Clients go round the nodes of their side. Both clusters have the same keys, and the same patience with their leaders.
//!
//! [`Plant::Itself`] puts a second etcd in our place; [`Plant::SlowServer`] counts but every other answer of ours.

mod etcd;
mod ours;
mod report;

use std::cell::{Cell, RefCell};
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};

use super::bars::{Bar, RegistryBars};
use super::cpu::{self, Cpu};
use super::judge::Verdict;
use super::outcome::{Begun, Outcome};
use super::{Options, Plant, on_the_loads_core};
use crate::LabError;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, Setup, System};
use seawall_testkit::servers::{Server, etcd as opponent};

/// Nodes of either side.
const NODES: usize = 3;
/// Clients while keys are put in, and the most at any time.
const CLIENTS_MAX: usize = 256;
/// Connections to etcd: gRPC is made for many calls on one.
const ETCD_CONNECTIONS: usize = 4 * NODES;
/// What every key holds.
const VALUE: [u8; 256] = [b'v'; 256];
/// What etcd does by itself: six nodes on one core shall not hold elections because one of them was busy.
const SETTINGS: &[(&str, &str)] =
    &[("registry.cluster.heartbeat", "100ms"), ("registry.cluster.election", "1s")];
const SEED: u64 = 0x5EA_CA11;

/// How much a run does.
#[derive(Debug, Clone, Copy)]
struct Size {
    keys: usize,
    time: Duration,
}

impl Size {
    fn of(options: &Options) -> Size {
        let time = Duration::from_secs(options.seconds.into());
        match () {
            () if !options.full => Size { keys: 1_000, time: Duration::from_millis(100) },
            () if options.quick => Size { keys: 20_000, time },
            () => Size { keys: 100_000, time },
        }
    }
}

/// What clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Put,
    /// Sees all that was answered before it was asked.
    Read,
    /// Sees what the node knows.
    StaleRead,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Work::Put => "put",
            Work::Read => "linearizable read",
            Work::StaleRead => "stale read",
        }
    }
}

/// What is compared: so many clients, each with one thing under way.
#[derive(Debug, Clone, Copy)]
struct Row {
    work: Work,
    clients: usize,
    bar: fn(&RegistryBars) -> &Bar,
}

const ROWS: [Row; 4] = [
    Row { work: Work::Put, clients: 64, bar: |bars| &bars.puts },
    Row { work: Work::Put, clients: CLIENTS_MAX, bar: |bars| &bars.crowded_puts },
    Row { work: Work::Read, clients: 64, bar: |bars| &bars.reads },
    Row { work: Work::StaleRead, clients: 64, bar: |bars| &bars.stale_reads },
];

#[derive(Debug)]
enum Connection {
    Ours(ours::Connection),
    Etcd(etcd::Connection),
}

impl Connection {
    fn ask(&mut self, work: Work, place: usize, key: usize) {
        let key = format!("bench/{key:08}");
        match self {
            Connection::Ours(connection) => connection.ask(work, &key),
            Connection::Etcd(connection) => connection.ask(work, place, &key),
        }
    }

    /// Where something was answered.
    async fn answered(&mut self, work: Work) -> Result<usize, LabError> {
        match self {
            Connection::Ours(connection) => connection.answered(work).await.map(|()| 0),
            Connection::Etcd(connection) => connection.answered(work).await,
        }
    }
}

#[derive(Debug)]
struct Side {
    name: &'static str,
    nodes: Vec<Server>,
    connections: Vec<Connection>,
    /// Answers that count as one.
    answers: u64,
    /// Bytes of memory that a key took on each node.
    key_bytes: f64,
}

/// Rounds of a row, each side's.
#[derive(Debug)]
struct Figures {
    row: Row,
    ours: Vec<Outcome>,
    theirs: Vec<Outcome>,
}

/// Runs it; the last line said is the one to quote.
///
/// # Errors
/// When a program is missing or does not start, or somebody answers wrongly.
pub(super) fn run(
    bars: &RegistryBars,
    options: &Options,
    cores: Cores,
    say: &mut dyn FnMut(&str),
) -> Result<Verdict, LabError> {
    on_the_loads_core(cores, say, |lines| play(bars, options, cores, lines))
}

async fn play(
    bars: &RegistryBars,
    options: &Options,
    cores: Cores,
    lines: Sender<String>,
) -> Result<Verdict, LabError> {
    // Nobody listening any more means the thread that says them is gone; then this one ends with it.
    let say = &mut |line: String| drop(lines.send(line));
    let (size, clock) = (Size::of(options), SystemClock::new());
    report::head(options, size, cores, say);
    let mut theirs = Side::etcd("etcd", cores).await?;
    let mut ours = if options.plants(Plant::Itself) {
        Side::etcd("etcd too", cores).await?
    } else {
        Side::ours(options, cores).await?
    };
    for side in [&mut ours, &mut theirs] {
        side.fill(&clock, size.keys).await?;
    }
    report::memory([&ours, &theirs], say);
    if options.plants(Plant::SlowServer) {
        ours.answers = 2;
    }

    let rng = RefCell::new(Rng::new(SEED));
    let mut figures = ROWS.map(|row| Figures { row, ours: Vec::new(), theirs: Vec::new() });
    for round in 0..options.rounds + u32::from(options.full) {
        for Figures { row, ours: our_rounds, theirs: their_rounds } in &mut figures {
            for (side, rounds) in [(&mut ours, our_rounds), (&mut theirs, their_rounds)] {
                let over = clock.now().0 + size.time.as_nanos() as u64;
                let key =
                    || (clock.now().0 < over).then(|| rng.borrow_mut().below(size.keys as u64) as usize);
                let outcome = side.round(&clock, *row, &key).await?;
                // The first one of a run for figures warms up.
                if round > 0 || !options.full {
                    rounds.push(outcome);
                }
            }
        }
    }
    let judged = report::rows(bars, &figures, options, say);
    Ok(report::summary(&judged, say))
}

impl Side {
    async fn ours(options: &Options, cores: Cores) -> Result<Side, LabError> {
        let setup = Setup {
            binary: options.seawall.clone(),
            systems: vec![System::Registry],
            settings: SETTINGS.to_vec(),
            core: cores.server,
            ..Setup::default()
        };
        let nodes = Seawall::cluster(&setup, NODES).await?;
        let nodes: Vec<_> = nodes.into_iter().map(Seawall::into_server).collect();
        let mut connections = Vec::new();
        for i in 0..CLIENTS_MAX {
            let connection = ours::Connection::open(nodes[i % NODES].address()).await?;
            connections.push(Connection::Ours(connection));
        }
        Ok(Side { name: "seawall registry", nodes, connections, answers: 1, key_bytes: 0.0 })
    }

    async fn etcd(name: &'static str, cores: Cores) -> Result<Side, LabError> {
        let nodes = opponent::start(NODES, cores.server).await?;
        let mut connections = Vec::new();
        for i in 0..ETCD_CONNECTIONS {
            let places = CLIENTS_MAX.div_ceil(ETCD_CONNECTIONS);
            let connection = etcd::Connection::open(nodes[i % NODES].address(), places).await?;
            connections.push(Connection::Etcd(connection));
        }
        Ok(Side { name, nodes, connections, answers: 1, key_bytes: 0.0 })
    }

    /// Puts every key in, and sees what memory that takes.
    async fn fill(&mut self, clock: &SystemClock, keys: usize) -> Result<(), LabError> {
        let (before, next) = (self.resident()?, Cell::new(0));
        let key = || (next.get() < keys).then(|| next.replace(next.get() + 1));
        let row = Row { clients: CLIENTS_MAX, ..ROWS[0] };
        self.round(clock, row, &key).await?;
        self.key_bytes = (self.resident()? as f64 - before as f64) / (keys * NODES) as f64;
        Ok(())
    }

    /// Lets clients work for as long as there is a next key.
    async fn round(
        &mut self,
        clock: &SystemClock,
        Row { work, clients, .. }: Row,
        next: &impl Fn() -> Option<usize>,
    ) -> Result<Outcome, LabError> {
        let (delays, connections) = (RefCell::new(Vec::new()), self.connections.len());
        let begun = Begun::now(clock, self.used()?)?;
        let playing = self.connections.iter_mut().enumerate().map(async |(i, connection)| {
            // As evenly as it goes.
            let places = clients / connections + usize::from(i < clients % connections);
            let (mut began, mut under_way) = (vec![0; places], 0);
            for (place, began) in began.iter_mut().enumerate() {
                if let Some(key) = next() {
                    *began = clock.now().0;
                    connection.ask(work, place, key);
                    under_way += 1;
                }
            }
            while under_way > 0 {
                let place = connection.answered(work).await?;
                let now = clock.now().0;
                delays.borrow_mut().push(u32::try_from(now - began[place]).unwrap_or(u32::MAX));
                match next() {
                    Some(key) => {
                        began[place] = now;
                        connection.ask(work, place, key);
                    }
                    None => under_way -= 1,
                }
            }
            Ok::<_, LabError>(())
        });
        try_join_all(playing).await?;
        let after = Begun::now(clock, self.used()?)?;
        let mut outcome = begun.outcome(&after, self.name, delays.into_inner())?;
        outcome.operations /= self.answers;
        Ok(outcome)
    }

    fn used(&self) -> Result<Cpu, LabError> {
        self.nodes.iter().map(|node| cpu::used(node.pid())).sum()
    }

    fn resident(&self) -> Result<u64, LabError> {
        self.nodes.iter().map(|node| cpu::resident(node.pid())).sum()
    }
}
