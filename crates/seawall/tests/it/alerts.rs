//! Checks what an operator monitors: the alert rules, the metrics that the systems export, and the log.

use std::collections::BTreeSet;

use regex::Regex;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::harness::{Site, eventually, http_get, json_of, request, seawall, stdout_of};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules.yml");
const TEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules_test.yml");

#[test]
fn alert_rules_pass_promtool_check_and_test() {
    needs!(PROMTOOL);
    for args in [&["check", "rules", "--lint-fatal", RULES][..], &["test", "rules", TEST]] {
        let output = needs::command("promtool").args(args).output().unwrap();
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The metrics that `queries` name, as patterns. Names with colons are recording rules.
fn metrics(queries: &str) -> BTreeSet<String> {
    let names = Regex::new(r#"__name__=~"([^"]+)"|"[^"]*"|[\s(]((?:seawall|process)_\w+)"#).unwrap();
    let found = names.captures_iter(queries).filter_map(|found| found.get(1).or(found.get(2)));
    let patterns = found.map(|pattern| pattern.as_str().replace("|seawall_", " seawall_"));
    patterns.flat_map(|pattern| pattern.split(' ').map(str::to_owned).collect::<Vec<_>>()).collect()
}

#[test]
fn idle_cluster_has_no_alerts_and_exports_every_metric_of_the_rules_and_dashboards() {
    let (site, receiver) = (Site::temporary(), Receiver::start());
    let settings = [
        format!("backup.url={}", site.dir.join("backups").display()),
        format!("operator.alerts.alertmanagers=[{{url='{}'}}]", receiver.url("")),
        "operator.alerts.interval=200ms".to_owned(),
        "operator.scrape_interval=200ms".to_owned(),
        "operator.ignore_findings=['disk-space']".to_owned(),
    ];
    let _up = site.up_all(&settings.iter().flat_map(|setting| ["--set", setting]).collect::<Vec<_>>());
    eventually("all systems have been evaluated ten times", || {
        let path = "/api/v1/query?query=count_over_time(instance:seawall_cpu:ratio%5B1m%5D)%3E9";
        http_get(site.operator, path).json()["data"]["result"]
            .as_array()
            .is_some_and(|series| series.len() == 7)
    });
    eventually("no alert is even pending", || {
        let report = json_of(&site.run(&["alerts", "--json"]));
        assert_eq!(report["failing_rules"], json!([]));
        // On a busy machine, the first requests can be slow or come before their server is ready.
        let is_from_start = |alert: &Value| {
            ["Latency", "Errors"].iter().any(|name| alert["labels"]["alertname"] == format!("Seawall{name}"))
        };
        report["alerts"].as_array().unwrap().iter().all(is_from_start)
    });
    assert_eq!(receiver.requests(), []);

    let rules = stdout_of(&seawall(&["alerts", "rules"]));
    assert_eq!(rules, std::fs::read_to_string(RULES).unwrap());
    let mut wanted = metrics(&rules);
    for file in stdout_of(&seawall(&["alerts", "dashboards", site.dir.to_str().unwrap()])).lines() {
        let dashboard: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let targets = dashboard["panels"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(|panel| panel["targets"].as_array().unwrap());
        wanted.extend(targets.flat_map(|target| metrics(&format!(" {}", target["expr"].as_str().unwrap()))));
    }
    assert!(wanted.len() > 100, "{wanted:?}");
    // The tests of agents, gossip mode, federation, regions, applications and chat's Redis cache check their metrics.
    let elsewhere = Regex::new(
        "^seawall_(agent|registry_gossip|registry_datacenter|(store|operator)_region|operator_app|chat_cache_redis)_",
    )
    .unwrap();
    wanted.retain(|name| !elsewhere.is_match(name));
    assert_exported(&site, wanted);
}

fn assert_exported(site: &Site, mut wanted: BTreeSet<String>) {
    // A labelled counter appears only after its first event. The release's record has those that need a fault.
    site.follow(&site.shorten("https://example.org/")).unwrap();
    let graph =
        |args: &[&str]| seawall(&[&["graph", "--addr", &site.graph.to_string(), "obj"], args].concat());
    let id = text(&graph(&["add", "user", "name=ann"]).stdout);
    for id in [id.trim(), "1"] {
        graph(&["get", id]);
    }
    let recorded = include_str!("../compat/36d4178/metrics.txt")
        .lines()
        .filter_map(|line| line.strip_suffix(" counter"));
    let recorded: String =
        recorded.map(|line| format!("# TYPE {}_total counter\n", line.split(' ').nth(1).unwrap())).collect();
    eventually("every metric is exported", || {
        let ports = [site.registry, site.admin, site.links, site.chat, site.graph, site.feed, site.operator];
        let pages = ports.map(|addr| http_get(addr, "/metrics").into_text()).concat() + &recorded;
        let types = pages.lines().filter(|line| line.starts_with("# TYPE ")).collect::<Vec<_>>().join("\n");
        wanted.retain(|name| {
            let histogram = name.strip_suffix("_bucket").or(name.strip_suffix("_count"));
            let line = histogram.map_or(format!("TYPE {name} "), |family| format!("TYPE {family} histogram"));
            !if name.contains(['.', '[', '(']) {
                Regex::new(&line).unwrap().is_match(&types)
            } else {
                types.contains(&line)
            }
        });
        #[expect(clippy::print_stdout, reason = "shown if the wait times out")]
        {
            println!("missing: {wanted:?}");
        }
        wanted.is_empty()
    });
}

#[test]
fn metrics_pass_promtool_and_openmetrics_is_sent_on_request() {
    needs!(PROMTOOL);
    let site = Site::temporary();
    let _up = site.up_all(&[]);
    site.follow(&site.shorten("https://example.org/")).unwrap();
    for addr in [site.registry, site.admin, site.links, site.chat, site.graph, site.feed] {
        let page = site.dir.join("page");
        std::fs::write(&page, http_get(addr, "/metrics").text()).unwrap();
        let input = std::fs::File::open(page).unwrap();
        let output = needs::command("promtool").args(["check", "metrics"]).stdin(input).output().unwrap();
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
        // Only this line is about the whole process.
        let notice = "not for production or benchmarks";
        assert_eq!(log.matches(notice).count(), usize::from(cfg!(debug_assertions)), "{log}");
        for line in log.lines() {
            assert_eq!(line.matches(field).count(), usize::from(!line.contains(notice)), "{line}");
            assert_eq!(serde_json::from_str::<serde_json::Value>(line).is_ok(), format == "json", "{line}");
        }
    }
}
