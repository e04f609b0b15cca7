//! Start-up and graceful shutdown of `seawall up`.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::harness::{Site, binary, eventually, request};

#[test]
fn up_starts_everything_and_sigterm_stops_it_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut up = site.up_all(&[]);

    let table: serde_json::Value = serde_json::from_str(&up.output()).unwrap();
    let systems: Vec<&str> =
        table["ready"].as_array().unwrap().iter().map(|r| r["system"].as_str().unwrap()).collect();
    assert_eq!(systems, ["registry", "balancer", "balancer", "links", "chat", "graph", "graph", "feed"]);
    for row in table["ready"].as_array().unwrap() {
        assert!(row["try"].as_str().unwrap().len() > 10, "{row}");
    }

    let code = site.shorten("https://www.rust-lang.org/");
    assert_eq!(site.follow(&code).as_deref(), Some("https://www.rust-lang.org/"));

    // Like `seawall links export | head -0`: a closed pipe is not an error.
    let mut export = Command::new(binary())
        .args(["links", "export"])
        .args(site.settings())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(export.stdout.take());
    let export = export.wait_with_output().unwrap();
    assert!(export.status.success() && export.stderr.is_empty(), "{export:?}");

    let status = site.run(&["status", "--json"]);
    assert!(status.status.success(), "{status:?}");
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["systems"].as_array().unwrap().len(), 6);
    assert!(status["systems"].as_array().unwrap().iter().all(|s| s["ready"]["ready"] == true), "{status}");

    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
    assert!(up.log().contains("deregistered"), "{}", up.log());
    assert_eq!(site.run(&["status"]).status.code(), Some(1), "no system responds after shutdown");
}

#[test]
fn start_up_failure_stops_all_systems_with_reason() {
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap();
    for (conflicting, key) in [
        (Site { links: taken, ..site() }, "links.listen"),
        (Site { chat: taken, ..site() }, "chat.listen"),
        (Site { graph: taken, ..site() }, "graph.listen"),
        (Site { graph_resp: taken, ..site() }, "graph.resp_listen"),
        (Site { admin: taken, ..site() }, "balancer.admin.listen"),
        (Site { registry: taken, ..site() }, "registry.listen"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut up = Site { dir: dir.path().to_owned(), ..conflicting }.up(&["--set", "up.drain=100ms"]);
        assert_eq!(up.wait_exit(), Some(1), "{}", up.log());
        let log = up.log();
        let lines: Vec<&str> = log.lines().filter(|l| l.starts_with("seawall: ")).collect();
        assert!(lines.len() == 1 && lines[0].contains(key), "{log}");
    }
}

fn site() -> Site {
    Site::new(Path::new(""))
}

#[test]
fn systems_start_as_separate_processes_in_any_order() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    // Reverse dependency order: links, then the balancer, then the registry.
    let mut links = site.up(&["links"]);
    links.wait_ready(&[site.links]);
    let created =
        request(site.links, "POST", "/api/v1/links", "x", &[], br#"{"url":"https://example.org/early"}"#);
    assert_eq!(created.status, 201, "creates work while the registry is down: {}", created.text());
    let balancer_site = Site { dir: dir.path().join("front"), ..site.clone() };
    fs::create_dir(&balancer_site.dir).unwrap();
    let mut balancer = balancer_site.up(&["balancer"]);
    balancer.wait_ready(&[site.admin]);
    let registry_site = Site { dir: dir.path().join("root"), ..site.clone() };
    fs::create_dir(&registry_site.dir).unwrap();
    let mut registry = registry_site.up(&["registry"]);
    registry.wait_ready(&[site.registry]);
    site.wait_until_routed();
    let code = created.json()["code"].as_str().unwrap().to_owned();
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.org/early"));

    // The balancer keeps its last known backends when the registry dies.
    registry.process.kill().unwrap();
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.org/early"));
}

#[test]
fn graceful_links_shutdown_fails_no_requests() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut all = site.up_all(&[]);
    let other = Site { links: Site::new(dir.path()).links, ..site.clone() };
    let second = Site { dir: dir.path().join("second"), ..other.clone() };
    fs::create_dir(&second.dir).unwrap();
    std::os::unix::fs::symlink(dir.path().join("data"), second.dir.join("data")).unwrap();
    let mut extra = second.up(&["links"]);
    extra.wait_ready(&[other.links]);
    eventually("the balancer lists both backends", || {
        request(site.admin, "GET", "/backends", "x", &[], b"").text().contains(&other.links.to_string())
    });
    let code = site.shorten("https://example.org/");
    extra.process.terminate().unwrap();
    for _ in 0..200 {
        assert!(site.follow(&code).is_some());
    }
    assert_eq!(extra.wait_exit(), Some(0), "{}", extra.log());
    all.process.terminate().unwrap();
    assert_eq!(all.wait_exit(), Some(0), "{}", all.log());
}

#[test]
fn second_signal_aborts_slow_drain() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut up = site.up(&["links", "--set", "up.drain=25s", "--set", "links.deadline=25s"]);
    up.wait_ready(&[site.links]);
    // A client in the middle of its request keeps the drain waiting.
    let mut stuck = TcpStream::connect(site.links).unwrap();
    stuck.write_all(b"POST /api/v1/links HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{").unwrap();
    std::thread::sleep(Duration::from_millis(200));
    up.process.terminate().unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(up.process.check_alive().is_ok(), "the drain waits for the client");
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(1), "{}", up.log());
    assert!(up.log().contains("a second shutdown signal"), "{}", up.log());
}
