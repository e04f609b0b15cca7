//! Clients of the graph's RESP port, which has no balancer in front. They count towards correctness only.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_policy::{Mono, Rng};
use seawall_rig::Endpoint;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Shared;
use crate::graph::audit::compare;
use crate::graph::client::GraphClient;
use crate::graph::worker::{self, Worker, WorkerReport};
use crate::scenario::DrillError;
use crate::scenario::chaos::record::{Check, Findings, RECOVERY_MAX, Violation};
use crate::scenario::chaos::schedule::{Action, Kind, Regions, Schedule, Topology};
use crate::scenario::graph_process_kill::merge_report;
use crate::scenario::hosts::setup::RESP_PORT;

const WORKERS: usize = 2;
const PAUSE_MS_MAX: u64 = 500;

pub(super) struct RespClients {
    endpoint: Endpoint,
    shared: Arc<worker::Shared>,
    workers: JoinSet<WorkerReport>,
}

/// Their ledger allows for no lost write, and they follow no change of the members or the secrets.
fn can_follow(schedule: &Schedule) -> bool {
    let is_lossless = !schedule.topology.has_regions()
        || (schedule.topology == Topology::TwoRegions && schedule.regions == Regions::Synchronous);
    let mut kinds = schedule.rounds.iter().flat_map(|round| &round.events).map(|event| event.kind);
    is_lossless
        && kinds.all(|kind| {
            matches!(
                kind,
                Kind::Fault(_) | Kind::Action(Action::Restart | Action::Switchover | Action::Failback)
            )
        })
}

impl RespClients {
    pub(super) async fn start(load: &Shared, schedule: &Schedule) -> Result<Option<RespClients>, DrillError> {
        if !schedule.clients.are_dense() || !can_follow(schedule) {
            return Ok(None);
        }
        let access = load.access.borrow().clone();
        let endpoint =
            Endpoint::any_of(access.members.iter().map(|host| access.setup.direct(host, RESP_PORT)));

        let mut client = GraphClient::new(endpoint.clone());
        let command = ["OBJ.ADD", "user", "KEY", "shared", "FIELDS", "name", "shared"];
        let reply = timeout(RECOVERY_MAX, client.send_with_retry(&command)).await.ok().flatten();
        let Some(object) = reply.as_ref().and_then(|reply| reply.number()) else {
            let problem = format!("the graph's RESP port accepted no write ({reply:?})");
            return Err(DrillError::not_serving(problem, RECOVERY_MAX));
        };

        let shared = Arc::<worker::Shared>::default();
        let mut rng = Rng::new(schedule.seed);
        let mut workers = JoinSet::new();
        for number in 0..WORKERS {
            let clock = load.clock.clone();
            let worker =
                Worker::new(endpoint.clone(), number, true, object, rng.next_u64(), clock, shared.clone());
            workers.spawn(worker.with_pause(PAUSE_MS_MAX).run());
        }
        Ok(Some(RespClients { endpoint, shared, workers }))
    }

    pub(super) fn stop(&self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }

    pub(super) async fn audit(self, at: Mono, findings: &mut Findings) {
        let mut sent = WorkerReport::default();
        let comparing = async {
            for report in self.workers.join_all().await {
                merge_report(&mut sent, report);
            }
            compare(&sent.ledger, &mut GraphClient::new(self.endpoint)).await
        };
        let found = timeout(RECOVERY_MAX, comparing).await.ok();

        let checks = [Check::Lost, Check::Doubled, Check::StaleRead];
        if found.as_ref().is_none_or(|found| found.unreadable > 0) {
            for check in checks {
                findings.not_measured(check, "not every write over RESP could be read back");
            }
        }
        let Some(found) = found else { return };

        let wrong = sent.unexpected_replies + sent.read_violations + found.miscounted + found.unpaired;
        let description = format!("over RESP: {}", [sent.examples, found.examples].concat().join("; "));
        for (check, count) in checks.into_iter().zip([found.lost, found.duplicated, wrong]) {
            let violation = Violation { check, at, description: description.clone() };
            findings.violations.extend(iter::repeat_n(violation, count as usize));
        }
    }
}
