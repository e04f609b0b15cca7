//! Advances a plan: the steps of a deploy, and the hosts' shares. It reads no clock and does no I/O.
//!
//! Each step follows from the plan and the reports, so any host can continue after a crash. Only timeouts start again.

use std::time::Duration;

use seawall_policy::{Mono, Wall, duration};

use super::plan::{Failure, Plan, Report, Reports, healthy, instances};
use super::shares;
use super::view::{AppInstance, Deploy, DeployKind, DeployState, InstanceState};

/// A step replaces a quarter of the instances, like Kubernetes' default surge.
const STEPS: u32 = 4;
const IN_PLACE: &str = "; both releases use the same files, so an instance that restarts runs the new version: \
                        restore the old files";

/// What the traffic says about the new release.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Judgement {
    Pending,
    /// With the evidence, such as "by health alone".
    Passed(&'static str),
    Failed(Failure),
}

#[derive(Clone, Copy, PartialEq)]
struct Step {
    deploy: u32,
    state: DeployState,
    replaced: u32,
}

pub(super) struct Rollout {
    pub(super) step_timeout: Duration,
    step: Option<Step>,
    step_since: Mono,
}

impl Rollout {
    pub(super) fn new(step_timeout: Duration) -> Rollout {
        Rollout { step_timeout, step: None, step_since: Mono::default() }
    }

    /// Call it while this host cannot advance the plan. That time does not count against a step.
    pub(super) fn pause(&mut self) {
        self.step = None;
    }

    pub(super) fn advance(
        &mut self,
        now: Mono,
        at: Wall,
        plan: &mut Plan,
        reports: &Reports,
        judgement: Judgement,
    ) {
        if let Some(deploy) = plan.in_progress().cloned() {
            let step = Step { deploy: deploy.id, state: deploy.state, replaced: plan.replaced };
            if self.step.replace(step) != Some(step) {
                self.step_since = now;
            }
            let is_overdue = now.since(self.step_since) > self.step_timeout;
            self.step_deploy(plan, &deploy, reports, judgement, is_overdue);
        } else if is_changed_everywhere(plan, reports) {
            // It is refused only while another deploy is in progress.
            let _ = plan.deploy(DeployKind::Reload, at);
        }

        let shares = shares::divide(plan, reports);
        if shares != plan.shares {
            plan.shares = shares;
            plan.revision += 1;
        }
    }

    fn step_deploy(
        &self,
        plan: &mut Plan,
        deploy: &Deploy,
        reports: &Reports,
        judgement: Judgement,
        is_overdue: bool,
    ) {
        if deploy.state == DeployState::Reverting {
            return finish_revert(plan, deploy, reports, is_overdue);
        }
        for report in reports.values().filter(|report| report.deploy == deploy.id) {
            if let Some(failure) = report.failure.clone() {
                return fail(plan, deploy, reports, &report.address, failure);
            }
        }

        if !plan.is_preparing() && !reports.values().any(|report| report.has(deploy.to)) {
            return plan.revert("", Failure::new("no live host has the release any more"));
        }

        let serving = healthy(reports, deploy.to).count() as u32;
        let is_replaced = plan.replaced >= plan.count && serving >= plan.count;
        match (deploy.state, judgement) {
            (_, Judgement::Failed(failure)) => fail(plan, deploy, reports, "", failure),
            (DeployState::Replacing, _) if is_replaced => finish(plan, deploy, reports, is_overdue),
            _ if is_overdue => {
                let cause =
                    format!("no progress for {}: {}", duration::format(self.step_timeout), deploy.progress);
                fail(plan, deploy, reports, "", Failure::new(&cause));
            }
            (DeployState::Preparing, _) => begin(plan, deploy, reports),
            (DeployState::Canary, Judgement::Passed(evidence)) if serving > 0 => {
                if let Some(newest) = plan.deploys.first_mut() {
                    evidence.clone_into(&mut newest.evidence);
                }

                let progress = replace_more(plan, serving);
                plan.set_state(
                    DeployState::Replacing,
                    format!("the canary has passed {evidence}; {progress}"),
                );
            }
            (DeployState::Canary, _) if serving > 0 => {
                plan.set_state(DeployState::Canary, "the canary is healthy; watching it".to_owned());
            }
            (DeployState::Replacing, _) if serving >= plan.replaced => {
                let progress = replace_more(plan, serving);
                plan.set_state(DeployState::Replacing, progress);
            }
            _ => {}
        }
    }
}

fn is_changed_everywhere(plan: &Plan, reports: &Reports) -> bool {
    let hosts: Vec<_> = reports.values().filter(|report| report.has(plan.release)).collect();
    !hosts.is_empty() && hosts.iter().all(|report| report.is_changed && report.deploy == plan.last_id())
}

fn is_active(instance: &AppInstance) -> bool {
    instance.state != InstanceState::Draining
}

fn begin(plan: &mut Plan, deploy: &Deploy, reports: &Reports) {
    let is_rollback = deploy.kind == DeployKind::Rollback;
    if !is_rollback && !reports.values().all(|report| report.has(deploy.to)) {
        return;
    }

    // A rollback's release has served before, and an application without instances has nothing to protect.
    if is_rollback {
        let progress = replace_more(plan, 0);
        plan.set_state(DeployState::Replacing, progress);
    } else if instances(reports).any(is_active) {
        plan.set_state(DeployState::Canary, format!("starting a canary of release {}", deploy.to));
    } else {
        plan.replaced = plan.count;
        plan.set_state(DeployState::Replacing, format!("nothing is running; starting release {}", deploy.to));
    }
}

/// Returns the progress to show.
fn replace_more(plan: &mut Plan, serving: u32) -> String {
    plan.replaced = (serving + plan.count.div_ceil(STEPS)).min(plan.count);
    format!("{} of {} instances are replaced", serving.min(plan.count), plan.count)
}

/// Waits for the old processes to exit, so that their files can be deleted once the deploy is done.
fn finish(plan: &mut Plan, deploy: &Deploy, reports: &Reports, is_overdue: bool) {
    if !is_overdue && instances(reports).any(|instance| instance.release != deploy.to) {
        return plan.set_state(DeployState::Replacing, "draining the old instances".to_owned());
    }

    let mut progress = "all instances are replaced".to_owned();
    if !deploy.evidence.is_empty() {
        progress += &format!("; the canary passed {}", deploy.evidence);
    }

    let is_unchanged = |report: &Report| report.are_identical(deploy.from, deploy.to);
    let has_changed = reports.values().any(|report| report.has(deploy.from) && !is_unchanged(report));
    if has_changed && let Some(report) = reports.values().find(|report| is_unchanged(report)) {
        progress += &format!("; on {} it is the same as before: are its files up to date?", report.address);
    }

    // Deploying the same version twice must not lose the one to roll back to.
    if has_changed || plan.previous.is_none() || deploy.kind == DeployKind::Rollback {
        plan.previous = Some(deploy.from);
    }
    plan.release = deploy.to;
    plan.set_state(DeployState::Done, progress);
}

fn fail(plan: &mut Plan, deploy: &Deploy, reports: &Reports, address: &str, mut failure: Failure) {
    if reports.values().any(|report| report.are_identical(deploy.from, deploy.to)) {
        failure.cause += IN_PLACE;
    }
    plan.revert(address, failure);
}

fn finish_revert(plan: &mut Plan, deploy: &Deploy, reports: &Reports, is_overdue: bool) {
    let has_acted = |report: &Report| report.revision == plan.revision;
    let is_planned = plan.shares.values().any(|share| share.contains_key(&deploy.to));
    let is_running = instances(reports).any(|instance| instance.release == deploy.to && is_active(instance));

    if is_overdue || !is_planned && !is_running && reports.values().all(has_acted) {
        let serving = healthy(reports, deploy.from).count();
        let progress =
            format!("release {} stays, with {serving} of {} instances healthy", deploy.from, plan.count);
        plan.set_state(DeployState::Reverted, progress);
    }
}
