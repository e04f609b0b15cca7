//! Drill: Patroni moves the primary in a switchover, then replaces it after each of several faults.

use std::cell::RefCell;

use futures_util::future::select_all;
use seawall_policy::Mono;
use seawall_rig::Endpoint;
use seawall_rig::hosts::Patroni;
use tokio::time::{sleep, timeout};

use super::measures::{self, FAILED_REQUESTS, failed, ordinary, probes};
use super::{POLL_INTERVAL, play, poll, schedule};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::{Check, PlayedEvent, RECOVERY_MAX, Record, Run, Span};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Action, Kind};
use crate::scenario::chaos::workload::{Probe, Request, System};
use crate::scenario::hosts::members;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const AFTER_FAULT: &str = "writes back after the fault";
const AFTER_PROMOTION: &str = "writes back after the promotion";
const CACHED_FAILED: &str = "failed cached reads";
const CACHED_STALE: &str = "cached reads marked stale";
const SWITCHOVER_FAILED: &str = "failed requests, switchover";
const SWITCHOVER_SLOWEST: &str = "slowest request, switchover";

const STORED: [System; 4] = [System::Links, System::Chat, System::Graph, System::Feed];

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "database-failover",
    title: "under Patroni, the PostgreSQL primary is switched over, killed, silenced and frozen, under load on all systems",
    promise: "writes are back within 30 s (RTO) and within 2 s of the promotion; no acknowledged write is lost \
              (RPO 0); no cached read fails; a switchover fails no request",
    targets: &[
        Target::at_most(AFTER_FAULT, 30.0, "s", "Patroni waits 20 s for the primary"),
        Target::at_most(AFTER_PROMOTION, 2.0, "s", "every process watches the standbys"),
        Target::at_most(CACHED_FAILED, 0.0, "requests", "links and the graph serve them marked as stale"),
        Target::informational(CACHED_STALE, "requests", "while there is no primary"),
        Target::at_most(SWITCHOVER_FAILED, 0.0, "requests", "calls are held; the client does not retry"),
        Target::informational(SWITCHOVER_SLOWEST, "s", "until a standby confirms commits again"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::at_most(Check::SinglePrimary.name(), 0.0, "violations", Check::SinglePrimary.promise()),
        Target::informational(FAILED_REQUESTS, "requests", "the clients do not retry"),
        measures::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Synchronous),
        breaks: &[measures::LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../schedules/database-failover.toml"));
    let is_async = ctx.options.without.contains(&Mechanism::Synchronous);
    if ctx.options.quick || is_async {
        schedule.rounds.truncate(2);
    }
    if is_async {
        schedule.rounds.remove(0);
    }
    play(ctx, &SCENARIO, schedule, Failover { is_async, promotions: RefCell::default() })
}

struct Failover {
    is_async: bool,
    /// For each fault of a primary, the last time at which its successor was seen in recovery.
    promotions: RefCell<Vec<Option<Mono>>>,
}

impl Drill for Failover {
    /// Only a standby that is recorded in the registry can be promoted.
    async fn before_round(&self, player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        if self.is_async {
            set_synchronous_mode(player, &player.site.database_hosts()[0], false).await?;
        }
        let is_settled = async || {
            let answers = player.site.ask_members(Patroni::API_PORT, "/cluster").await;
            let mut listed =
                answers.iter().filter_map(|(_, cluster)| cluster["members"].as_array()).flatten();
            let is_recorded = listed.any(|member| member["role"] == "sync_standby");

            let answers = player.site.ask_members(Patroni::API_PORT, "/patroni").await;
            let mut fed = answers.iter().filter_map(|(_, server)| server["replication"].as_array()).flatten();
            is_recorded != self.is_async && fed.any(|standby| standby["sync_state"] == "sync") == is_recorded
        };
        if !poll(RECOVERY_MAX, is_settled).await {
            return Err(DrillError::not_serving("Patroni did not assign its standbys", RECOVERY_MAX));
        }
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if !stops_primary(fault) {
            return Ok(());
        }
        let setup = player.site.setup()?;
        let mut standbys = player.site.database_hosts();
        standbys.retain(|name| !fault.hosts.contains(name));
        let servers = standbys.iter().map(|name| setup.patroni_api(player.site.host(name)));
        let first = select_all(servers.map(|server| Box::pin(promotion(player, server))));

        let promoted = timeout(RECOVERY_MAX, first).await.ok().map(|(at, index, _)| (at, &standbys[index]));
        self.promotions.borrow_mut().push(promoted.map(|(at, _)| at));
        let (at, name) =
            promoted.ok_or_else(|| DrillError::not_serving("Patroni promoted no standby", RECOVERY_MAX))?;
        player.note(&format!("{name} is promoted"));

        player.wait_for_clients(at, RECOVERY_MAX).await;
        if self.is_async {
            // The round ends only with full redundancy.
            set_synchronous_mode(player, name, true).await?;
        }
        Ok(())
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let record = &run.record;
        let faults = record.events().filter(|played| stops_primary(played));
        let mut after_fault = Vec::new();
        let mut after_promotion = Vec::new();
        for (fault, promoted) in faults.zip(self.promotions.take()) {
            let back = promoted.and_then(|start| writes_back_at(record, Span { start, ..fault.held() }));
            after_fault.push(back.map(|at| at.since(fault.span.start)));
            after_promotion.push(back.zip(promoted).map(|(at, promoted)| at.since(promoted)));
        }
        repeat.record(AFTER_FAULT, Value::longest(after_fault.into_iter()));
        repeat.record(AFTER_PROMOTION, Value::longest(after_promotion.into_iter()));

        repeat.record(Check::SinglePrimary.name(), run.findings.value(Check::SinglePrimary));

        let cached = probes(record, Probe::CachedRead);
        repeat.record(CACHED_FAILED, failed(cached.clone()));
        repeat.record(CACHED_STALE, measures::count(cached.filter(|read| read.is_stale)));

        let switchover = Kind::Action(Action::Switchover);
        if let Some(round) = record.rounds.iter().find(|round| round.events[0].event.kind == switchover) {
            let requests = sent_once(record).filter(|request| round.span.contains(request.end));
            let times = requests.clone().map(|request| Some(request.end.since(request.start)));
            repeat.record(SWITCHOVER_SLOWEST, Value::longest(times));
            repeat.record(SWITCHOVER_FAILED, failed(requests));
        }
    }
}

/// The cuts only prepare such a fault.
fn stops_primary(played: &PlayedEvent) -> bool {
    matches!(played.event.kind, Kind::Fault(_)) && played.event.peer.is_none()
}

async fn set_synchronous_mode(player: &Player<'_>, host: &str, is_on: bool) -> Result<(), DrillError> {
    let edit = "patronictl -c /etc/patroni/config.yml edit-config --quiet --force";
    player.site.ssh(host, &format!("{edit} --set synchronous_mode={is_on}")).await.map(drop)
}

/// Waits until the server is the primary. Returns the last time at which it was not.
async fn promotion(player: &Player<'_>, server: Endpoint) -> Mono {
    let mut in_recovery_at = player.now();
    loop {
        let asked_at = player.now();
        let status = members::get(&server, "/patroni").await;
        if members::reports_primary(&status) {
            return in_recovery_at;
        }
        if status["role"].is_string() {
            in_recovery_at = asked_at;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// When every system had acknowledged a write in `span`, after its last failed one. A primary whose Patroni is frozen
/// acknowledges writes until the promotion, so earlier ones do not count.
fn writes_back_at(record: &Record, span: Span) -> Option<Mono> {
    let mut latest = span.start;
    for system in STORED {
        let writes =
            ordinary(record).filter(|r| r.system == system && r.operation.is_write() && span.contains(r.end));
        let last_failed = writes.clone().filter(|write| write.error.is_some()).map(|write| write.start).max();
        // A repeated create commits nothing.
        let mut acknowledged =
            writes.filter(|write| Some(write.start) > last_failed && !is_repeat(record, write));
        latest = latest.max(acknowledged.next()?.end);
    }
    Some(latest)
}

fn is_repeat(record: &Record, write: &Request) -> bool {
    let mut earlier = record.history.requests.iter().filter(|r| r.error.is_none() && r.end < write.start);
    earlier.any(|r| r.system == write.system && r.subject == write.subject && r.operation == write.operation)
}

/// The clients of single hosts keep sending while the ordinary ones are held, but their timeout is too short to count.
fn sent_once(record: &Record) -> impl Iterator<Item = &Request> + Clone {
    let requests = record.history.requests.iter().filter(|request| {
        let has_timed_out = request.error.as_ref().is_some_and(|error| error.starts_with("timeout"));
        STORED.contains(&request.system) && (request.via.is_none() || !has_timed_out)
    });
    requests.chain(record.history.probes.iter().map(|(_, request)| request))
}
