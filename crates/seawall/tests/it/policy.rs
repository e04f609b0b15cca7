//! Tests `seawall policy explain` and policies in the configuration file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;

use crate::harness::{
    Site, assert_contains, assert_exit, binary, eventually, http_get, json_of, request, seawall, stdout_of,
};

#[track_caller]
fn explain(args: &[&str]) -> String {
    stdout_of(&seawall(&[&["policy", "explain"], args].concat()))
}

fn write_config(dir: &Path, text: &str) -> String {
    let file = dir.join("policies.toml");
    fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[test]
fn explain_prints_preset_as_sentences_and_keys() {
    let text = explain(&["breaker.consecutive-failures"]);
    assert!(text.starts_with("breaker.consecutive-failures (breaker, preset)\n  "), "{text}");
    let (sentences, keys) = text.split_once("\n\n").unwrap();
    assert!(sentences.lines().skip(1).all(|line| line.ends_with('.')), "{sentences}");
    let keys: toml::Table = keys.parse().unwrap();
    assert_eq!(keys["open"]["for"].as_str(), Some("1m"));
    assert_eq!(keys["trip"][0]["consecutive"].as_integer(), Some(5));
}

#[test]
fn explain_without_name_lists_one_policy_per_line() {
    let text = explain(&[]);
    for name in [
        "balancer.breaker ",
        "breaker.failure-count-fixed-open ",
        "retry.discovery ",
        "degradation.feed-dependencies ",
        "shed.priority-default ",
    ] {
        assert_eq!(text.lines().filter(|line| line.starts_with(name)).count(), 1, "{name}\n{text}");
    }
    let all: Value = serde_json::from_str(&explain(&["--json"])).unwrap();
    assert_eq!(all["policies"].as_array().unwrap().len(), text.lines().count());
    assert_eq!(all["policies"][0]["from"], "in use");
}

#[test]
fn explain_resolves_custom_policy() {
    let dir = tempfile::tempdir().unwrap();
    let file = &*write_config(
        dir.path(),
        "[policy.breaker.mine]\npreset = 'consecutive-failures'\nopen = { for = '90s' }\n\
         [policy.budget.edge]\n[policy.call.cache]\ntimeout = '50ms'\nretry = 'fast-read'\nbudget = 'edge'\nbreaker = 'mine'\n",
    );
    let text = explain(&["mine", "--policies", file]);
    assert!(text.starts_with("breaker.mine (breaker, file)\n") && text.contains("for = \"1m30s\""), "{text}");
    assert!(text.contains("consecutive = 5"), "{text}");
    let text = explain(&["cache", "--policies", file]);
    assert_contains(&text, &["a failed callee receives 1210 calls per second until the breaker opens."]);
    let json = explain(&["mine", "--policies", file, "--json"]);
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["policies"][0]["policy"]["open"]["for"], "1m30s");
    assert!(json["policies"][0]["sentences"].as_array().unwrap().len() > 2);
}

#[test]
fn unknown_name_is_usage_error_with_suggestion() {
    let output = seawall(&["policy", "explain", "consecutive-failres"]);
    assert_exit(&output, 2, &["unknown policy consecutive-failres, did you mean consecutive-failures"]);
    assert_exit(&seawall(&["policy", "explain", "log"]), 2, &["section [log] has no policies"]);
}

#[test]
fn policies_file_is_explained_regardless_of_seawall_toml() {
    let dir = tempfile::tempdir().unwrap();
    write_config(dir.path(), "[policy.breaker.mine]\npreset = 'consecutive-failures'\n");
    let explain = |args: &[&str]| {
        let args = ["policy", "explain"].iter().chain(args).copied();
        Command::new(binary()).args(args).current_dir(dir.path()).output().unwrap()
    };
    for config in [None, Some(""), Some("[links]\ncolour = 1\n"), Some("no toml")] {
        if let Some(text) = config {
            fs::write(dir.path().join("seawall.toml"), text).unwrap();
        }
        let text = stdout_of(&explain(&["mine", "--policies", "policies.toml"]));
        assert!(text.starts_with("breaker.mine (breaker, file)\n"), "{config:?}: {text}");
        let all = stdout_of(&explain(&["--policies", "policies.toml"]));
        assert!(all.lines().any(|line| line.starts_with("breaker.mine ")), "{config:?}: {all}");
        assert!(!all.contains(" in use "), "{config:?}: {all}");
    }
    assert_eq!(explain(&["mine"]).status.code(), Some(78), "without --policies, seawall.toml is used");
    for (args, expected) in [
        (
            &["balancer", "--policies", "policies.toml"][..],
            "the policies that balancer uses are in the configuration",
        ),
        (&["mine", "--policies", "policies.toml", "--config", "seawall.toml"], "cannot be used with"),
        (&["mine", "--policies", "policies.toml", "--set", "up.workers=2"], "cannot be used with"),
    ] {
        assert_exit(&explain(args), 2, &[expected]);
    }
}

const BAD: &str = "\
[policy.breaker.x]
windw = '10s'
open = { for = '0s' }

[policy.call.redis]
timeout = '50ms'
breaker = 'consecutive-failres'
fallback = { to = 'db' }
[policy.call.db]

[[degradation.feed.level]]
level = 1
name = 'slow'
enter = 'p95(redis) > 100ms for 10s'
exit = 'p95(redis) < 60ms for 30s'
effects = ['ranking=light']
";

/// Line and key of each problem of [`BAD`].
const PROBLEMS: [(u32, &str); 5] = [
    (2, "policy.breaker.x.windw"),
    (3, "policy.breaker.x.open.for"),
    (7, "policy.call.redis.breaker"),
    (8, "policy.call.redis.fallback"),
    (14, "degradation.feed.level[0].enter"),
];

#[test]
fn invalid_file_reports_every_problem_and_exits_78() {
    let dir = tempfile::tempdir().unwrap();
    let file = &*write_config(dir.path(), BAD);
    let data = dir.path().join("data");
    for args in [
        &["policy", "explain", "consecutive-failures", "--policies", file][..],
        &["policy", "explain", "--config", file],
        &["config", "check", "--config", file],
        &["up", "links", "--config", file, "--data", data.to_str().unwrap()],
    ] {
        let stderr = assert_exit(&seawall(args), 78, &["the configuration has 5 problems"]);
        for (line, key) in PROBLEMS {
            assert_contains(&stderr, &[&format!("\n  {file}:{line}: {key}: ")]);
        }
    }
    assert!(!data.exists(), "nothing starts");
}

#[test]
fn toml_syntax_error_is_one_problem_with_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = &*write_config(dir.path(), "[policy.breaker.x]\n\nwindow =\n");
    for args in [["policy", "explain", "--policies", file], ["config", "check", "--config", file]] {
        assert_exit(&seawall(&args), 78, &["has 1 problem\n", &format!("\n  {file}:3: ")]);
    }
}

#[test]
fn policy_and_section_errors_are_reported_together() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_config(
        dir.path(),
        "[policy.retry.mine]\nattempts = 'x'\n[balancer]\nretry = 'mine'\nbreaker = 'none'\ncolour = 1\n",
    );
    let output = seawall(&["config", "check", "--config", &file, "--set", "policy.retry.mine.attempts=1"]);
    let problems = [
        "policies.toml:2: policy.retry.mine.attempts: ",
        "balancer.breaker: unknown breaker policy \"none\"",
        "balancer.colour: ",
        "--set policy.retry.mine.attempts=1: policies cannot be defined with --set",
        "has 4 problems",
    ];
    assert_exit(&output, 78, &problems);
}

#[test]
fn warning_is_reported_and_is_not_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let file = &*write_config(dir.path(), "[policy.breaker.quick]\nopen = { for = '2s' }\n");
    let warning = format!("{file}:2: warning: policy.breaker.quick.open.for: use at least the window (10s)");
    let text = stdout_of(&seawall(&["config", "check", "--config", file]));
    assert!(text.starts_with(&warning) && text.ends_with("the configuration is valid\n"), "{text}");
    let json = json_of(&seawall(&["config", "check", "--json", "--config", file]));
    assert_eq!((&json["good"], json["warnings"].as_array().unwrap().len()), (&true.into(), 1));
    let text = explain(&["quick", "--config", file]);
    assert!(text.contains("Warning: policy.breaker.quick.open.for: use at least the window"), "{text}");
}

const NAMED: &str = "\
[policy.retry.mine]
preset = 'server-error'
attempts = 2

[balancer]
breaker = 'failure-ratio-fixed-open'
retry = 'mine'
";

#[test]
fn section_names_policy_and_set_overrides_one_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = &*write_config(dir.path(), NAMED);
    let shown =
        stdout_of(&seawall(&["config", "show", "--config", file, "--set", "balancer.breaker.window=20s"]));
    let config: toml::Table = shown.parse().unwrap();
    let balancer = &config["balancer"];
    assert_eq!(balancer["breaker"]["open"]["growth"].as_float(), Some(1.0), "from the fixed-open preset");
    assert_eq!(balancer["breaker"]["window"].as_str(), Some("20s"));
    assert_eq!(balancer["retry"]["attempts"].as_integer(), Some(2));
    assert_eq!(balancer["retry"]["on"].as_array().unwrap().len(), 2, "from the retry preset");
    assert_eq!(config["policy"]["retry"]["mine"]["preset"].as_str(), Some("server-error"), "as written");
    let again = write_config(dir.path(), &shown);
    assert_eq!(stdout_of(&seawall(&["config", "show", "--config", &again])), shown);
    let set = stdout_of(&seawall(&["config", "show", "--set", "balancer.retry=connect-failure"]));
    assert_eq!(set.parse::<toml::Table>().unwrap()["balancer"]["retry"]["attempts"].as_integer(), Some(4));
}

#[test]
fn explain_shows_policies_a_system_uses() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_config(dir.path(), NAMED);
    let text = explain(&["balancer", "--config", &file]);
    let parts = [
        "balancer.breaker (breaker, in use)",
        "balancer.retry (retry, in use)",
        "balancer.retry_budget (budget, in use)",
        "A call is attempted at most 2 times in total.",
    ];
    assert_contains(&text, &parts);
    let one = explain(&["balancer.retry"]);
    assert!(one.starts_with("balancer.retry (retry, in use)\n") && one.contains("at most 3 times"), "{one}");
}

#[test]
fn degradation_is_accepted_in_either_spelling() {
    const LEVEL: &str = "level = 1\nname = 'mine'\nmanual = true\neffects = ['search=off']\n";
    let dir = tempfile::tempdir().unwrap();
    let explain = |config: &str, args: &[&str]| {
        let file = write_config(dir.path(), config);
        seawall(&[&["policy", "explain", "--config", &file], args].concat())
    };
    let inline = format!("[[chat.degradation.level]]\n{LEVEL}");
    let expected = stdout_of(&explain(&inline, &["chat.degradation"]));
    assert!(expected.starts_with("chat.degradation (degradation, in use)\n"), "{expected}");
    assert_eq!(expected.matches("[[level]]").count(), 1, "{expected}");
    for config in [
        format!("[[chat.ladder.rung]]\n{LEVEL}"),
        format!("chat.degradation = 'x'\n[[degradation.x.level]]\n{LEVEL}"),
        format!("chat.ladder = 'x'\n[[ladder.x.rung]]\n{LEVEL}"),
    ] {
        assert_eq!(stdout_of(&explain(&config, &["chat.ladder"])), expected, "{config}");
    }
    let json = stdout_of(&explain(&inline, &["chat.degradation", "--json"]));
    let view = &serde_json::from_str::<Value>(&json).unwrap()["policies"][0];
    assert_eq!(
        [&view["name"], &view["kind"], &view["policy"]["rung"][0]["name"]],
        ["chat.ladder", "ladder", "mine"]
    );
    let both = explain(&format!("{inline}[[chat.degradation.rung]]\n{LEVEL}"), &[]);
    assert_exit(&both, 78, &["chat.degradation.rung: this is the older spelling"]);
}

/// Starts a backend that passes health checks and fails every other request. Returns its address and request
/// count.
fn failing_backend() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, requests) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = requests.clone();
    std::thread::spawn(move || {
        for peer in listener.incoming() {
            let mut peer = peer.unwrap();
            let mut head = String::new();
            let mut lines = BufReader::new(&peer);
            while lines.read_line(&mut head).unwrap_or(0) > 2 {}
            // A TCP probe sends nothing.
            let is_check = head.is_empty();
            count.fetch_add(usize::from(!is_check), Ordering::Relaxed);
            let status = if is_check { "200 OK" } else { "502 Bad Gateway" };
            drop(write!(peer, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"));
        }
    });
    (addr, requests)
}

#[test]
fn balancer_makes_as_many_attempts_as_named_policy() {
    let backends: Vec<_> = (0..4).map(|_| failing_backend()).collect();
    let requests = || backends.iter().map(|(_, requests)| requests.swap(0, Ordering::Relaxed)).sum::<usize>();
    let addresses: Vec<String> = backends.iter().map(|(addr, _)| format!("'{addr}'")).collect();
    let route = format!("[[balancer.route]]\nhost = 'x.test'\nbackends = [{}]\n", addresses.join(", "));
    for (policies, attempts) in [(NAMED, 2), ("", 3)] {
        let site = Site::temporary();
        let file = write_config(&site.dir, &format!("{policies}{route}"));
        let _up = site.start(&["balancer", "--config", &file]);
        eventually("every backend is checked", || {
            let pools = http_get(site.admin, "/backends").json();
            pools.to_string().matches("\"health\":\"up\"").count() == backends.len()
        });
        let response = request(site.balancer, "GET", "/", "x.test", &[], b"");
        assert_eq!((response.status, requests()), (502, attempts), "{}", response.text());
    }
}
