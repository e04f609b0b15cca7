//! Reports self-preservation in logs, metrics and the operator's endpoint.

use serde_json::{Value, json};

use super::{Decision, Kind};
use crate::cluster::ForwardedRequest;
use crate::error::{RaftError, Result};
use crate::machine::Reply;
use crate::service::Registry;

/// Groups listed in one response.
const GROUPS_LISTED_MAX: usize = 1000;

impl Registry {
    /// The state of self-preservation on the leader. With `release`, every preservation ends first.
    pub async fn self_preservation(&self, release: bool) -> Result<Value> {
        if self.sync_leadership() {
            return Ok(self.handle_self_preservation(release));
        }
        match self.call_leader(&ForwardedRequest::SelfPreservation { release }).await?? {
            Some(Reply::Json(report)) => Ok(report),
            _ => Err(RaftError::OutcomeUnknown.into()),
        }
    }

    pub(crate) fn handle_self_preservation(&self, release: bool) -> Value {
        let (mut ratio, mut held, mut groups) = (1.0, 0, Vec::new());
        if let Some(policy) = self.state.leases().policy() {
            if release {
                policy.release();
            }
            (ratio, held, groups) = (policy.global_ratio(), policy.held_count(), policy.status(self.now()));
        }
        let is_active = groups.iter().any(|status| status.preserved);
        groups.sort_by_key(|status| std::cmp::Reverse(status.held + status.evicting));
        groups.truncate(GROUPS_LISTED_MAX);
        json!({ "Mode": self.preservation.mode, "Active": is_active, "Ratio": ratio, "Held": held, "Groups": groups })
    }

    /// Logs entries and exits, and sets the gauges.
    pub(crate) fn report_preservation(&self, is_leader: bool) {
        let metrics = &self.metrics.preservation;
        let (events, (ratio, held, groups)) = {
            let mut leases = self.state.leases();
            let policy = leases.policy().filter(|_| is_leader);
            let state =
                policy.map(|policy| (policy.global_ratio(), policy.held_count(), policy.status(self.now())));
            (leases.take_events(), state.unwrap_or((1.0, 0, Vec::new())))
        };
        for event in events {
            match event {
                Decision::Entered { group, ratio } => {
                    metrics.entries.inc();
                    let group = group.to_string();
                    tracing::warn!(group, ratio, "self-preservation started: many heartbeats are missing");
                }
                Decision::Exited { group, ratio, reason } => {
                    let (group, reason) = (group.to_string(), reason.as_str());
                    metrics.exits.get_or_create(&[("reason", reason)]).inc();
                    tracing::info!(group, ratio, reason, "self-preservation ended");
                }
                Decision::Hold(_) | Decision::Evict(_) => {}
            }
        }
        for kind in Kind::ALL {
            let count = groups.iter().filter(|status| status.preserved && status.group.kind == kind).count();
            metrics.groups.get_or_create(&[("kind", kind.as_str())]).set(count as i64);
        }
        metrics.held.set(held as i64);
        metrics.ratio.set(ratio);
    }
}
