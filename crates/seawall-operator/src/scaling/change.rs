//! Carries out a group's decisions, one at a time: record, call the driver, wait for the instances, record the outcome.
//!
//! The first write is fenced by the lease and conditional on the record's version, so two operators never both act.

use std::time::Duration;

use seawall_policy::{Wall, duration};

use super::controller::{Controller, Snapshot};
use super::driver::Driver;
use super::{Decision, Outcome};
use crate::collect::Health;

/// Evaluations to sit out after a failure, so that a broken driver does not fill the history.
const FAILURE_PAUSE_INTERVALS: u32 = 4;
const UNMANAGED: &str = "the other instances were not started by an operator";

impl Controller {
    pub(super) async fn change(&mut self, mut decision: Decision, snapshot: &Snapshot) -> Result<(), String> {
        let is_holder = self.context.lease.is_held();
        if let Some(current) = self.record.in_progress() {
            self.status.desired = Some(current.to);
            self.status.reason =
                format!("changing from {} to {}: {}", current.from, current.to, current.reason);
            let Some(result) = self.result_of(current, snapshot).filter(|_| is_holder) else { return Ok(()) };
            self.record.finish(result);
            return self.save().await;
        }
        if decision.to == decision.from {
            return Ok(());
        }
        let pause = self.config.interval * FAILURE_PAUSE_INTERVALS;
        let now = self.context.host.clock.wall();
        let failed = self.record.decisions.first().filter(|last| last.outcome == Outcome::Failed);
        if let Some(last) = failed.filter(|last| is_within(pause, Wall(last.at), now)) {
            self.status.reason += &format!("; the last change failed: {}", last.error);
        } else if let Err(obstacle) = self.prepare(&mut decision, snapshot) {
            self.status.reason += &format!("; {obstacle}");
        } else if is_holder {
            return self.begin(decision, snapshot).await;
        } else {
            let holder = self.context.lease.holder();
            self.status.reason +=
                &format!("; {} holds the lease", holder.as_deref().unwrap_or("no operator"));
        }
        Ok(())
    }

    async fn save(&mut self) -> Result<(), String> {
        self.record.save(&self.context, &self.status.name, true).await
    }

    /// Limits a scale-in to what the driver may remove. Fails if that leaves no change.
    fn prepare(&mut self, decision: &mut Decision, snapshot: &Snapshot) -> Result<(), &'static str> {
        let excess = decision.from.saturating_sub(decision.to);
        let (removable, obstacle) = match &self.driver {
            Driver::Local(local) => {
                local.prune(&mut self.record, &snapshot.members);
                (local.retire(&mut self.record, excess), UNMANAGED)
            }
            Driver::App(_) => (snapshot.replicas, UNMANAGED),
            Driver::Kubernetes(kubernetes) => {
                let cluster = self.context.cluster.borrow().clone();
                let mut voters = cluster.members.iter().filter(|member| member.voter);
                if voters.any(|voter| kubernetes.has_pod(&voter.name) || kubernetes.has_pod(&voter.address)) {
                    return Err("the workload runs voters of the registry, and is never scaled");
                }
                (snapshot.replicas.saturating_sub(1), "the workload keeps its last replica")
            }
            Driver::Observe | Driver::Webhook(_) => {
                let kept = voter_hosts(snapshot).len() as u32;
                (decision.from.saturating_sub(kept), "the other instances run beside voters of the registry")
            }
        };
        if excess > 0 {
            decision.to = decision.from - excess.min(removable);
        }
        if decision.to == decision.from { Err(obstacle) } else { Ok(()) }
    }

    async fn begin(&mut self, decision: Decision, snapshot: &Snapshot) -> Result<(), String> {
        let Decision { group, from, to, reason, .. } = &decision;
        self.record.goal = goal(snapshot.members_with(Health::is_serving), *from, *to);
        self.record.is_accepted = false;
        self.record.add(Decision { outcome: Outcome::InProgress, ..decision.clone() });
        self.save().await?;
        tracing::info!(group, from, to, reason, "scaling");
        match self.call_driver(&decision, snapshot).await {
            Ok(()) => self.record.is_accepted = true,
            Err(error) => self.record.finish(Err(error)),
        }
        // Not fenced: it states what has happened, and fails if a new holder has written meanwhile.
        self.record.save(&self.context, group, false).await
    }

    async fn call_driver(&mut self, decision: &Decision, snapshot: &Snapshot) -> Result<(), String> {
        let Decision { from, to, .. } = *decision;
        self.started.clear();
        match &self.driver {
            Driver::Observe => Ok(()),
            // The record has retired them already.
            Driver::Local(local) if to < from => local.drain_retired(&self.record).await,
            _ if !self.context.lease.is_held() => Err("the lease was lost".to_owned()),
            Driver::Local(local) => {
                self.started = local.start(to - from).await?;
                self.record.processes.extend(self.started.iter().cloned());
                Ok(())
            }
            Driver::App(app) => {
                app.resize(snapshot.replicas + to - from).await.map_err(|error| error.to_string())
            }
            Driver::Kubernetes(driver) => {
                driver.scale(snapshot.replicas, snapshot.replicas + to - from).await
            }
            Driver::Webhook(webhook) => webhook.scale(decision, &voter_hosts(snapshot)).await,
        }
    }

    /// `None` while the change goes on.
    fn result_of(&self, decision: &Decision, snapshot: &Snapshot) -> Option<Result<(), String>> {
        let (serving, goal) = (snapshot.members_with(Health::is_serving), self.record.goal);
        let is_done = match &self.driver {
            _ if !self.record.is_accepted => {
                return Some(Err("the operator was interrupted; the change may have been made".to_owned()));
            }
            Driver::Local(local) if decision.to < decision.from => {
                !local.is_draining(&self.record, &snapshot.members)
            }
            Driver::Local(local) => match local.check_running(&self.started) {
                Ok(()) => serving >= goal,
                failed => return Some(failed),
            },
            // The hosts keep trying by themselves, and new bounds must not wait for that.
            Driver::App(_) if !self.is_in_bounds(decision.to) => true,
            Driver::App(_) if decision.to < decision.from => serving <= decision.to,
            // A worker's pods have no address at which they could be seen.
            Driver::Kubernetes(driver) if snapshot.members.is_empty() && !driver.has_service() => true,
            _ if decision.to < decision.from => serving <= goal,
            _ => serving >= goal,
        };
        let limit = self.config.timeout + self.core.policy().drain;
        let timed_out =
            || Err(format!("{serving} instances serve after {}, not {goal}", duration::format(limit)));
        let is_overdue = !is_within(limit, Wall(decision.at), self.context.host.clock.wall());
        if is_done { Some(Ok(())) } else { is_overdue.then(timed_out) }
    }
}

/// In either direction: after the clock is set back, a wait must not last until it has caught up.
fn is_within(limit: Duration, at: Wall, now: Wall) -> bool {
    Duration::from_millis(now.0.abs_diff(at.0)) < limit
}

/// How many instances serve once a change is complete.
///
/// A scale-out waits neither for instances that are down nor for the extra ones of a rolling update. A scale-in removes
/// pending pods first, so it need not lower the number that serve.
fn goal(serving: u32, from: u32, to: u32) -> u32 {
    let shifted = (serving + to).saturating_sub(from);
    if to > from { shifted.min(to) } else { shifted.max(to) }
}

/// The hosts of the group that must stay.
fn voter_hosts(snapshot: &Snapshot) -> Vec<String> {
    let hosts =
        snapshot.members.iter().filter(|member| member.is_beside_voter).map(|member| member.host.clone());
    std::collections::BTreeSet::from_iter(hosts).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_when_the_clock_is_set_back_by_more_than_its_limit() {
        let at = Wall(10_000_000);
        for (seconds, expected) in [(59, true), (60, false), (-1, true), (-3_600, false)] {
            let now = Wall(at.0 + seconds * 1_000);
            assert_eq!(is_within(Duration::from_secs(60), at, now), expected, "{seconds} s");
        }
    }

    #[test]
    fn goal_allows_for_missing_and_extra_instances() {
        for (serving, from, to, expected) in [(2, 3, 5, 4), (4, 3, 5, 5), (4, 10, 5, 5), (6, 5, 3, 4)] {
            assert_eq!(goal(serving, from, to), expected, "{serving} serve, from {from} to {to}");
        }
    }
}
