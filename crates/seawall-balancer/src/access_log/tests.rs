//! Tests of the access log's queue and file, without real requests.

use std::path::PathBuf;

use serde_json::Value;

use super::*;
use crate::config;

fn host() -> Host {
    Host { seed: 7, ..seawall_testkit::host("balancer") }
}

fn config(path: PathBuf) -> Arc<Config> {
    Arc::new(Config { access_log: config::AccessLog { path, ..Default::default() }, ..Config::default() })
}

fn log_request(log: &AccessLog, config: &Arc<Config>, path: &str) {
    let request = Request { target: format!("{path}?token=secret"), ..Request::default() };
    let request = RequestInfo::new(config, &request, [127, 0, 0, 1].into(), None);
    let status = Some(StatusCode::OK);
    let latency = Duration::from_micros(12_345);
    log.record(
        request,
        &Completion { status, outcome: Some(Outcome::Success), attempts: 1, latency, bytes: 0, trace: None },
        None,
    );
}

fn paths(text: &str) -> Vec<String> {
    let path = |line: &str| serde_json::from_str::<Value>(line).unwrap()["path"].as_str().unwrap().to_owned();
    text.lines().map(path).collect()
}

async fn start_log(config: &Config) -> AccessLog {
    let host = host();
    AccessLog::start(config, &host, &Metrics::new(&host.metrics)).await.unwrap()
}

#[tokio::test]
async fn queue_overflow_drops_and_counts_excess_lines() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path().join("access.log"));
    let (queue, lines) = mpsc::channel(QUEUE_MAX);
    let (host, dropped) = (host(), Counter::default());
    let log = AccessLog { queue, clock: host.clock.clone(), dropped: dropped.clone() };
    for n in 0..QUEUE_MAX + 5 {
        log_request(&log, &config, &format!("/{n}"));
    }
    assert_eq!(dropped.get(), 5);
    let writing = write_loop(lines, Writer::default(), host, dropped.clone());

    tokio::select! {
        () = writing => panic!("the writer exited"),
        () = log.flush() => {}
    }
    let text = std::fs::read_to_string(&config.access_log.path).unwrap();
    assert_eq!(paths(&text), (0..QUEUE_MAX).map(|n| format!("/{n}")).collect::<Vec<_>>());
    assert_eq!(dropped.get(), 5);
}

#[tokio::test]
async fn renaming_the_file_rotates_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (path, old) = (dir.path().join("access.log"), dir.path().join("access.log.1"));
    let config = config(path.clone());
    let log = start_log(&config).await;
    for (name, rotate_to) in [("/a", None), ("/b", Some(&old)), ("/c", None)] {
        if let Some(to) = rotate_to {
            std::fs::rename(&path, to).unwrap();
        }
        log_request(&log, &config, name);
        log.flush().await;
    }
    assert_eq!(paths(&std::fs::read_to_string(&old).unwrap()), ["/a"]);
    assert_eq!(paths(&std::fs::read_to_string(&path).unwrap()), ["/b", "/c"]);
}

#[tokio::test]
async fn torn_line_is_terminated_before_next_write() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path().join("access.log"));
    std::fs::write(&config.access_log.path, "{\"path\":\"/whole\"}\n{\"path\":\"/to").unwrap();
    let log = start_log(&config).await;
    log_request(&log, &config, "/a");
    log.flush().await;
    let text = std::fs::read_to_string(&config.access_log.path).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!((lines.len(), lines[1]), (3, "{\"path\":\"/to"));
    assert_eq!(paths(lines[2]), ["/a"]);
}

#[tokio::test]
async fn full_disk_only_drops_lines() {
    let dir = tempfile::tempdir().unwrap();
    let (full, good) = (config("/dev/full".into()), config(dir.path().join("access.log")));
    let log = start_log(&full).await;
    for _ in 0..3 {
        log_request(&log, &full, "/lost");
    }
    log_request(&log, &good, "/kept");
    log.flush().await;
    assert_eq!(log.dropped.get(), 3);
    assert_eq!(paths(&std::fs::read_to_string(&good.access_log.path).unwrap()), ["/kept"]);
}

#[tokio::test]
async fn unwritable_path_or_named_pipe_fails_startup() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    let status = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(status.success());
    for (path, expected) in [(dir.path().join("none/access.log"), "No such file"), (pipe, "named pipe")] {
        let host = host();
        let result = AccessLog::start(&config(path), &host, &Metrics::new(&host.metrics)).await;
        let Err(fault) = result else { panic!("start should have failed") };
        let message = seawall_net::host::chain(&fault);
        assert!(
            message.starts_with("balancer.access_log.path: cannot write to") && message.contains(expected),
            "{message}"
        );
    }
}
