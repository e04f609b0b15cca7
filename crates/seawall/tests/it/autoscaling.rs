//! The operator's autoscaling, with real processes. A scraped mock exports the load that the policies follow.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, eventually, http_get, json_of, request, stdout_of,
};

/// One instance for each unit of load, without delay.
const FOLLOW_LOAD: &str = "max = 4\nmetrics.load = 'sum(load)'\npolicy.scale_in.window = '0s'\n\
                           policy.target = [{ metric = 'load', kind = 'per-instance', value = 1 }]";

struct Fixture {
    site: Site,
    exporter: Receiver,
    config: PathBuf,
}

impl Fixture {
    /// `scaling` continues the section `[operator.scaling]`.
    fn new(scaling: &str) -> Fixture {
        let (site, exporter) = (Site::temporary(), Receiver::start());
        let (config, target) = (site.dir.join("seawall.toml"), exporter.url("").replace("http://", ""));
        let text = format!(
            "[operator]\nprobe_interval = '200ms'\nscrape_interval = '400ms'\n\
             scrape = [{{ job = 'mock', targets = ['{target}'] }}]\n[operator.scaling]\ninterval = '200ms'\n{scaling}"
        );
        std::fs::write(&config, text).unwrap();
        Fixture { site, exporter, config }
    }

    fn start(&self, site: &Site, systems: &[&str]) -> UpProcess {
        site.start(&[systems, &["--config", self.config.to_str().unwrap()]].concat())
    }

    /// An operator with its own port and data directory, as on another host.
    fn host(&self, name: &str) -> Site {
        Site { operator: free_address().unwrap(), ..self.site.in_subdirectory(name) }
    }

    fn set_load(&self, load: u32) {
        self.exporter.respond("200 OK", &format!("load {load}\n"));
    }

    fn passing(&self, service: &str) -> Vec<SocketAddr> {
        let entries = http_get(self.site.registry, &format!("/v1/health/service/{service}?passing")).json();
        let addr = |entry: &Value| ([127, 0, 0, 1], entry["Service"]["Port"].as_u64().unwrap() as u16).into();
        entries.as_array().unwrap().iter().map(addr).collect()
    }

    fn register(&self, service: &str, port: u16) {
        let body = json!({ "ID": port.to_string(), "Name": service, "Port": port }).to_string();
        let path = "/v1/agent/service/register";
        assert_eq!(request(self.site.registry, "PUT", path, "localhost", &[], body.as_bytes()).status, 200);
    }
}

/// Kills what this test's operators have started, which outlives them by design.
impl Drop for Fixture {
    fn drop(&mut self) {
        let tables = ["", "a", "b"].map(|host| self.site.dir.join(host).join("data/operator/processes"));
        for file in tables.iter().flat_map(std::fs::read_dir).flatten().flatten() {
            let entry: Value =
                serde_json::from_slice(&std::fs::read(file.path()).unwrap_or_default()).unwrap_or_default();
            let pid = entry[1]["pid"].as_i64().unwrap_or(0) as i32;
            let output = std::fs::read_link(format!("/proc/{pid}/fd/1"));
            if output.is_ok_and(|log| log.starts_with(&self.site.dir)) {
                let _ = kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL);
            }
        }
    }
}

/// Waits until the decisions, oldest first, are exactly `expected`.
#[track_caller]
fn wait_for_decisions(site: &Site, expected: &[&str]) {
    let text = |d: &Value| format!("{}>{} {}", d["from"], d["to"], d["outcome"].as_str().unwrap());
    eventually(&format!("the decisions are {expected:?}"), || {
        let response = http_get(site.operator, "/v1/scaling/decisions").json();
        let actual: Vec<_> = response["decisions"].as_array().into_iter().flatten().rev().map(text).collect();
        let is_unexpected_failure =
            |decision: &String| decision.ends_with("failed") && !expected.contains(&decision.as_str());
        assert!(actual.len() <= expected.len() && !actual.iter().any(is_unexpected_failure), "{response:#}");
        actual == expected
    });
}

#[track_caller]
fn wait_for_reason(site: &Site, part: &str) {
    eventually(&format!("the group's reason has {part:?}"), || {
        http_get(site.operator, "/v1/scaling").json()["groups"][0]["reason"].as_str().unwrap().contains(part)
    });
}

fn log_after_exit(site: &Site) -> String {
    eventually("the exit is reported", || {
        http_get(site.operator, "/v1/apps/web").json()["error"].as_str().unwrap().contains("exited")
    });
    stdout_of(&site.run(&["logs", "web", "-n", "100"]))
}

fn stop(mut up: UpProcess) {
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0));
}

#[test]
fn added_process_stays_while_degraded_or_unmeasured_and_stops_with_its_host() {
    let fixture = Fixture::new(&format!("[operator.scaling.group.chat]\ndriver = 'local'\n{FOLLOW_LOAD}"));
    let site = &fixture.site;
    // A system has one interval to register. After that, the operator starts an instance in its place.
    let up = fixture.start(site, &["registry", "chat", "operator", "--set=operator.scaling.interval=5s"]);
    eventually("chat registers", || fixture.passing("chat") == [site.chat]);
    fixture.set_load(2);
    wait_for_decisions(site, &["1>2 done"]);
    let added = || fixture.passing("chat").into_iter().find(|addr| *addr != site.chat).unwrap();
    let first = added();
    eventually("the metrics show both instances", || {
        let metrics = http_get(site.operator, "/metrics").into_text();
        metrics.contains("scaling_instances{group=\"chat\"} 2")
            && metrics.contains("scaling_desired_instances{group=\"chat\"} 2")
    });

    let pin = |level: Value| {
        let (body, json) = (json!({ "level": level }).to_string(), ["Content-Type: application/json"]);
        assert_eq!(request(first, "PUT", "/-/degradation", "localhost", &json, body.as_bytes()).status, 200);
    };
    pin(json!(1));
    eventually("the operator sees the level", || {
        http_get(site.operator, "/v1/cluster").text().contains("\"pinned\":1")
    });
    fixture.set_load(1);
    wait_for_reason(site, "no scale-in while the group is degraded");
    fixture.exporter.respond("500 Internal Server Error", "");
    wait_for_reason(site, "load is unknown");
    pin(Value::Null);
    eventually("the operator sees no level", || {
        !http_get(site.operator, "/v1/cluster").text().contains("\"pinned\":1")
    });
    let scrapes = fixture.exporter.requests().len();
    eventually("an evaluation passes", || fixture.exporter.requests().len() > scrapes + 14);
    wait_for_decisions(site, &["1>2 done"]);

    fixture.set_load(1);
    wait_for_decisions(site, &["1>2 done", "2>1 done"]);
    assert!(TcpStream::connect(first).is_err());
    assert_contains(
        &stdout_of(&site.run(&["scale", "decisions"])),
        &["2 -> 1", "load is 0.5 on 2 instances"],
    );
    fixture.set_load(2);
    wait_for_decisions(site, &["1>2 done", "2>1 done", "1>2 done"]);
    let second = added();
    stop(up);
    assert!(TcpStream::connect(second).is_err());
}

#[test]
fn processes_outlive_their_operator_and_are_shared_among_the_hosts() {
    needs!(PYTHON);
    let command = "command = ['python3', '-m', 'http.server', '--bind', '127.0.0.1', '{port}']";
    let fixture =
        Fixture::new(&format!("[operator.scaling.group.web]\ndriver = 'local'\n{command}\n{FOLLOW_LOAD}"));
    let (_registry, a, b) = (fixture.site.start(&["registry"]), fixture.host("a"), fixture.host("b"));
    fixture.set_load(1);
    let first = fixture.start(&a, &["operator"]);
    eventually("the first instance serves", || fixture.passing("web").len() == 1);
    let of_a = fixture.passing("web")[0];
    fixture.set_load(2);
    wait_for_decisions(&a, &["1>2 done"]);

    stop(first);
    assert_eq!(http_get(of_a, "/").status, 200);
    let operators = [fixture.start(&a, &["operator"]), fixture.start(&b, &["operator"])];
    let instances = || {
        let app = http_get(b.operator, "/v1/apps/web").json();
        app["instances"].as_array().unwrap().clone()
    };
    eventually(
        "each host runs one instance",
        || matches!(&instances()[..], [one, other] if one["host"] != other["host"]),
    );
    eventually("the first instance still serves", || fixture.passing("web").contains(&of_a));

    fixture.set_load(1);
    wait_for_decisions(&b, &["1>2 done", "2>1 done"]);
    eventually("one process exits", || instances().len() == 1);

    // Dropping them is a kill -9.
    drop(operators);
    assert_eq!(
        fixture.passing("web").into_iter().map(|addr| http_get(addr, "/").status).collect::<Vec<_>>(),
        [200]
    );
}

#[test]
fn one_of_two_operators_calls_the_webhook_and_the_other_keeps_its_cool_down() {
    let (receiver, secret, key) = (Receiver::start(), tempfile::NamedTempFile::new().unwrap(), [7; 32]);
    std::fs::write(&secret, format!("whsec_{}", STANDARD.encode(key))).unwrap();
    let fixture = Fixture::new(&format!(
        "[operator.scaling.group.web]\ndriver = 'webhook'\nurl = '{}'\nsecret_file = {:?}\nmax = 9\n\
         metrics.load = 'sum(load)'\npolicy.step = [{{ when = 'load > 1', change = 1, cooldown = '1h' }}]",
        receiver.url("/scale?pool=web"),
        secret.path()
    ));
    let (_registry, a, b) = (fixture.site.start(&["registry"]), fixture.host("a"), fixture.host("b"));
    fixture.register("web", 1);
    fixture.set_load(0);
    let first = fixture.start(&a, &["operator"]);
    let holder = |site: &Site| http_get(site.operator, "/v1/scaling").json()["lease_holder"].clone();
    eventually("the first operator has the lease", || holder(&a) == a.operator.to_string());
    let _second = fixture.start(&b, &["operator"]);
    wait_for_reason(&b, "no rule applies");

    receiver.respond("503 Service Unavailable", "");
    fixture.set_load(5);
    eventually("the webhook is called again", || receiver.requests().len() >= 2);
    receiver.respond("204 No Content", "");
    eventually("the third attempt arrives", || receiver.requests().len() >= 3);
    wait_for_reason(&b, "changing from 1 to 2");
    fixture.register("web", 2);
    wait_for_decisions(&b, &["1>2 done"]);
    stop(first);
    eventually("the second operator has the lease", || holder(&b) == b.operator.to_string());
    let scrapes = fixture.exporter.requests().len();
    eventually("several evaluations pass", || fixture.exporter.requests().len() > scrapes + 2);
    wait_for_reason(&b, "the cool-down ends in");

    let calls = receiver.requests();
    assert_eq!((calls.len(), &calls[0].json()["data"]["desired"]), (3, &json!(2)));
    for call in &calls {
        assert!(call.line.starts_with("POST /scale?pool=web"), "{}", call.line);
        assert_eq!((call.header("webhook-id"), &call.body), (calls[0].header("webhook-id"), &calls[0].body));
        let content =
            format!("{}.{}.{}", call.header("webhook-id"), call.header("webhook-timestamp"), call.body);
        let tag = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key), content.as_bytes());
        assert_eq!(call.header("webhook-signature"), format!("v1,{}", STANDARD.encode(tag)));
    }
}

#[test]
fn instance_that_no_operator_started_counts_towards_the_size() {
    let command = "command = ['sleep', '600']";
    let fixture =
        Fixture::new(&format!("[operator.scaling.group.web]\ndriver = 'local'\nmax = 1\n{command}"));
    let _up = fixture.start(&fixture.site, &["registry", "operator"]);
    let instances =
        || http_get(fixture.site.operator, "/v1/apps/web").json()["instances"].as_array().unwrap().len();
    eventually("an instance is started", || instances() == 1);

    fixture.register("web", 1);
    wait_for_decisions(&fixture.site, &["2>1 done"]);
    eventually("the operator's instance exits", || instances() == 0);
}

#[test]
fn command_that_exits_is_reported_with_its_log() {
    let fixture = Fixture::new(
        "[operator.scaling.group.web]\ndriver = 'local'\nmax = 1\ncommand = ['sh', '-c', 'no-such-program']",
    );
    let _up = fixture.start(&fixture.site, &["registry", "operator"]);
    let log = log_after_exit(&fixture.site);
    assert_contains(&log, &["no-such-program"]);
    wait_for_reason(&fixture.site, "0 of 1 are healthy");
}

#[test]
fn application_gets_only_the_variables_that_its_group_names() {
    let fixture = Fixture::new(
        "[operator.scaling.group.web]\ndriver = 'local'\nmax = 1\ncommand = ['env']\npass_env = ['SHOP_*', 'MODE']",
    );
    let site = &fixture.site;
    let secrets = ["SEAWALL_LINKS__REDIS__URL", "PGPASSWORD", "AWS_SECRET_ACCESS_KEY", "MODE_KEY"];
    let mut env = secrets.map(|name| (name, "redis://:hunter2@127.0.0.1")).to_vec();
    env.extend([("SHOP_NAME", "corner"), ("MODE", "live")]);

    let mut up = site.up_in(
        &env,
        &["registry", "operator", "--config", fixture.config.to_str().unwrap()],
        site.settings(),
    );
    up.wait_ready(&[site.operator]);

    let log = log_after_exit(site);
    assert_contains(&log, &["SHOP_NAME=corner", "MODE=live", "PATH=", "PORT="]);
    assert!(!log.contains("hunter2"));
}

#[test]
fn group_without_a_driver_is_observed_and_writes_nothing() {
    let fixture = Fixture::new(
        "window = '2s'\n[operator.scaling.group.links]\nmin = 2\n\
         [operator.scaling.group.all]\nservice = 'links'\npolicy = 'balancer-resources'",
    );
    let site = &fixture.site;
    let _up = fixture.start(site, &["registry", "links", "operator"]);
    wait_for_decisions(site, &["1>2 observed", "1>2 observed"]);
    eventually("the built-in metrics have values", || {
        let metrics = http_get(site.operator, "/v1/scaling").json()["groups"][0]["metrics"].clone();
        metrics.as_array().unwrap().iter().filter(|metric| metric["value"].is_number()).count() == 4
    });
    assert_contains(
        &stdout_of(&site.run(&["scale", "status"])),
        &["observe", "the trigger is watches > 10000", "iops is unknown"],
    );
    assert_eq!(http_get(site.registry, "/v1/kv/seawall/operator/?recurse").status, 404);
    assert_eq!(fixture.passing("links"), [site.links]);
}

#[test]
fn full_shard_is_split_once_after_approval() {
    let fixture = Fixture::new("shard_size_max = '16KiB'");
    let site = &fixture.site;
    let _systems = site.start(&["registry", "balancer", "links"]);
    site.wait_until_routed();
    let code = site.shorten("https://example.org/");
    let _operator = fixture.start(site, &["operator"]);
    let proposal = |system: &str| {
        let all = json_of(&site.run(&["scale", "approvals", "--json"]));
        all["approvals"]
            .as_array()
            .unwrap()
            .iter()
            .find(|a| a["system"] == system)
            .cloned()
            .unwrap_or_default()
    };
    eventually("two splits are proposed", || {
        ["links", "analytics"].map(|s| proposal(s)["state"] == "pending") == [true; 2]
    });
    assert_contains(&stdout_of(&site.run(&["scale", "status"])), &["firing", "split the shard"]);
    let [links, analytics] =
        ["links", "analytics"].map(|system| proposal(system)["id"].as_str().unwrap().to_owned());
    let active = |system| {
        let data = site.dir.join("data");
        stdout_of(&site.run(&["store", "shards", system, "--data", data.to_str().unwrap()]))
            .matches("active")
            .count()
    };
    assert_eq!(active("links"), 1);

    stdout_of(&site.run(&["scale", "reject", &analytics]));
    assert_exit(&site.run(&["scale", "approve", &analytics]), 1, &["is rejected"]);
    assert_exit(&site.run(&["scale", "approve", "nothing"]), 1, &["no proposal"]);
    stdout_of(&site.run(&["scale", "approve", &links]));
    eventually("the split ends", || proposal("links")["result"] != "");
    assert_eq!(proposal("links")["state"], "done", "{}", proposal("links"));
    assert_exit(&site.run(&["scale", "approve", &links]), 1, &["is done"]);
    assert_eq!((active("links"), active("analytics")), (2, 1));
    eventually("the link works on the new shards", || site.follow(&code).is_some());
}
