//! Versions and settings that differ between hosts, or between a process and its file.

use std::collections::{BTreeMap, BTreeSet};

use super::Findings;
use crate::collect::registers;
use crate::health::facts::{Process, TOO_OLD};
use crate::health::{Level, Observation, checks};

/// Differing keys that are reported. The others appear once these are corrected.
const KEYS_MAX: usize = 50;

/// The hosts that have each value.
type Groups<'a, T> = BTreeMap<T, BTreeSet<&'a str>>;

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    check_versions(seen, found);

    let keys: BTreeSet<&String> = seen.processes().flat_map(|(_, process)| process.settings.keys()).collect();
    let differences = keys.into_iter().filter_map(|key| Some((key, describe_difference(seen, key)?)));
    for (key, message) in differences.take(KEYS_MAX) {
        found.add(checks::SETTINGS_DIFFER, Level::Warning, key, message);
    }

    for (balancer, _) in seen.instance_signals().filter(|(_, signals)| signals.is_balancer_config_rejected) {
        let host = &balancer.host;
        let message =
            format!("the balancer on {host} has rejected a change; see `seawall balancer config status`");
        found.add(checks::SETTINGS_NOT_APPLIED, Level::Warning, host, message);
    }
    for (host, process) in seen.processes() {
        let message = if process.is_file_rejected {
            format!("{host} has rejected its configuration file, and would not start with it")
        } else if !process.pending_restart.is_empty() {
            format!("{host} needs a restart to apply {}", process.pending_restart.join(", "))
        } else {
            continue;
        };
        found.add(checks::SETTINGS_NOT_APPLIED, Level::Warning, host, message);
    }
}

fn check_versions(seen: &Observation, found: &mut Findings) {
    let mut groups = Groups::new();
    for instance in seen.cluster.instances.iter().filter(|instance| instance.shows_details()) {
        groups
            .entry(instance.version.as_deref().unwrap_or_default())
            .or_default()
            .insert(instance.host.as_str());
    }
    if let Some(versions) = describe_groups(&groups) {
        found.add(checks::VERSIONS_DIFFER, Level::Warning, "version", format!("versions differ: {versions}"));
    } else if let Some(builds) = describe_builds(seen) {
        found.add(checks::VERSIONS_DIFFER, Level::Warning, "build", format!("builds differ: {builds}"));
    }
}

/// Each architecture needs a binary of its own, so builds are compared only within one.
fn describe_builds(seen: &Observation) -> Option<String> {
    let mut older = Groups::new();
    for (host, _) in seen.facts.iter().filter(|(_, facts)| facts.error.as_deref() == Some(TOO_OLD)) {
        older.entry("an older one").or_default().insert(host.as_str());
    }

    let mut by_architecture = BTreeMap::new();
    for (host, process) in seen.processes().filter(|(_, process)| !process.build.is_empty()) {
        let groups = by_architecture.entry(&process.architecture).or_insert_with(|| older.clone());
        groups.entry(process.build.as_str()).or_default().insert(host);
    }
    by_architecture.values().find_map(describe_groups)
}

/// `None` if all hosts agree.
fn describe_groups(groups: &Groups<'_, &str>) -> Option<String> {
    let parts = Vec::from_iter(groups.iter().map(|(value, hosts)| format!("{value} on {}", list(hosts))));
    (parts.len() > 1).then(|| parts.join("; "))
}

fn describe_difference(seen: &Observation, key: &str) -> Option<String> {
    let mut groups = Groups::new();
    for (host, process) in seen.processes().filter(|(_, process)| uses(process, key)) {
        groups.entry(process.settings.get(key)).or_default().insert(host);
    }
    let hosts: BTreeSet<_> = groups.values().flatten().collect();
    if groups.len() < 2 || hosts.len() < 2 {
        return None;
    }

    let mut parts = Vec::new();
    for (digest, hosts) in &groups {
        let value = match digest {
            None => "the default",
            Some(_) if parts.is_empty() => "one value",
            Some(_) => "another value",
        };
        parts.push(format!("{value} on {}", list(hosts)));
    }
    Some(format!("{key} differs: {}", parts.join("; ")))
}

fn uses(process: &Process, key: &str) -> bool {
    // Only name servers have GeoDNS and its pools. A pool that a route lacks shows as a difference in the routes.
    if key.starts_with("balancer.pool.") || key.starts_with("balancer.geodns") {
        return process.systems.contains_key("balancer") && process.settings.contains_key(key);
    }
    match key.split('.').next().unwrap_or_default() {
        "store" => process.systems.keys().any(|system| registers(system)),
        "backup" => process.settings.contains_key("backup.url"),
        "exposure" | "tls" | "discovery" => true,
        system => process.systems.contains_key(system),
    }
}

fn list(hosts: &BTreeSet<&str>) -> String {
    Vec::from_iter(hosts.iter().copied()).join(", ")
}
