//! The processes of the cluster, and the endpoints that lead to them.

use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::sleep;

use super::members::Members;
use super::setup::{self, READY_PORTS, Setup};
use super::{NAMES, NODES, POLL_INTERVAL};
use crate::Endpoint;
use crate::fault::process::Process;
use crate::rig::{Host, Network, Patroni, Postgres, Redis, RigError};
use crate::scenario::fleet::wire;
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{DrillError, Mechanism, RunContext};

/// Timeout for a process to become ready or to exit. Not a target: it only keeps a broken build from hanging the drill.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping it kills every process.
pub(super) struct Cluster<'a> {
    ctx: &'a RunContext,
    pub(super) network: &'a Network,
    pub(super) setup: Setup,
    processes: [Option<Process>; NODES],
    database: Database,
    redis: Redis,
}

enum Database {
    Single(Box<Postgres>),
    Patroni(Members),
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
        Ok(Cluster { ctx, network, setup, processes: Default::default(), database, redis })
    }

    pub(super) fn postgres(&mut self) -> Result<&mut Postgres, RigError> {
        match &mut self.database {
            Database::Single(postgres) => Ok(postgres),
            Database::Patroni(_) => Err(RigError::Invalid("Patroni runs this cluster's database".to_owned())),
        }
    }

    pub(super) fn members(&self) -> Result<&Members, RigError> {
        match &self.database {
            Database::Patroni(members) => Ok(members),
            Database::Single(_) => Err(RigError::Invalid("this cluster has no Patroni".to_owned())),
        }
    }

    pub(super) fn restart_member(&mut self, member: usize) -> Result<(), DrillError> {
        let Database::Patroni(members) = &mut self.database else { return Ok(self.members().map(drop)?) };
        members.restart(&self.setup, member)
    }

    /// Runs `seawall store switchover` on the clients' host.
    pub(super) async fn switch_over(&self) -> Result<(), DrillError> {
        let (client, dir) = (&self.network.hosts()[NODES + 1], self.setup.dir.to_string_lossy());
        let mut process =
            client.start("switchover", &self.ctx.options.binary, &["store", "switchover", "--dir", &dir])?;
        let status = process.wait_exit(PROCESS_TIMEOUT).await?;
        if status.success() {
            return Ok(());
        }
        let stderr = std::fs::read_to_string(client.dir().join("switchover.stderr")).unwrap_or_default();
        Err(RigError::Failed { command: "seawall store switchover".to_owned(), status, stderr }.into())
    }

    pub(super) fn nodes(&self) -> &'a [Host] {
        &self.network.hosts()[..NODES]
    }

    pub(super) fn db(&self) -> &'a Host {
        &self.network.hosts()[NODES]
    }

    /// The system `name` through any balancer, without a token.
    pub(super) fn balanced(&self, name: &str) -> Endpoint {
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
        let args = self.setup.up_args(host, &setup::SYSTEMS);
        let failpoint = self.ctx.options.failpoint.iter().flat_map(|name| ["--failpoint", name]);
        let args: Vec<&str> = args.iter().map(String::as_str).chain(failpoint).collect();
        self.processes[node] = Some(host.start("seawall", &self.ctx.options.binary, &args)?);
        Ok(())
    }

    /// Starts all nodes together, because the registry needs a majority, and waits until they are ready.
    pub(super) async fn start_all(&mut self) -> Result<(), DrillError> {
        (0..NODES).try_for_each(|node| self.start(node))?;
        for node in 0..NODES {
            self.wait_ready(node).await?;
        }
        Ok(())
    }

    /// Kills all nodes and empties Redis, then starts again.
    pub(super) async fn restart_without_caches(&mut self) -> Result<(), DrillError> {
        self.processes = Default::default();
        self.redis.start()?;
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
        let deadline = clock.now() + PROCESS_TIMEOUT;
        for port in READY_PORTS {
            let mut client = Traffic::connect(self.setup.direct(host, port));
            while !client
                .send(wire::get("/-/ready", host.name()), TIMEOUT)
                .await
                .is_ok_and(|r| setup::is_ready(&r))
            {
                self.processes.iter_mut().flatten().try_for_each(Process::check_alive)?;
                if clock.now() > deadline {
                    let problem = format!("{} was not ready ({})", host.name(), client.describe_attempts());
                    return Err(DrillError::not_serving(problem, PROCESS_TIMEOUT));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
