//! Differential test against Consul: each `tests/consul/NAME.txt` has requests, and `NAME.jsonl` Consul's responses.
//!
//! `cargo xtask verify consul` sets `SEAWALL_CONSUL` to a Consul binary, and the recording is then checked against
//! that too. With `SEAWALL_RECORD=1` it is rewritten first.

mod acl;
mod api;
mod checks;
mod compare;
mod decisions;
mod dns;
mod federation;
pub(crate) mod peer;
mod queries;
mod script;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::harness::registry;
use compare::differences;
use peer::Consul;
use script::{Expected, Step};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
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
    let registry = registry().await;
    assert_like_consul("core", "", registry.addr).await;
}

/// Runs the script `name` against `ours`. `settings` configures Consul, in HCL.
async fn assert_like_consul(name: &str, settings: &str, ours: SocketAddr) {
    let steps = script::parse(&std::fs::read_to_string(file(&format!("tests/consul/{name}.txt"))).unwrap());
    let recording = file(&format!("tests/consul/{name}.jsonl"));
    let mut live = None;
    if let Some(binary) = peer::binary() {
        let consul = Consul::start(&binary, settings).await;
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
    assert!(!steps.is_empty());
    for ((step, recorded), live) in steps.iter().zip(&theirs).zip(live.iter().flatten()) {
        assert_eq!(recorded, live, "line {}: the recording is not what this Consul sends", step.line);
    }

    let ours = script::run(&steps, ours).await;
    let all = steps.iter().zip(theirs.iter().zip(&ours));
    let problems: Vec<String> = all.flat_map(|(step, (theirs, ours))| problems(step, theirs, ours)).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    let pages = std::fs::read_dir(file("../../docs/registry")).unwrap().map(|entry| entry.unwrap().path());
    let manual: String = pages.map(|page| std::fs::read_to_string(page).unwrap()).collect();
    for (name, _) in steps.iter().flat_map(|step| &step.differs) {
        assert!(
            manual.contains(&format!("| {} |", name.replace('-', " "))),
            "no page in docs/registry lists `{name}`"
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
