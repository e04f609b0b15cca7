//! What a process reports about itself: the `Stats` that `consul info` prints, and `/v1/agent/metrics` as JSON.

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::cluster;
use super::encode::VERSION;
use crate::service::Registry;

/// Every value is a string, as in Consul.
pub(super) fn stats(registry: &Registry) -> Value {
    let counts = {
        let machine = registry.state.machine();
        json!({
            "services": machine.instances_count().to_string(),
            "checks": machine.checks_count().to_string(),
        })
    };
    let mut stats = json!({
        "build": { "version": VERSION, "revision": "seawall", "seawall_version": env!("CARGO_PKG_VERSION") },
        "consul": { "server": registry.is_server.to_string() },
        "runtime": { "os": std::env::consts::OS, "arch": std::env::consts::ARCH },
    });
    if !registry.is_server {
        // Its private log says nothing about the cluster.
        stats["agent"] = counts;
        return stats;
    }
    let (status, members) = (registry.cluster(), cluster::members(registry));
    let is_leader = status.leader == Some(status.me);
    let last_contact = match registry.log.node.last_contact() {
        _ if is_leader => "0".to_owned(),
        Some(elapsed) => format!("{}ms", elapsed.as_millis()),
        None => "never".to_owned(),
    };
    stats["catalog"] = counts;
    stats["consul"]["leader"] = is_leader.to_string().into();
    stats["consul"]["leader_addr"] = cluster::leader(&status).into();
    stats["raft"] = json!({
        "state": if is_leader { "Leader" } else { "Follower" },
        "term": status.term.to_string(),
        "applied_index": registry.state.machine().log_index().to_string(),
        "last_contact": last_contact,
        "num_peers": status.members.0.iter().filter(|voter| voter.id != status.me).count().to_string(),
    });
    stats["serf_lan"] = json!({
        "members": members.len().to_string(),
        "failed": members.iter().filter(|member| member["Status"] == cluster::FAILED).count().to_string(),
    });
    stats
}

/// Converts Prometheus text. Every sample is a gauge, because Consul's counters cover ten seconds and ours are totals.
pub(super) fn metrics_json(text: &str, now: Wall) -> Value {
    let gauge = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let labels = labels.trim_end_matches("\"}").split("\",").filter_map(|pair| pair.split_once("=\""));
        let (labels, value) = (labels.collect::<BTreeMap<_, _>>(), value.parse::<f64>().ok()?);
        Some(json!({ "Name": name, "Value": value, "Labels": labels }))
    };
    let gauges: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).filter_map(gauge).collect();
    let seconds: String = now.to_string().chars().take("2006-01-02T15:04:05".len()).collect();
    let timestamp = format!("{} +0000 UTC", seconds.replace('T', " "));
    json!({ "Timestamp": timestamp, "Gauges": gauges, "Points": [], "Counters": [], "Samples": [] })
}
