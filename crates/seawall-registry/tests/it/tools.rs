//! Filters, events, maintenance and autopilot: what the differential scripts cannot show on one server.

use seawall_registry::Config;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::acl::secured;
use crate::cluster::{start_sharing_a_name, start_stable_cluster};
use crate::harness::{ConsulResponse, TestRegistry, registry, registry_in};

fn pluck(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

async fn wait_for_watchers(registry: &TestRegistry, count: u64) {
    eventually("the reads wait", async || registry.metric("watchers") == count).await;
}

#[tokio::test]
async fn filtered_service_list_wakes_on_any_field_and_is_shared() {
    let r = registry().await;
    r.register(r#"{"ID":"w1","Name":"web","Tags":["a"],"Meta":{"env":"test"}}"#).await;
    r.register(r#"{"ID":"w2","Name":"web","Tags":["b"]}"#).await;
    let path = "/v1/catalog/services?filter=ServiceMeta.env==prod";
    let before = r.get(path).await;
    assert_eq!(before.json(), json!({}));

    let (watch, encoded) = (format!("{path}&index={}", before.index()), r.metric("responses_encoded_total"));
    let change = async {
        wait_for_watchers(&r, 2).await;
        // Neither the names nor the tags change.
        r.register(r#"{"ID":"w1","Name":"web","Tags":["a"],"Meta":{"env":"prod"}}"#).await;
    };
    let (first, second, ()) = tokio::join!(r.get(&watch), r.get(&watch), change);
    assert_eq!((first.json(), second.json()), (json!({"web": ["a"]}), json!({"web": ["a"]})));
    assert_eq!(r.metric("responses_encoded_total"), encoded + 1);
    assert_eq!(r.get("/v1/catalog/services").await.json()["web"], json!(["a", "b"]));
}

#[tokio::test]
async fn near_puts_the_named_node_first() {
    let r = registry().await;
    r.register(r#"{"Name":"web"}"#).await;
    for node in ["a", "b"] {
        let body = json!({"Node": node, "Address": "10.0.0.1", "Service": {"Service": "web"}});
        r.put_ok("/v1/catalog/register", &body.to_string()).await;
    }
    for (near, order) in [
        ("B", ["b", "a", "registry-1"]),
        ("_agent", ["registry-1", "a", "b"]),
        ("unknown", ["a", "b", "registry-1"]),
    ] {
        let instances = r.get(&format!("/v1/health/service/web?near={near}")).await.json();
        assert_eq!(pluck(&instances, "/Node/Node"), json!(order), "{near}");
    }
}

#[tokio::test]
async fn last_256_events_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    // Small enough for a snapshot.
    config.cluster.log_max = 16 * 1024;
    let r = registry_in(dir.path(), config.clone()).await.unwrap();
    for number in 0..258 {
        r.put_ok(&format!("/v1/event/fire/e{number}"), "payload").await;
    }
    eventually("a snapshot is written", async || r.metric("snapshots_total") > 0).await;
    let before = r.get("/v1/event/list").await;
    assert_eq!(pluck(&before.json(), "/Name"), (2..258).map(|n| format!("e{n}")).collect::<Value>());
    r.stop().await;
    let after = registry_in(dir.path(), config).await.unwrap().get("/v1/event/list").await;
    assert_eq!((after.index(), after.json()), (before.index(), before.json()));
}

#[tokio::test]
async fn service_changes_neither_add_nor_remove_past_events() {
    let r = registry().await;
    r.register(r#"{"Name":"web"}"#).await;
    r.put_ok("/v1/event/fire/for-web?service=web", "").await;
    r.put_ok("/v1/event/fire/for-db?service=db", "").await;
    r.register(r#"{"Name":"db"}"#).await;
    let names = async |query| pluck(&r.get(&format!("/v1/event/list{query}")).await.json(), "/Name");
    assert_eq!(names("").await, json!(["for-web"]));
    r.put_ok("/v1/agent/service/deregister/web", "").await;
    assert_eq!(names("").await, json!(["for-web"]));
    assert_eq!(names("?agent=other").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn event_wakes_only_its_recipients_on_other_servers() {
    let (_fixture, servers) = start_stable_cluster(3).await;
    let fire = async {
        wait_for_watchers(&servers[1], 1).await;
        for path in ["other", "deploy?node=n2", "deploy?node=n1"] {
            servers[0].put_ok(&format!("/v1/event/fire/{path}"), "").await;
        }
    };
    let (woken, ()) = tokio::join!(servers[1].get("/v1/event/list?name=deploy&index=1"), fire);
    assert_eq!(pluck(&woken.json(), "/NodeFilter"), json!(["n1"]));
    assert_eq!(pluck(&servers[2].get("/v1/event/list").await.json(), "/NodeFilter"), json!(["", "n2"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_of_a_server_spares_the_shared_node() {
    let (_fixture, servers) = start_sharing_a_name().await;
    servers[0].register(r#"{"ID":"local-0","Name":"web"}"#).await;
    servers[1].register(r#"{"ID":"local-1","Name":"web"}"#).await;
    servers[0].register(r#"{"ID":"shared","Name":"web","Address":"10.1.0.1"}"#).await;
    let passing =
        async || pluck(&servers[2].get("/v1/health/service/web?passing").await.json(), "/Service/ID");
    servers[0].put_ok("/v1/agent/maintenance?enable=true", "").await;
    servers[1].put_ok("/v1/agent/maintenance?enable=false", "").await;
    // A stalled machine can fail a server's own check for a moment.
    eventually("only local-0 fails", async || passing().await == json!(["local-1", "shared"])).await;
    servers[0].put_ok("/v1/agent/maintenance?enable=false", "").await;
    eventually("all pass", async || passing().await == json!(["local-0", "local-1", "shared"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn autopilot_reports_learners_and_a_failed_voter() {
    let (fixture, mut servers) = start_stable_cluster(4).await;
    let _learner = fixture.start(3).await;
    let stopping = servers.pop().unwrap();
    let wait_for_health = async |status: u16, tolerance: u8, unhealthy: Value| {
        eventually(&format!("autopilot reports {unhealthy} as unhealthy"), async || {
            let response = servers[0].get("/v1/operator/autopilot/health").await;
            response.status == status && {
                let health = response.json();
                let all = health["Servers"].as_array().unwrap();
                let failed = all.iter().filter(|s| s["Healthy"] == false).map(|s| s["Name"].clone());
                (all.len(), &health["FailureTolerance"]) == (4, &json!(tolerance))
                    && failed.collect::<Value>() == unhealthy
            }
        })
        .await;
    };
    wait_for_health(200, 1, json!([])).await;
    eventually("the state names the leader, the voters and the learner", async || {
        let response = servers[1].get("/v1/operator/autopilot/state").await;
        let state = if response.status == 200 { response.json() } else { Value::Null };
        let server = |id: &Value| &state["Servers"][id.as_str().unwrap_or_default()];
        server(&state["Leader"])["Status"] == "leader"
            && server(&state["ReadReplicas"][0])["Name"] == "n3"
            && state["Voters"].as_array().unwrap().len() == 3
    })
    .await;
    stopping.stop().await;
    wait_for_health(429, 0, json!(["n2"])).await;
}

#[tokio::test]
async fn agent_metrics_are_the_registrys_own() {
    let r = registry().await;
    r.put_ok("/v1/kv/a", "").await;
    let text = r.get("/v1/agent/metrics?format=prometheus").await;
    assert!(text.text().contains("# TYPE seawall_registry_commands_total counter"), "{}", text.text());
    let metrics = r.get("/v1/agent/metrics").await.json();
    let is_total = |gauge: &&Value| {
        gauge["Name"] == "seawall_registry_propose_seconds_bucket" && gauge["Labels"] == json!({"le": "+Inf"})
    };
    assert_eq!(metrics["Gauges"].as_array().unwrap().iter().find(is_total).unwrap()["Value"], 1.0);
    assert_eq!(metrics["Timestamp"].as_str().unwrap().len(), "2006-01-02 15:04:05 +0000 UTC".len());
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_token_sees_and_changes_only_its_part() {
    let server = secured(None, false).await;
    let call = async |secret: &str, method: &str, path: &str, body: &str| {
        let (path, header) = (format!("/v1/{path}"), format!("X-Consul-Token: {secret}\r\n"));
        http::request(server.addr, method, &path, &header, body.as_bytes()).await
    };
    let rules = r#"service "web" { policy = "write" } event "web" { policy = "write" } node "registry-1" { policy = "read" }"#;
    call("root", "PUT", "acl/policy", &json!({"Name": "web", "Rules": rules}).to_string()).await;
    let token = call("root", "PUT", "acl/token", r#"{"Policies":[{"Name":"web"}]}"#).await.json();
    let secret = token["SecretID"].as_str().unwrap();
    for name in ["web", "db"] {
        call("root", "PUT", "agent/service/register", &json!({"Name": name}).to_string()).await;
        call("root", "PUT", &format!("event/fire/{name}"), "").await;
    }
    let get = async |path: &str| call(secret, "GET", path, "").await;
    eventually("the token is accepted", async || get("agent/version").await.status == 200).await;

    // The first request caches the complete response.
    let names = "catalog/services?filter=ServiceName!=consul";
    assert_eq!(call("root", "GET", names, "").await.json(), json!({"db": [], "web": []}));
    assert_eq!(get(names).await.json(), json!({"web": []}));
    let services = get("catalog/node-services/registry-1?filter=Port==0").await.json();
    assert_eq!(pluck(&services["Services"], "/ID"), json!(["web"]));
    assert_eq!(pluck(&get("event/list").await.json(), "/Name"), json!(["web"]));
    assert_eq!(get("health/service/db?filter=Service.Port==0").await.json(), json!([]));
    for (status, method, path) in [
        (200, "PUT", "event/fire/web"),
        (403, "PUT", "event/fire/db"),
        (403, "PUT", "agent/maintenance?enable=true"),
        (403, "GET", "agent/self"),
        (403, "GET", "operator/autopilot/health"),
        (403, "GET", "agent/members?wan=1"),
        (403, "GET", "agent/metrics"),
    ] {
        assert_eq!(call(secret, method, path, "").await.status, status, "{path}");
    }
}
