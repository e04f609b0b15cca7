//! The alert rules we ship, against Prometheus's own tool and against the pages they are about.

use std::collections::BTreeSet;
use std::process::Command;

use crate::fleet::{Site, eventually, request, seawall};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules.yml");
const TEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules_test.yml");
/// Those that use the store.
const SYSTEMS: [&str; 4] = ["links", "chat", "graph", "feed"];

#[test]
fn each_alert_of_the_links_document_fires_where_it_should_and_nowhere_else() {
    for args in [["check", "rules", RULES], ["test", "rules", TEST]] {
        let told = Command::new("promtool").args(args).output().unwrap();
        assert!(told.status.success(), "{}{}", text(&told.stdout), text(&told.stderr));
    }
}

#[test]
fn every_alert_says_what_to_do() {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert_eq!(alerts.len(), 2 * 7, "each row of the document warns, and is critical");
    for alert in alerts {
        assert!(alert.contains("summary: ") && alert.contains("action: "), "{alert}");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The metrics that the rules look for on the page of one system.
fn metrics(rules: &str, system: &str) -> BTreeSet<String> {
    let rules =
        rules.replace(".+", system).replace("(graph|feed)", if system == "feed" { "feed" } else { "graph" });
    // With colons in them are what the rules make themselves.
    let words = rules.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'));
    let names = words.filter(|word| !word.contains(':'));
    let names = names.filter(|word| word.starts_with("seawall_") || word.starts_with("process_"));
    let owner = |name: &str| SYSTEMS.into_iter().find(|owner| name.starts_with(&format!("seawall_{owner}_")));
    let names = names.filter(|name| owner(name).is_none_or(|owner| owner == system));
    // Parts of one metric.
    names
        .map(|name| {
            ["_total", "_bucket", "_sum", "_count"]
                .iter()
                .fold(name, |name, end| name.trim_end_matches(end))
                .to_owned()
        })
        .collect()
}

#[test]
fn every_metric_in_the_rules_is_on_a_page() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let mut up = site.up(&["registry", "links", "chat", "graph", "feed"]);
    let ports = [site.links, site.chat, site.graph, site.feed];
    up.ready(&ports);
    // What is counted by kind is there once it has happened.
    assert_eq!(request(site.links, "GET", "/nobody", "localhost", &[], b"").status, 404);
    let graph =
        |args: &[&str]| seawall(&[&["graph", "--server", &site.graph.to_string(), "obj"], args].concat());
    let id = text(&graph(&["add", "user", "name=ann"]).stdout);
    for id in [id.trim(), "1"] {
        graph(&["get", id]);
    }
    let rules = std::fs::read_to_string(RULES).unwrap();
    for (system, at) in SYSTEMS.into_iter().zip(ports) {
        let metrics = metrics(&rules, system);
        assert!(metrics.len() >= 9, "{metrics:?}");
        for metric in metrics {
            eventually(&format!("{metric} is on the page of {system}"), || {
                let page = request(at, "GET", "/metrics", "localhost", &[], b"").into_text();
                page.contains(&format!("# TYPE {metric} "))
            });
        }
    }
}
