//! Tests `seawall policy replay`, which runs a recorded trace through a policy.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::harness::{
    HANG, Site, assert_contains, binary, eventually, json_of, piped, request, seawall, stdout_of,
};

/// The trace has one call per second for three minutes. Every call in this minute times out.
const OUTAGE: std::ops::Range<u32> = 60..120;

fn outcome(second: u32) -> (&'static str, u32) {
    if OUTAGE.contains(&second) { ("timeout", 250) } else { ("success", 20) }
}

fn csv(dir: &Path) -> PathBuf {
    let row = |s: u32| format!("{s},{},{}\n", outcome(s).0, outcome(s).1);
    let file = dir.join("calls.csv");
    fs::write(&file, "time,outcome,latency_ms\n".to_owned() + &(0..180).map(row).collect::<String>())
        .unwrap();
    file
}

fn json_lines(dir: &Path) -> PathBuf {
    let row = |s: u32| {
        let (outcome, latency) = outcome(s);
        format!("{{\"level\":\"info\",\"took\":\"{latency}ms\",\"outcome\":\"{outcome}\",\"ts\":{s}.0}}\n")
    };
    let file = dir.join("calls.json");
    fs::write(&file, (0..180).map(row).collect::<String>()).unwrap();
    file
}

fn replay(args: &[&str], trace: &Path) -> Output {
    seawall(&[&["policy", "replay"], args, &["--trace", trace.to_str().unwrap()]].concat())
}

fn stderr_of(output: &Output, code: i32) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(code), &b""[..]), "{stderr}");
    stderr
}

#[test]
fn replays_one_minute_outage_through_breaker() {
    let dir = tempfile::tempdir().unwrap();
    let stdout = stdout_of(&replay(&["failure-count"], &csv(dir.path())));
    let expected = "\
breaker.failure-count
Trace: 180 calls in 2 min 59 s.

   +1:04.250  closed → open       a call ended as timeout and met { failures = 5 } in 10s; rejects calls for 30s
   +1:35.000  open → half-open    the open time elapsed; sending a probe
   +1:35.250  half-open → open    a probe ended as timeout; rejects calls for 1m
   +2:36.000  open → half-open    the open time elapsed; sending a probe
   +2:36.020  half-open → closed  the probe succeeded

                                  without it             with it
  succeeded                      120  66.7 %          84  46.7 %
  failed                          60  33.3 %           6   3.3 %
  abandoned by caller              0                   0
  rejected                         0                  90  50.0 %
  mean latency                       96.7 ms             35.3 ms
  max latency                       250.0 ms            250.0 ms

It spared the callee 90 calls, 54 of which would have failed; 36 would have succeeded and are lost.
Rejected calls returned immediately instead of after 158.0 ms on average and 250.0 ms at most.
It opened once and was not closed for 91.8 s; 2 probes were sent, of which 1 succeeded.
A replay is open-loop: rejections and retries do not affect later calls in the trace.
";
    assert_eq!(stdout, expected);
}

#[test]
fn older_names_replay_the_same_policies() {
    let dir = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| stdout_of(&replay(args, &csv(dir.path())));
    for (older, heading, current) in [
        (
            "s0-chat",
            "breaker.s0-chat (also available: shed.s0-chat and degradation.s0-chat)",
            "failure-count",
        ),
        ("ladder.s1-feed", "degradation.s1-feed", "feed-dependencies"),
    ] {
        assert_eq!(run(&[older]), format!("{heading}\n{}", run(&[current]).split_once('\n').unwrap().1));
    }
    let json: Value = serde_json::from_str(&run(&["ladder.s1-feed", "--json"])).unwrap();
    assert_eq!([&json["policy"], &json["report"]["kind"]], ["ladder.s1-feed", "ladder"]);
}

#[test]
fn csv_json_lines_and_stdin_give_identical_output() {
    let dir = tempfile::tempdir().unwrap();
    let (csv, json) = (csv(dir.path()), json_lines(dir.path()));
    for policy in [
        "failure-count",
        "breaker.consecutive-failures",
        "retry.fast-read",
        "in-flight-100",
        "rate.create-link",
        "degradation.feed-dependencies",
    ] {
        for flag in ["--verbose", "--json"] {
            let args = [policy, flag];
            let expected = stdout_of(&replay(&args, &csv));
            assert_eq!(stdout_of(&replay(&args, &json)), expected, "{args:?}");
            let output = piped(&["policy", "replay", "--trace", "-", policy, flag], fs::read(&csv).unwrap());
            assert_eq!(stdout_of(&output), expected, "{args:?}");
        }
    }
}

#[test]
fn json_flag_prints_structured_report() {
    let dir = tempfile::tempdir().unwrap();
    let json = json_of(&replay(&["failure-count", "--json"], &csv(dir.path())));
    assert_eq!(
        (&json["policy"], &json["start"], &json["bad_lines"]),
        (&"breaker.failure-count".into(), &Value::Null, &0.into())
    );
    let report = &json["report"];
    assert_eq!(
        (&report["kind"], &report["trips"], &report["refused"]["calls"]),
        (&"breaker".into(), &1.into(), &90.into())
    );
    assert_eq!(report["changes"]["first"][0]["at_ms"], 64_250.0);
}

#[test]
fn policy_from_file_is_replayed_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policies.toml");
    fs::write(&file, "[policy.breaker.mine]\npreset = 'failure-count'\ntrip = [{ consecutive = 3 }]\n[policy.budget.none]\nratio = 0.0\nper_second = 0\nmin_concurrency = 0\n")
        .unwrap();
    let file = file.to_str().unwrap();
    let stdout = stdout_of(&replay(&["mine", "--policies", file], &csv(dir.path())));
    let trip = "+1:02.250  closed → open       a call ended as timeout and met { consecutive = 3 }";
    assert_contains(&stdout, &[trip]);
    let args = ["fast-read", "--policies", file, "--budget", "none", "--json"];
    let json = json_of(&replay(&args, &csv(dir.path())));
    assert_eq!([&json["report"]["load"]["retries"], &json["report"]["given_up"]["budget"]], [0, 60]);

    fs::write(file, "[policy.breaker.mine]\nwindow = '0s'\ncolour = 1\n").unwrap();
    let stderr = stderr_of(&replay(&["mine", "--policies", file], &csv(dir.path())), 78);
    assert_contains(&stderr, &["policies.toml:2: policy.breaker.mine.window", ":3:"]);
}

#[test]
fn bad_lines_are_reported_and_abort_the_replay() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("calls.csv");
    let long = "1".repeat(100_000);
    let trace = format!(
        "time,outcome,latency_ms\n1,success,5\nsoon,success,5\n2,fine,5\n3,success,{long}\n4,success,5"
    );
    fs::write(&file, trace).unwrap();
    let stderr = stderr_of(&replay(&["failure-count"], &file), 1);
    for part in [
        "calls.csv:3: time: use RFC 3339 such as 2026-11-20T14:03:07.250Z, or seconds; got \"soon\"",
        "calls.csv:4: outcome: expected success,",
        "calls.csv:5: longer than 65536 bytes",
        "3 lines could not be read; fix the trace, or pass --skip-bad to skip them",
    ] {
        assert!(stderr.contains(part), "{part}\nis not in\n{stderr}");
    }
    let output = replay(&["failure-count", "--skip-bad"], &file);
    let stdout = stdout_of(&output);
    assert!(stdout.contains("Skipped 3 lines that could not be read.\nTrace: 2 calls in 3.0 s."), "{stdout}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("calls.csv:4:"));

    fs::write(&file, "time,outcome,latency_ms\n".to_owned() + &"x\n".repeat(1_000)).unwrap();
    let stderr = stderr_of(&replay(&["failure-count"], &file), 1);
    assert_eq!(stderr.lines().count(), 20 + 2, "{stderr}");
    assert!(stderr.contains("and 980 lines more"), "{stderr}");
}

#[test]
fn invalid_arguments_and_traces_get_advice() {
    let dir = tempfile::tempdir().unwrap();
    let calls = csv(dir.path());
    for (args, advice) in [
        (&["failure-cont"][..], "did you mean"),
        (&["shed.priority-default"], "--capacity"),
        (&["failure-count", "--capacity", "5"], "--capacity does not apply to a breaker policy"),
        (&["fast-read", "--by", "outcome"], "--by does not apply to a retry policy"),
        (&["fast-read", "--budget", "mine"], "unknown budget mine"),
    ] {
        let stderr = stderr_of(&replay(args, &calls), 2);
        assert!(stderr.contains(advice), "{args:?}: {stderr}");
    }
    for (text, advice) in [
        ("1,success,5\n", "calls.csv:1: no column is named time, ts or at"),
        ("# nothing\n", "contains no calls"),
        ("time,outcome,latency_ms\n", "contains no calls"),
    ] {
        fs::write(&calls, text).unwrap();
        assert!(stderr_of(&replay(&["failure-count"], &calls), 1).contains(advice), "{advice}");
    }
    assert!(stderr_of(&replay(&["failure-count"], &dir.path().join("none")), 1).contains("cannot read"));
    assert!(stderr_of(&replay(&["failure-count"], dir.path()), 1).contains("cannot read"));
}

/// Starts a backend that passes health checks and fails every other request.
fn failing_backend() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            use std::io::Read;
            let Ok(mut stream) = stream else { return };
            let mut head = [0; 4_096];
            let n = stream.read(&mut head).unwrap_or(0);
            let status = if head[..n].starts_with(b"GET /-/ready") { "200 OK" } else { "500 Oh" };
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            drop(stream.write_all(response.as_bytes()));
        }
    });
    addr
}

#[test]
fn balancer_access_log_replays_its_breaker_trip() {
    let site = Site::temporary();
    let log = site.dir.join("access.log");
    let file = site.dir.join("seawall.toml");
    let backend = failing_backend();
    let route = format!("[[balancer.route]]\nhost = \"one.test\"\nbackends = [\"{backend}\"]\n");
    fs::write(&file, format!("[balancer.access_log]\npath = \"{}\"\n{route}", log.display())).unwrap();
    let as_the_preset = "--set=balancer.breaker.count=['failed', 'timeout', 'unreachable']";
    let up = site.start(&["balancer", "--config", file.to_str().unwrap(), as_the_preset]);
    let get = |host: &str, path: &str| request(site.balancer, "GET", path, host, &[], b"").status;
    eventually("the backend receives requests", || get("one.test", "/first") == 500);
    while !up.log().contains("breaker changed state") {
        assert_eq!(get("one.test", "/a?token=secret"), 500);
    }
    assert_eq!(get("nobody.test", "/"), 404);
    // Lines are written in completion order, so the last request's line implies all the others.
    eventually("the log is written", || {
        fs::read_to_string(&log).is_ok_and(|text| text.contains("nobody.test"))
    });

    let json = json_of(&replay(&["failure-ratio", "--by", "backend", "--json"], &log));
    let report = &json["report"];
    let calls = report["trace"]["calls"]["calls"].as_u64().unwrap();
    assert_eq!((report["kind"].as_str(), report["trips"].as_u64()), (Some("breaker"), Some(1)), "{json}");
    assert_eq!(report["trace"]["calls"]["failed"].as_u64(), Some(calls), "{json}");
    let change = &report["changes"]["first"][0];
    assert_eq!((change["from"].as_str(), change["to"].as_str()), (Some("closed"), Some("open")));
    assert_eq!(change["key"].as_str(), Some(backend.to_string().as_str()));
    // The 20th failure opens the breaker in the replay too, which rejects all later calls.
    assert_eq!(report["served"]["calls"].as_u64(), Some(20), "{json}");
    assert!(json["refused_lines"].as_u64().unwrap() >= 1 && json["start"].is_string(), "{json}");
    assert!(!fs::read_to_string(&log).unwrap().contains("secret"));

    let text = stdout_of(&replay(&["failure-ratio", "--by", "backend"], &log));
    let trip = "closed → open       a call ended as failed and met { ratio = 0.5, min = 20 } in 10s";
    assert_contains(&text, &[trip]);
}

#[test]
fn unwritable_access_log_fails_start_up_with_reason() {
    let site = Site::temporary();
    let mut up = site.up(&["balancer", "--set", "balancer.access_log.path=/nowhere/access.log"]);
    assert_eq!(up.wait_exit(), Some(1));
    let log = up.log();
    assert!(log.contains("balancer.access_log.path: cannot write to /nowhere/access.log"), "{log}");
}

#[test]
fn long_trace_is_read_in_bounded_memory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("calls.csv");
    let mut out = std::io::BufWriter::new(fs::File::create(&file).unwrap());
    writeln!(out, "time,outcome,latency_ms").unwrap();
    for n in 0..300_000 {
        writeln!(out, "{}.{:03},success,20", n / 1_000, n % 1_000).unwrap();
    }
    drop(out);
    let mut child = Command::new("sh")
        // Limit the heap to 24 MiB, which must suffice for a trace of any length.
        .args(["-c", "ulimit -d 24576; exec \"$0\" policy replay failure-count --trace \"$1\""])
        // The limit counts address space, so the allocator must unmap what is freed, and start no thread.
        .env("_RJEM_MALLOC_CONF", "retain:false,dirty_decay_ms:0,background_thread:false")
        .arg(binary())
        .arg(&file)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let start = std::time::Instant::now();
    while child.try_wait().unwrap().is_none() {
        assert!(start.elapsed() < HANG);
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(stdout_of(&child.wait_with_output().unwrap()).contains("Trace: 300,000 calls"));
}
