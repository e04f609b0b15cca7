//! Three servers and a target, each on its own host.

use std::net::SocketAddr;

use seawall_testkit::hosts::{Host, rig};
use seawall_testkit::http::blocking;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::{all_are, service};
use crate::cluster::TestCluster;
use crate::harness::{TestRegistry, registry_in};

const COUNT: u64 = 12;

/// A registry whose threads are on `host`.
struct Server<'a> {
    host: &'a Host,
    registry: TestRegistry,
    _runtime: Runtime,
}

impl<'a> Server<'a> {
    fn start(host: &'a Host, fixture: &TestCluster, node: usize) -> Server<'a> {
        let start = || {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            let registry = runtime.block_on(registry_in(host.dir(), fixture.config(node))).unwrap();
            Server { host, registry, _runtime: runtime }
        };
        host.enter(start).unwrap()
    }

    /// Repeats the request until it succeeds, and returns the response body.
    fn call(&self, method: &str, path: &str, body: &str) -> Value {
        let (addr, mut json) = (self.registry.addr, Value::Null);
        eventually_blocking(path, || {
            let response =
                self.host.enter(|| blocking::request(addr, method, path, "", body.as_bytes())).unwrap();
            json = serde_json::from_slice(&response.body).unwrap_or_default();
            response.status == 200
        });
        json
    }

    fn checks(&self, service: &str) -> Value {
        self.call("GET", &format!("/v1/health/checks/{service}"), "")
    }

    fn wait_until(&self, service: &str, status: &str) {
        eventually_blocking(&format!("{service} is {status}"), || all_are(status, &self.checks(service)));
    }
}

/// A [`Receiver`] connects to itself when it is dropped, which must happen on its host.
struct Target<'a>(&'a Host, Option<Receiver>);

impl<'a> Target<'a> {
    fn start(host: &'a Host, addr: &str) -> Target<'a> {
        Target(host, Some(host.enter(|| Receiver::start_at(addr.parse().unwrap())).unwrap()))
    }

    fn http(&self) -> &Receiver {
        self.1.as_ref().unwrap()
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        let receiver = &mut self.1;
        drop(self.0.enter(|| drop(receiver.take())));
        std::mem::forget(self.1.take());
    }
}

fn start_servers(hosts: &[Host]) -> (TestCluster, Vec<Server<'_>>) {
    let mut fixture = TestCluster::new(3);
    fixture.ports = hosts.iter().map(|host| SocketAddr::from((host.ip(), 8300))).collect();
    let servers: Vec<_> =
        hosts.iter().enumerate().map(|(node, host)| Server::start(host, &fixture, node)).collect();
    for path in ["/v1/status/peers", "/v1/catalog/service/consul"] {
        eventually_blocking(&format!("{path} lists the servers"), || {
            servers.iter().all(|server| !server.call("GET", path, "")[2].is_null())
        });
    }
    (fixture, servers)
}

#[test]
fn checker_that_is_cut_off_from_the_target_changes_no_status() {
    needs!(HOSTS);
    let (network, hosts) = rig(["s1", "s2", "s3", "app"]);
    let (_fixture, servers) = start_servers(&hosts[..3]);
    let target = Target::start(&hosts[3], &format!("{}:80", hosts[3].ip()));
    for id in 0..COUNT {
        let body = service(&id.to_string(), json!({"HTTP": target.http().url("/"), "Timeout": "1500ms"}));
        servers[0].call("PUT", "/v1/agent/service/register", &body);
    }
    servers[0].wait_until("web", "passing");
    let before = servers[0].checks("web");

    let cut = servers.iter().max_by_key(|server| server.registry.metric("checks_assigned")).unwrap();
    network.partition(&[cut.host], &[&hosts[3]]).unwrap();
    eventually_blocking("a second checker disagrees", || {
        cut.registry.metric("check_failures_unconfirmed_total") > cut.registry.metric("checks_assigned")
    });
    assert_eq!(servers[0].checks("web"), before);

    // Its checks still follow the target, in both directions.
    target.http().respond("500 Oops", "");
    servers[0].wait_until("web", "critical");
    target.http().respond("200 OK", "");
    servers[0].wait_until("web", "passing");
}

#[test]
fn silent_checker_hands_over_all_but_its_loopback_checks() {
    needs!(HOSTS);
    let (_network, hosts) = rig(["s1", "s2", "s3", "app"]);
    let (_fixture, servers) = start_servers(&hosts[..3]);
    let target = Target::start(&hosts[3], &format!("{}:80", hosts[3].ip()));
    let loopback: Vec<_> = hosts[..3].iter().map(|host| Target::start(host, "127.0.0.1:80")).collect();
    let register =
        |what: &str, body: &str| servers[0].call("PUT", &format!("/v1/agent/{what}/register"), body);
    for id in 0..COUNT {
        register(
            "service",
            &service(&id.to_string(), json!({"HTTP": target.http().url("/"), "Timeout": "1500ms"})),
        );
    }
    register(
        "service",
        r#"{"Name":"own","Address":"s1","Check":{"HTTP":"http://localhost","Interval":"1s"}}"#,
    );
    register("service", r#"{"Name":"shared","Address":"s1","Meta":{"seawall-shared":"true"}}"#);
    register("check", r#"{"Name":"late","ServiceID":"shared","TCP":"127.0.0.1:80","Interval":"1s"}"#);
    for name in ["web", "own", "shared"] {
        servers[1].wait_until(name, "passing");
    }
    let before = ["web", "own"].map(|name| servers[1].checks(name));

    hosts[0].silence().unwrap();
    servers[1].wait_until("shared", "critical");
    assert_eq!(servers[1].call("GET", "/v1/health/service/own?passing", ""), json!([]));
    hosts[0].restore().unwrap();
    servers[1].wait_until("shared", "passing");
    assert_eq!(["web", "own"].map(|name| servers[1].checks(name)), before);
    assert_eq!([1, 2].map(|host| loopback[host].http().requests().len()), [0, 0]);

    // A checker and the target fail together.
    for host in [&hosts[0], &hosts[3]] {
        host.silence().unwrap();
    }
    servers[1].wait_until("web", "critical");
}
