//! The processes of the cluster, and the endpoints that lead to them.

use std::process::ExitStatus;
use std::time::Duration;

use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network, Patroni, Postgres, Redis, RigError};
use tokio::time::sleep;

use super::members::Members;
use super::regions::{Layout, Sites};
use super::setup::{self, OPERATOR_PORT, READY_PORTS, Setup};
use super::{NAMES, NODES, POLL_INTERVAL};
use crate::scenario::fleet::wire;
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{DrillError, Mechanism, RunContext};

/// Timeout for a process to become ready or to exit. Not a target: it only keeps a broken build from hanging the drill.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a command, and for a region, whose database is copied first.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// For `--without probe`.
const SLOW_BREAKERS: [&str; 4] =
    ["--set", "links.store_breaker.open.for=15s", "--set", "graph.store_breaker.open.for=15s"];

/// Dropping it kills every process.
pub(super) struct Cluster<'a> {
    ctx: &'a RunContext,
    pub(super) network: &'a Network,
    pub(super) setup: Setup,
    processes: [Option<Process>; NODES],
    database: Database,
    /// Regions have none.
    redis: Option<Redis>,
}

enum Database {
    Single(Box<Postgres>),
    Patroni(Members),
    Regions(Box<Sites>),
}

impl<'a> Cluster<'a> {
    /// Starts PostgreSQL and Redis, and writes the nodes' configuration. Hosts beyond [`NAMES`] run Patroni.
    pub(super) fn create(ctx: &'a RunContext, network: &'a Network) -> Result<Cluster<'a>, DrillError> {
        let (nodes, db) = (&network.hosts()[..NODES], &network.hosts()[NODES]);
        let redis = Redis::create(db, &[])?;
        let (setup, database) = match &network.hosts()[NAMES.len()..] {
            [] => {
                let postgres = Box::new(Postgres::create(db, &[])?);
                (
                    Setup::create(ctx, nodes, &["--postgres", &postgres.url()], &redis)?,
                    Database::Single(postgres),
                )
            }
            hosts => {
                let (names, bin_dir) =
                    (hosts.iter().map(Host::name).collect::<Vec<_>>(), Patroni::bin_dir()?);
                let flags = ["--patroni", &names.join(","), "--postgres-bin-dir", &bin_dir.to_string_lossy()];
                let setup = Setup::create(ctx, nodes, &flags, &redis)?;
                let members = Members::start(&setup, hosts)?;
                (setup, Database::Patroni(members))
            }
        };
        Ok(Cluster { ctx, network, setup, processes: Default::default(), database, redis: Some(redis) })
    }

    /// Starts Patroni and the global registry of several regions. Each region has one node.
    pub(super) fn create_regions(
        ctx: &'a RunContext,
        network: &'a Network,
        layout: Layout,
    ) -> Result<Cluster<'a>, DrillError> {
        let (setup, sites) = Sites::start(ctx, network, layout)?;
        let database = Database::Regions(Box::new(sites));
        Ok(Cluster { ctx, network, setup, processes: Default::default(), database, redis: None })
    }

    pub(super) fn sites(&self) -> Result<&Sites, RigError> {
        let Database::Regions(sites) = &self.database else { return Err(no_regions()) };
        Ok(sites)
    }

    pub(super) fn sites_mut(&mut self) -> Result<(&Setup, &mut Sites), RigError> {
        let Database::Regions(sites) = &mut self.database else { return Err(no_regions()) };
        Ok((&self.setup, sites))
    }

    /// Cuts the power of these regions at the same moment, and deletes their data.
    pub(super) fn destroy(&mut self, regions: &[usize]) -> Result<(), DrillError> {
        self.sites_mut()?.1.destroy(regions)?;
        regions.iter().for_each(|node| self.processes[*node] = None);
        Ok(())
    }

    pub(super) fn postgres(&mut self) -> Result<&mut Postgres, RigError> {
        match &mut self.database {
            Database::Single(postgres) => Ok(postgres),
            _ => Err(RigError::Invalid("Patroni runs this cluster's database".to_owned())),
        }
    }

    pub(super) fn members(&self) -> Result<&Members, RigError> {
        match &self.database {
            Database::Patroni(members) => Ok(members),
            Database::Regions(sites) => Ok(&sites.members),
            Database::Single(_) => Err(RigError::Invalid("this cluster has no Patroni".to_owned())),
        }
    }

    /// Starts Patroni on a host that was killed, and in a region its member of the global registry.
    pub(super) fn restart_member(&mut self, member: usize) -> Result<(), DrillError> {
        match &mut self.database {
            Database::Patroni(members) => members.restart(&self.setup, member),
            Database::Regions(sites) => {
                sites.start_global_registry(self.ctx, &self.setup, member)?;
                sites.members.restart(&self.setup, member)
            }
            Database::Single(_) => Ok(self.members().map(drop)?),
        }
    }

    /// Runs `seawall store switchover` on the clients' host.
    pub(super) async fn switch_over(&self) -> Result<(), DrillError> {
        let (client, dir) = (&self.network.hosts()[NODES + 1], self.setup.dir.to_string_lossy());
        let args = ["store", "switchover", "--dir", &dir];
        succeed(client.start("switchover", &self.ctx.options.binary, &args)?, client, "switchover").await
    }

    /// Runs a command of `seawall` on the clients' host, against the operator of `node`.
    pub(super) async fn call_operator(&self, node: usize, command: &[&str]) -> Result<(), DrillError> {
        let (client, dir) = (&self.network.hosts()[NODES + 1], self.setup.dir.display());
        let flags = [
            format!("--addr=https://{}:{OPERATOR_PORT}", self.nodes()[node].name()),
            format!("--ca-file={dir}/ca.pem"),
            format!("--token-file={dir}/admin.token"),
        ];
        let args: Vec<&str> = command.iter().copied().chain(flags.iter().map(String::as_str)).collect();
        succeed(client.start(command[0], &self.ctx.options.binary, &args)?, client, command[0]).await
    }

    pub(super) fn nodes(&self) -> &'a [Host] {
        &self.network.hosts()[..self.sites().map_or(NODES, |sites| sites.layout.regions())]
    }

    pub(super) fn db(&self) -> &'a Host {
        &self.network.hosts()[NODES]
    }

    /// The system `name` through any balancer, without a token.
    pub(super) fn balanced(&self, name: &str) -> Endpoint {
        if let Ok(sites) = self.sites() {
            return sites.balanced(&self.setup, name);
        }
        let endpoint = Endpoint::any_of(self.nodes().iter().map(|node| self.setup.balanced(node, name)));
        if self.ctx.options.without.contains(&Mechanism::Retry) { endpoint.without_retry() } else { endpoint }
    }

    /// A system's own port on each node.
    pub(super) fn direct(&self, port: u16) -> Vec<Endpoint> {
        self.nodes().iter().map(|node| self.setup.direct(node, port)).collect()
    }

    /// Starts Seawall on a node, killing its earlier process if that still runs.
    pub(super) fn start(&mut self, node: usize) -> Result<(), DrillError> {
        self.processes[node] = None;
        let host = &self.nodes()[node];
        let operator: &[&str] = if self.sites().is_ok() { &["operator"] } else { &[] };
        let args = self.setup.up_args(host, &[&setup::SYSTEMS[..], operator].concat());
        let failpoint = self.ctx.options.failpoint.iter().flat_map(|name| ["--failpoint", name]);
        let mut args: Vec<&str> = args.iter().map(String::as_str).chain(failpoint).collect();
        if self.ctx.options.without.contains(&Mechanism::Probe) {
            args.extend(SLOW_BREAKERS);
        }
        self.processes[node] = Some(host.start("seawall", &self.ctx.options.binary, &args)?);
        Ok(())
    }

    /// Starts all nodes together, because the registry needs a majority, and waits until they are ready.
    pub(super) async fn start_all(&mut self) -> Result<(), DrillError> {
        (0..self.nodes().len()).try_for_each(|node| self.start(node))?;
        for node in 0..self.nodes().len() {
            self.wait_ready(node).await?;
        }
        Ok(())
    }

    /// Kills all nodes and empties Redis, then starts again.
    pub(super) async fn restart_without_caches(&mut self) -> Result<(), DrillError> {
        self.processes = Default::default();
        self.redis.iter_mut().try_for_each(Redis::start)?;
        self.start_all().await
    }

    /// Sends SIGTERM and waits for the exit.
    pub(super) async fn stop(&mut self, node: usize) -> Result<Option<ExitStatus>, DrillError> {
        let Some(mut process) = self.processes[node].take() else { return Ok(None) };
        process.terminate()?;
        Ok(Some(process.wait_exit(PROCESS_TIMEOUT).await?))
    }

    /// Waits until every system of a node is ready.
    ///
    /// # Errors
    /// Also if any node's process has exited.
    pub(super) async fn wait_ready(&mut self, node: usize) -> Result<(), DrillError> {
        let (host, clock) = (&self.nodes()[node], &self.ctx.clock);
        let limit = if self.sites().is_ok() { COMMAND_TIMEOUT } else { PROCESS_TIMEOUT };
        let deadline = clock.now() + limit;
        for port in READY_PORTS {
            let mut client = Traffic::connect(self.setup.direct(host, port));
            while !client
                .send(wire::get("/-/ready", host.name()), TIMEOUT)
                .await
                .is_ok_and(|r| setup::is_ready(&r))
            {
                self.processes.iter_mut().flatten().try_for_each(Process::check_alive)?;
                self.sites_mut().map_or(Ok(()), |(_, sites)| sites.check_alive())?;
                if clock.now() > deadline {
                    let problem = format!("{} was not ready ({})", host.name(), client.describe_attempts());
                    return Err(DrillError::not_serving(problem, limit));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// Waits for a command that was started on `host` under `name`. An error quotes its last lines.
pub(super) async fn succeed(mut process: Process, host: &Host, name: &str) -> Result<(), DrillError> {
    let status = process.wait_exit(COMMAND_TIMEOUT).await?;
    if status.success() {
        return Ok(());
    }
    let output = std::fs::read_to_string(host.dir().join(format!("{name}.stderr"))).unwrap_or_default();
    let lines: Vec<&str> = output.lines().collect();
    let stderr = lines[lines.len().saturating_sub(5)..].join("\n");
    Err(RigError::Failed { command: format!("{name} on {}", host.name()), status, stderr }.into())
}

fn no_regions() -> RigError {
    RigError::Invalid("this cluster has no regions".to_owned())
}
