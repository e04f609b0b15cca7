//! Drill: an `[app]` on three hosts is deployed, and then the host of the operator with the lease goes silent.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use seawall_policy::Mono;
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::{Host, Network, Postgres, RigError};
use tokio::task::JoinSet;

use super::members::get;
use super::setup::{DOMAIN, OPERATOR_PORT, Setup};
use super::{NAMES, NODES, api};
use crate::load::{self, Schedule, Stopper};
use crate::scenario::app::status::Status;
use crate::scenario::app::{Requests, describe, stub};
use crate::scenario::common::{LOAD_MAX, join_load, start_schedule};
use crate::scenario::fleet::poll;
use crate::scenario::traffic::Traffic;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const DEPLOY_FAILED: &str = "failed requests, deploy";
const NOT_REPLACED: &str = "instances that the deploy left";
const MISSING_LOGS: &str = "instances missing from the logs";
const TAKEOVER: &str = "until the share runs elsewhere";
const LOSS_FAILED: &str = "failed requests, host loss";
const RETURN: &str = "until each host has one instance again";
const RETURN_FAILED: &str = "failed requests, return";

/// Not a target: it only keeps a broken build from hanging the drill.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

const APP: &str = "shop";
const RATE: f64 = 20.0;
/// Time limit of each wait, above every target.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "app-host-loss",
    title: "an application on three hosts is deployed; then the lease holder's host goes silent, and returns",
    promise: "no request fails in a deploy; a lost host's share runs elsewhere within 30 s",
    targets: &[
        Target::at_most(DEPLOY_FAILED, 0.0, "requests", "the clients do not retry"),
        Target::at_most(NOT_REPLACED, 0.0, "instances", "a deploy reaches every host"),
        Target::at_most(MISSING_LOGS, 0.0, "instances", "one operator collects the logs of all hosts"),
        Target::at_most(TAKEOVER, 30.0, "s", "until three instances are healthy on the other hosts"),
        Target::informational(LOSS_FAILED, "requests", "at the other hosts' balancers"),
        Target::at_most(RETURN, 60.0, "s", "the shares are equal, and no further process is left"),
        Target::at_most(RETURN_FAILED, 0.0, "requests", "surplus instances drain"),
    ],
    controls: &[NegativeControl { control: Control::Failpoint("no-takeover"), breaks: &[TAKEOVER] }],
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move {
            super::on_network(&ctx, &SCENARIO, &NAMES, async |network| measure(&ctx, network).await)
        })
    },
};

async fn measure(ctx: &RunContext, network: &Network) -> Result<Repeat, DrillError> {
    let hosts = network.hosts();
    let nodes = &hosts[..NODES];
    let postgres = Postgres::create(&hosts[NODES], &[])?;
    let setup = Setup::init(ctx, nodes, &["--postgres", &postgres.url()])?;
    let mut site = Site {
        ctx,
        setup,
        nodes,
        client: &hosts[NODES + 1],
        started: ctx.clock.now(),
        repeat: Repeat::new(ctx.seed),
    };

    let _processes = nodes.iter().map(|node| site.start(node)).collect::<Result<Vec<_>, _>>()?;
    site.deploy().await?;
    site.read_logs().await?;
    site.lose_lease_holder().await?;
    Ok(site.repeat)
}

struct Site<'a> {
    ctx: &'a RunContext,
    setup: Setup,
    nodes: &'a [Host],
    client: &'a Host,
    started: Mono,
    repeat: Repeat,
}

impl Site<'_> {
    /// Adds the application to the node's configuration, as `cluster apply` does with `settings.toml`.
    fn start(&self, node: &Host) -> Result<Process, DrillError> {
        let binary = &self.ctx.options.binary;
        let command = stub::command(binary, 200);
        let path = self.setup.dir.join(node.name()).join("seawall.toml");
        let mut config = fs::read_to_string(&path).map_err(DrillError::setup("read seawall.toml"))?;
        config += &format!(
            "\n[app.{APP}]\ncommand = {command}\nhost = \"{APP}.{DOMAIN}\"\nhealth = \"/health\"\ninstances = {NODES}\n"
        );
        fs::write(&path, config).map_err(|source| DrillError::Write { path, source })?;

        let mut args = self.setup.up_args(node, &["registry", "balancer", "operator"]);
        args.extend(self.ctx.options.failpoint.iter().map(|name| format!("--failpoint={name}")));
        Ok(node.start("seawall", binary, &Vec::from_iter(args.iter().map(String::as_str)))?)
    }

    async fn deploy(&mut self) -> Result<(), DrillError> {
        let before = self.wait_for_equal_shares().await?;
        for node in self.nodes {
            let served = poll(TIMEOUT, async || self.request(node).await).await;
            served
                .ok_or_else(|| DrillError::not_serving(format!("{} did not serve", node.name()), TIMEOUT))?;
        }

        let load = self.start_load(self.nodes)?;
        self.note("each host has one instance; the deploy starts".to_owned());
        self.command("deploy").await?;
        let after = self.wait_for_equal_shares().await?;
        self.note("the deploy is done".to_owned());

        let left = before.healthy().filter(|instance| after.has_healthy(instance.pid)).count();
        self.repeat.record(NOT_REPLACED, Value::Measured(left as f64));
        self.finish_load(load, DEPLOY_FAILED).await
    }

    async fn read_logs(&mut self) -> Result<(), DrillError> {
        let status = self.wait_for_equal_shares().await?;
        let logs = self.command("logs").await?;
        let missing =
            status.healthy().filter(|instance| !logs.contains(&format!("process {} ", instance.pid)));
        self.repeat.record(MISSING_LOGS, Value::Measured(missing.count() as f64));
        Ok(())
    }

    async fn lose_lease_holder(&mut self) -> Result<(), DrillError> {
        let holder = poll(TIMEOUT, async || self.lease_holder().await).await;
        let mut nodes = self.nodes.to_vec();
        nodes.rotate_left(
            holder.ok_or_else(|| DrillError::not_serving("no operator took the lease", TIMEOUT))?,
        );
        let count = if self.ctx.options.without.contains(&Mechanism::Spare) { 2 } else { 1 };
        let (lost, others) = nodes.split_at(count);

        let load = self.start_load(others)?;
        let start = self.note(format!("{}, which has the lease, goes silent", lost[0].name()));
        lost.iter().try_for_each(Host::silence)?;
        let operator = self.setup.direct(&others[0], OPERATOR_PORT);
        let is_moved = |status: &Status| shares(status, others).iter().sum::<usize>() >= NODES;
        let moved = Status::wait_for(&operator, APP, TIMEOUT, is_moved).await;
        let took = moved.map(|_| self.ctx.clock.now().since(start));
        self.repeat.record(TAKEOVER, Value::seconds(took));
        self.finish_load(load, LOSS_FAILED).await?;
        if took.is_none() && self.ctx.options.is_control() {
            return Ok(());
        }

        let load = self.start_load(others)?;
        let start = self.note(format!("{} returns", lost[0].name()));
        lost.iter().try_for_each(Host::restore)?;
        let took = self.wait_for_equal_shares().await.ok().map(|_| self.ctx.clock.now().since(start));
        self.repeat.record(RETURN, Value::seconds(took));
        self.finish_load(load, RETURN_FAILED).await
    }

    async fn lease_holder(&self) -> Option<usize> {
        for (index, node) in self.nodes.iter().enumerate() {
            if get(&self.setup.direct(node, OPERATOR_PORT), "/v1/cluster").await["lease"]["held"] == true {
                return Some(index);
            }
        }
        None
    }

    /// Waits for every operator, because one that was cut off still has the status from before.
    async fn wait_for_equal_shares(&self) -> Result<Status, DrillError> {
        let is_equal =
            |status: &Status| status.instances.len() == NODES && shares(status, self.nodes) == [1; NODES];
        let mut last = Status::default();
        for node in self.nodes {
            let operator = self.setup.direct(node, OPERATOR_PORT);
            let Some(status) = Status::wait_for(&operator, APP, TIMEOUT, is_equal).await else {
                let status = Status::read(&operator, APP).await;
                let seen = format!("{} sees {:?} {}", node.name(), shares(&status, self.nodes), status.error);
                return Err(DrillError::not_serving(format!("the shares were not equal ({seen})"), TIMEOUT));
            };
            last = status;
        }
        Ok(last)
    }

    /// Runs a command for the application on the clients' host, and returns its output.
    async fn command(&self, verb: &str) -> Result<String, DrillError> {
        let dir = self.setup.dir.display();
        let addr = format!("--addr=https://{}:{OPERATOR_PORT}", self.nodes[0].name());
        let ca_file = format!("--ca-file={dir}/ca.pem");
        let token_file = format!("--token-file={dir}/admin.token");

        let process =
            self.client.start(verb, &self.ctx.options.binary, &[verb, APP, &addr, &ca_file, &token_file])?;
        succeed(process, self.client, verb).await?;
        let output = fs::read_to_string(self.client.dir().join(format!("{verb}.stdout")));
        output.map_err(DrillError::setup("read a command's output"))
    }

    /// The generated certificate names only Seawall's own systems.
    fn balancer(&self, node: &Host) -> Endpoint {
        self.setup.balanced(node, "operator").with_host(&format!("{APP}.{DOMAIN}"))
    }

    async fn request(&self, node: &Host) -> Option<()> {
        let response = Traffic::connect(self.balancer(node)).send(api::get("/"), TIMEOUT).await.ok()?;
        response.status().is_success().then_some(())
    }

    fn start_load(&self, nodes: &[Host]) -> Result<(Stopper, JoinSet<load::Report>), DrillError> {
        let balancers = Endpoint::any_of(nodes.iter().map(|node| self.balancer(node))).without_retry();
        let requests = Arc::new(Requests(vec![Uri::from_static("/")]));
        start_schedule(self.ctx, balancers, requests, Schedule::constant(RATE, LOAD_MAX, self.ctx.seed))
    }

    async fn finish_load(
        &mut self,
        (stopper, mut running): (Stopper, JoinSet<load::Report>),
        measure: &str,
    ) -> Result<(), DrillError> {
        stopper.stop();
        let load = join_load(&mut running).await?;
        self.note(describe(&load));
        self.repeat.record(measure, Value::Measured((load.planned - load.ok) as f64));
        Ok(())
    }

    fn note(&mut self, event: String) -> Mono {
        let now = self.ctx.clock.now();
        self.repeat.add_events(self.started, [(now, event)]);
        now
    }
}

/// The number of healthy instances on each of `nodes`.
fn shares(status: &Status, nodes: &[Host]) -> Vec<usize> {
    let mut shares = Vec::new();
    for node in nodes {
        shares.push(status.healthy().filter(|instance| instance.address.ip() == node.ip()).count());
    }
    shares
}

/// Waits for a command that was started on `host` under `name`. An error quotes its last lines.
async fn succeed(mut process: Process, host: &Host, name: &str) -> Result<(), DrillError> {
    let status = process.wait_exit(COMMAND_TIMEOUT).await?;
    if status.success() {
        return Ok(());
    }
    let output = std::fs::read_to_string(host.dir().join(format!("{name}.stderr"))).unwrap_or_default();
    let lines: Vec<&str> = output.lines().collect();
    let stderr = lines[lines.len().saturating_sub(5)..].join("\n");
    Err(RigError::Failed { command: format!("{name} on {}", host.name()), status, stderr }.into())
}
