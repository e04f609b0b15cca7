//! Runs the registry clients against a minimal mock registry: one correct variant and two faulty ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_drill::check::linearizable::CheckResult;
use seawall_drill::registry::{Load, Plan, Recording};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::mock::{MockResponse, Server, mock_response};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behavior {
    Correct,
    /// Every 50th request, if a read, returns the previous version.
    StaleReads,
    /// Every 50th request, if a write, is acknowledged but not applied.
    DropsWrites,
}

#[derive(Default)]
struct Registry {
    index: u64,
    requests: u64,
    /// Each key's versions as (index, value); the last is current.
    keys: HashMap<String, Vec<(u64, Option<String>)>>,
}

impl Registry {
    fn respond(
        &mut self,
        behavior: Behavior,
        method: &str,
        path: &str,
        query: &str,
        body: &str,
    ) -> MockResponse {
        self.requests += 1;
        let is_fiftieth = self.requests.is_multiple_of(50);
        let versions = self.keys.entry(path.to_owned()).or_insert_with(|| vec![(1, None)]);
        let lag = usize::from(behavior == Behavior::StaleReads && is_fiftieth && versions.len() > 1);
        let (index, value) = versions[versions.len() - 1 - lag].clone();
        if method == "GET" {
            let header = format!("X-Consul-Index: {index}");
            let Some(value) = value else { return mock_response(&format!("404 Not Found\r\n{header}"), "") };
            let value = STANDARD.encode(value);
            let entry = format!(
                r#"[{{"LockIndex":0,"Key":"k","Flags":0,"Value":"{value}","CreateIndex":1,"ModifyIndex":{index}}}]"#
            );
            return mock_response(&format!("200 OK\r\n{header}"), &entry);
        }
        let modified = if value.is_some() { index } else { 0 };
        let expected = query.strip_prefix("cas=").map(|cas| cas.parse::<u64>().unwrap());
        let is_already_deleted = method == "DELETE" && value.is_none();
        if !is_already_deleted && expected.is_some_and(|expected| expected != modified) {
            return mock_response("200 OK", "false");
        }
        if !(is_already_deleted || (behavior == Behavior::DropsWrites && is_fiftieth)) {
            self.index += 1;
            versions.push((self.index + 1, (method == "PUT").then(|| body.to_owned())));
        }
        mock_response("200 OK", "true")
    }

    fn index_of(&self, path: &str) -> u64 {
        self.keys.get(path).map_or(1, |versions| versions[versions.len() - 1].0)
    }
}

/// Enough requests for some of the injected faults to be detected on any machine.
const REQUESTS: u64 = 2_000;

async fn record_history(behavior: Behavior) -> (Recording, CheckResult) {
    let registry = Arc::new(Mutex::new(Registry::default()));
    let served = registry.clone();
    let server = Server::start(move |request: String| {
        let registry = registry.clone();
        async move {
            let (head, body) = request.split_once("\r\n\r\n").unwrap();
            let mut words = head.split_whitespace();
            let (method, target) = (words.next().unwrap(), words.next().unwrap());
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            // A blocking query waits for a change.
            if let Some(min_index) = query.strip_prefix("consistent&index=") {
                let min_index: u64 = min_index.split('&').next().unwrap().parse().unwrap();
                while registry.lock().unwrap().index_of(path) <= min_index {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            registry.lock().unwrap().respond(behavior, method, path, query, body)
        }
    })
    .await;
    let plan = Plan {
        nodes: vec![server.address],
        clients: 8,
        watchers: 2,
        keys: 4,
        prefix: "test/".to_owned(),
        has_locks: false,
        timeout: Duration::from_secs(30),
        seed: 5,
    };
    let mut load = Load::start(plan, TestClock::new());
    while served.lock().unwrap().requests < REQUESTS {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut recording = load.stop(&[]).await.unwrap();
    recording.history.merge(load.read_back().await.history);
    let result = recording.history.check();
    (recording, result)
}

#[tokio::test(flavor = "multi_thread")]
async fn correct_registry_passes_and_watchers_catch_up() {
    let (recording, result) = record_history(Behavior::Correct).await;
    assert!(result.is_linearizable(), "{result}");
    assert!(recording.calls > 100 && recording.in_flight_max > 1, "{recording:?}");
    assert!(recording.errors.is_empty(), "{:?}", recording.errors);
    for report in recording.watchers {
        assert!(report.changes > 0 && report.index_regressions == 0 && !report.is_behind, "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_and_dropped_writes_are_detected() {
    for behavior in [Behavior::StaleReads, Behavior::DropsWrites] {
        let (_, result) = record_history(behavior).await;
        assert!(!result.violations.is_empty(), "{behavior:?}: {result}");
    }
}
