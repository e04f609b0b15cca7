//! Tests `seawall balancer`, and balancers that follow a key of a real registry.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Output;

use rustix::process::{Pid, Signal, kill_process};
use seawall_testkit::http::blocking::request;
use serde_json::Value;

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, eventually, http_get, json_of, stdout_of,
};

const KEY_PATH: &str = "/v1/kv/edge/config";

fn document(to: &str) -> String {
    format!("[[balancer.route]]\nredirect.to = 'http://{to}/'\n")
}

fn write(site: &Site, name: &str, text: &str) -> String {
    let path = site.dir.join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

fn follower(site: &Site) -> UpProcess {
    let file = write(
        site,
        "seawall.toml",
        &format!("[balancer]\nworkers = 1\nconfig_key = 'edge/config'\n{}", document("file")),
    );
    site.start(&["balancer", "--config", &file])
}

fn cli(site: &Site, args: &[&str]) -> Output {
    site.run(&[&["balancer"], args].concat())
}

fn serves(site: &Site, to: &str) -> bool {
    http_get(site.balancer, "/").header("location") == Some(&format!("http://{to}/"))
}

fn status(site: &Site) -> Value {
    http_get(site.admin, "/config").json()
}

fn put(site: &Site, text: &str) {
    assert_eq!(request(site.registry, "PUT", KEY_PATH, "", text.as_bytes()).status, 200);
}

fn wait_for_state(site: &Site, state: &str) {
    eventually(state, || {
        http_get(site.admin, "/-/ready").json()["state"].as_str().unwrap().starts_with(state)
    });
}

#[test]
fn balancers_follow_applies_and_rollbacks() {
    let site = Site::temporary();
    let other = Site { registry: site.registry, ..Site::new(&site.dir) };
    let _up = [site.start(&["registry"]), follower(&site), follower(&other)];
    assert!(serves(&site, "file"));
    wait_for_state(&site, "ready");

    let (a, b) = (write(&site, "a.toml", &document("a")), write(&site, "b.toml", &document("b")));
    let changes = ["-to = \"http://file/\"", "+to = \"http://a/\""];
    assert_contains(&stdout_of(&cli(&site, &["config", "diff", "--file", &a])), &changes);
    assert_contains(&stdout_of(&cli(&site, &["config", "apply", &a])), &["version 2 applied"]);
    assert!(serves(&site, "a"));
    assert_contains(&stdout_of(&cli(&site, &["config", "diff"])), &changes);
    assert_contains(&stdout_of(&cli(&site, &["config", "apply", &a])), &["version 2 stays"]);
    assert_exit(&cli(&site, &["config", "apply", &b, "--if-version", "1"]), 1, &["the version is 2"]);
    let bad = write(&site, "bad.toml", "[balancer]\nworkers = 4");
    assert_exit(&cli(&site, &["config", "apply", &bad]), 1, &["balancer.workers: cannot change live"]);
    let exposed = write(&site, "exposed.toml", "[balancer]\nlisten = '0.0.0.0:0'");
    assert_exit(&cli(&site, &["config", "diff", "--file", &exposed]), 1, &["exposure.insecure"]);
    stdout_of(&cli(&site, &["config", "apply", &b]));
    eventually("the other follows", || serves(&other, "b"));

    assert_contains(&stdout_of(&cli(&site, &["config", "rollback"])), &["version 4 applied"]);
    eventually("the other rolls back", || serves(&other, "a"));
    assert_eq!(stdout_of(&cli(&site, &["config", "show", "--document"])), document("a"));

    // Only binding shows that a port is taken, so this document reaches the key.
    let busy = format!("[[balancer.listener]]\nname = 'x'\nlisten = '{}'", site.registry);
    assert_exit(&cli(&site, &["config", "apply", &write(&site, "busy.toml", &busy)]), 1, &["the key holds"]);
    assert_eq!(cli(&site, &["config", "status"]).status.code(), Some(1));
    assert_contains(&stdout_of(&cli(&site, &["config", "rollback"])), &["version 4 stays"]);
    stdout_of(&cli(&site, &["config", "rollback", "1"]));
    eventually("the other returns to the file", || serves(&other, "file"));

    assert_eq!(json_of(&cli(&site, &["config", "history", "--json"])).as_array().unwrap().len(), 5);
    assert_contains(
        &stdout_of(&cli(&site, &["config", "audit"])),
        &["write", "reject", "rollback  127.0.0.1:"],
    );

    for i in 0..100 {
        put(&site, &document(&format!("n{i}")));
        eventually("each change is applied", || serves(&site, &format!("n{i}")));
    }
    eventually("each change is a version", || status(&site)["version"]["number"] == 105);
}

#[test]
fn last_good_document_outlasts_a_bad_key_a_deleted_key_and_the_registry() {
    let site = Site::temporary();
    let mut registry = site.start(&["registry"]);
    put(&site, &document("good"));
    let mut balancer = follower(&site);
    eventually("the key is applied", || status(&site)["version"]["source"] == "registry");
    let version = status(&site)["version"].take();
    let mut check = |state: &str| {
        wait_for_state(&site, state);
        assert!(serves(&site, "good"));
        balancer.process.kill().unwrap();
        balancer = follower(&site);
        assert!(serves(&site, "good"));
        wait_for_state(&site, state);
        assert_eq!(status(&site)["version"], version);
    };

    put(&site, "[balancer]\nrout = []");
    check("degraded: configuration rejected");
    assert_eq!(request(site.registry, "DELETE", KEY_PATH, "", b"").status, 200);
    eventually("the deletion is seen", || status(&site)["key_problems"].to_string().contains("deleted"));
    check("degraded: configuration rejected");
    put(&site, &document("good"));
    check("ready");
    registry.process.pause().unwrap();
    check("degraded: cannot read the configuration");
    assert_contains(http_get(site.admin, "/metrics").text(), &["seawall_balancer_config_registry_down 1"]);

    registry.process.resume().unwrap();
    wait_for_state(&site, "ready");
    put(&site, &document("next"));
    eventually("it follows again", || serves(&site, "next"));
}

#[test]
fn drain_waits_for_requests_and_outlasts_a_restart() {
    let site = Site::temporary();
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = &*backend.local_addr().unwrap().to_string();
    let text =
        format!("[balancer]\nworkers = 1\nprobe.kind = 'none'\n[[balancer.route]]\nbackends = ['{addr}']");
    let file = write(&site, "seawall.toml", &text);
    let mut up = site.start(&["balancer", "--config", &file]);

    std::thread::scope(|scope| {
        let client = scope.spawn(|| http_get(site.balancer, "/").status);
        let mut held = backend.accept().unwrap().0;
        BufReader::new(&held).lines().map(Result::unwrap).find(String::is_empty);
        let waited = cli(&site, &["drain", addr, "--wait", "--timeout", "200ms"]);
        assert_exit(&waited, 1, &["still has requests in flight"]);
        held.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        assert_eq!(client.join().unwrap(), 204);
    });
    assert_contains(
        &stdout_of(&cli(&site, &["drain", addr, "--wait"])),
        &["drained", "only to the balancer"],
    );
    stdout_of(&cli(&site, &["weight", addr, "7"]));
    assert_exit(&cli(&site, &["drain", "127.0.0.1:1"]), 1, &["no backend 127.0.0.1:1"]);
    assert_eq!(cli(&site, &["weight", addr]).status.code(), Some(2));

    up.process.kill().unwrap();
    let up = site.start(&["balancer", "--config", &file]);
    assert_contains(&stdout_of(&cli(&site, &["backends"])), &["why not", addr, " 7 ", "drained"]);
    assert_contains(
        &stdout_of(&cli(&site, &["explain", "a.test/x?y", "-X", "PUT", "-H", "A: b"])),
        &["PUT a.test/x?y", "drained"],
    );
    stdout_of(&cli(&site, &["drain", addr, "--undo"]));
    assert_eq!(json_of(&cli(&site, &["weight", addr, "--reset", "--json"]))[0]["weight"], 1);
    assert_contains(&stdout_of(&cli(&site, &["explain", "http://a.test"])), &["is selected"]);

    // A rollback ends at SIGHUP, even if the file has not changed since the last one.
    let pid = Pid::from_raw(up.process.pid().try_into().unwrap()).unwrap();
    let hang_up = || kill_process(pid, Signal::HUP).unwrap();
    write(&site, "seawall.toml", &format!("[balancer]\nworkers = 1\n{}", document("new")));
    assert_contains(
        &stdout_of(&cli(&site, &["config", "diff", "--file", &file])),
        &["+to = \"http://new/\""],
    );
    assert_exit(&cli(&site, &["config", "apply", &file]), 1, &["send SIGHUP"]);
    hang_up();
    eventually("the file is applied", || status(&site)["version"]["number"] == 2);
    assert_contains(&stdout_of(&cli(&site, &["config", "rollback"])), &["until the next SIGHUP"]);
    hang_up();
    eventually("the file is applied again", || status(&site)["version"]["number"] == 4);
    assert!(serves(&site, "new"));

    let traffic = site.balancer.to_string();
    assert_exit(&cli(&site, &["backends", "--addr", &traffic]), 1, &["not a balancer's admin API"]);

    // A file that does not parse counts as rejected until a valid one is loaded.
    let valid = std::fs::read_to_string(&file).unwrap();
    let is_rejected = || status(&site)["file_problems"][0].is_string();
    write(&site, "seawall.toml", "[balancer");
    hang_up();
    eventually("the file is rejected", is_rejected);
    assert_contains(&stdout_of(&cli(&site, &["config", "audit"])), &["reject", "seawall.toml:1"]);
    write(&site, "seawall.toml", &valid);
    hang_up();
    eventually("the file is accepted", || !is_rejected());
}
