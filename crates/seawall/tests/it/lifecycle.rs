//! Start-up and graceful shutdown of `seawall up`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use seawall_testkit::needs;

use crate::harness::{HANG, Site, binary, eventually, http_get, json_of, request};
use crate::reopened_store::execute;

#[test]
fn up_starts_everything_and_sigterm_stops_it_cleanly() {
    let site = Site::temporary();
    let mut up = site.up_all(&[]);

    let table: serde_json::Value = serde_json::from_str(&up.output()).unwrap();
    let systems: Vec<&str> =
        table["ready"].as_array().unwrap().iter().map(|r| r["system"].as_str().unwrap()).collect();
    assert_eq!(
        systems,
        ["operator", "registry", "balancer", "balancer", "links", "chat", "graph", "graph", "feed"]
    );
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

    let status = json_of(&site.run(&["status", "--json", "--wait", "1m"]));
    assert_eq!(status["systems"].as_array().unwrap().len(), 7);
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
        (Site { links: taken, ..Site::temporary() }, "links.listen"),
        (Site { chat: taken, ..Site::temporary() }, "chat.listen"),
        (Site { graph: taken, ..Site::temporary() }, "graph.listen"),
        (Site { graph_resp: taken, ..Site::temporary() }, "graph.resp_listen"),
        (Site { admin: taken, ..Site::temporary() }, "balancer.admin.listen"),
        (Site { operator: taken, ..Site::temporary() }, "operator.listen"),
        (Site { registry: taken, ..Site::temporary() }, "registry.listen"),
    ] {
        let mut up = conflicting.up(&["--set", "up.drain=100ms"]);
        assert_eq!(up.wait_exit(), Some(1), "{}", up.log());
        let log = up.log();
        let lines: Vec<&str> = log.lines().filter(|l| l.starts_with("seawall: ")).collect();
        assert!(lines.len() == 1 && lines[0].contains(key), "{log}");
    }
}

#[test]
fn start_is_retried_three_times_after_a_query_fails_on_sqlite() {
    needs!(PYTHON);
    let site = Site::temporary();
    drop(site.start(&["links"]));
    execute(&site, "links-0", "ALTER TABLE links_secret RENAME TO hidden");

    let mut up = site.up(&["links"]);
    assert_eq!(up.wait_exit(), Some(1), "{}", up.log());
    assert_eq!(up.log().matches("retrying the start").count(), 3, "{}", up.log());

    let mut up = site.up(&["links"]);
    eventually("a start has failed again", || up.log().matches("retrying the start").count() > 3);
    execute(&site, "links-0", "ALTER TABLE hidden RENAME TO links_secret");
    up.wait_ready(&[site.links]);
}

#[test]
fn systems_start_as_separate_processes_in_any_order() {
    let site = Site::temporary();
    // Reverse dependency order: links, then the balancer, then the registry.
    let _links = site.start(&["links"]);
    let created =
        request(site.links, "POST", "/api/v1/links", "x", &[], br#"{"url":"https://example.org/early"}"#);
    assert_eq!(created.status, 201, "creates work while the registry is down: {}", created.text());
    let _balancer = site.in_subdirectory("front").start(&["balancer"]);
    let mut registry = site.in_subdirectory("root").start(&["registry"]);
    site.wait_until_routed();
    let code = created.json()["code"].as_str().unwrap().to_owned();
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.org/early"));

    // The balancer keeps its last known backends when the registry dies.
    registry.process.kill().unwrap();
    assert_eq!(site.follow(&code).as_deref(), Some("https://example.org/early"));
}

#[test]
fn graceful_links_shutdown_fails_no_requests() {
    let site = Site::temporary();
    let mut all = site.up_all(&[]);
    let second = Site { links: Site::temporary().links, ..site.in_subdirectory("second") };
    std::os::unix::fs::symlink(site.dir.join("data"), second.dir.join("data")).unwrap();
    let mut extra = second.start(&["links"]);
    eventually("the balancer lists both backends", || {
        http_get(site.admin, "/backends").text().contains(&second.links.to_string())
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
    let site = Site::temporary();
    let mut up = site.start(&["links", "--set", "up.drain=25s", "--set", "links.deadline=25s"]);
    // A client in the middle of its request keeps the drain waiting.
    let mut stuck = TcpStream::connect(site.links).unwrap();
    stuck.set_read_timeout(Some(HANG)).unwrap();
    stuck
        .write_all(
            b"POST /api/v1/links HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n",
        )
        .unwrap();
    let mut status = [0; 12];
    stuck.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    up.process.terminate().unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(up.process.check_alive().is_ok(), "the drain waits for the client");
    // Signals that arrive while the process is stalled count as one.
    eventually("the process exits", || {
        up.process.terminate().is_err() || up.log().contains("a second shutdown signal")
    });
    assert_eq!(up.wait_exit(), Some(1), "{}", up.log());
    assert!(up.log().contains("a second shutdown signal"), "{}", up.log());
}

#[test]
fn stopped_system_refuses_connections_while_another_still_drains() {
    let site = Site::temporary();
    let mut up = site.start(&["links", "chat", "--set", "up.drain=10m", "--set", "links.deadline=10m"]);
    let mut stuck = TcpStream::connect(site.links).unwrap();
    let head =
        "POST /api/v1/links HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: 9\r\n";
    write!(stuck, "{head}Expect: 100-continue\r\n\r\n").unwrap();
    // The interim response shows that the request is in flight.
    let mut status = [0; 12];
    stuck.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    up.process.terminate().unwrap();
    eventually("chat's port is closed", || TcpStream::connect(site.chat).is_err());
    assert!(up.process.check_alive().is_ok(), "{}", up.log());
    drop(stuck);
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
}
