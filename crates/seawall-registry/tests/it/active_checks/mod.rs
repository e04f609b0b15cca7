//! HTTP, TCP, gRPC and alias checks against real targets.

mod alias;
mod certificates;
mod cluster;
mod hosts;
mod http;
mod targets;

use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::harness::TestRegistry;

/// Registers the service `id` with one check, whose id is also `id`.
async fn register(registry: &TestRegistry, id: &str, check: Value) {
    registry.register(&service(id, check)).await;
}

fn service(id: &str, mut check: Value) -> String {
    check["CheckID"] = id.into();
    if check.get("TTL").is_none() {
        check["Interval"] = "1s".into();
    }
    json!({"Name": "web", "ID": id, "Address": "127.0.0.1", "Check": check}).to_string()
}

/// Waits until the check has `status`, and `text` in its output. Returns the check.
async fn wait_for(registry: &TestRegistry, id: &str, status: &str, text: &str) -> Value {
    let mut found = Value::Null;
    eventually(&format!("{id} is {status} with {text:?}"), async || {
        found = registry.get("/v1/agent/checks").await.json()[id].take();
        found["Status"] == status && found["Output"].as_str().unwrap().contains(text)
    })
    .await;
    found
}

/// Whether there are checks, and all have run and have `status`.
fn all_are(status: &str, checks: &Value) -> bool {
    let is_done = |check: &Value| check["Status"] == status && check["Output"] != "";
    checks.as_array().is_some_and(|checks| !checks.is_empty() && checks.iter().all(is_done))
}
