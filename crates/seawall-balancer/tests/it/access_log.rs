//! Access log tests: one line per request, with the client's status and the backend's outcome.

use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_balancer::config::Route;
use seawall_cluster::discovery;
use seawall_net::host::End;
use seawall_testkit::wait::HANG;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, route, wait_until};
use crate::script::Script;

fn log_file() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("access.log");
    (dir, file)
}

fn lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    // The last line may be only partly written.
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits until the log has `count` lines and returns them.
fn wait_for_lines(file: &Path, count: usize) -> Vec<Value> {
    wait_until("the lines are written", || lines(file).len() >= count);
    let lines = lines(file);
    assert_eq!(lines.len(), count, "{lines:#?}");
    lines
}

fn fields(line: &Value, keys: &[&str]) -> Value {
    Value::Array(keys.iter().map(|key| line[key].clone()).collect())
}

#[test]
fn request_is_logged_with_all_fields_except_query() {
    let (_dir, file) = log_file();
    let backend = Backend::start(Behavior::Slow(Duration::from_millis(30)));
    let fixture = Fixture::configured(&[&backend], |c| c.access_log.path.clone_from(&file));
    let started = Instant::now();
    assert_eq!(fixture.client().call("PUT", "/a%20b?token=secret", "", b"x").unwrap().status, 200);
    let line = wait_for_lines(&file, 1).remove(0);
    let keys = ["client", "method", "host", "path", "route", "status", "outcome", "tries", "backend"];
    let addr = backend.addr.to_string();
    assert_eq!(
        fields(&line, &keys),
        json!(["127.0.0.1", "PUT", "one.test", "/a%20b", "one.test", 200, "success", 1, addr])
    );
    // The log may use the coarse clock, which lags for as long as a CPU stalls. The bound checks the unit.
    let observed_ms = started.elapsed().as_secs_f64() * 1_000.0 + 10_000.0;
    assert!((30.0..observed_ms).contains(&line["latency_ms"].as_f64().unwrap()), "{line}");
    let time = line["time"].as_str().unwrap();
    assert!(time.len() == 24 && time.starts_with("20") && time.ends_with('Z'), "{time}");
    assert_eq!(line.as_object().unwrap().len(), keys.len() + 3, "{line}");
    assert!(!std::fs::read_to_string(&file).unwrap().contains("secret"));
}

#[test]
fn rejected_requests_are_logged_without_a_backend() {
    let (_dir, file) = log_file();
    let backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::configured(&[&backend], |c| {
        c.access_log.path.clone_from(&file);
        let (path_prefix, service) = (Some("/x".to_owned()), Some("nobody".to_owned()));
        c.route.push(Route { path_prefix, service, ..route("empty.test", &[]) });
    });
    let mut client = fixture.client();
    for (method, host, status) in
        [("GET", "two.test", 404), ("GET", "empty.test", 503), ("TRACE", "one.test", 405)]
    {
        assert_eq!(client.call(method, "/x", &format!("Host: {host}\r\n"), b"").unwrap().status, status);
    }
    let actual: Vec<Value> = wait_for_lines(&file, 3)
        .iter()
        .map(|line| fields(line, &["route", "status", "outcome", "tries", "backend", "latency_ms"]))
        .collect();
    assert_eq!(actual[0], json!([null, 404, "refused", 0, null, 0.0]));
    assert_eq!(actual[1], json!(["empty.test/x", 503, "refused", 0, null, 0.0]));
    assert_eq!(actual[2], json!([null, 405, "refused", 0, null, 0.0]));
}

#[test]
fn line_reports_outcome_of_last_attempt() {
    let (_dir, file) = log_file();
    let [mut good, bad] = [Behavior::Respond, Behavior::BadGateway].map(Backend::start);
    let fixture = Fixture::configured(&[&good, &bad], |c| {
        c.access_log.path.clone_from(&file);
        c.try_timeout = Duration::from_secs(4);
    });
    let mut client = fixture.client();
    let mut sent = 0;
    while bad.requests() == 0 {
        assert_eq!(client.get("/").unwrap().status, 200);
        sent += 1;
    }
    let keys = ["status", "outcome", "tries", "backend"];
    let addr = good.addr.to_string();
    assert_eq!(fields(wait_for_lines(&file, sent).last().unwrap(), &keys), json!([200, "success", 2, addr]));

    // A non-idempotent request is not retried.
    good.kill();
    fixture.wait_for_pools("one is down", |pools| pools[0].backends.iter().any(|b| b.health == "down"));
    for (behavior, status, outcome) in [
        (Behavior::BadGateway, 502, "failed"),
        (Behavior::Close, 502, "unreachable"),
        (Behavior::Hang, 504, "timeout"),
    ] {
        bad.set_behavior(behavior);
        let before = lines(&file).len();
        assert_eq!(fixture.client().call("POST", "/", "", b"x").unwrap().status, status);
        let line = wait_for_lines(&file, before + 1).pop().unwrap();
        assert_eq!(fields(&line, &keys), json!([status, outcome, 1, bad.addr.to_string()]));
    }
}

#[test]
fn client_disconnect_is_logged_as_abandoned() {
    let (_dir, file) = log_file();
    let backend = Backend::start(Behavior::Hang);
    let fixture = Fixture::configured(&[&backend], |c| c.access_log.path.clone_from(&file));
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    wait_until("the backend receives the request", || backend.requests() == 1);
    drop(client);
    let line = wait_for_lines(&file, 1).remove(0);
    assert_eq!(fields(&line, &["status", "outcome", "tries"]), json!([null, "abandoned", 1]));
}

#[test]
fn shutdown_flushes_and_restart_appends() {
    let (_dir, file) = log_file();
    let backend = Backend::start(Behavior::Respond);
    for incarnation in 1..=2 {
        let fixture = Fixture::configured(&[&backend], |c| c.access_log.path.clone_from(&file));
        let mut client = fixture.client();
        for _ in 0..50 {
            assert_eq!(client.get("/").unwrap().status, 200);
        }
        fixture.stop(HANG);
        assert!(matches!(fixture.wait_for_exit(), End::Stopped(_)));
        assert_eq!(lines(&file).len(), 50 * incarnation);
    }
}

#[test]
fn log_can_be_enabled_moved_and_disabled_by_reload() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two] = ["one.log", "two.log"].map(|name| dir.path().join(name));
    let backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::start(
        seawall_balancer::Config { route: vec![route("one.test", &[&backend])], ..Default::default() },
        discovery::Config::default(),
    );
    let mut client = fixture.client();
    let has_lines = |file: &Path| file.exists() && !lines(file).is_empty();
    for file in [&one, &two] {
        fixture.reconfigure(|c| c.access_log.path.clone_from(file));
        wait_until("lines go to the new file", || {
            assert_eq!(client.get("/").unwrap().status, 200);
            has_lines(file)
        });
    }
    fixture.reconfigure(|_| {});
    wait_until("logging stops", || {
        let before = lines(&two).len();
        assert_eq!(client.get("/").unwrap().status, 200);
        std::thread::sleep(Duration::from_millis(20));
        lines(&two).len() == before
    });
}

#[test]
fn combined_line_escapes_client_text_and_ends_with_the_backends_request_id() {
    let (_dir, file) = log_file();
    let script =
        Script::start(&format!("access_log = {{ path = {file:?}, format = 'combined', request_id = true }}"));
    // The credentials are "a b:pw".
    let fields = "user-agent: \"é\"\r\nauthorization: Basic YSBiOnB3\r\nx-request-id: forged\r\nx_request_id: forged\r\n";
    let mut client = script.request("GET /a?b=1", fields);

    let mut backend = script.accept();
    let head = backend.head();
    let id = head.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap();
    assert!(id.len() == 32 && !head.contains("forged"), "{head}");
    backend.respond("hello");
    client.read_to("hello");

    wait_until("the line is written", || std::fs::read_to_string(&file).unwrap().ends_with('\n'));
    let line = std::fs::read_to_string(&file).unwrap();
    let (time, rest) = line.strip_prefix(r"127.0.0.1 - a\x20b [").unwrap().split_once("] ").unwrap();
    assert!(jiff::Timestamp::strptime("%d/%b/%Y:%H:%M:%S %z", time).is_ok(), "{time}");
    assert_eq!(rest.trim_end(), format!(r#""GET /a?b=1 HTTP/1.1" 200 5 "-" "\x22\xC3\xA9\x22" "{id}""#));
}

#[test]
fn json_line_has_the_bytes_sent_and_a_trusted_proxys_request_id() {
    let (dir, file) = log_file();
    std::fs::write(dir.path().join("a.txt"), "x".repeat(50_000)).unwrap();
    let fixture = Fixture::from_toml(&format!(
        "trusted_proxies = ['127.0.0.1/32']
         access_log = {{ path = {file:?}, request_id = true }}
         route = [{{ files = {{ root_dir = {:?} }}, compress = {{}} }}]",
        dir.path()
    ));
    let common = "X-Request-ID: edge-1\r\nUser-Agent: curl\r\nReferer: http://a.test/?token=secret\r\n";

    let requests =
        [("GET", ""), ("HEAD", ""), ("GET", "Accept-Encoding: gzip\r\n"), ("GET", "Range: bytes=0-9\r\n")];
    let mut client = fixture.client();
    for (i, (method, header)) in requests.into_iter().enumerate() {
        let response = client.call(method, "/a.txt", &format!("{common}{header}"), b"").unwrap();
        let line = wait_for_lines(&file, i + 1).remove(i);
        assert_eq!(
            fields(&line, &["outcome", "sent_bytes", "request_id", "user_agent", "referer"]),
            json!(["success", response.body.len(), "edge-1", "curl", "http://a.test/"])
        );
    }
}
