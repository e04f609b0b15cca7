//! Finds the live cluster's single points of failure.
//!
//! The unit of failure is a host: two instances on one host are not redundant. Zones are not known.

use std::collections::BTreeMap;

use seawall_net::systems;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::published::SERVICES;
use super::units::percent;
use crate::collect::Cluster;
use crate::inventory::query;
use crate::tsdb::Tsdb;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub component: String,
    pub status: Status,
    /// The redundancy that it should have, such as `N+1`.
    pub required: String,
    /// What it has, and what to do if that is too little.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Redundant,
    /// It survives the loss of a host, but has less than is required.
    BelowTarget,
    /// Losing one host stops or overloads it.
    SinglePoint,
    Unknown,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Redundant => "redundant",
            Status::BelowTarget => "below target",
            Status::SinglePoint => "single point of failure",
            Status::Unknown => "unknown",
        }
    }
}

fn finding(component: &str, required: &str, (status, detail): (Status, String)) -> Finding {
    Finding { component: component.to_owned(), status, required: required.to_owned(), detail }
}

/// One finding for each component that the cluster has, and for those that the operator cannot see.
pub fn redundancy(cluster: &Cluster, tsdb: &Tsdb, now: Wall) -> Vec<Finding> {
    let has = |text: &str| !query(tsdb, text, now).is_empty();
    let unknown = |detail: &str| (Status::Unknown, detail.to_owned());
    let mut findings = Vec::new();
    if let Some(error) = &cluster.error {
        findings.push(finding(
            "cluster",
            "a complete view",
            unknown(&format!("instances may be missing: {error}")),
        ));
    }
    findings.push(finding("registry", "3 or 5 voters", registry(cluster)));
    for system in SERVICES.iter().map(|published| published.system) {
        if cluster.instances_of(system).next().is_none() {
            continue;
        }
        // A layer-4 balancer carries every connection, so it must survive a failure during maintenance.
        let spare =
            if system == "balancer" && has("seawall_balancer_l4_connections_total > 0") { 2 } else { 1 };
        let cpu =
            format!(r#"sum(rate(process_cpu_seconds_total{{system="{system}"}}[5m]) / process_cpu_cores)"#);
        let load = query(tsdb, &cpu, now).first().map(|sample| sample.value);
        findings.push(finding(
            system,
            &format!("N+{spare}"),
            service(&serving(cluster, system), spare, load),
        ));
    }
    if cluster.instances_of("balancer").next().is_some() {
        let checkers = two_hosts(cluster, "balancer", "each balancer checks the backends itself");
        findings.push(finding("health checkers", "2 hosts", checkers));
    }
    findings.push(finding(
        "operator",
        "2 hosts",
        two_hosts(cluster, "operator", "alerts and scaling need one"),
    ));
    if cluster.instances.iter().any(|instance| systems::find(instance.system).is_some()) {
        let detail = match has("increase(seawall_store_standby_reads_total[1h]) > 0") {
            true => "a standby serves reads; check with `patronictl list` that it can take over",
            false => "no standby serves reads; SQLite has none, and for PostgreSQL see `patronictl list`",
        };
        findings.push(finding("database", "a standby with failover", unknown(detail)));
    }
    findings.push(finding(
        "network and DNS",
        "2 paths, 2 providers",
        unknown("not visible from inside the cluster"),
    ));
    findings
}

/// How many of the names are on each host, most first.
fn per_host<'a>(hosts: impl Iterator<Item = &'a str>) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    hosts.for_each(|host| *counts.entry(host).or_insert(0) += 1);
    let mut counts: Vec<usize> = counts.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    counts
}

fn serving(cluster: &Cluster, system: &str) -> Vec<usize> {
    per_host(
        cluster.instances_of(system).filter(|i| i.health.is_serving()).map(|instance| instance.host.as_str()),
    )
}

fn describe(hosts: &[usize], what: &str) -> String {
    let plural = if hosts.len() == 1 { "" } else { "s" };
    format!("{} {what} on {} host{plural}", hosts.iter().sum::<usize>(), hosts.len())
}

/// `load` is the CPU use in fully used instances.
fn service(hosts: &[usize], spare: usize, load: Option<f64>) -> (Status, String) {
    let have = describe(hosts, "serving");
    for (lost, status, failure) in
        [(1, Status::SinglePoint, "one host"), (2, Status::BelowTarget, "two hosts")].into_iter().take(spare)
    {
        let left = hosts.iter().skip(lost).sum::<usize>() as f64;
        if left == 0.0 {
            return (status, format!("{have}; start one on another host"));
        }
        if let Some(load) = load.filter(|load| *load > left) {
            return (
                status,
                format!(
                    "{have}; losing {failure} needs {} CPU of the rest, so add a host",
                    percent(load / left)
                ),
            );
        }
    }
    let left = hosts.iter().skip(spare).sum::<usize>() as f64;
    match load {
        Some(load) => (Status::Redundant, format!("{have}; {} CPU after the loss", percent(load / left))),
        None => (Status::Unknown, format!("{have}; their CPU use is unknown")),
    }
}

fn two_hosts(cluster: &Cluster, system: &str, role: &str) -> (Status, String) {
    let hosts = serving(cluster, system);
    let status = if hosts.len() >= 2 { Status::Redundant } else { Status::SinglePoint };
    (status, format!("{}; {role}", describe(&hosts, "serving")))
}

fn registry(cluster: &Cluster) -> (Status, String) {
    let voters = || cluster.members.iter().filter(|member| member.voter);
    let (count, hosts) = (voters().count(), per_host(voters().filter(|m| m.alive).map(|m| m.host.as_str())));
    let (quorum, have) = (count / 2 + 1, describe(&hosts, &format!("of {count} voters alive")));
    match hosts.iter().skip(1).sum::<usize>() {
        _ if count == 0 => (Status::Unknown, "its members cannot be read".to_owned()),
        left if left < quorum => {
            (Status::SinglePoint, format!("{have}; losing one leaves {left}, and the quorum is {quorum}"))
        }
        _ if count % 2 == 0 => {
            (Status::BelowTarget, format!("{have}; {count} tolerate no more failures than {}", count - 1))
        }
        _ => (Status::Redundant, format!("{have}; the quorum is {quorum}")),
    }
}
