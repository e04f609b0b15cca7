//! Balancer benchmark: Seawall with its shipped defaults beside nginx and HAProxy, one workload at a time.
//!
//! ```text
//! workload.rs                the workloads and their targets
//! sides.rs, routes.rs        start the proxies; generate route tables
//! load.rs                    chooses a workload's load generator and checks its results
//! h2load.rs, tls.rs          TLS keep-alive and HTTP/2; full handshakes
//! websocket.rs, client.rs    WebSocket echo; the HTTP/1.1 client and closed loop of the built-in generators
//! serving.rs                 static files and gzip
//! idle.rs                    memory per idle connection
//! report.rs                  compares the sides and prints the results
//! ```
//!
//! Every workload starts its own proxies, so that none inherits another's heap or connections.

mod client;
mod h2load;
mod idle;
mod load;
mod report;
mod routes;
mod serving;
mod sides;
mod tls;
mod websocket;
mod workload;

use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall_testkit::servers::nginx::{self, ORIGIN_BODY, Role};
use seawall_testkit::servers::program::Cores;

use super::comparison::{Round, Side, WARM_UP, measure_round};
use super::evaluation::Verdict;
use super::targets::BalancerTargets;
use super::{Options, Print};
use crate::LabError;
use crate::bench::schedule::turns;
use load::Load;
use report::Finding;
use tls::Tls;
pub use workload::Workload;

/// The `Host` of every request, except in the routes workload.
const HOST: &str = "bench.test";
const PATH: &str = "/body";
const LARGE_BODY_BYTES: usize = 1 << 20;
const LONG_ROUND: Duration = Duration::from_secs(1);

/// What all workloads of a run share.
struct Context<'a> {
    targets: &'a BalancerTargets,
    options: &'a Options,
    cores: Cores,
    tls: Tls,
}

pub(super) fn rows() -> Vec<String> {
    Workload::value_variants().iter().map(Workload::to_string).collect()
}

pub(super) async fn run(
    targets: &BalancerTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    // The proxies inherit the limit. If it stays too low, connecting fails with an error that says so.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let context = Context { targets, options, cores, tls: Tls::new()? };
    report::header(options, cores, print);
    let workloads =
        Workload::value_variants().iter().filter(|workload| options.only.includes(&workload.to_string()));
    let mut findings = Vec::new();
    for &workload in workloads {
        print(&format!("{workload}: {}", workload.description(targets)));
        findings.push(context.run_with_origin(workload, print).await?);
    }
    Ok(report::summary(&findings, print))
}

impl Context<'_> {
    async fn run_with_origin(&self, workload: Workload, print: Print<'_>) -> Result<Finding, LabError> {
        if matches!(workload, Workload::Static | Workload::StaticLarge | Workload::Gzip) {
            return serving::run(self, workload, print).await;
        }
        if workload == Workload::Websocket {
            let echo = websocket::Echo::bind().await?;
            return tokio::select! {
                finding = self.compare(workload, echo.address, &[], print) => finding,
                error = echo.serve() => Err(error),
            };
        }
        if workload.is_bulk() {
            // A prime period shows a block that is repeated or out of place.
            let body: Vec<u8> = (0..251).cycle().take(LARGE_BODY_BYTES).collect();
            let root = tempfile::tempdir().map_err(LabError::io("create a temporary directory"))?;
            std::fs::write(root.path().join(&PATH[1..]), &body).map_err(LabError::io("write the body"))?;
            let origin = nginx::start(Role::Files { root: root.path() }, self.cores.load).await?;
            return self.compare(workload, origin.address(), &body, print).await;
        }
        let origin = nginx::start(Role::Origin, self.cores.load).await?;
        self.compare(workload, origin.address(), ORIGIN_BODY.as_bytes(), print).await
    }

    /// Measures `workload` on every side, in front of an `origin` that responds with `body`.
    async fn compare(
        &self,
        workload: Workload,
        origin: SocketAddr,
        body: &[u8],
        print: Print<'_>,
    ) -> Result<Finding, LabError> {
        let sides = sides::start(self, workload, origin).await?;
        self.measure(workload, &sides, body, print).await
    }

    async fn measure(
        &self,
        workload: Workload,
        sides: &[Side],
        body: &[u8],
        print: Print<'_>,
    ) -> Result<Finding, LabError> {
        let mut loads = Vec::new();
        for (i, side) in sides.iter().enumerate() {
            let load = Load::new(self, workload, i, body)?;
            load.verify(side).await?;
            loads.push(load);
        }
        let Some(target) = workload.cpu_target(self.targets) else {
            return idle::compare(&self.targets.idle, sides, self.options, print).await;
        };
        let rounds = run_rounds(workload, sides, &mut loads, self.options).await?;
        report::compare(workload, target, sides, &rounds, self.options, print)
    }
}

/// Returns the rounds of each side.
async fn run_rounds(
    workload: Workload,
    sides: &[Side],
    loads: &mut [Load<'_>],
    options: &Options,
) -> Result<Vec<Vec<Round>>, LabError> {
    // Ours runs second, which puts each of its rounds next to one of each baseline.
    let mut order: Vec<usize> = (0..sides.len()).collect();
    order.swap(0, 1);
    if options.full {
        for &i in &order {
            measure_round(&sides[i], loads[i].run(&sides[i], WARM_UP)).await?;
        }
    }
    let mut rounds = vec![Vec::new(); sides.len()];
    let duration =
        if workload.has_long_rounds() { options.duration.max(LONG_ROUND) } else { options.duration };
    for round in 0..options.rounds {
        for &i in turns(round, &order) {
            rounds[i].push(measure_round(&sides[i], loads[i].run(&sides[i], duration)).await?);
        }
    }
    Ok(rounds)
}
