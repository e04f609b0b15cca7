//! Keeps the plan in step with the hosts' reports.
//!
//! The live host with the lowest id does this, not the holder of the lease: after the loss of a host that also led the
//! registry, the lease alone can take most of the 30 s in which its share must run again. If two hosts both try, the
//! compare-and-set lets one succeed.

use std::time::Duration;

use seawall_policy::Mono;

use super::App;
use super::canary::Canary;
use super::liveness::Liveness;
use super::plan::{Plan, healthy, instances};
use super::rollout::Rollout;
use super::store::Stored;
use super::view::Deploy;
use crate::collect::catalog::items;
use crate::records::{Condition, RecordError};
use crate::scaling::members;

/// What a step may take besides a start and a drain: a canary's watch, and the loss of a host.
const STEP_MARGIN: Duration = Duration::from_secs(60);
/// In this time every live host writes its report again.
const REPORTS_WAIT: Duration = Duration::from_secs(4);

pub(super) struct Coordinator {
    host: String,
    liveness: Liveness,
    rollout: Rollout,
    canary: Canary,
    resumes_at: Mono,
}

impl Coordinator {
    pub(super) fn new(app: &App, host: &str) -> Coordinator {
        Coordinator {
            host: host.to_owned(),
            liveness: Liveness::default(),
            rollout: Rollout::new(step_timeout(app)),
            canary: Canary::default(),
            resumes_at: Mono::default(),
        }
    }

    pub(super) fn pause(&mut self) {
        self.rollout.pause();
    }

    /// With some reports missing, it would move the shares of live hosts.
    pub(super) fn wait_for_reports(&mut self, now: Mono) {
        self.resumes_at = now + REPORTS_WAIT;
    }

    /// Returns whether it has changed the plan in the registry.
    pub(super) async fn run(
        &mut self,
        app: &App,
        plan: &Plan,
        stored: &mut Stored,
    ) -> Result<bool, RecordError> {
        self.remove_lost_hosts(app, stored).await?;
        if stored.reports.keys().next() != Some(&self.host) || app.now() < self.resumes_at {
            self.canary = Canary::default();
            self.pause();
            return Ok(false);
        }

        let judgement = self.canary.judge(app, plan, &stored.reports).await;
        let mut next = plan.clone();
        self.rollout.step_timeout = step_timeout(app);
        self.rollout.advance(
            app.now(),
            app.context().host.clock.wall(),
            &mut next,
            &stored.reports,
            judgement,
        );
        if next == *plan {
            return Ok(false);
        }

        let has_ended = plan.in_progress().is_some() && next.in_progress().is_none();
        if has_ended && healthy(&stored.reports, next.release).count() >= next.count as usize {
            deregister_unreported(app).await?;
        }

        app.store.put_plan(&next, Condition::version(stored.plan_version)).await?;
        if let Some(deploy) = next.deploys.first().filter(|_| next.deploys != plan.deploys) {
            log(&app.name, deploy);
        }
        Ok(true)
    }

    /// Every host does this, since the lost one may be the coordinator.
    async fn remove_lost_hosts(&mut self, app: &App, stored: &mut Stored) -> Result<(), RecordError> {
        if app.context().host.plants.has("no-takeover") {
            return Ok(());
        }

        let mut others = stored.versions.clone();
        others.remove(&self.host);

        for host in self.liveness.observe(app.now(), &others) {
            app.store.delete_report(&host, others[&host]).await?;
            let report = stored.reports.remove(&host).unwrap_or_default();
            for instance in report.instances {
                if let Some(addr) = instance.address {
                    app.supervisor.deregister_if_unreachable(instance.id, addr);
                }
            }

            tracing::warn!(
                app = app.name,
                host = report.address,
                "a host has stopped reporting; the others take its share"
            );
        }
        Ok(())
    }
}

/// A drain waits for the requests, and then for the exit.
fn step_timeout(app: &App) -> Duration {
    app.start_timeout() + app.group.bounded_policy().drain * 2 + STEP_MARGIN
}

/// The instances of a host whose Seawall is stopped would go on serving the release that a deploy has removed.
async fn deregister_unreported(app: &App) -> Result<(), RecordError> {
    // In this order, because a host reports an instance before it registers it.
    let entries = app.registrations().await?;
    let reports = app.store.read().await?.reports;

    let ids: Vec<&str> = items(&entries).filter_map(members::managed_id).collect();
    for id in ids {
        let is_reported = instances(&reports).any(|instance| instance.id == id);
        if !is_reported && !app.supervisor.deregister_id(id).await {
            return Err(RecordError::Registry(format!("cannot deregister the instance {id} of a lost host")));
        }
    }
    Ok(())
}

fn log(app: &str, Deploy { to, state, progress, error, .. }: &Deploy) {
    if error.is_empty() {
        tracing::info!(app, release = to, state = state.name(), progress, "deploy advanced");
    } else {
        tracing::warn!(app, release = to, state = state.name(), progress, error, "deploy failed");
    }
}
