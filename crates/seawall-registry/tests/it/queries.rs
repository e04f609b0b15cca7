//! Prepared queries. `consul/queries.rs` compares the API with Consul's.

use seawall_net::access::{Token, TokenFile};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_registry::Config;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::json;

use crate::harness::{ConsulResponse, TestRegistry, deps, registry, registry_in};

async fn create(r: &TestRegistry, body: &str) -> String {
    let response = r.call("POST", "/v1/query", body.as_bytes()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["ID"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn end_of_a_session_deletes_its_query_and_wakes_the_list() {
    let r = registry().await;
    let session = r.session("").await;
    create(&r, &json!({"Session": session, "Service": {"Service": "web"}}).to_string()).await;
    let path = format!("/v1/query?index={}", r.get("/v1/query").await.index());
    let destroy = async {
        eventually("the list waits", async || r.metric("watchers") == 1).await;
        r.put_ok(&format!("/v1/session/destroy/{session}"), "").await;
    };
    assert_eq!(tokio::join!(r.get(&path), destroy).0.json(), json!([]));
}

#[tokio::test]
async fn queries_survive_a_restart_and_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    let body = r#"{"Name":"geo-","Template":{"Type":"name_prefix_match"},
        "Service":{"Service":"${name.suffix}","Failover":{"Targets":[{"Datacenter":"dc2"}]}}}"#;
    let id = create(&r, body).await;
    let (list, backup) = (r.get("/v1/query").await.json(), r.get("/v1/snapshot").await.body);
    r.stop().await;
    let r = registry_in(dir.path(), Config::default()).await.unwrap();
    assert_eq!(r.get("/v1/query").await.json(), list);
    r.call("DELETE", &format!("/v1/query/{id}"), b"").await;
    assert_eq!(r.get("/v1/query/geo-web/execute").await.status, 404);
    assert_eq!(r.call("PUT", "/v1/snapshot", &backup).await.status, 200);
    assert_eq!(r.get("/v1/query").await.json(), list);
    assert_eq!(r.get("/v1/query/GEO-web/execute").await.json()["Service"], "web");
}

#[tokio::test]
async fn token_for_one_service_reads_only_its_queries_and_changes_none() {
    let (dir, mut config) = (tempfile::tempdir().unwrap(), Config::default());
    config.listen.set_port(0);
    config.cluster.listen.set_port(0);
    let mut deps = deps(dir.path(), config.clone());
    let mut node = Node::default();
    node.anonymous_reads = false;
    deps.host.listeners = Listeners::for_node(Exposure::default(), node);
    let tokens = [("admin", "registry:write"), ("web", "registry:write:service:web")]
        .map(|(name, scope)| Token::new(name, name, vec![scope.parse().unwrap()]).to_line());
    deps.host.node().tokens.set_file(TokenFile::parse(&tokens.join("\n")).unwrap());
    let running = seawall_registry::start(config, deps).await.unwrap();
    let call = async |token: &str, method: &str, path: &str, body: &str| {
        // A caller on this machine needs no token.
        let header = format!("X-Consul-Token: {token}\r\nX-Forwarded-For: 192.0.2.1\r\n");
        http::request(running.endpoints[0].addr, method, path, &header, body.as_bytes()).await
    };
    let session = call("admin", "PUT", "/v1/session/create", "").await.json()["ID"].clone();
    for (name, service, session, read, execute) in [
        ("own", "web", json!(""), 200, 200),
        ("other", "db", json!(""), 403, 403),
        ("bound", "web", session, 403, 200),
    ] {
        let body = json!({"Name": name, "Session": session, "Service": {"Service": service}}).to_string();
        assert_eq!(call("web", "POST", "/v1/query", &body).await.status, 403);
        let id = call("admin", "POST", "/v1/query", &body).await.json()["ID"].as_str().unwrap().to_owned();
        for (method, rest, status) in [
            ("GET", "", read),
            ("GET", "/explain", read),
            ("GET", "/execute", execute),
            ("PUT", "", 403),
            ("DELETE", "", 403),
        ] {
            let response = call("web", method, &format!("/v1/query/{id}{rest}"), &body).await;
            assert_eq!(response.status, status, "{method} {name}{rest}");
            assert!(!response.text().contains(":db"), "{}", response.text());
        }
    }
    let list = call("web", "GET", "/v1/query", "").await.json();
    assert_eq!((list.as_array().unwrap().len(), &list[0]["Name"]), (1, &json!("own")));
}
