//! The `config` commands, validation at start-up, and reloading.

use std::fs;
use std::net::TcpListener;

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, eventually, http_get, seawall, stdout_of,
};

#[test]
fn invalid_keys_are_all_reported_and_nothing_starts() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("bad.toml");
    fs::write(&file, "[links]\ncolour = 1\nin_flight_max = 0\nshards = \"two\"\n[balancer]\nlisten = 7\n")
        .unwrap();
    for verb in [&["config", "check"][..], &["up"], &["config", "show"]] {
        let output = seawall(&[verb, &["--config", file.to_str().unwrap()]].concat());
        assert_exit(&output, 78, &["links.colour", "links.shards", "balancer.listen"]);
    }
    let output =
        seawall(&["config", "check", "--set", "links.in_flight_max=0", "--set", "links.block_size=0"]);
    assert_exit(&output, 78, &["links.in_flight_max", "links.block_size"]);
}

#[test]
fn config_check_prints_json() {
    let good = stdout_of(&seawall(&["config", "check", "--json"]));
    assert_eq!(good, "{\"good\":true,\"problems\":[],\"warnings\":[]}\n");
    let bad = seawall(&["config", "check", "--json", "--set", "links.colour=1"]);
    let report: serde_json::Value = serde_json::from_slice(&bad.stdout).unwrap();
    assert_eq!((bad.status.code(), report["good"].as_bool()), (Some(78), Some(false)));
    assert!(report["problems"][0].as_str().unwrap().contains("links.colour"), "{report}");
}

#[test]
fn config_show_output_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let shown = stdout_of(&seawall(&["config", "show", "--set", "links.shards=4"]));
    assert!(shown.contains("[[chat.degradation.level]]") && !shown.contains("rung"), "{shown}");
    let file = dir.path().join("shown.toml");
    fs::write(&file, &shown).unwrap();
    assert_eq!(stdout_of(&seawall(&["config", "show", "--config", file.to_str().unwrap()])), shown);
}

#[test]
fn config_explain_shows_default_and_current_value() {
    let output = seawall(&["config", "explain", "links.shards", "--set", "links.shards=4"]);
    assert_contains(&stdout_of(&output), &["default 1", "now     4"]);
    assert_eq!(seawall(&["config", "explain", "links.colour"]).status.code(), Some(2));
}

#[test]
fn reload_applies_new_routes_and_rejects_invalid_file() {
    let site = Site::temporary();
    let origin = TcpListener::bind("127.0.0.1:0").unwrap();
    let route = |host: &str| {
        format!("[[balancer.route]]\nhost = \"{host}\"\nbackends = [\"{}\"]\n", origin.local_addr().unwrap())
    };
    let file = site.dir.join("seawall.toml");
    fs::write(&file, route("one.test")).unwrap();
    let up = site.start(&["balancer", "--config", file.to_str().unwrap()]);
    let routes = || http_get(site.admin, "/routes").into_text();
    assert!(routes().contains("one.test"));

    fs::write(&file, route("two.test")).unwrap();
    send_sighup(&up);
    eventually("the new route is active", || routes().contains("two.test") && !routes().contains("one.test"));

    fs::write(&file, "[balancer]\nnonsense = 1\n").unwrap();
    send_sighup(&up);
    eventually("the refusal is logged", || up.log().contains("keeping the last valid one"));
    assert!(routes().contains("two.test"));
}

fn send_sighup(up: &UpProcess) {
    let pid = rustix::process::Pid::from_raw(i32::try_from(up.process.pid()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
}
