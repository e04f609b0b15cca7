//! Each server's identity and status, and what a server says when it cannot know.

use std::net::Ipv4Addr;

use seawall_registry::Config;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{Site, are, three, until};
use crate::harness::{ConsulResponse, Registry, registry, registry_in};

/// Server `at` advertises 10.0.0.`at`; nothing connects to that address.
async fn start(site: &Site, at: usize) -> Registry {
    let config = Config { advertise: Ipv4Addr::new(10, 0, 0, at as u8).into(), ..site.config(at) };
    registry_in(site.folders[at].path(), config).await.unwrap()
}

async fn ready(server: &Registry) {
    until(server, "/-/ready", |state| state["ready"] == true).await;
}

fn each(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

async fn session(server: &Registry, body: &str) -> String {
    server.put("/v1/session/create", body).await.json()["ID"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_without_an_address_stays_with_its_server() {
    let site = Site::new(3);
    let mut servers = vec![start(&site, 0).await, start(&site, 1).await, start(&site, 2).await];
    for server in &servers {
        ready(server).await;
    }
    for (at, server) in servers.iter().enumerate() {
        assert!(are(3)(&server.get("/v1/catalog/service/consul").await.json()));
        assert_eq!(server.get("/v1/agent/self").await.json()["Config"]["NodeName"], format!("n{at}"));
    }
    for server in &servers[..2] {
        server
            .done("/v1/agent/service/register", r#"{"ID":"web-80","Name":"web","Check":{"TTL":"10m"}}"#)
            .await;
    }
    assert_eq!(servers[2].put("/v1/agent/check/pass/service:web-80", "").await.status, 404);
    assert_eq!(
        servers[2].put("/v1/agent/service/deregister/web-80", "").await.status,
        404,
        "it is another machine's"
    );
    servers.pop().unwrap().stop().await;
    let back = start(&site, 2).await;
    ready(&back).await;
    assert_eq!(
        each(&back.get("/v1/catalog/service/web").await.json(), "/Address"),
        json!(["10.0.0.0", "10.0.0.1"])
    );

    back.done("/v1/agent/service/register", r#"{"Name":"db"}"#).await;
    back.done("/v1/agent/service/register", r#"{"Name":"db","Address":"10.1.0.1"}"#).await;
    assert_eq!(each(&back.get("/v1/catalog/service/db").await.json(), "/Node"), json!(["registry-1"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_server_fails_with_its_own_services_and_no_others() {
    let site = Site::new(3);
    let mut servers = three(&site).await;
    let lost = servers.pop().unwrap();
    lost.done("/v1/agent/service/register", r#"{"Name":"local"}"#).await;
    let remote = r#"{"Name":"remote","Address":"10.1.0.1","Check":{"TTL":"10m","Status":"passing"}}"#;
    lost.done("/v1/agent/service/register", remote).await;
    let session = session(&lost, "").await;
    lost.stop().await;

    let server = &servers[0];
    let failed = |members: &Value| {
        let failed = members.as_array().unwrap().iter().filter(|member| member["Status"] == 4);
        failed.map(|member| member["Name"].clone()).collect::<Value>()
    };
    until(server, "/v1/agent/members", |members| failed(members) == json!(["n2"])).await;
    until(server, "/v1/health/service/consul?passing", |up| each(up, "/Node/Node") == json!(["n0", "n1"]))
        .await;
    assert!(are(0)(&server.get("/v1/health/service/local?passing").await.json()));
    server.done("/v1/agent/check/pass/service:remote", "").await;
    assert!(are(1)(&server.get("/v1/health/service/remote?passing").await.json()));
    server.done(&format!("/v1/session/renew/{session}"), "").await;

    let _back = site.start(2).await;
    until(server, "/v1/health/service/local?passing", are(1)).await;
    until(server, "/v1/agent/members", |members| failed(members) == json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_checks_and_sessions_span_the_own_and_the_shared_node() {
    let site = Site::new(3);
    let servers = three(&site).await;
    let server = &servers[0];
    let service = |name: &str, address: &str| {
        json!({"Name": name, "Address": address, "Check": {"TTL": "10m", "Status": "passing"}}).to_string()
    };
    server.done("/v1/agent/service/register", &service("local", "")).await;
    server.done("/v1/agent/service/register", &service("remote", "10.1.0.1")).await;
    server.done("/v1/agent/check/register", r#"{"Name":"disk","TTL":"10m","Status":"passing"}"#).await;
    for name in ["local", "remote"] {
        let guarded = json!({"Node": "n0", "Checks": ["serfHealth", "disk", format!("service:{name}")]});
        let session = session(server, &guarded.to_string()).await;
        server.done(&format!("/v1/kv/{name}?acquire={session}"), "").await;
    }
    server.done("/v1/agent/service/register", &service("remote", "")).await;
    assert!(
        server.get("/v1/kv/remote").await.json()[0]["Session"].is_string(),
        "registering again keeps the lock"
    );

    for (verb, passing) in [("fail", 0), ("deregister", 1)] {
        server.done(&format!("/v1/agent/check/{verb}/disk"), "").await;
        for name in ["local", "remote"] {
            assert!(
                are(passing)(&server.get(&format!("/v1/health/service/{name}?passing")).await.json()),
                "{verb} {name}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_server_without_a_leader_fails_stale_reads() {
    let site = Site::new(3);
    let servers = three(&site).await;
    servers[0].done("/v1/kv/a", "1").await;
    for server in servers {
        server.stop().await;
    }
    let alone = site.start(0).await;
    let get = |path| alone.get(path);
    let responses = tokio::join!(
        get("/v1/kv/a?stale"),
        get("/v1/catalog/services?stale"),
        get("/v1/health/service/consul?stale&index=1"),
        get("/v1/snapshot?stale"),
        alone.put("/v1/txn?stale", r#"[{"KV":{"Verb":"get","Key":"a"}}]"#),
    );
    for response in <[_; 5]>::from(responses) {
        assert_eq!((response.status, response.text()), (500, "No cluster leader"));
    }
    let _second = site.start(1).await;
    until(&alone, "/v1/kv/a?stale", are(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_read_fails_when_the_leader_stays_lost_and_a_stale_one_does_not() {
    let site = Site::new(3);
    let mut servers = three(&site).await;
    let left = servers.pop().unwrap();
    left.done("/v1/kv/a", "1").await;
    let index = left.get("/v1/kv/a").await.index();
    let watch = format!("/v1/kv/a?index={index}&wait=10m");
    let lose_majority = async {
        eventually("the read waits", async || left.counted("watchers") == 1).await;
        for server in servers {
            server.stop().await;
        }
    };
    let (response, ()) = tokio::join!(left.get(&watch), lose_majority);
    assert_eq!((response.status, response.text()), (500, "No cluster leader"));
    let stale = left.get(&format!("/v1/kv/a?stale&index={index}&wait=50ms")).await;
    assert_eq!((stale.status, stale.header("X-Consul-KnownLeader")), (200, Some("false")));
    let members = left.get("/v1/agent/members").await.json();
    assert_eq!(members.as_array().unwrap().iter().filter(|member| member["Status"] == 4).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_server_grants_a_lock_during_its_delay() {
    let site = Site::new(3);
    let servers = three(&site).await;
    for round in 0..60 {
        let (first, second, key) =
            (&servers[round % 3], &servers[(round + 1 + round / 30) % 3], format!("k{round}"));
        let holder = session(first, r#"{"LockDelay":"60s"}"#).await;
        assert_eq!(second.put(&format!("/v1/kv/{key}?acquire={holder}"), "").await.text(), "true");
        first.done(&format!("/v1/session/destroy/{holder}"), "").await;
        let rival = session(first, "").await;
        if round % 2 == 0 {
            assert_eq!(
                second.put(&format!("/v1/kv/{key}?acquire={rival}"), "").await.text(),
                "false",
                "{key}"
            );
        } else {
            let lock = json!([{"KV": {"Verb": "lock", "Key": key, "Session": rival}}]);
            let refused = second.put("/v1/txn", &lock.to_string()).await;
            assert!(refused.status == 409 && refused.text().contains("lock delay"), "{refused:?}");
        }
    }
}

#[tokio::test]
async fn a_watch_wakes_for_a_service_in_another_case() {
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
            r.done(&format!("/v1/agent/service/{path}"), body).await;
        };
        let (woken, ()) = tokio::join!(r.get(&watch), change);
        assert!(are(count)(&woken.json()) && woken.index() > index, "{woken:?}");
        index = woken.index();
    }
}
