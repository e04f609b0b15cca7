//! Server identity and health, and behavior without a leader.

use std::net::Ipv4Addr;

use seawall_registry::Config;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{
    TestCluster, has_len, start_cluster, start_sharing_a_name, start_stable_cluster, wait_until,
};
use crate::harness::{ConsulResponse, TestRegistry, registry, registry_in};

/// Server `i` advertises 10.0.0.`i`; nothing connects to that address.
async fn start(fixture: &TestCluster, i: usize) -> TestRegistry {
    let config = Config { advertise: Ipv4Addr::new(10, 0, 0, i as u8).to_string(), ..fixture.config(i) };
    registry_in(fixture.dirs[i].path(), config).await.unwrap()
}

pub(crate) async fn wait_ready(server: &TestRegistry) {
    wait_until(server, "/-/ready", |state| state["ready"] == true).await;
}

pub(crate) fn pluck(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn service_without_address_stays_with_its_server() {
    let fixture = TestCluster::stable(3);
    let mut servers = vec![start(&fixture, 0).await, start(&fixture, 1).await, start(&fixture, 2).await];
    for server in &servers {
        wait_ready(server).await;
    }
    for (i, server) in servers.iter().enumerate() {
        assert_eq!(server.count("/v1/catalog/service/consul").await, 3);
        assert_eq!(server.get("/v1/agent/self").await.json()["Config"]["NodeName"], format!("n{i}"));
    }
    for server in &servers[..2] {
        server.register(r#"{"ID":"web-80","Name":"web","Check":{"TTL":"10m"}}"#).await;
    }
    assert_eq!(servers[2].put("/v1/agent/check/pass/service:web-80", "").await.status, 404);
    assert_eq!(
        servers[2].put("/v1/agent/service/deregister/web-80", "").await.status,
        404,
        "it belongs to another machine"
    );
    servers.pop().unwrap().stop().await;
    let restarted = start(&fixture, 2).await;
    wait_ready(&restarted).await;
    assert_eq!(
        pluck(&restarted.get("/v1/catalog/service/web").await.json(), "/Address"),
        json!(["10.0.0.0", "10.0.0.1"])
    );

    restarted.register(r#"{"Name":"db"}"#).await;
    restarted.register(r#"{"Name":"db","Address":"10.1.0.1"}"#).await;
    assert_eq!(pluck(&restarted.get("/v1/catalog/service/db").await.json(), "/Node"), json!(["n2"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_server_does_not_fail_the_node_whose_name_it_shares() {
    let (fixture, mut servers) = start_sharing_a_name().await;
    let stopped = servers.pop().unwrap();
    stopped.register(r#"{"Name":"local"}"#).await;
    let remote = r#"{"Name":"remote","Address":"10.1.0.1","Check":{"TTL":"10m","Status":"passing"}}"#;
    stopped.register(remote).await;
    let session = stopped.session("").await;
    stopped.stop().await;

    let server = &servers[0];
    let failed = |members: &Value| {
        let failed = members.as_array().unwrap().iter().filter(|member| member["Status"] == 4);
        failed.map(|member| member["Name"].clone()).collect::<Value>()
    };
    wait_until(server, "/v1/agent/members", |members| failed(members) == json!(["n2"])).await;
    wait_until(server, "/v1/health/service/consul?passing", |up| {
        pluck(up, "/Node/Node") == json!(["n0", "n1"])
    })
    .await;
    assert_eq!(server.count("/v1/health/service/local?passing").await, 0);
    server.put_ok("/v1/agent/check/pass/service:remote", "").await;
    assert_eq!(server.count("/v1/health/service/remote?passing").await, 1);
    server.put_ok(&format!("/v1/session/renew/{session}"), "").await;

    let _restarted = fixture.start(2).await;
    wait_until(server, "/v1/health/service/local?passing", has_len(1)).await;
    wait_until(server, "/v1/agent/members", |members| failed(members) == json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_checks_and_sessions_span_own_and_shared_nodes() {
    let (_fixture, servers) = start_sharing_a_name().await;
    let server = &servers[0];
    let service = |name: &str, address: &str| {
        json!({"Name": name, "Address": address, "Check": {"TTL": "10m", "Status": "passing"}}).to_string()
    };
    server.register(&service("local", "")).await;
    server.register(&service("remote", "10.1.0.1")).await;
    server.put_ok("/v1/agent/check/register", r#"{"Name":"disk","TTL":"10m","Status":"passing"}"#).await;
    for name in ["local", "remote"] {
        let body = json!({"Node": "n0", "Checks": ["serfHealth", "disk", format!("service:{name}")]});
        let session = server.session(&body.to_string()).await;
        server.put_ok(&format!("/v1/kv/{name}?acquire={session}"), "").await;
    }
    server.register(&service("remote", "")).await;
    assert!(
        server.get("/v1/kv/remote").await.json()[0]["Session"].is_string(),
        "registering again keeps the lock"
    );

    for (verb, passing) in [("fail", 0), ("deregister", 1)] {
        server.put_ok(&format!("/v1/agent/check/{verb}/disk"), "").await;
        for name in ["local", "remote"] {
            let count = server.count(&format!("/v1/health/service/{name}?passing")).await;
            assert_eq!(count, passing, "{verb} {name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_server_without_leader_fails_stale_reads() {
    let (fixture, servers) = start_cluster(3).await;
    servers[0].put_ok("/v1/kv/a", "1").await;
    for server in servers {
        server.stop().await;
    }
    let restarted = fixture.start(0).await;
    let get = |path| restarted.get(path);
    let responses = tokio::join!(
        get("/v1/kv/a?stale"),
        get("/v1/catalog/services?stale"),
        get("/v1/health/service/consul?stale&index=1"),
        get("/v1/snapshot?stale"),
        restarted.put("/v1/txn?stale", r#"[{"KV":{"Verb":"get","Key":"a"}}]"#),
    );
    for response in <[_; 5]>::from(responses) {
        assert_eq!((response.status, response.text()), (500, "No cluster leader"));
    }
    let _second = fixture.start(1).await;
    wait_until(&restarted, "/v1/kv/a?stale", has_len(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_loss_fails_blocking_reads_unless_stale() {
    let (_fixture, mut servers) = start_cluster(3).await;
    let survivor = servers.pop().unwrap();
    survivor.put_ok("/v1/kv/a", "1").await;
    let index = survivor.get("/v1/kv/a").await.index();
    let watch = format!("/v1/kv/a?index={index}&wait=10m");
    let lose_majority = async {
        eventually("the read waits", async || survivor.metric("watchers") == 1).await;
        for server in servers {
            server.stop().await;
        }
    };
    let (response, ()) = tokio::join!(survivor.get(&watch), lose_majority);
    assert_eq!((response.status, response.text()), (500, "No cluster leader"));
    let stale = survivor.get(&format!("/v1/kv/a?stale&index={index}&wait=50ms")).await;
    assert_eq!((stale.status, stale.header("X-Consul-KnownLeader")), (200, Some("false")));
    let members = survivor.get("/v1/agent/members").await.json();
    assert_eq!(members.as_array().unwrap().iter().filter(|member| member["Status"] == 4).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_server_grants_lock_during_lock_delay() {
    let (_fixture, servers) = start_stable_cluster(3).await;
    for round in 0..60 {
        let (first, second, key) =
            (&servers[round % 3], &servers[(round + 1 + round / 30) % 3], format!("k{round}"));
        let holder = first.session(r#"{"LockDelay":"60s"}"#).await;
        assert_eq!(second.put(&format!("/v1/kv/{key}?acquire={holder}"), "").await.text(), "true");
        first.put_ok(&format!("/v1/session/destroy/{holder}"), "").await;
        let rival = first.session("").await;
        if round % 2 == 0 {
            assert_eq!(
                second.put(&format!("/v1/kv/{key}?acquire={rival}"), "").await.text(),
                "false",
                "{key}"
            );
        } else {
            let lock = json!([{"KV": {"Verb": "lock", "Key": key, "Session": rival}}]);
            let response = second.put("/v1/txn", &lock.to_string()).await;
            assert!(response.status == 409 && response.text().contains("lock delay"), "{response:?}");
        }
    }
}

#[tokio::test]
async fn service_watch_is_case_insensitive() {
    let r = registry().await;
    let mut index = r.get("/v1/health/service/billing").await.index();
    for (path, body, count) in [
        ("register", r#"{"ID":"a","Name":"Billing"}"#, 1),
        ("register", r#"{"ID":"b","Name":"billing"}"#, 2),
        ("deregister/a", "", 1),
    ] {
        let watch = format!("/v1/health/service/BILLING?index={index}&wait=10m");
        let change = async {
            // Not needed for the result, but without it the read would seldom have to be woken.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            r.put_ok(&format!("/v1/agent/service/{path}"), body).await;
        };
        let (woken, ()) = tokio::join!(r.get(&watch), change);
        assert!(has_len(count)(&woken.json()) && woken.index() > index, "{woken:?}");
        index = woken.index();
    }
}
