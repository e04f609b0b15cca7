//! The `config` commands, validation at start-up, and reloading.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use seawall_testkit::http::blocking::request;

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, eventually, http_get, seawall, stdout_of,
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
fn config_check_gives_the_line_and_value_of_each_problem() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("bad.toml");
    let route = "[[balancer.route]]\nhost = 'a.test'\nbackends = ['localhost:3000']\n[[balancer.route]]\n";
    for (text, key, place) in [
        ("[links]\n\nshards = 'two'".to_owned(), "links.shards: ", ":3: shards = 'two')"),
        ("[links]\nin_flight_max = 0".to_owned(), "links.in_flight_max: ", ":2: in_flight_max = 0)"),
        ("[store]\npassword = 's3cret'".to_owned(), "store.password: ", ":2)"),
        (format!("{route}backends = ['app']"), "balancer.route[1].backends: ", ":5: backends = ['app'])"),
        (format!("{route}strip_prefix = 1"), "balancer.route[1].strip_prefix: ", ":5: strip_prefix = 1)"),
        (format!("{route}hots = 1"), "balancer.route[1]: unknown field `hots`", ":5)"),
        (route.to_owned(), "balancer.route[1].service: ", ":4)"),
        (
            "[balancer.pool.x]\nbackends = ['app:1']\n[balancer.pool.x.tls]\nca_file = '/nowhere'".to_owned(),
            "balancer.pool.x.tls: ",
            ":3)",
        ),
        ("[balancer]\nlisten = '0.0.0.0:80'".to_owned(), "balancer.listen: ", ":2: listen = '0.0.0.0:80')"),
        (
            "exposure.token_file = '/nowhere'".to_owned(),
            "exposure.token_file: ",
            ":1: token_file = '/nowhere')",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let output = seawall(&["config", "check", "--config", file.to_str().unwrap()]);
        assert_exit(&output, 78, &[&format!("1 problem\n  {key}"), &format!("bad.toml{place}")]);
    }
    fs::write(&file, "links.shards = 2").unwrap();
    let output = seawall(&["config", "check", "--config", file.to_str().unwrap(), "--set", "links.shards=x"]);
    assert!(!assert_exit(&output, 78, &["links.shards"]).contains("bad.toml"), "the file is not at fault");
}

#[test]
fn config_check_reports_exposed_addresses_of_the_named_systems() {
    for key in [
        "registry.listen",
        "registry.cluster.listen",
        "registry.dns.listen",
        "links.listen",
        "chat.listen",
        "graph.listen",
        "graph.resp_listen",
        "feed.listen",
        "feed.ranker_listen",
    ] {
        let set = format!("{key}=192.0.2.1:7");
        let args = ["config", "check", "--set", &set, "--set", "registry.advertise=192.0.2.1"];
        assert_exit(&seawall(&args), 78, &[key, "exposure.insecure"]);
        stdout_of(&seawall(&[&args[..], &["balancer"]].concat()));
    }
    let insecure = |set| seawall(&["config", "check", "--set", "exposure.insecure=true", "--set", set]);
    stdout_of(&insecure("balancer.listen=0.0.0.0:7"));
    assert_exit(&insecure("balancer.admin.listen=0.0.0.0:7"), 78, &["exposure.token_file"]);
}

#[test]
fn config_check_reports_a_missing_access_log_directory() {
    let dir = tempfile::tempdir().unwrap();
    let set = format!("balancer.access_log.path={}", dir.path().join("missing/access.log").display());
    assert_exit(&seawall(&["config", "check", "--set", &set]), 78, &["there is no directory"]);
}

#[test]
fn config_explain_covers_keys_without_a_default() {
    for (key, parts) in [
        ("balancer.pool.x.algorithm", ["round-robin", "now     \"p2c\""]),
        ("balancer.listener", ["another port", "example [[balancer.listener]]"]),
        ("balancer.route[0].host", ["any other host", "now     \"links.localhost\""]),
    ] {
        let output = seawall(&["config", "explain", key, "--set", "balancer.pool.x.service=x"]);
        assert_contains(&stdout_of(&output), &parts);
    }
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
fn environment_names_the_file_and_sets_keys() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("named.toml");
    fs::write(&file, "links.shards = 2\nchat.shards = 2\n").unwrap();
    let explain = |key, (name, value)| {
        let mut command = Command::new(binary());
        command
            .args(["config", "explain", key])
            .env("SEAWALL_CONFIG", &file)
            .env(name, value)
            .output()
            .unwrap()
    };
    let shards = ("SEAWALL_LINKS__SHARDS", "3");
    assert_contains(&stdout_of(&explain("links.shards", shards)), &["now     3"]);
    assert_contains(&stdout_of(&explain("chat.shards", shards)), &["now     2"]);
    let misspelt = explain("links.shards", ("SEAWALL_STORE__PASSWORD", "s3cret"));
    assert!(!assert_exit(&misspelt, 78, &["SEAWALL_STORE__PASSWORD", "`password_file`"]).contains("s3cret"));
}

#[test]
fn consul_reload_reads_the_file_only_where_the_registry_runs_alone() {
    for (systems, valid, invalid) in
        [(&["registry"][..], 200, 500), (&["registry", "balancer"][..], 400, 400)]
    {
        let site = Site::temporary();
        let file = site.dir.join("seawall.toml");
        fs::write(&file, "").unwrap();
        let _up = site.start(&[systems, &["--config", file.to_str().unwrap()]].concat());

        for (text, status) in [("[registry]\nnonsense = 1\n", invalid), ("", valid)] {
            fs::write(&file, text).unwrap();
            assert_eq!(
                request(site.registry, "PUT", "/v1/agent/reload", "", b"").status,
                status,
                "{systems:?}"
            );
        }
    }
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

    // The other systems do not run here, so their values do not matter.
    fs::write(&file, route("two.test") + "[links]\nin_flight_max = 0\n").unwrap();
    send_sighup(&up);
    eventually("the new route is active", || routes().contains("two.test") && !routes().contains("one.test"));

    fs::write(&file, "[balancer]\nnonsense = 1\n").unwrap();
    send_sighup(&up);
    eventually("the refusal is logged", || up.log().contains("keeping the last valid one"));
    assert!(routes().contains("two.test"));
}

pub(crate) fn send_sighup(up: &UpProcess) {
    let pid = rustix::process::Pid::from_raw(i32::try_from(up.process.pid()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::HUP).unwrap();
}
