//! The manual steps of the disaster recovery runbook, and the writes that a failover between regions may lose.

use std::collections::VecDeque;
use std::time::Duration;

use seawall_policy::Mono;
use serde_json::Value as Json;

use super::roles::primary_among;
use super::{REGIONS, Site};
use crate::scenario::DrillError;
use crate::scenario::chaos::record::Span;
use crate::scenario::chaos::schedule::Regions;
use crate::scenario::hosts::members;
use crate::scenario::hosts::setup::OPERATOR_PORT;

/// The default of `lag_max`: what an automatic failover may lose.
const LAG_MAX: Duration = Duration::from_secs(30);
/// Covers a lag of half an hour. Beyond it, more writes count as not replicated.
const POSITIONS_MAX: usize = 1024;

/// Follows the replication between the regions.
#[derive(Default)]
pub(super) struct Runbook {
    regions: Regions,
    /// The primary, and when it was last seen.
    home: Option<(String, Mono)>,
    /// Its WAL positions that the other region has not confirmed.
    positions: VecDeque<(Mono, u64)>,
    /// The other region has every write that was acknowledged before this.
    replicated: Mono,
    loss_allowed: Vec<Span>,
}

impl Runbook {
    pub(super) fn new(regions: Regions) -> Runbook {
        Runbook { regions, ..Runbook::default() }
    }

    /// `servers` and `operators` are the members' responses to requests that were made during `asked`.
    fn observe(&mut self, asked: Span, servers: &[(String, Json)], operators: &[(String, Json)]) {
        let Some((name, primary)) = primary_among(servers) else { return };
        if let Some((_, last_seen)) = self.home.as_ref().filter(|(home, _)| home != name) {
            let Some((_, status)) =
                operators.iter().find(|(host, status)| host == name && status.is_object())
            else {
                return;
            };
            let operation = list(&status["operations"]).find(|operation| operation["moves"][0].is_object());
            let start = match operation.and_then(|operation| operation["mode"].as_str()) {
                Some("approved") => Some(self.replicated),
                Some("automatic") if self.regions == Regions::Automatic => {
                    Some(self.replicated.max(Mono(last_seen.0.saturating_sub(LAG_MAX.as_nanos() as u64))))
                }
                Some("automatic") if self.regions == Regions::Hold => Some(self.replicated),
                _ => None,
            };
            self.loss_allowed.extend(start.map(|start| Span { start, end: asked.end }));
            self.positions.clear();
        }
        self.home = Some((name.clone(), asked.start));

        if self.positions.len() < POSITIONS_MAX {
            self.positions
                .extend(primary["xlog"]["location"].as_u64().map(|position| (asked.start, position)));
        }
        let followers = servers.iter().filter(|(_, server)| server["timeline"] == primary["timeline"]);
        let replayed = followers.filter_map(|(_, server)| server["xlog"]["replayed_location"].as_u64()).min();
        while let Some((at, _)) = self.positions.front().filter(|(_, position)| Some(*position) <= replayed) {
            self.replicated = *at;
            self.positions.pop_front();
        }
    }
}

impl Site<'_> {
    /// The spans in which the database acknowledged writes that a failover may have lost.
    pub(in crate::scenario::chaos) fn loss_allowed(&self) -> Vec<Span> {
        self.runbook.borrow().loss_allowed.clone()
    }

    /// Takes the steps that are due, and describes them. One that fails is still due at the next call.
    pub(in crate::scenario::chaos) async fn follow_runbook(&self) -> Vec<String> {
        if !self.topology.has_regions() {
            return Vec::new();
        }
        let start = self.ctx.clock.now();
        let servers = self.survey_databases().await;
        let asked = Span { start, end: self.ctx.clock.now() };
        let operators = self.ask_members(OPERATOR_PORT, "/v1/regions").await;
        self.runbook.borrow_mut().observe(asked, &servers, &operators);

        let mut steps = Vec::new();
        for (index, region) in REGIONS.into_iter().enumerate().take(2) {
            let (host, _) = &operators[index];
            let (other, status) = &operators[1 - index];
            // An approval asserts that the region's databases are stopped.
            if self.machine(host).is_some_and(|machine| machine.is_off())
                && status["regions"][index]["awaiting_approval"].is_string()
                && self.region(other, &["failover", region, "--approve", "--no-wait"]).await.is_ok()
            {
                steps.push(format!("the failover of {region} is approved"));
            }
        }
        steps
    }

    /// What the operator on `host` knows of the regions; null without a response.
    pub(in crate::scenario::chaos) async fn region_status(&self, host: &str) -> Json {
        let operator = self.access.borrow().setup.direct(self.host(host), OPERATOR_PORT);
        members::get(&operator, "/v1/regions").await
    }

    /// Runs `seawall region ARGS` against the operator on `host`.
    pub(in crate::scenario::chaos) async fn region(
        &self,
        host: &str,
        args: &[&str],
    ) -> Result<(), DrillError> {
        let addr = format!("--addr=https://{host}:{OPERATOR_PORT}");
        self.seawall(&[&["region"], args, &[&addr, "--ca-file=ca.pem", "--token-file=admin.token"]].concat())
            .await
            .map(drop)
    }

    /// Returns every region to service, and the database to its first home.
    pub(super) async fn fail_back(&self) -> Result<(), DrillError> {
        let operators = self.ask_members(OPERATOR_PORT, "/v1/regions").await;
        let answer = operators.iter().rfind(|(_, status)| status.is_object() && status["error"].is_null());
        let (host, status) =
            answer.ok_or_else(|| DrillError::Unexpected("no operator can act".to_owned()))?;
        for (index, region) in REGIONS.into_iter().enumerate().take(2) {
            let is_away = index == 0 && status["databases"][0]["region"] != region;
            if is_away || status["regions"][index]["failed_over"] == true {
                self.region(host, &["failback", region]).await?;
            }
        }
        Ok(())
    }
}

fn list(json: &Json) -> impl Iterator<Item = &Json> {
    json.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_unplanned_failover_may_lose_writes_and_only_those_not_replicated() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        let instant = |seconds| Span { start: at(seconds), end: at(seconds) };
        let primary = |host: &str, position: u64| {
            (host.to_owned(), json!({"role": "master", "state": "running", "xlog": {"location": position}}))
        };
        let standby = ("west1".to_owned(), json!({"xlog": {"replayed_location": 25}}));

        for (regions, mode, start) in [
            (Regions::Approval, "approved", Some(20)),
            (Regions::Automatic, "automatic", Some(60)),
            (Regions::Hold, "automatic", Some(20)),
            (Regions::Automatic, "planned", None),
            (Regions::Synchronous, "automatic", None),
        ] {
            let mut runbook = Runbook::new(regions);
            for seconds in [10, 20, 30, 90] {
                runbook.observe(instant(seconds), &[primary("east1", seconds), standby.clone()], &[]);
            }
            let operator = ("west1".to_owned(), json!({"operations": [{"mode": mode, "moves": [{}]}]}));
            runbook.observe(instant(120), &[primary("west1", 25)], &[operator]);

            let expected = start.map(|start| Span { start: at(start), end: at(120) });
            assert_eq!(runbook.loss_allowed, Vec::from_iter(expected), "{regions:?}, {mode}");
        }
    }
}
