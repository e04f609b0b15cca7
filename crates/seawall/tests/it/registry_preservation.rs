//! Self-preservation in the real binary: SIGSTOP, the log, and `seawall registry self-preservation`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Site, assert_contains, eventually, http_get, request, seawall, trimmed_stdout};

/// Without a port, so that nothing is probed.
fn register(site: &Site, name: &str, count: usize, ttl: &str) {
    for number in 0..count {
        let check = json!({"TTL": ttl, "Status": "passing"});
        let body = json!({"Name": name, "ID": format!("{name}-{number}"), "Check": check}).to_string();
        let response =
            request(site.registry, "PUT", "/v1/agent/service/register", "localhost", &[], body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

fn check_of(site: &Site, name: &str) -> Value {
    http_get(site.registry, &format!("/v1/health/checks/{name}")).json()[0].take()
}

#[test]
fn client_that_is_silent_after_a_sigstop_is_kept() {
    let mut servers = ["full", "off"].map(|mode| {
        let site = Site::temporary();
        let mut up = site.start(&["registry", "--set", &format!("registry.self_preservation.mode={mode}")]);
        register(&site, "steady", 20, "1h");
        register(&site, "slow", 1, "4s");
        up.process.pause().unwrap();
        up
    });
    std::thread::sleep(Duration::from_secs(5));
    servers.iter_mut().for_each(|up| up.process.resume().unwrap());
    let [full, off] = &servers;
    eventually("it expires without self-preservation", || {
        check_of(&off.site, "slow")["Status"] == "critical"
    });
    // Registered after the pause, so it is not spared. The other one would have gone before it.
    register(&full.site, "dead", 1, "2s");
    eventually("a dead instance is judged", || {
        check_of(&full.site, "dead")["Status"] == "critical"
            || full.log().matches("pause detected").count() > 1
    });
    eventually("it is marked", || check_of(&full.site, "slow")["Output"] != "");
    assert_eq!(check_of(&full.site, "slow")["Status"], "passing");
}

#[test]
fn operator_sees_and_releases_a_preserved_group() {
    let site = Site::temporary();
    let up = site.start(&["registry"]);
    let addr = site.registry.to_string();
    let run = |args: &[&str]| {
        trimmed_stdout(&seawall(&[&["registry", "--addr", &addr, "self-preservation"], args].concat()))
    };
    assert_contains(&run(&[]), &["not active (mode delay-deregistration)"]);
    register(&site, "web", 40, "4s");
    eventually("all have expired and are held", || {
        let status = run(&[]);
        status.contains("held for up to") && status.contains("; 0 % of heartbeats")
    });
    assert_contains(&run(&["release"]), &["service web", "released", "not active"]);
    eventually("the exit is logged", || up.log().contains("self-preservation ended"));
    assert_eq!(up.log().matches("self-preservation started").count(), 1);
}
