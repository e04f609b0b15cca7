//! Drill: an `[app]` on three hosts is deployed, and then the host of the operator with the lease goes silent.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use seawall_rig::Endpoint;
use seawall_rig::hosts::Host;
use serde_json::Value as Json;
use tokio::task::JoinSet;

use super::{measures, play, poll, schedule};
use crate::load::{self, Schedule, Stopper};
use crate::scenario::app::status::{Instance, Status};
use crate::scenario::app::{Requests, describe};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::Selector;
use crate::scenario::chaos::site::Access;
use crate::scenario::common::{LOAD_MAX, join_load, start_schedule};
use crate::scenario::hosts::api;
use crate::scenario::hosts::setup::{DOMAIN, OPERATOR_PORT};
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
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
    ],
    controls: &[NegativeControl { control: Control::Failpoint("no-takeover"), breaks: &[TAKEOVER] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let schedule = schedule(include_str!("../../../../schedules/app-host-loss.toml"));
    let drill = AppLoss { measured: RefCell::new(Repeat::new(ctx.seed)), return_load: RefCell::default() };
    play(ctx, &SCENARIO, schedule, drill)
}

type Load = (Stopper, JoinSet<load::Report>);

struct AppLoss {
    measured: RefCell<Repeat>,
    /// Runs from just before the repair.
    return_load: RefCell<Option<Load>>,
}

impl AppLoss {
    fn record(&self, measure: &str, value: Value) {
        self.measured.borrow_mut().record(measure, value);
    }

    async fn finish_load(&self, player: &Player<'_>, load: Load, measure: &str) -> Result<(), DrillError> {
        let (stopper, mut running) = load;
        stopper.stop();
        let report = join_load(&mut running).await?;
        player.note(&describe(&report));
        self.record(measure, Value::Measured((report.planned - report.ok) as f64));
        Ok(())
    }
}

impl Drill for AppLoss {
    async fn before_round(&self, player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        let access = player.site.access().borrow().clone();
        let before = wait_for_equal_shares(&access).await?;
        for host in &access.members {
            if !poll(TIMEOUT, async || serves(&access, host).await).await {
                return Err(DrillError::not_serving(format!("{} did not serve", host.name()), TIMEOUT));
            }
        }

        if !poll(TIMEOUT, async || player.site.resolve(Selector::LeaseHolder).await.is_ok()).await {
            return Err(DrillError::not_serving("no operator took the lease", TIMEOUT));
        }

        let load = start_load(player, &access.members)?;
        player.note("each host has one instance; the deploy starts");
        command(player, &["deploy"]).await?;
        let after = wait_for_equal_shares(&access).await?;
        player.note("the deploy is done");
        self.finish_load(player, load, DEPLOY_FAILED).await?;

        // Each machine counts its own process ids.
        let left = before.healthy().filter(|old| {
            after.healthy().any(|new| new.pid == old.pid && new.address.ip() == old.address.ip())
        });
        self.record(NOT_REPLACED, measures::count(left));

        let logs = command(player, &["logs", "--json"]).await?;
        let missing = after.healthy().filter(|instance| !is_logged(instance, &logs));
        self.record(MISSING_LOGS, measures::count(missing));
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let access = player.site.access().borrow().clone();
        let mut others = access.members.clone();
        others.retain(|host| host.name() != fault.hosts[0]);
        let also_lost = others.pop_if(|_| player.ctx.options.without.contains(&Mechanism::Spare));
        also_lost.iter().try_for_each(Host::silence)?;

        let load = start_load(player, &others)?;
        let operator = access.setup.direct(&others[0], OPERATOR_PORT);
        let is_moved =
            |status: &Status| shares(status, &others).iter().sum::<usize>() >= access.members.len();
        let moved = Status::wait_for(&operator, APP, TIMEOUT, is_moved).await;
        self.record(TAKEOVER, Value::seconds(moved.map(|_| player.now().since(fault.span.start))));
        self.finish_load(player, load, LOSS_FAILED).await?;

        if !self.has_missed() || !player.ctx.options.is_control() {
            self.return_load.replace(Some(start_load(player, &others)?));
        }
        Ok(also_lost.iter().try_for_each(Host::restore)?)
    }

    async fn after(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let Some(load) = self.return_load.take() else { return Ok(()) };
        let access = player.site.access().borrow().clone();
        let equal = wait_for_equal_shares(&access).await.ok();
        self.record(RETURN, Value::seconds(equal.map(|_| player.now().since(fault.span.end))));
        self.finish_load(player, load, RETURN_FAILED).await
    }

    fn has_missed(&self) -> bool {
        self.measured.borrow().values.get(TAKEOVER) == Some(&Value::Never)
    }

    fn measure(&self, _run: &Run, repeat: &mut Repeat) {
        repeat.values.append(&mut self.measured.borrow_mut().values);
    }
}

/// Waits for every operator, because one that was cut off still has the status from before.
async fn wait_for_equal_shares(access: &Access) -> Result<Status, DrillError> {
    let hosts = &access.members;
    let is_equal = |status: &Status| {
        status.instances.len() == hosts.len() && shares(status, hosts).iter().all(|share| *share == 1)
    };
    let mut last = Status::default();
    for host in hosts {
        let operator = access.setup.direct(host, OPERATOR_PORT);
        let Some(status) = Status::wait_for(&operator, APP, TIMEOUT, is_equal).await else {
            let status = Status::read(&operator, APP).await;
            let seen = format!("{} sees {:?} {}", host.name(), shares(&status, hosts), status.error);
            return Err(DrillError::not_serving(format!("the shares were not equal ({seen})"), TIMEOUT));
        };
        last = status;
    }
    Ok(last)
}

/// The number of healthy instances on each of `hosts`.
fn shares(status: &Status, hosts: &[Host]) -> Vec<usize> {
    let mut shares = Vec::new();
    for host in hosts {
        shares.push(status.healthy().filter(|instance| instance.address.ip() == host.ip()).count());
    }
    shares
}

/// Runs a command for the application, and returns its output.
async fn command(player: &Player<'_>, args: &[&str]) -> Result<String, DrillError> {
    let addr = format!("--addr=https://{}:{OPERATOR_PORT}", player.site.members()[0]);
    player.site.seawall(&[args, &[APP, &addr, "--ca-file=ca.pem", "--token-file=admin.token"]].concat()).await
}

/// Whether `logs` has the line that the instance prints at its start.
fn is_logged(instance: &Instance, logs: &str) -> bool {
    let operator = format!("{}:{OPERATOR_PORT}", instance.address.ip());
    let start = format!("process {} ", instance.pid);
    logs.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok()).any(|entry| {
        entry["host"] == operator && entry["line"].as_str().is_some_and(|line| line.starts_with(&start))
    })
}

/// The generated certificate names only Seawall's own systems.
fn balancer(access: &Access, host: &Host) -> Endpoint {
    access.setup.balanced(host, "operator").with_host(&format!("{APP}.{DOMAIN}"))
}

async fn serves(access: &Access, host: &Host) -> bool {
    let response = Traffic::connect(balancer(access, host)).send(api::get("/"), TIMEOUT).await;
    response.is_ok_and(|response| response.status().is_success())
}

fn start_load(player: &Player<'_>, hosts: &[Host]) -> Result<Load, DrillError> {
    let ctx = player.ctx;
    let access = player.site.access().borrow().clone();
    let balancers = Endpoint::any_of(hosts.iter().map(|host| balancer(&access, host))).without_retry();
    let requests = Arc::new(Requests(vec![Uri::from_static("/")]));
    start_schedule(ctx, balancers, requests, Schedule::constant(RATE, LOAD_MAX, ctx.seed))
}
