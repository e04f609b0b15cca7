//! Divides an application's instances among its hosts, and decides when one that is no longer wanted may go.

use std::collections::BTreeMap;

use super::plan::{Plan, Reports, Share};
use super::view::{DeployState, InstanceState};

/// After this many failed starts in a row, the cause may be the host: a full disk, or a missing library.
const FAILED_STARTS_MIN: u32 = 2;

/// Deals the instances out in turn to the hosts that can run their release.
///
/// Each keeps its position when its release changes, so a rollout replaces it on the same host.
pub(super) fn divide(plan: &Plan, reports: &Reports) -> BTreeMap<String, Share> {
    let mut positions: Vec<(usize, u32)> = (0..plan.count as usize).map(|at| (at, plan.release)).collect();
    match plan.in_progress() {
        Some(deploy) if deploy.state == DeployState::Canary => positions.push((0, deploy.to)),
        Some(deploy) if deploy.state == DeployState::Replacing => {
            for (_, release) in positions.iter_mut().take(plan.replaced as usize) {
                *release = deploy.to;
            }
        }
        _ => {}
    }

    let mut shares: BTreeMap<String, Share> = BTreeMap::new();
    for (position, release) in positions {
        let able = reports.iter().filter(|(_, report)| report.has(release));
        if let Some((host, _)) = able.cycle().nth(position) {
            *shares.entry(host.clone()).or_default().entry(release).or_default() += 1;
        }
    }
    cover_failing_hosts(&mut shares, plan.release, reports);
    shares
}

/// Gives the instances that a host fails to start to the others too. It keeps its share, and so keeps trying.
fn cover_failing_hosts(shares: &mut BTreeMap<String, Share>, release: u32, reports: &Reports) {
    let mut missing = 0;
    let mut working = Vec::new();
    for (host, report) in reports.iter().filter(|(_, report)| report.has(release)) {
        if report.failed_starts < FAILED_STARTS_MIN {
            working.push(host);
        } else if let Some(&wanted) = shares.get(host).and_then(|share| share.get(&release)) {
            missing += (wanted as usize).saturating_sub(report.healthy(release).count());
        }
    }

    // The last hosts have the smallest shares.
    for host in working.into_iter().rev().cycle().take(missing) {
        *shares.entry(host.clone()).or_default().entry(release).or_default() += 1;
    }
}

/// How many healthy instances beyond its share `host` must keep, by release, because their replacements do not serve yet.
///
/// Every host computes the same order, so together they keep as many as are missing. Until all have acted on the
/// same shares, a report may list an instance that is draining by now, and all are kept.
pub(super) fn spares(plan: &Plan, reports: &Reports, host: &str, is_current: bool) -> Share {
    let mut serving: BTreeMap<(&str, u32), u32> = BTreeMap::new();
    for (id, report) in reports {
        for instance in report.instances.iter().filter(|instance| instance.state == InstanceState::Healthy) {
            *serving.entry((id.as_str(), instance.release)).or_default() += 1;
        }
    }

    let as_planned: u32 =
        serving.iter().map(|(&(id, release), &count)| count.min(plan.wanted(id, release))).sum();
    let needed = plan.count + u32::from(plan.canary().is_some());
    let is_agreed = is_current && reports.values().all(|report| report.revision == plan.revision);
    let mut missing = if is_agreed { needed.saturating_sub(as_planned) } else { u32::MAX };
    let has_choice = serving.keys().any(|&(_, release)| plan.may_serve(release));

    let mut spares = Share::new();
    for ((id, release), count) in serving {
        if has_choice && !plan.may_serve(release) {
            continue;
        }
        let kept = count.saturating_sub(plan.wanted(id, release)).min(missing);
        missing -= kept;
        if id == host {
            spares.insert(release, kept);
        }
    }
    spares
}
