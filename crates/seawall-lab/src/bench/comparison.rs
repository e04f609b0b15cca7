//! The sides of a comparison of HTTP servers, and the measurement of one round.

use std::net::SocketAddr;
use std::time::Duration;

use super::cpu::{self, CpuTime};
use super::evaluation::Cost;
use super::wrk::Summary;
use crate::LabError;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::{Server, nginx};

/// How long a side may take to start responding correctly. The balancer, for example, discovers its backends
/// only after it reports ready.
pub(super) const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval until then.
pub(super) const VERIFY_INTERVAL: Duration = Duration::from_millis(50);
/// Unmeasured load on each side before the first round, to fill caches and grow buffers.
pub(super) const WARM_UP: Duration = Duration::from_secs(1);

/// One side of a comparison: the server under load and its supporting processes.
#[derive(Debug)]
pub struct Side {
    pub name: &'static str,
    /// The address that receives the load.
    pub address: SocketAddr,
    /// The processes whose CPU time and memory count towards this side.
    pub servers: Vec<Server>,
}

impl Side {
    pub fn new(name: &'static str, server: Server) -> Side {
        Side { name, address: server.address(), servers: vec![server] }
    }

    /// Puts a proxy in front of this side and counts the proxy's resource usage towards it.
    pub(super) async fn add_proxy_hop(&mut self, cores: Cores) -> Result<(), LabError> {
        let hop = nginx::start(nginx::Role::Proxy { to: self.address }, cores.server).await?;
        self.address = hop.address();
        self.servers.push(hop);
        Ok(())
    }

    pub(super) fn cpu_time(&self) -> Result<CpuTime, LabError> {
        self.servers.iter().map(|server| cpu::process_time(server.pid())).sum()
    }
}

/// One side's measurements for one round.
#[derive(Debug, Clone, Copy, Default)]
pub struct Round {
    pub load: Summary,
    /// CPU time the side's processes used during the round.
    pub cpu: CpuTime,
}

impl Round {
    pub fn cost(&self) -> Cost {
        Cost { operations: self.load.requests, cpu: self.cpu.total() }
    }
}

/// Measures the CPU time that `side` uses while `load` runs. Fails if any request does.
pub(super) async fn measure_round(
    side: &Side,
    load: impl Future<Output = Result<Summary, LabError>>,
) -> Result<Round, LabError> {
    let before = side.cpu_time()?;
    let summary = load.await?;
    let cpu = side.cpu_time()? - before;
    let errors = summary.errors;
    if errors.total() > 0 || summary.requests == 0 {
        let detail = format!("{errors:?} of {} responses", summary.requests);
        return Err(LabError::requests_failed(side.name, errors.total(), detail));
    }
    Ok(Round { load: summary, cpu })
}
