//! Checks what an operator monitors: the alert rules, the metrics that the systems export, and the log.

use std::collections::BTreeSet;
use std::process::Command;

use crate::harness::{Site, eventually, http_get, request, seawall};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules.yml");
const TEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules_test.yml");
/// The systems that use the store.
const SYSTEMS: [&str; 4] = ["links", "chat", "graph", "feed"];

#[test]
fn alert_rules_pass_promtool_check_and_test() {
    for args in [["check", "rules", RULES], ["test", "rules", TEST]] {
        let output = Command::new("promtool").args(args).output().unwrap();
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
}

#[test]
fn every_alert_has_summary_and_action() {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 20);
    for alert in alerts {
        assert!(alert.contains("summary: ") && alert.contains("action: "), "{alert}");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The metrics that the rules expect `system` to export.
fn metrics(rules: &str, system: &str) -> BTreeSet<String> {
    let rules = rules
        .replace(".+_certificate", "balancer_certificate")
        .replace("[a-z]+", system)
        .replace(".+", system)
        .replace("(graph|feed)", if system == "feed" { "feed" } else { "graph" });
    // Names with colons are recording rules.
    let words = rules.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'));
    let names = words.filter(|word| !word.contains(':'));
    let names = names.filter(|word| word.starts_with("seawall_") || word.starts_with("process_"));
    let owner = |name: &str| SYSTEMS.into_iter().find(|owner| name.starts_with(&format!("seawall_{owner}_")));
    // The balancer's own tests check its metrics.
    let names = names.filter(|name| !name.starts_with("seawall_balancer_"));
    // So do those of agents, gossip mode, federation and chat's Redis cache.
    let elsewhere = [
        "seawall_agent_",
        "seawall_registry_gossip_",
        "seawall_registry_datacenter_",
        "seawall_chat_cache_redis_",
    ];
    let names = names.filter(|name| !elsewhere.iter().any(|prefix| name.starts_with(prefix)));
    let names = names.filter(|name| name.starts_with("seawall_registry_") == (system == "registry"));
    let names = names.filter(|name| owner(name).is_none_or(|owner| owner == system));
    // Strip a histogram's suffixes to get the metric family.
    let suffixes = ["_bucket", "_sum", "_count"];
    names.map(|name| suffixes.iter().fold(name, |name, end| name.trim_end_matches(end)).to_owned()).collect()
}

#[test]
fn every_metric_in_the_rules_is_exported() {
    let site = Site::temporary();
    let backups = format!("backup.url={}", site.dir.join("backups").display());
    let _up = site.start(&["registry", "links", "chat", "graph", "feed", "--set", &backups]);
    let ports = [site.links, site.chat, site.graph, site.feed];
    // A labelled counter appears only after its first event.
    assert_eq!(http_get(site.links, "/nobody").status, 404);
    let graph =
        |args: &[&str]| seawall(&[&["graph", "--addr", &site.graph.to_string(), "obj"], args].concat());
    let id = text(&graph(&["add", "user", "name=ann"]).stdout);
    for id in [id.trim(), "1"] {
        graph(&["get", id]);
    }
    let rules = std::fs::read_to_string(RULES).unwrap();
    for (system, addr) in SYSTEMS.into_iter().zip(ports).chain([("registry", site.registry)]) {
        let metrics = metrics(&rules, system);
        assert!(metrics.len() >= if system == "registry" { 4 } else { 9 }, "{metrics:?}");
        for metric in metrics {
            eventually(&format!("{system} exports {metric}"), || {
                let page = http_get(addr, "/metrics").into_text();
                page.contains(&format!("# TYPE {metric} "))
            });
        }
    }
}

#[test]
fn metrics_pass_promtool_and_openmetrics_is_sent_on_request() {
    let site = Site::temporary();
    let _up = site.up_all(&[]);
    site.follow(&site.shorten("https://example.org/")).unwrap();
    for addr in [site.registry, site.admin, site.links, site.chat, site.graph, site.feed] {
        let page = site.dir.join("page");
        std::fs::write(&page, http_get(addr, "/metrics").text()).unwrap();
        let input = std::fs::File::open(page).unwrap();
        let output = Command::new("promtool").args(["check", "metrics"]).stdin(input).output().unwrap();
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
        let accept = ["Accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5"];
        assert!(request(addr, "GET", "/metrics", "localhost", &accept, b"").text().ends_with("# EOF\n"));
    }
}

#[test]
fn log_lines_name_their_system_once() {
    for (format, field) in [("text", "system="), ("json", "\"system\":")] {
        let mut up = Site::temporary().up_all(&["--set", &format!("log.format={format}")]);
        up.process.terminate().unwrap();
        up.wait_exit();
        let log = up.log();
        assert!(log.contains(&format!("{field}\"balancer\"")) && log.contains("backend is up"), "{log}");
        for line in log.lines() {
            assert_eq!(line.matches(field).count(), 1, "{line}");
            assert_eq!(serde_json::from_str::<serde_json::Value>(line).is_ok(), format == "json", "{line}");
        }
    }
}
