//! Processes of one system that share a database, and their clients.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_testkit::servers::Server;
use seawall_testkit::servers::seawall::{Seawall, Setup, System};

use super::CLIENTS_PER_PROCESS;
use super::database::Database;
use crate::LabError;
use crate::bench::operations::{Caller, Operation};
use crate::bench::transport::{Transport, http_response_end, poll_until};
use crate::bench::{InjectedFault, Options};

const RANGES: usize = 256;

pub(super) struct Fleet {
    callers: Vec<Caller>,
    /// Writes that count as one.
    repeats: u32,
    _servers: Vec<Server>,
}

/// The setup of a process on a new database.
pub(super) fn setup(
    operation: Operation,
    database: &Database,
    name: &str,
    options: &Options,
) -> Result<Setup, LabError> {
    let sections = format!("\n[store]\nurl = \"{}\"\n", database.create(name)?);
    Ok(Setup { sections, ..operation.setup(options) })
}

impl Fleet {
    pub(super) async fn start(
        operation: Operation,
        count: usize,
        database: &Database,
        options: &Options,
    ) -> Result<Fleet, LabError> {
        let setup = setup(operation, database, &format!("fleet_{count}"), options)?;
        // The first one creates the tables.
        let mut processes = vec![Seawall::start(&setup).await?];
        processes.extend(try_join_all((1..count).map(|_| Seawall::start(&setup))).await?);
        for (system, name) in [(System::Chat, "chat"), (System::Graph, "graph"), (System::Feed, "feed")] {
            if setup.systems.contains(&system) {
                poll_until("the ranges are shared", async || are_ranges_shared(&processes, name).await)
                    .await?;
            }
        }

        let servers = Vec::from_iter(processes.into_iter().map(Seawall::into_server));
        let mut callers = Vec::new();
        for number in 0..count * CLIENTS_PER_PROCESS {
            callers.push(Caller::prepare(operation, servers[number % count].address(), number as u64).await?);
        }
        let repeats = if options.injects(InjectedFault::SlowServer) { 2 } else { 1 };
        Ok(Fleet { callers, repeats, _servers: servers })
    }

    /// Writes for `duration`, and returns the writes per second.
    pub(super) async fn rate(&mut self, duration: Duration) -> Result<f64, LabError> {
        let clock = SystemClock::new();
        let start = clock.now();
        let clients = self.callers.iter_mut().map(async |caller| {
            let mut writes = 0_u32;
            while writes == 0 || clock.now() < start + duration {
                caller.call().await?;
                writes += 1;
            }
            Ok::<_, LabError>(writes)
        });
        let writes: u32 = try_join_all(clients).await?.iter().sum();
        Ok(f64::from(writes) / f64::from(self.repeats) / clock.now().since(start).as_secs_f64())
    }
}

/// Whether every range has an owner, and every process at least half of an equal share.
async fn are_ranges_shared(processes: &[Seawall], system: &str) -> Result<bool, LabError> {
    let metric = format!("seawall_{system}_ranges_owned ");
    let mut shares = Vec::new();
    for process in processes {
        let mut transport = Transport::connect(http_address(process, system)?).await?;
        transport.out.extend_from_slice(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n");
        let text = String::from_utf8_lossy(transport.read_response(http_response_end).await?);
        shares.push(
            text.lines().find_map(|line| line.strip_prefix(&metric)?.parse::<usize>().ok()).unwrap_or(0),
        );
    }
    let least = RANGES / processes.len() / 2;
    Ok(shares.iter().sum::<usize>() == RANGES && shares.iter().all(|share| *share >= least))
}

/// From the process's configuration, because the graph's clients use another port.
fn http_address(process: &Seawall, system: &str) -> Result<SocketAddr, LabError> {
    let path = process.data().with_file_name("seawall.toml");
    let text = std::fs::read_to_string(path).map_err(LabError::io("read a configuration"))?;
    let table = text.parse::<toml::Table>().ok();
    let address = table.and_then(|table| table.get(system)?.get("listen")?.as_str()?.parse().ok());
    address.ok_or_else(|| LabError::parse("a configuration", text))
}
