//! Sums up the plan and the reports for the API and `/metrics`.

use seawall_net::telemetry::{Family, Gauge, Scope};

use super::store::Stored;
use super::view::{AppInstance, AppStatus, InstanceState};
use crate::scaling::config::Group;

type ByApp = Family<[(&'static str, String); 1], Gauge>;

#[derive(Clone)]
pub(super) struct Gauges {
    desired: ByApp,
    healthy: ByApp,
    crashes: ByApp,
}

impl Gauges {
    pub(super) fn new(metrics: &Scope) -> Gauges {
        let gauges = Gauges {
            desired: metrics
                .gauges("app_desired_instances", "Instances that an application should have on all hosts"),
            healthy: metrics
                .gauges("app_healthy_instances", "Healthy instances of an application on all hosts"),
            crashes: metrics.gauges(
                "app_recent_crashes",
                "Crashes of an application on all hosts in the last 10 minutes",
            ),
        };
        // A reload may have removed an application.
        gauges.desired.clear();
        gauges.healthy.clear();
        gauges.crashes.clear();
        gauges
    }

    pub(super) fn set(&self, status: &AppStatus) {
        let labels = [("app", status.name.clone())];
        self.desired.get_or_create(&labels).set(status.desired.into());
        self.healthy.get_or_create(&labels).set(status.healthy.into());
        self.crashes.get_or_create(&labels).set(status.recent_crashes.into());
    }
}

pub(super) fn of(name: &str, group: &Group, stored: &Stored) -> AppStatus {
    let mut instances = Vec::new();
    for report in stored.reports.values() {
        let located =
            |instance: &AppInstance| AppInstance { host: report.address.clone(), ..instance.clone() };
        instances.extend(report.instances.iter().map(located));
    }
    instances.sort_by(|one, other| one.host.cmp(&other.host));

    let plan = stored.plan.clone().unwrap_or_default();
    AppStatus {
        name: name.to_owned(),
        service: group.service(name).to_owned(),
        worker: group.worker,
        release: plan.release,
        dirs: stored.reports.values().filter_map(|report| report.dir.clone()).collect(),
        previous: plan.previous,
        desired: if stored.plan.is_some() { plan.count } else { group.bounded_policy().min },
        healthy: instances.iter().filter(|instance| instance.state == InstanceState::Healthy).count() as u32,
        failed_starts: stored.reports.values().map(|report| report.failed_starts).max().unwrap_or(0),
        recent_crashes: stored
            .reports
            .values()
            .map(|report| report.recent_crashes)
            .fold(0, u32::saturating_add),
        instances,
        deploys: plan.deploys,
        error: error(stored),
    }
}

fn error(stored: &Stored) -> String {
    let hosts = stored.reports.len();
    for report in stored.reports.values() {
        if let Some(error) = &report.error {
            return if hosts > 1 { format!("{}: {error}", report.address) } else { error.clone() };
        }
    }

    let is_idle = stored.plan.as_ref().is_some_and(|plan| plan.in_progress().is_none());
    let changed = stored.reports.values().filter(|report| report.is_changed).count();
    if is_idle && (1..hosts).contains(&changed) {
        return format!(
            "the definition has changed on {changed} of {hosts} hosts; change and reload the others, or deploy"
        );
    }
    String::new()
}
