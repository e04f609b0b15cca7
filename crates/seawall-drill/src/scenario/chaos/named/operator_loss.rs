//! Drill: operators are frozen and killed, and then watch a host die.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, io};

use futures_util::future::join_all;
use seawall_rig::Client;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::measures::{self, failed, ordinary, probes};
use super::{POLL_INTERVAL, play, poll, schedule};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Fault, Kind, Selector};
use crate::scenario::chaos::site::Site;
use crate::scenario::chaos::workload::Probe;
use crate::scenario::hosts::api;
use crate::scenario::hosts::setup::{OPERATOR_PORT, READY_PORTS, REGISTRY_PORT};
use crate::scenario::traffic::Traffic;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const FAILED: &str = "failed requests, operator faults";
const CHANGES: &str = "state changes, operator faults";
const TAKEOVER: &str = "until another operator holds the lease";
const TWO_HOLDERS: &str = "moments with two lease holders";
const DETECTION: &str = "until the console shows a dead host";

/// In seconds.
const DETECTION_MAX: f64 = 5.0;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit of each wait. Above every target.
const TIMEOUT: Duration = Duration::from_secs(45);
/// An open console shows its data at most this much later.
const PAGE_REFRESH: Duration = Duration::from_secs(1);
/// On each node, with the operator.
const SYSTEMS: usize = READY_PORTS.len() + 1;

/// Nothing listens on the node's own port 9.
const WEBHOOK: &str =
    "[[operator.alerts.webhooks]]\nurl = 'http://127.0.0.1:9/'\nsecret_file = 'webhook.secret'\n";
const HOST_LOSS: Kind = Kind::Fault(Fault::PowerCut);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "operator-loss",
    title: "operators are frozen and killed, and then a host loses power, under load on all systems",
    promise: "without the operator no request fails and nothing else changes state; another takes the lease within \
              30 s; the console shows a dead host within 5 s",
    targets: &[
        Target::at_most(FAILED, 0.0, "requests", "no system depends on the operator"),
        Target::at_most(
            CHANGES,
            0.0,
            "changes",
            "of any other system's state or restarts, or of the registry's leader",
        ),
        Target::at_most(TAKEOVER, 30.0, "s", "the session's TTL and its lock delay"),
        Target::at_most(
            TWO_HOLDERS,
            0.0,
            "polls",
            "a frozen holder knows from its clock that the lease has lapsed",
        ),
        Target::at_most(
            DETECTION,
            DETECTION_MAX,
            "s",
            "at both other operators, plus the page's refresh interval",
        ),
        measures::LOST,
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[DETECTION] },
        NegativeControl { control: Control::Without(Mechanism::Spare), breaks: &[TAKEOVER] },
        NegativeControl { control: Control::Without(Mechanism::Isolation), breaks: &[CHANGES] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

/// A control plays only the round that it breaks. `--quick` shortens nothing: the operators' registrations must expire.
fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../schedules/operator-loss.toml"));
    let is_without = |mechanism| ctx.options.without.contains(&mechanism);
    if is_without(Mechanism::Probe) {
        schedule.settings.push_str("[operator]\nprobe_interval = '20s'\n");
    }
    if is_without(Mechanism::Isolation) {
        schedule.settings.push_str("[balancer.pool.operator]\npanic_threshold = 0.5\n");
    }
    schedule.settings.push_str(WEBHOOK);

    if ctx.options.is_control() {
        schedule.rounds.retain(|round| match round.events[0].on {
            Some(Selector::LeaseHolder) => is_without(Mechanism::Spare),
            Some(Selector::All) => is_without(Mechanism::Isolation),
            _ => is_without(Mechanism::Probe),
        });
        schedule.rounds.truncate(1);
    }
    let drill = OperatorLoss { has_one_contender: is_without(Mechanism::Spare), ..OperatorLoss::default() };
    play(ctx, &SCENARIO, schedule, drill)
}

#[derive(Default)]
struct OperatorLoss {
    has_one_contender: bool,
    /// The different responses of each URL that describes another system's state.
    states: RefCell<BTreeMap<String, BTreeSet<String>>>,
    takeovers: RefCell<Vec<Option<Duration>>>,
    two_holders: Cell<u32>,
    detection: RefCell<Option<Value>>,
}

impl OperatorLoss {
    fn write_files(&self, site: &Site<'_>) -> io::Result<()> {
        for name in site.members().iter().skip(1).filter(|_| self.has_one_contender) {
            let unit = site.operator_unit(name)?;
            let text = fs::read_to_string(&unit)?;
            fs::write(
                unit,
                text.replace(" up operator ", " up operator --set operator.alerts.webhooks=[] "),
            )?;
        }
        fs::write(site.dir.join("webhook.secret"), "whsec_b3BlcmF0b3ItbG9zcy1kcmlsbC1zZWNyZXQ=")
    }

    async fn has_holder(&self, operators: &mut [Page]) -> bool {
        let holders =
            read_all(operators).await.iter().filter(|cluster| cluster["lease"]["held"] == true).count();
        self.two_holders.set(self.two_holders.get() + u32::from(holders > 1));
        holders > 0
    }

    async fn compare_states(&self, player: &Player<'_>, pages: &mut [Page]) {
        let responses = read_all(pages).await;
        let mut states = self.states.borrow_mut();
        for (page, state) in pages.iter().zip(responses) {
            let seen = states.entry(page.url.clone()).or_default();
            if seen.insert(state.to_string()) && seen.len() > 1 {
                player.note(&format!("{} changed to {state}", page.url));
            }
        }
    }
}

impl Drill for OperatorLoss {
    fn configure(&self, site: &Site<'_>) -> Result<(), DrillError> {
        self.write_files(site).map_err(DrillError::setup("configure the operators"))
    }

    async fn before_round(&self, player: &Player<'_>, index: usize) -> Result<(), DrillError> {
        let mut operators = operators(player, &[]);
        let instances = operators.len() * SYSTEMS;
        let is_up = |instance: &Json| instance["health"] == "ready" || instance["health"] == "degraded";
        let is_ready = async || {
            read_all(&mut operators).await.iter().all(|cluster| count(cluster, is_up) >= instances)
                && (self.has_holder(&mut operators).await || index > 0)
        };
        if !poll(TIMEOUT, is_ready).await {
            return Err(DrillError::not_serving("the operators lacked an instance or the lease", TIMEOUT));
        }
        self.compare_states(player, &mut other_systems(player)).await;
        Ok(())
    }

    /// The host dies just after a probe of it. Otherwise even rare probes could find it in time, by chance.
    async fn before(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if !player.ctx.options.without.contains(&Mechanism::Probe) || fault.event.kind != HOST_LOSS {
            return Ok(());
        }
        let host = &fault.hosts[0];
        let mut operators = operators(player, &fault.hosts);
        let first = last_seen(&read_all(&mut operators).await[0], host);
        poll(TIMEOUT, async || last_seen(&read_all(&mut operators).await[0], host) > first).await;
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let mut operators = operators(player, &fault.hosts);
        let elapsed = || player.now().since(fault.span.start);
        if fault.event.kind == HOST_LOSS {
            let is_down =
                |instance: &Json| instance["host"] == fault.hosts[0] && instance["health"] == "down";
            let is_shown = async || {
                read_all(&mut operators).await.iter().all(|cluster| count(cluster, is_down) == SYSTEMS)
            };
            let detection = poll(TIMEOUT, is_shown).await.then(|| elapsed() + PAGE_REFRESH);
            self.detection.replace(Some(Value::seconds(detection)));
            return Ok(());
        }

        let mut others = other_systems(player);
        let has_successor = fault.event.on == Some(Selector::LeaseHolder);
        let is_taken_over = async || {
            sleep(POLL_INTERVAL).await;
            self.compare_states(player, &mut others).await;
            self.has_holder(&mut operators).await
        };
        let limit = if has_successor { TIMEOUT } else { fault.event.duration };
        let takeover = poll(limit, is_taken_over).await.then(elapsed);
        self.takeovers.borrow_mut().extend(has_successor.then_some(takeover));
        Ok(())
    }

    /// A holder that was frozen must not claim the lease when it continues.
    async fn after(&self, player: &Player<'_>, _fault: &PlayedEvent) -> Result<(), DrillError> {
        self.has_holder(&mut operators(player, &[])).await;
        Ok(())
    }

    fn has_missed(&self) -> bool {
        let is_late =
            matches!(*self.detection.borrow(), Some(Value::Measured(seconds)) if seconds > DETECTION_MAX);
        let has_changed = self.states.borrow().values().any(|seen| seen.len() > 1);
        let has_no_successor = self.takeovers.borrow().contains(&None);
        is_late || has_changed || has_no_successor
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let record = &run.record;
        let loss = record.events().find(|played| played.event.kind == HOST_LOSS);
        let end = loss.map_or(record.load.end, |loss| loss.span.start);
        let requests = ordinary(record).chain(probes(record, Probe::Unrouted));
        repeat.record(FAILED, failed(requests.filter(|request| request.end < end)));

        let changes = self.states.take().into_values().flat_map(|seen| seen.into_iter().skip(1));
        repeat.record(CHANGES, measures::count(changes));
        repeat.record(TWO_HOLDERS, Value::Measured(self.two_holders.get().into()));
        repeat.record(TAKEOVER, Value::longest(self.takeovers.take().into_iter()));
        if let Some(detection) = self.detection.take() {
            repeat.record(DETECTION, detection);
        }
    }
}

/// A path of one server, with a connection to poll it.
struct Page {
    url: String,
    path: &'static str,
    client: Client,
}

fn pages(player: &Player<'_>, except: &[String], port: u16, path: &'static str) -> Vec<Page> {
    let access = player.site.access().borrow().clone();
    let mut pages = Vec::new();
    for host in access.members.iter().filter(|host| except.iter().all(|name| name != host.name())) {
        let client = Traffic::connect(access.setup.direct(host, port));
        pages.push(Page { url: format!("{}:{port}{path}", host.name()), path, client });
    }
    pages
}

fn operators(player: &Player<'_>, except: &[String]) -> Vec<Page> {
    pages(player, except, OPERATOR_PORT, "/v1/cluster")
}

fn other_systems(player: &Player<'_>) -> Vec<Page> {
    let readiness = READY_PORTS.into_iter().flat_map(|port| pages(player, &[], port, "/-/ready"));
    readiness.chain(pages(player, &[], REGISTRY_PORT, "/v1/status/leader")).collect()
}

/// Null for each without a JSON response.
async fn read_all(pages: &mut [Page]) -> Vec<Json> {
    let requests = pages.iter_mut().map(|page| page.client.send(api::get(page.path), REQUEST_TIMEOUT));
    let responses = join_all(requests).await.into_iter();
    let bodies = responses.map(|response| serde_json::from_slice::<Json>(response.ok()?.body()).ok());
    bodies.map(Option::unwrap_or_default).collect()
}

/// When an instance on `host` last responded to a probe, in RFC 3339.
fn last_seen(cluster: &Json, host: &str) -> Option<String> {
    let instances = cluster["instances"].as_array()?.iter().filter(|instance| instance["host"] == host);
    instances.filter_map(|instance| instance["last_seen"].as_str()).max().map(str::to_owned)
}

fn count(cluster: &Json, filter: impl Fn(&Json) -> bool) -> usize {
    cluster["instances"].as_array().into_iter().flatten().filter(|instance| filter(instance)).count()
}
