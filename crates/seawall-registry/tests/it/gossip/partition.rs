//! Gossip nodes on several hosts, with the cluster key, when the network silently drops their datagrams.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_registry::preservation::STALE_OUTPUT;
use seawall_testkit::hosts::{Host, rig};
use seawall_testkit::http::{Response, blocking};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking as eventually;
use tokio::runtime::{Builder, Runtime};

use super::{config, describe, web};
use crate::harness::{TestRegistry, registry_with};

const KEY: &str = "the key of this cluster";

struct Node<'a> {
    host: &'a Host,
    registry: TestRegistry,
    _runtime: Runtime,
}

impl Node<'_> {
    fn start<'a>(host: &'a Host, seed: &Host, key: &str) -> Node<'a> {
        let mut config = config(host.name(), &[format!("{}:8300", seed.ip())]);
        config.cluster.listen = SocketAddr::from((host.ip(), 8300));
        config.cluster.address = config.cluster.listen.to_string();
        config.cluster.key_file = host.dir().join("key");
        std::fs::write(&config.cluster.key_file, key).unwrap();
        config.self_preservation.window = Duration::from_secs(1);
        let start = || {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            (runtime.block_on(registry_with(config)), runtime)
        };
        let (registry, _runtime) = host.enter(start).unwrap();
        Node { host, registry, _runtime }
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Response {
        let addr = self.registry.addr;
        self.host.enter(|| blocking::request(addr, method, path, "", body.as_bytes())).unwrap()
    }

    fn put(&self, path: &str, body: &str) {
        let response = self.call("PUT", &format!("/v1/agent/{path}"), body);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    }

    fn health(&self) -> Response {
        self.call("GET", "/v1/health/service/web?passing", "")
    }

    fn wait_for(&self, expected: &[&str]) {
        eventually(&format!("{expected:?} at {}", self.host.name()), || describe(&self.health()) == expected);
    }
}

#[test]
fn both_sides_of_a_partition_take_writes_and_agree_after_it_heals() {
    needs!(HOSTS);
    let (network, hosts) = rig(["a", "b", "c", "d"]);
    let [a, b, c] = [0, 1, 2].map(|number| Node::start(&hosts[number], &hosts[0], KEY));
    let stranger = Node::start(&hosts[3], &hosts[0], "the key of another cluster");
    stranger.put("service/register", &web("intruder", 80, "1h"));
    for id in ["both", "gone", "kept", "moved"] {
        a.put("service/register", &web(id, 80, "1h"));
    }
    c.wait_for(&["both:80@a", "gone:80@a", "kept:80@a", "moved:80@a"]);

    network.partition(&[a.host, b.host], &[c.host]).unwrap();
    eventually("c marks a's instances stale", || c.health().text().matches(STALE_OUTPUT).count() == 4);
    b.put("service/register", &web("left", 80, "1h"));
    a.put("service/register", &web("both", 81, "1h"));
    c.put("service/register", &web("right", 80, "1h"));
    c.put("service/register", &web("both", 82, "1h"));
    c.put("service/deregister/gone", "");
    c.put("check/pass/service:moved", "");
    // Later than the deregistration, which it must not undo.
    a.put("check/pass/service:gone", "");
    b.wait_for(&["both:81@a", "gone:80@a", "kept:80@a", "left:80@b", "moved:80@a"]);
    c.wait_for(&["both:82@c", "kept:80@a", "moved:80@c", "right:80@c"]);

    network.heal().unwrap();
    for node in [&a, &b, &c] {
        node.wait_for(&["both:82@c", "kept:80@a", "left:80@b", "moved:80@c", "right:80@c"]);
        eventually("nothing is stale", || !node.health().text().contains(STALE_OUTPUT));
    }
    assert_eq!(stranger.health().status, 503, "it has never been let in");
}

#[test]
fn silent_node_loses_a_few_instances_but_not_a_large_share_and_gets_them_back() {
    needs!(HOSTS);
    let (_network, hosts) = rig(["a", "b"]);
    let [a, b] = [0, 1].map(|number| Node::start(&hosts[number], &hosts[0], KEY));
    let count = || a.call("GET", "/v1/catalog/service/web", "").json().as_array().unwrap().len();
    (0..9).for_each(|number| a.put("service/register", &web(&format!("here-{number}"), 80, "1h")));
    let ids = ["one", "two", "three"];
    let register = |ids: &[&str]| ids.iter().for_each(|id| b.put("service/register", &web(id, 80, "5s")));
    eventually("a has the instance", || {
        register(&ids[..1]);
        count() == 10
    });
    b.host.silence().unwrap();
    eventually("a evicts the instance", || {
        b.put("check/pass/service:one", "");
        count() == 9
    });
    b.host.restore().unwrap();
    eventually("a serves it again, and the others", || {
        register(&ids);
        count() == 12
    });

    b.host.silence().unwrap();
    let status =
        |method, suffix| a.call(method, &format!("/v1/operator/self-preservation{suffix}"), "").json();
    eventually("a preserves them", || status("GET", "")["Groups"][0]["Held"] == 3);
    eventually("a counts them as stale", || a.registry.metric("gossip_stale_instances") == 3);
    assert_eq!(count(), 12);
    eventually("a counts the silent node", || a.registry.metric("gossip_silent_members") == 1);
    status("PUT", "/release");
    eventually("a evicts them", || count() == 9);
}

#[test]
fn one_silent_machine_fails_but_a_mass_loss_is_preserved() {
    needs!(HOSTS);
    let (_network, hosts) = rig(["a", "b", "c"]);
    let [a, b, c] = [0, 1, 2].map(|number| Node::start(&hosts[number], &hosts[0], KEY));
    for node in [&a, &b, &c] {
        let body = format!(r#"{{"Name":"web","ID":"web-80","Address":"{}"}}"#, node.host.ip());
        node.put("service/register", &body);
    }
    let all = ["web-80:0@a", "web-80:0@b", "web-80:0@c"];
    let up = |node: &Node<'_>| node.call("GET", "/eureka/apps/WEB", "").text().matches("<status>UP<").count();
    a.wait_for(&all);
    c.wait_for(&all);

    c.host.silence().unwrap();
    a.wait_for(&all[..2]);
    eventually("Eureka lists two as UP", || up(&a) == 2);
    assert!(a.call("GET", "/v1/health/state/critical", "").text().contains("serfHealth"));
    // From where c stands, two of three machines are gone.
    eventually("c keeps both as stale", || c.health().text().matches(STALE_OUTPUT).count() == 2);
    assert_eq!(up(&c), 3);

    c.host.restore().unwrap();
    a.wait_for(&all);
}
