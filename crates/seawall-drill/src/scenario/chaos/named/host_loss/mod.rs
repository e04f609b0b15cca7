//! Drills: hosts fail one after another, under a heavy load on chat, the graph or the feed.
//!
//! The load uses only the first host's balancer, and that host never fails. So every failure is the system's own, and
//! none is a client's wait for a dead balancer.

pub(in crate::scenario) mod chat;
pub(in crate::scenario) mod feed;
pub(in crate::scenario) mod graph;

use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_rig::Endpoint;

use super::{measures, poll, schedule};
use crate::scenario::chaos::actions::DATA;
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Fault, Kind, Process};
use crate::scenario::hosts::members::owned_ranges;
use crate::scenario::{DrillError, Repeat, RunContext, Scenario};

const QUICK_ROUNDS: usize = 4;
/// Not a target: it only keeps a broken build from hanging the drill.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The clients of one system, which run beside those of every schedule.
trait Load: Sized + Send {
    const SYSTEM: &str;
    const PORT: u16;
    /// The least time of a fault.
    const FAULT_TIME: Duration;
    /// The rounds of a full run.
    const ROUNDS: usize;

    async fn start(player: &Player<'_>, endpoint: Endpoint) -> Result<Self, DrillError>;

    /// The fault lasts until this returns.
    async fn during(&self, _player: &Player<'_>, _fault: &PlayedEvent) -> Result<(), DrillError> {
        Ok(())
    }

    /// Records what is known also if the run stops early.
    fn measure_faults(&self, _repeat: &mut Repeat) {}

    /// Stops the clients, and checks what they have seen.
    async fn finish(self, player: &Player<'_>, repeat: &mut Repeat) -> Result<(), DrillError>;
}

fn play<L: Load>(ctx: &RunContext, scenario: &Scenario) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../../schedules/host-loss.toml"));
    for event in schedule.rounds.iter_mut().flat_map(|round| &mut round.events) {
        event.duration = L::FAULT_TIME;
    }

    let usual = if ctx.options.quick { QUICK_ROUNDS } else { L::ROUNDS };
    let rounds = ctx.options.kills.map_or(usual, |kills| kills as usize);
    schedule.rounds = schedule.rounds.into_iter().cycle().take(rounds).collect();
    super::play(ctx, scenario, schedule, HostLoss::<L> { load: None, measured: Repeat::new(ctx.seed) })
}

/// `system` through the first host's balancer, with the admin token.
fn entry(player: &Player<'_>, system: &str) -> Endpoint {
    let access = player.site.access().borrow().clone();
    access.setup.balanced(&access.members[0], system).with_token(&access.setup.admin_token)
}

/// Waits until every host serves a share of the ranges. Otherwise the next fault could hit an idle process.
async fn wait_for_owners(player: &Player<'_>, port: u16) -> Result<(), DrillError> {
    let access = player.site.access().borrow().clone();
    let count = access.members.len();
    let mut problem = "a host did not respond".to_owned();
    let is_settled = async || {
        let hosts = access.members.iter().map(|host| owned_ranges(access.setup.direct(host, port), count));
        try_join_all(hosts).await.map_err(|found| problem = found).is_ok()
    };
    if poll(REJOIN_TIMEOUT, is_settled).await {
        Ok(())
    } else {
        Err(DrillError::not_serving(problem, REJOIN_TIMEOUT))
    }
}

struct HostLoss<L> {
    load: Option<L>,
    measured: Repeat,
}

impl<L: Load> Drill for HostLoss<L> {
    async fn start(&mut self, player: &Player<'_>) -> Result<(), DrillError> {
        wait_for_owners(player, L::PORT).await?;
        self.load = Some(L::start(player, entry(player, L::SYSTEM)).await?);
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if fault.event.kind == Kind::Fault(Fault::Kill(Process::Seawall)) {
            // Neither cache may be needed. The graph and the feed keep no local files.
            player.site.ssh(&fault.hosts[0], &format!("cd {DATA}; rm -r chat discovery")).await?;
        }
        let Some(load) = &self.load else { return Ok(()) };
        load.during(player, fault).await
    }

    async fn after_round(&self, player: &Player<'_>, _index: usize) -> Result<(), DrillError> {
        wait_for_owners(player, L::PORT).await
    }

    async fn end(&mut self, player: &Player<'_>) -> Result<(), DrillError> {
        let Some(load) = self.load.take() else { return Ok(()) };
        load.measure_faults(&mut self.measured);
        load.finish(player, &mut self.measured).await
    }

    /// A measure that the schedule's clients take too is the sum of both.
    fn measure(&self, _run: &Run, repeat: &mut Repeat) {
        if let Some(load) = &self.load {
            load.measure_faults(repeat);
        }
        for (name, value) in &self.measured.values {
            let total = match repeat.values.remove(name) {
                Some(common) => measures::sum([common, value.clone()]),
                None => value.clone(),
            };
            repeat.record(name, total);
        }
    }
}
