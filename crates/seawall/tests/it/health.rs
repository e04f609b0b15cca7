//! `seawall status`, `seawall doctor`, the console and the operator's metric, on the same faults.

use std::fs;
use std::net::SocketAddr;

use rustix::process::{Pid, Signal, kill_process};
use seawall_drill::block_on;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::harness::{
    REAL_MONOTONIC_CLOCK, Site, assert_contains, assert_exit, eventually, http_get, json_of, stdout_of,
};
use crate::standbys::counter;

/// Writes the configuration file, and returns its path. The test machine's disk may be nearly full.
fn configure(site: &Site, keys: &str) -> String {
    let file = site.dir.join("seawall.toml");
    let operator = "[operator]\nscrape_interval = '500ms'\nignore_findings = ['disk-space']";
    fs::write(&file, format!("{keys}\n{operator}")).unwrap();
    file.display().to_string()
}

/// Waits until `seawall doctor ARGS` reports exactly `codes`.
#[expect(clippy::print_stderr, reason = "shown if the wait times out")]
fn wait_for_findings(site: &Site, args: &[&str], codes: &[&str]) -> Value {
    let mut report = Value::Null;
    eventually(&format!("the findings are {codes:?}"), || {
        let output = site.run(&[&["doctor", "--json"], args].concat());
        let previous = std::mem::replace(&mut report, serde_json::from_slice(&output.stdout).unwrap());
        if previous["findings"] != report["findings"] {
            eprintln!("{}", report["findings"]);
        }

        let findings = report["findings"].as_array().unwrap();
        assert_eq!(output.status.success(), findings.is_empty());
        findings.iter().map(|finding| &finding["code"]).eq(codes.iter().copied())
    });
    report
}

fn wait_for_page(site: &Site, path: &str, text: &str) {
    eventually(&format!("{path} shows {text}"), || http_get(site.operator, path).text().contains(text));
}

#[test]
fn first_start_has_no_findings_and_a_reload_names_what_it_left_out() {
    let site = Site::temporary();
    let keys = "chat.degradation = 'chat-manual'";
    let args = ["--config", &configure(&site, keys)];
    let up = site.up_all(&args);
    let pid = Pid::from_raw(up.process.pid().try_into().unwrap()).unwrap();
    assert_eq!(wait_for_findings(&site, &args, &[])["verdict"], "serving without redundancy");
    wait_for_page(&site, "/console", "Everything is ready");

    for (change, message) in
        [("feed.sign_up = 'closed'", "restart to apply feed.sign_up"), ("typo = 1", "rejected")]
    {
        configure(&site, &format!("{keys}\n{change}"));
        kill_process(pid, Signal::HUP).unwrap();
        wait_for_page(&site, "/console/health", message);
    }
    configure(&site, keys);
    kill_process(pid, Signal::HUP).unwrap();
    wait_for_findings(&site, &args, &[]);
}

#[test]
fn status_omits_systems_that_never_ran_and_fails_on_a_service_without_instances() {
    let site = Site::temporary();
    let config = configure(&site, "");
    let args = ["--config", &config];
    let up = site.start(&["registry", "balancer", "operator", "--config", &config]);
    wait_for_findings(&site, &args, &[]);
    assert_contains(&stdout_of(&site.run(&["status", "--wait", "1m"])), &["not started: ", "chat"]);
    assert_exit(&site.run(&["status", "registry", "chat"]), 1, &[]);

    configure(&site, "[[balancer.route]]\nhost = 'shop.test'\nservice = 'shop'");
    kill_process(Pid::from_raw(up.process.pid().try_into().unwrap()).unwrap(), Signal::HUP).unwrap();
    let report = wait_for_findings(&site, &args, &["service-down", "instance-degraded"]);
    assert_eq!(report["findings"][0]["subject"], "shop");
    assert_exit(&site.run(&["status"]), 1, &[]);
    wait_for_page(&site, "/console/health", "shop has no healthy backend");
    assert_eq!(http_get(site.admin, "/traffic?service=shop").json()["pools"], 1);
}

#[test]
fn wrong_clock_and_differing_setting_fail_doctor_but_not_status() {
    needs!(FAKETIME);
    let site = Site::temporary();
    let args = ["registry", "links", "--config", &configure(&site, "")];
    let mut first = site.up_with(&args, site.settings());
    first.wait_ready(&[site.registry, site.links]);

    let other = Site {
        links: SocketAddr::from(([127, 0, 0, 2], site.links.port())),
        ..site.in_subdirectory("other")
    };
    std::os::unix::fs::symlink(site.dir.join("data"), other.dir.join("data")).unwrap();
    let library = stdout_of(
        &needs::command("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output().unwrap(),
    );
    let env = [[("LD_PRELOAD", library.trim()), ("FAKETIME", "+10m")], REAL_MONOTONIC_CLOCK].concat();
    let _second = other.up_in(&env, &["links", "--set", "links.url_len_max=999"], other.settings());

    let report = wait_for_findings(&site, &args, &["backup-off", "clock-offset", "settings-differ"]);
    assert_eq!(report["findings"][1]["subject"], "127.0.0.2");
    assert_contains(
        &stdout_of(&site.run(&["status", "registry", "links", "--wait", "1m"])),
        &["links.url_len_max differs: the default on 127.0.0.1; another value on 127.0.0.2"],
    );
}

#[test]
fn lost_standbys_cost_redundancy_and_then_put_data_at_risk() {
    needs!(POSTGRES);
    let primary = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    primary.psql(b"CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE postgres TO plain").unwrap();
    let [mut first, second] =
        ["s1", "s2"].map(|name| block_on(primary.start_standby(name, &[])).unwrap().unwrap());
    // The name tells the primary's host from the standbys'.
    let hosts = format!("localhost:{},{},{}", primary.address().port(), first.address(), second.address());
    let site = Site::temporary();
    let config = configure(&site, &format!("store.url = 'postgres://plain@{hosts}/postgres'"));
    let args = ["registry", "links", "operator", "--config", &config];
    let _up = site.start(&args);
    let run = |words: &str| site.run(&Vec::from_iter(words.split(' ').chain(["--config", &config])));

    let report = wait_for_findings(&site, &args, &["postgres-backup-unknown"]);
    let servers = &report["databases"][0]["servers"];
    assert_eq!(
        json!([report["verdict"], servers[0]["role"], servers[2]["role"]]),
        json!(["unknown", "primary", "standby"])
    );
    assert!(servers[2]["lag_seconds"].is_number(), "{servers}");
    stdout_of(&run("doctor --may-stop localhost --only database --wait 1m"));

    block_on(first.crash()).unwrap().unwrap();
    wait_for_findings(&site, &args, &["database-standby", "postgres-backup-unknown"]);
    assert_eq!(json_of(&run("status links --json --wait 1m"))["verdict"], "serving without redundancy");
    assert_exit(&run("doctor --may-stop localhost --only database"), 1, &[]);
    assert_exit(&run("doctor --is-back 127.0.0.1 --only database"), 1, &[]);
    wait_for_page(&site, "/console/health", &format!("{} cannot be reached", first.address()));

    // This one keeps responding.
    second.psql(b"ALTER SYSTEM SET primary_conninfo = '';\nSELECT pg_reload_conf()").unwrap();
    wait_for_page(&site, "/metrics", r#"findings{code="database-one-copy",level="data at risk"} 1"#);
    wait_for_page(&site, "/console/health", "is not replicating");
    eventually("status fails", || {
        let output = run("status links");
        !output.status.success() && String::from_utf8_lossy(&output.stdout).contains("no standby replicates")
    });
}

#[test]
fn probes_of_a_system_that_waits_for_its_database_are_not_errors() {
    let site = Site::temporary();
    let url = format!("store.url=postgres://app@{}/app", seawall_testkit::free_address().unwrap());
    let up = site.up(&["chat", "operator", "--set", &url]);
    eventually("the ready table is printed", || !up.output().is_empty());
    // The operator has asked for the degradation level.
    wait_for_page(&site, "/v1/cluster", "(503)");

    let errors = || counter(site.chat, "seawall_chat_http_requests_total{class=\"5xx\"}");
    assert_eq!(errors(), 0);
    assert_eq!(http_get(site.chat, "/api/v10/gateway").status, 503);
    assert_eq!(errors(), 1);
}
