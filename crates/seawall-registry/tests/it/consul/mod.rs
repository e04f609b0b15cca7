//! Differential test against Consul: the requests of `tests/consul/requests.txt`, and Consul's recorded responses.
//!
//! `cargo xtask verify consul` sets `SEAWALL_CONSUL` to a Consul binary, and the recording is then checked against
//! that too. With `SEAWALL_RECORD=1` it is rewritten first.

mod compare;
mod script;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use seawall_testkit::wait::eventually;
use seawall_testkit::{free_ports, http};
use serde_json::{Value, json};

use crate::harness::registry;
use compare::differences;
use script::{Expected, Step};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

struct Consul {
    process: Child,
    address: SocketAddr,
    _data: tempfile::TempDir,
}

impl Consul {
    /// One server on loopback, named like the registry's default node.
    async fn start(binary: &std::ffi::OsStr) -> Consul {
        let (data, ports) = (tempfile::tempdir().unwrap(), free_ports(3).unwrap());
        let config = format!(
            "disable_update_check=true ports{{http={} serf_lan={} server={} dns=-1 serf_wan=-1}} \
             performance{{raft_multiplier=1}}",
            ports[0], ports[1], ports[2]
        );
        let mut command = Command::new(binary);
        command.args(["agent", "-server", "-bootstrap", "-node=registry-1", "-bind=127.0.0.1"]);
        command.arg("-hcl").arg(config);
        let process = command.arg("-data-dir").arg(data.path()).stdout(Stdio::null()).spawn().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], ports[0]));
        let consul = Consul { process, address, _data: data };
        eventually("Consul has listed itself with its tagged addresses", async || {
            std::net::TcpStream::connect(address).is_ok()
                && http::request(address, "GET", "/v1/health/service/consul", "", b"")
                    .await
                    .text()
                    .contains("lan_ipv4")
        })
        .await;
        consul
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Compares our response with Consul's, allowing the differences that the script declares.
fn problems(step: &Step, theirs: &Value, ours: &Value) -> Vec<String> {
    let (mut found, mut problems) = (differences(theirs, ours), Vec::new());
    for (name, expected) in &step.differs {
        let before = found.len();
        match expected {
            Expected::Status(status) if ours["status"] == *status && theirs["status"] != *status => {
                found.clear()
            }
            Expected::Status(_) => {}
            Expected::At(pointers) => {
                found.retain(|path| !pointers.iter().any(|pointer| compare::is_below(path, pointer)))
            }
        }
        if found.len() == before {
            problems.push(format!("the difference `{name}` is declared but absent"));
        }
    }
    let value_at = |response: &Value, path: &str| response.pointer(path).cloned().unwrap_or_default();
    for path in &found {
        problems.push(format!("{path}: Consul {}, we {}", value_at(theirs, path), value_at(ours, path)));
    }
    problems.iter().map(|problem| format!("line {}: {}\n    {problem}", step.line, step.request)).collect()
}

#[tokio::test]
async fn responses_equal_consuls_except_where_documented() {
    let steps = script::parse(&std::fs::read_to_string(file("tests/consul/requests.txt")).unwrap());
    let recording = file("tests/consul/responses.jsonl");
    let mut live = None;
    if let Some(binary) = std::env::var_os("SEAWALL_CONSUL") {
        let consul = Consul::start(&binary).await;
        let responses = live.insert(script::run(&steps, consul.address).await);
        if std::env::var_os("SEAWALL_RECORD").is_some() {
            let lines = steps
                .iter()
                .zip(responses)
                .map(|(step, response)| format!("{}\n", json!([step.request, response])));
            std::fs::write(&recording, lines.collect::<String>()).unwrap();
        }
    }
    let recorded = std::fs::read_to_string(recording).unwrap();
    let (requests, theirs): (Vec<String>, Vec<Value>) =
        recorded.lines().map(|line| serde_json::from_str::<(String, Value)>(line).unwrap()).unzip();
    assert!(
        steps.iter().map(|step| &step.request).eq(&requests),
        "the requests have changed: record them again"
    );
    assert!(steps.len() >= 300);
    for ((step, recorded), live) in steps.iter().zip(&theirs).zip(live.iter().flatten()) {
        assert_eq!(recorded, live, "line {}: the recording is not what this Consul sends", step.line);
    }

    let registry = registry().await;
    let ours = script::run(&steps, registry.addr).await;
    let all = steps.iter().zip(theirs.iter().zip(&ours));
    let problems: Vec<String> = all.flat_map(|(step, (theirs, ours))| problems(step, theirs, ours)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    let manual = std::fs::read_to_string(file("../../docs/registry.md")).unwrap();
    for (name, _) in steps.iter().flat_map(|step| &step.differs) {
        assert!(
            manual.contains(&format!("| {} |", name.replace('-', " "))),
            "docs/registry.md does not list `{name}`"
        );
    }
}

#[test]
fn undeclared_and_stale_differences_are_reported() {
    let consul = json!({"status": 200, "headers": {"allow": "GET"}, "body": [{"Port": 1}]});
    let count = |script: &str, pointer: &str, value: Value| {
        let mut ours = consul.clone();
        *ours.pointer_mut(pointer).unwrap() = value;
        problems(&script::parse(script)[0], &consul, &ours).len()
    };
    assert_eq!(count("GET /", "/status", json!(200)), 0);
    assert_eq!(count("GET /", "/status", json!(404)), 1);
    assert_eq!(count("GET /", "/headers", json!({})), 1);
    assert_eq!(count("GET /", "/body/0", json!({"Port": 2, "Other": 1})), 2);
    assert_eq!(count("GET /\n  differs x /body/*/Port", "/body/0/Port", json!(2)), 0);
    assert_eq!(count("GET /\n  differs x /body/*/Port", "/status", json!(200)), 1);
    assert_eq!(count("GET /\n  differs x 400", "/status", json!(404)), 2);
}
