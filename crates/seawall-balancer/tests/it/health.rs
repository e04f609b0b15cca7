//! Tests of health checks, reloads and service discovery under traffic.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_balancer::Config;
use seawall_balancer::config::Route;
use seawall_cluster::discovery;
use tokio::time::Instant;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, route, wait_until};

#[test]
fn health_checks_remove_and_restore_a_backend() {
    let (first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::with(&[&first, &second]);
    first.set_ready(false);
    wait_until("the backend is down", || fixture.backend_status(&first).health == "down");
    let status = fixture.backend_status(&first);
    assert_eq!(status.why_not.as_deref(), Some("down: GET /-/ready returned 503"));
    let before = first.requests();
    for _ in 0..50 {
        assert_eq!(fixture.get("/").text(), second.addr.port().to_string());
    }
    assert_eq!(first.requests(), before);
    first.set_ready(true);
    wait_until("the backend gets traffic again", || {
        fixture.get("/");
        first.requests() > before
    });
}

#[test]
fn backend_that_fails_its_probe_gets_no_request_when_the_other_dies() {
    let mut primary = Backend::start(Behavior::Respond);
    let replica = Backend::start(Behavior::Respond);
    replica.set_ready(false);
    let fixture = Fixture::with(&[&primary, &replica]);
    let post = || fixture.client().call("POST", "/", "", b"write").unwrap();
    assert_eq!(post().status, 200);

    primary.kill();
    wait_until("the pool is reported as down", || {
        assert!(matches!(post().status, 502 | 503));
        fixture.admin_get("/-/ready").text().contains("has no healthy backend")
    });
    assert_eq!(post().error_code(), "no_backends");
    assert_eq!(replica.requests(), 0);
}

#[test]
fn panic_mode_ignores_health_and_is_reported() {
    let backends = [Behavior::Respond, Behavior::Respond, Behavior::Respond].map(Backend::start);
    let fixture = Fixture::configured(&backends.each_ref(), |c| c.panic_threshold = 0.6);
    assert_eq!(fixture.admin_get("/-/ready").json()["state"], "ready");
    backends[0].set_ready(false);
    backends[1].set_ready(false);
    fixture.wait_for_pools("panic", |pools| pools[0].mode == "panic");
    for backend in &backends {
        let before = backend.requests();
        wait_until("every backend gets traffic", || {
            fixture.get("/");
            backend.requests() > before
        });
    }
    wait_until("the metric shows it", || fixture.metrics().contains("seawall_balancer_pools_in_panic 1"));
    wait_until("readiness shows it", || fixture.admin_get("/-/ready").json()["state"] != "ready");
    let ready = fixture.admin_get("/-/ready");
    assert_eq!(ready.status, 200);
    assert!(ready.json()["state"].as_str().unwrap().contains("routes to all backends"), "{}", ready.text());
    backends[0].set_ready(true);
    fixture.wait_for_pools("back to normal", |pools| pools[0].mode == "normal");
    wait_until("ready again", || fixture.admin_get("/-/ready").json()["state"] == "ready");
}

#[test]
fn only_ready_instance_of_an_own_service_gets_all_traffic() {
    let backends = [Behavior::Respond, Behavior::Respond, Behavior::Respond].map(Backend::start);
    backends.iter().for_each(|backend| backend.set_ready(false));
    let fixed = BTreeMap::from([("links".to_owned(), backends.iter().map(|backend| backend.addr).collect())]);
    let registry = vec![seawall_testkit::free_address().unwrap()];
    let links = Route { host: "one.test".into(), service: Some("links".into()), ..Route::default() };
    let config = Config { route: vec![links], ..Config::default() };
    let fixture =
        Fixture::start(config, discovery::Config { registry, fixed, ..discovery::Config::default() });
    fixture.wait_for_pools("none is ready", |pools| {
        pools[0].backends.iter().filter(|b| b.health == "down").count() == backends.len()
    });
    assert_eq!(fixture.pools()[0].mode, "panic");
    backends[1].set_ready(true);
    fixture.wait_for_pools("one is ready", |pools| pools[0].mode == "normal");
    for _ in 0..30 {
        assert_eq!(fixture.get("/").text(), backends[1].addr.port().to_string());
    }
}

#[test]
fn new_backend_waits_for_first_check() {
    let (old, new) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    new.set_ready(false);
    let fixture = Fixture::with(&[&old]);
    fixture.reconfigure(|c| c.route = vec![route("one.test", &[&old, &new])]);
    wait_until("the new backend is listed", || fixture.pools()[0].backends.len() == 2);
    for _ in 0..50 {
        assert_eq!(fixture.get("/").status, 200);
    }
    assert_eq!(new.requests(), 0);
    new.set_ready(true);
    wait_until("the new backend gets traffic", || {
        fixture.get("/");
        new.requests() > 0
    });
}

#[test]
fn route_reloads_fail_no_request_and_keep_counters() {
    let (first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::with(&[&first, &second]);
    let stop = AtomicBool::new(false);
    let requests: usize = std::thread::scope(|s| {
        let clients: Vec<_> = (0..4)
            .map(|_| {
                let (fixture, stop) = (&fixture, &stop);
                s.spawn(move || {
                    let mut client = fixture.client();
                    (0..)
                        .take_while(|_| !stop.load(Ordering::SeqCst))
                        .inspect(|_| assert_eq!(client.get("/").unwrap().status, 200))
                        .count()
                })
            })
            .collect();
        for n in 0..100 {
            fixture.reconfigure(|c| {
                let backend = [&first, &second][n % 2];
                c.route =
                    vec![route("one.test", &[backend]), route(&format!("r{n}.test"), &[&first, &second])];
            });
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        stop.store(true, Ordering::SeqCst);
        clients.into_iter().map(|c| c.join().unwrap()).sum()
    });
    wait_until("no request is in flight", || fixture.in_flight() == 0);
    let counted = fixture.backend_status(&first).requests + fixture.backend_status(&second).requests;
    assert_eq!(counted, requests as u64, "the counters survive 100 table rebuilds");
}

#[test]
fn discovered_backends_are_kept_when_registry_dies() {
    let backend = Backend::start(Behavior::Respond);
    let entry = format!(
        r#"[{{"Node":{{"Node":"n","Address":"127.0.0.1"}},"Checks":[],"Service":{{"ID":"links-1","Service":"links",
        "Address":"127.0.0.1","Port":{},"Tags":[],"Meta":{{}}}}}}]"#,
        backend.addr.port()
    );
    let response =
        format!("HTTP/1.1 200 OK\r\nx-consul-index: 7\r\ncontent-length: {}\r\n\r\n{entry}", entry.len());
    let mut registry = Backend::start(Behavior::Raw(response));
    let links = Route { host: "one.test".into(), service: Some("links".into()), ..Route::default() };
    let config = Config { route: vec![links], ..Config::default() };
    let discovery = discovery::Config { registry: vec![registry.addr], ..discovery::Config::default() };
    let fixture = Fixture::start(config, discovery);
    fixture.wait_for_pools("the service is discovered", |pools| {
        pools[0].freshness == "fresh" && pools[0].backends.len() == 1
    });
    assert_eq!(fixture.get("/").text(), backend.addr.port().to_string());
    registry.kill();
    fixture.wait_for_pools("the cached list is used", |pools| pools[0].freshness == "cached");
    assert_eq!(fixture.get("/").status, 200);
}

#[test]
fn startup_waits_for_initial_discovery() {
    /// How long the balancer waits for the registry.
    const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(250);
    let backend = Backend::start(Behavior::Respond);
    let port = backend.addr.port();
    let entry =
        format!(r#"[{{"Node":{{}},"Service":{{"ID":"links-1","Address":"127.0.0.1","Port":{port}}}}}]"#);
    let response = format!(
        "HTTP/1.1 200 OK\r\nx-consul-index: 7\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{entry}",
        entry.len()
    );
    // A registry that responds after a short delay.
    let registry = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = registry.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in registry.incoming().map_while(Result::ok) {
            let response = response.clone();
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(50));
                drop(stream.read(&mut [0; 4096]));
                drop(stream.write_all(response.as_bytes()));
            });
        }
    });
    wait_until("the registry responds within the timeout", || {
        let discovery = discovery::Config { registry: vec![addr], ..discovery::Config::default() };
        let started = Instant::now();
        let fixture = Fixture::start(Config::default(), discovery);
        let may_have_timed_out = started.elapsed() >= DISCOVERY_TIMEOUT;
        let first = fixture.client().call("GET", "/", "Host: links.localhost\r\n", b"").unwrap();
        if first.status == 503 && may_have_timed_out {
            return false;
        }
        assert_eq!((first.status, first.text()), (200, port.to_string().as_str()));
        true
    });
}

#[test]
fn unresolved_service_returns_503_with_retry_after() {
    let discovery = discovery::Config {
        registry: vec!["127.0.0.1:1".parse().unwrap()],
        fixed: BTreeMap::new(),
        ..discovery::Config::default()
    };
    let fixture = Fixture::start(Config::default(), discovery);
    let response = fixture.client().call("GET", "/x", "Host: links.localhost\r\n", b"").unwrap();
    assert_eq!((response.status, response.error_code().as_str()), (503, "no_backends"));
    assert_eq!(response.header("retry-after"), Some("1"));
    wait_until("readiness reports the empty pool", || {
        fixture.admin_get("/-/ready").text().contains("pool links has no backends")
    });
    assert_eq!(
        (fixture.pools()[0].mode.as_str(), fixture.pools()[0].freshness.as_str()),
        ("empty", "unknown")
    );
}

#[test]
fn probe_can_ask_another_port() {
    let (backend, agent) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let probe = format!("{{ kind = 'http', port = {}, rise = 1, fall = 1 }}", agent.addr.port());
    let fixture = Fixture::from_toml(&format!(
        "route = []\n[pool.db]\nbackends = ['{}']\nprobe = {probe}",
        backend.addr
    ));
    fixture.wait_for_pools("the backend is up", |pools| pools[0].backends[0].health == "up");
    agent.set_ready(false);
    fixture.wait_for_pools("the backend is down", |pools| pools[0].backends[0].health == "down");
}
