//! Whether each instance serves and gets traffic, and whether the registry has its quorum.

use seawall_net::access::SYSTEMS;

use super::Findings;
use crate::collect::{Health, Instance, registers};
use crate::health::{Level, Observation, checks};

/// The degradation effect with which chat stays ready, but sends its sessions no events.
const NO_DELIVERY: &str = "real-time=off";

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    for host in seen.hosts() {
        check_host(seen, host, found);
    }
    for (instance, _) in seen.instance_signals().filter(|(_, signals)| signals.is_file_store_blocked) {
        let Instance { system, host, .. } = instance;
        let message = format!("{system} on {host}: the file store is lost, or another copy holds it");
        found.add(checks::FILE_STORE_BLOCKED, Level::Failing, host, message);
    }
    for (instance, _) in seen.instance_signals().filter(|(_, signals)| signals.is_file_store_unreachable) {
        let Instance { system, host, .. } = instance;
        let message =
            format!("{system} on {host}: cannot reach the file store, so uploads and downloads fail");
        found.add(checks::FILE_STORE_UNREACHABLE, Level::Failing, host, message);
    }
    if seen.is_cluster() {
        check_registry(seen, found);
        for system in SYSTEMS {
            check_routing(seen, system, found);
        }
    }
    for system in SYSTEMS {
        check_pools(seen, system, found);
    }
}

/// A host that is down counts once.
fn check_host(seen: &Observation, host: &str, found: &mut Findings) {
    let instances = Vec::from_iter(seen.cluster.instances.iter().filter(|instance| instance.host == host));
    if instances.len() > 1 && instances.iter().all(|instance| instance.health == Health::Down) {
        let level = instances.iter().map(|lost| level_of_loss(seen, lost)).fold(Level::Warning, Level::max);
        let message = format!("host {host} is down: none of its {} instances responds", instances.len());
        return found.add(checks::INSTANCE_DOWN, level, host, message);
    }

    for instance in instances {
        let Instance { system, address, state, health, .. } = instance;
        let (check, level) = match health {
            _ if instance.has_failed() => (checks::INSTANCE_DOWN, level_of_loss(seen, instance)),
            _ if !instance.shows_details() => (checks::INSTANCE_UNKNOWN, Level::Unknown),
            Health::Degraded if state.contains(NO_DELIVERY) => (checks::INSTANCE_DEGRADED, Level::Failing),
            Health::Degraded => (checks::INSTANCE_DEGRADED, Level::Warning),
            _ => continue,
        };
        let message = match health {
            Health::Unknown => format!("{system} at {address} has not been probed yet"),
            Health::Down => format!("{system} at {address} is down: {state}"),
            _ => format!("{system} at {address}: {state}"),
        };
        found.add(check, level, address, message);
    }
}

fn level_of_loss(seen: &Observation, lost: &Instance) -> Level {
    match seen.serving_hosts(lost.system).len() {
        // No user's request needs it.
        _ if lost.system == crate::NAME => Level::Warning,
        0 => Level::Failing,
        1 => Level::NoRedundancy,
        _ => Level::Warning,
    }
}

fn check_registry(seen: &Observation, found: &mut Findings) {
    let cluster = &seen.cluster;
    if let Some(error) = &cluster.error {
        let message = format!("cannot read the registry, so instances may be missing: {error}");
        return found.add(checks::REGISTRY_UNREADABLE, Level::Unknown, "registry", message);
    }
    if cluster.instances_of("registry").next().is_none() {
        return;
    }

    if !cluster.members.iter().any(|member| member.leader) {
        found.add(
            checks::REGISTRY_NO_LEADER,
            Level::Failing,
            "registry",
            "the registry has no leader".into(),
        );
    } else if let Some(quorum) = seen.quorum().filter(|quorum| quorum.margin <= 0) {
        let level = if quorum.margin == 0 { Level::NoRedundancy } else { Level::Failing };
        found.add(checks::REGISTRY_QUORUM, level, "registry", format!("in the registry, {quorum}"));
    }
    for member in cluster.members.iter().filter(|member| !member.alive) {
        let message = format!("the registry member {} has failed", member.name);
        found.add(checks::REGISTRY_MEMBER_FAILED, Level::Warning, &member.name, message);
    }
}

fn check_routing(seen: &Observation, system: &str, found: &mut Findings) {
    let cluster = &seen.cluster;
    let active = Vec::from_iter(cluster.instances_of(system).filter(|instance| instance.is_active()));
    if active.is_empty() {
        if cluster.instances_of(system).any(Instance::is_standby) {
            let message = format!("{system} has standbys but no active instance");
            found.add(checks::NO_ACTIVE_INSTANCE, Level::Failing, system, message);
        }
        return;
    }

    if cluster.error.is_none() && registers(system) {
        let is_any_passing = cluster.instances_of(system).any(|instance| instance.is_passing == Some(true));
        let level = if is_any_passing { Level::Warning } else { Level::Failing };
        for Instance { host, .. } in active.into_iter().filter(|instance| instance.is_passing != Some(true)) {
            let message =
                format!("{system} on {host} is not passing in the registry, so balancers do not use it");
            found.add(checks::INSTANCE_NOT_ROUTED, level, host, message);
        }
    }
}

/// A balancer with an empty pool is still ready, which would end a wait before it can serve.
fn check_pools(seen: &Observation, system: &str, found: &mut Findings) {
    let cluster = &seen.cluster;
    if !cluster.instances_of(system).any(Instance::is_active) {
        return;
    }

    let empty = format!("pool {system} has no backends");
    for Instance { host, .. } in
        cluster.instances_of("balancer").filter(|balancer| balancer.state.contains(&empty))
    {
        let message = format!("the balancer on {host} has not discovered {system}");
        found.add(checks::INSTANCE_NOT_ROUTED, Level::Failing, host, message);
    }
}
