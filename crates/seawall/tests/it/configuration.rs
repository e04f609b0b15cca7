//! The `config` commands, validation at start-up, and reloading.

use std::fs;
use std::net::TcpListener;

use crate::harness::{Site, eventually, request, seawall};

#[test]
fn invalid_keys_are_all_reported_and_nothing_starts() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("bad.toml");
    fs::write(&file, "[links]\ncolour = 1\nin_flight_max = 0\nshards = \"two\"\n[balancer]\nlisten = 7\n")
        .unwrap();
    for verb in [&["config", "check"][..], &["up"], &["config", "show"]] {
        let args: Vec<&str> = verb.iter().copied().chain(["--config", file.to_str().unwrap()]).collect();
        let output = seawall(&args);
        assert_eq!(output.status.code(), Some(78), "{verb:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        for key in ["links.colour", "links.shards", "balancer.listen"] {
            assert!(stderr.contains(key), "{verb:?} does not name {key}:\n{stderr}");
        }
    }
    let output =
        seawall(&["config", "check", "--set", "links.in_flight_max=0", "--set", "links.block_size=0"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78));
    assert!(stderr.contains("links.in_flight_max") && stderr.contains("links.block_size"), "{stderr}");
}

#[test]
fn config_check_prints_json() {
    let good = seawall(&["config", "check", "--json"]);
    assert_eq!(
        (good.status.code(), good.stdout),
        (Some(0), b"{\"good\":true,\"problems\":[],\"warnings\":[]}\n".to_vec())
    );
    let bad = seawall(&["config", "check", "--json", "--set", "links.colour=1"]);
    let report: serde_json::Value = serde_json::from_slice(&bad.stdout).unwrap();
    assert_eq!((bad.status.code(), report["good"].as_bool()), (Some(78), Some(false)));
    assert!(report["problems"][0].as_str().unwrap().contains("links.colour"), "{report}");
}

#[test]
fn config_show_output_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let shown = seawall(&["config", "show", "--set", "links.shards=4"]);
    assert!(shown.status.success());
    let file = dir.path().join("shown.toml");
    fs::write(&file, &shown.stdout).unwrap();
    let reloaded = seawall(&["config", "show", "--config", file.to_str().unwrap()]);
    assert_eq!(String::from_utf8_lossy(&reloaded.stdout), String::from_utf8_lossy(&shown.stdout));
}

#[test]
fn config_explain_shows_default_and_current_value() {
    let output = seawall(&["config", "explain", "links.shards", "--set", "links.shards=4"]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("default 1") && stdout.contains("now     4"), "{stdout}");
    assert_eq!(seawall(&["config", "explain", "links.colour"]).status.code(), Some(2));
}

#[test]
fn reload_applies_new_routes_and_rejects_invalid_file() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let origin = TcpListener::bind("127.0.0.1:0").unwrap();
    let route = |host: &str| {
        format!("[[balancer.route]]\nhost = \"{host}\"\nbackends = [\"{}\"]\n", origin.local_addr().unwrap())
    };
    let file = dir.path().join("seawall.toml");
    fs::write(&file, route("one.test")).unwrap();
    let mut up = site.up(&["balancer", "--config", file.to_str().unwrap()]);
    up.wait_ready(&[site.admin]);
    let routes = || request(site.admin, "GET", "/routes", "x", &[], b"").into_text();
    assert!(routes().contains("one.test"));

    fs::write(&file, route("two.test")).unwrap();
    send_sighup(&up);
    eventually("the new route is active", || routes().contains("two.test") && !routes().contains("one.test"));

    fs::write(&file, "[balancer]\nnonsense = 1\n").unwrap();
    send_sighup(&up);
    eventually("the refusal is logged", || up.log().contains("keeping the last valid one"));
    assert!(routes().contains("two.test"));
}

fn send_sighup(up: &crate::harness::UpProcess) {
    let pid = rustix::process::Pid::from_raw(i32::try_from(up.process.pid()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
}
