//! Each server is a catalog node of its own, and clients that use several servers depend on none of them.

use seawall_registry::Config;
use seawall_testkit::http::{self, Response};
use serde_json::{Value, json};

use crate::cluster::{TestCluster, has_len, wait_until};
use crate::harness::{TestRegistry, registry_in};
use crate::servers::{pluck, wait_ready};

const PASSING: &str = "/v1/health/service/app?passing";
const HEARTBEAT: &str = "/v1/agent/check/pass/service:app-8080";
const DEREGISTER: &str = "/v1/agent/service/deregister/app-8080";
const DISK: &str = r#"{"Name":"disk","TTL":"1h","Status":"passing"}"#;

/// The address of a machine. Nothing connects to it.
pub(crate) fn address(machine: usize) -> String {
    format!("192.0.2.{}", machine + 1)
}

pub(crate) fn app(id: &str, machine: usize) -> String {
    let check = json!({"TTL": "1h", "Status": "passing"});
    json!({"Name": "app", "ID": id, "Address": address(machine), "Port": 8080, "Check": check}).to_string()
}

/// A request as a balancer passes it on. A client that is not on loopback would need a token.
pub(crate) async fn balanced(server: &TestRegistry, path: &str, body: &str) -> Response {
    http::request(server.addr, "PUT", path, "X-Forwarded-For: 127.0.0.1\r\n", body.as_bytes()).await
}

async fn start(fixture: &TestCluster, machine: usize, node_name: &str) -> TestRegistry {
    let config =
        Config { advertise: address(machine), node_name: node_name.into(), ..fixture.config(machine) };
    registry_in(fixture.dirs[machine].path(), config).await.unwrap()
}

async fn start_machines(node_name: &str) -> (TestCluster, Vec<TestRegistry>) {
    let fixture = TestCluster::stable(3);
    let mut servers = Vec::new();
    for machine in 0..3 {
        servers.push(start(&fixture, machine, node_name).await);
    }
    for server in &servers {
        wait_ready(server).await;
        wait_until(server, "/v1/health/service/consul?passing", has_len(3)).await;
    }
    (fixture, servers)
}

async fn passing_nodes(server: &TestRegistry) -> Value {
    pluck(&server.get(PASSING).await.json(), "/Node/Node")
}

async fn lock(server: &TestRegistry, key: &str, session: &str) {
    assert_eq!(server.put(&format!("/v1/kv/{key}?acquire={session}"), "").await.text(), "true");
}

async fn is_locked(server: &TestRegistry, key: &str) -> bool {
    server.get(&format!("/v1/kv/{key}")).await.json()[0]["Session"].is_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_with_the_same_ids_do_not_affect_each_other() {
    let (_fixture, servers) = start_machines("").await;
    for id in ["app-8080", "app"] {
        for (machine, server) in servers.iter().enumerate() {
            assert_eq!(server.get("/v1/agent/services").await.json(), json!({}), "Nomad would delete them");
            server.register(&app(id, machine)).await;
            server.put_ok("/v1/agent/check/register", DISK).await;
        }
        assert_eq!(passing_nodes(&servers[0]).await, json!(["n0", "n1", "n2"]));

        for check in ["disk".to_owned(), format!("service:{id}")] {
            servers[0].put_ok(&format!("/v1/agent/check/fail/{check}"), "").await;
            servers[1].put_ok(&format!("/v1/agent/check/pass/{check}"), "").await;
            assert_eq!(passing_nodes(&servers[0]).await, json!(["n1", "n2"]), "{check}");
            servers[0].put_ok(&format!("/v1/agent/check/pass/{check}"), "").await;
        }

        let deregister = format!("/v1/agent/service/deregister/{id}");
        for (machine, server) in servers.iter().enumerate() {
            server.put_ok(&deregister, "").await;
            assert_eq!(server.put(&deregister, "").await.status, 404);
            assert_eq!(server.put(&format!("/v1/agent/check/pass/service:{id}"), "").await.status, 404);
            assert_eq!(server.count(PASSING).await, 2 - machine);
        }
    }
    assert_eq!(servers[0].count("/v1/catalog/nodes").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_server_takes_along_only_what_belongs_to_its_machine() {
    let (_fixture, mut servers) = start_machines("").await;
    let dying = servers.pop().unwrap();
    let survivor = &servers[0];
    dying.register(&app("app-8080", 2)).await;
    dying.register(r#"{"Name":"app","ID":"marked","Address":"db","Meta":{"seawall-shared":"true"}}"#).await;
    assert_eq!(balanced(&dying, "/v1/agent/service/register", &app("balanced", 8)).await.status, 200);
    assert_eq!(balanced(&dying, "/v1/agent/check/register", DISK).await.status, 400);
    // As Seawall's own systems name their instances.
    dying.register(&app("app-192.0.2.3", 2)).await;

    let sessions = [
        ("plain", "", false),
        ("ttl", r#"{"TTL":"1h"}"#, true),
        ("patroni", r#"{"ttl":"1h","checks":[]}"#, true),
        ("bound", r#"{"TTL":"1h","Checks":["serfHealth"]}"#, false),
    ];
    for (key, body, _) in sessions {
        lock(&dying, key, &dying.session(body).await).await;
    }
    let session = balanced(&dying, "/v1/session/create", "").await.json();
    lock(&dying, "balanced", session["ID"].as_str().unwrap()).await;

    dying.stop().await;
    wait_until(survivor, "/v1/health/service/consul?passing", has_len(2)).await;
    survivor.put_ok("/v1/agent/check/pass/service:app-192.0.2.3", "").await;
    assert_eq!(survivor.put(HEARTBEAT, "").await.status, 404);
    let passing = survivor.get(PASSING).await.json();
    assert_eq!(pluck(&passing, "/Service/ID"), json!(["app-192.0.2.3", "balanced", "marked"]));
    assert_eq!(survivor.count("/v1/catalog/service/app").await, 4);
    for (key, _, is_kept) in sessions.into_iter().chain([("balanced", "", true)]) {
        assert_eq!(is_locked(survivor, key).await, is_kept, "{key}");
    }

    assert!(survivor.get("/v1/agent/services").await.json()["balanced"].is_null());
    for (server, path) in servers.iter().zip(["check/pass/service:balanced", "service/deregister/balanced"]) {
        assert_eq!(balanced(server, &format!("/v1/agent/{path}"), "").await.status, 200, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_that_registers_at_another_server_moves_with_its_checks() {
    let (_fixture, servers) = start_machines("").await;
    servers[1].register(&app("app-8080", 0)).await;
    servers[1].put_ok("/v1/agent/service/maintenance/app-8080?enable=true", "").await;
    wait_until(&servers[0], "/v1/health/state/critical", has_len(1)).await;

    servers[0].register(&app("app-8080", 0)).await;
    assert_eq!(pluck(&servers[2].get("/v1/health/checks/app").await.json(), "/Node"), json!(["n0", "n0"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_a_shared_name_keeps_it_and_switches_without_a_loss() {
    let (fixture, mut servers) = start_machines("registry-1").await;
    servers[0].register(&app("app-8080", 0)).await;
    servers[1].put_ok("/v1/agent/check/register", DISK).await;
    lock(&servers[0], "leader", &servers[0].session("").await).await;

    // First without the key, as after an upgrade, and then with a name for each.
    for (machine, name) in [(2, ""), (0, "n0"), (1, "n1"), (2, "renamed")] {
        servers[2].put_ok(HEARTBEAT, "").await;
        servers.remove(machine).stop().await;
        servers.insert(machine, start(&fixture, machine, name).await);
        wait_ready(&servers[machine]).await;
        servers[0].put_ok(HEARTBEAT, "").await;
        assert_eq!(passing_nodes(&servers[0]).await, json!(["registry-1"]));
        assert!(is_locked(&servers[0], "leader").await);
    }
    let nodes = json!(["n0", "n1", "registry-1", "renamed"]);
    wait_until(&servers[0], "/v1/catalog/nodes", |all| pluck(all, "/Node") == nodes).await;
    assert!(!servers[0].get("/v1/health/node/registry-1").await.text().contains("disk"));

    for path in [HEARTBEAT, DEREGISTER] {
        assert_eq!(servers[1].put(path, "").await.status, 404, "it is another machine's");
    }
    for (machine, server) in servers.iter().enumerate().rev() {
        server.register(&app("app-8080", machine)).await;
    }
    assert_eq!(passing_nodes(&servers[0]).await, json!(["n0", "n1", "renamed"]));
}

/// Two machines register one id through a balancer, which sends them to different servers.
pub(crate) async fn assert_balanced_id_is_not_replaced(first: &TestRegistry, second: &TestRegistry) {
    const REGISTER: &str = "/v1/agent/service/register";
    assert_eq!(balanced(first, REGISTER, &app("app-8080", 7)).await.status, 200);
    wait_until(second, PASSING, has_len(1)).await;
    let refused = balanced(second, REGISTER, &app("app-8080", 8)).await;
    assert!(refused.status == 409 && refused.text().contains("app-8080"), "{refused:?}");
    assert_eq!(balanced(second, REGISTER, &app("app-8080", 7)).await.status, 200);

    // It dies, and returns at another address.
    assert_eq!(balanced(second, "/v1/agent/check/fail/service:app-8080?note=dead", "").await.status, 200);
    wait_until(first, PASSING, has_len(0)).await;
    assert_eq!(balanced(first, REGISTER, &app("app-8080", 8)).await.status, 200);
    assert_eq!(balanced(first, HEARTBEAT, "").await.status, 200);
    wait_until(second, "/v1/health/service/app", |all| pluck(all, "/Service/Address") == json!([address(8)]))
        .await;
    assert_eq!(first.count(PASSING).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_balancer_cannot_displace_another_machines_instance() {
    let (_fixture, servers) = start_machines("").await;
    servers[0].register(&app("app-8080", 0)).await;
    for server in &servers {
        for path in [HEARTBEAT, DEREGISTER] {
            assert_eq!(balanced(server, path, "").await.status, 404, "{path}");
        }
    }
    servers[0].put_ok(DEREGISTER, "").await;

    assert_balanced_id_is_not_replaced(&servers[0], &servers[1]).await;
}
