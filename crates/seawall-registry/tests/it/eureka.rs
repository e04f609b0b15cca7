//! Eureka's API on Raft servers. `gossip/eureka.rs` has the tests that cover both modes.

use futures_util::future::join_all;
use seawall_registry::Config;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::acl::{ROOT, secured};
use crate::cluster::{start_cluster, start_stable_cluster};
use crate::gossip::eureka::{PATH, basic, instance, read, register, status};
use crate::harness::{TestRegistry, registry, registry_in, registry_with};

async fn hash(server: &TestRegistry) -> Value {
    read(server, "/eureka/apps/delta").await["applications"]["apps__hashcode"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_renews_and_changes_the_same_instance() {
    let (_fixture, servers) = start_stable_cluster(3).await;
    assert_eq!(register(&servers[0], &instance()).await.status, 204);
    for server in &servers {
        assert_eq!(status(server, "PUT", "").await, 200);
        let found = read(server, PATH).await;
        for (field, value) in instance().as_object().unwrap() {
            assert_eq!(&found["instance"][field], value, "{field}");
        }
    }

    let changes = ["/metadata?a=1", "/metadata?b=2", "/status?value=OUT_OF_SERVICE"];
    let concurrent = servers.iter().zip(changes).map(|(server, change)| status(server, "PUT", change));
    assert_eq!(join_all(concurrent).await, [200; 3]);
    let health = servers[0].get("/v1/health/service/web").await;
    assert_eq!(health.json()[0]["Service"]["Meta"], json!({"a": "1", "b": "2", "management.port": "80"}));
    assert!(!health.text().contains("vipAddress"), "{}", health.text());

    register(&servers[1], &instance()).await;
    assert_eq!(hash(&servers[1]).await, "OUT_OF_SERVICE_1_");
    assert_eq!(status(&servers[2], "DELETE", "/status").await, 200);
    assert_eq!(status(&servers[0], "PUT", "").await, 404);
    assert_eq!(status(&servers[1], "DELETE", "").await, 200);
    assert_eq!(servers[2].count("/v1/health/service/web").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_outlives_its_server_and_is_listed_without_a_leader() {
    let (_fixture, mut servers) = start_cluster(3).await;
    eventually("it registers", async || register(&servers[0], &instance()).await.status == 204).await;
    servers.remove(0).stop().await;
    eventually("it renews", async || status(&servers[1], "PUT", "").await == 200).await;

    servers.remove(0).stop().await;
    assert_eq!(hash(&servers[0]).await, "UP_1_");
}

#[tokio::test]
async fn mass_loss_stays_listed() {
    let mut config = Config::default();
    config.self_preservation.probe = false;
    let server = registry_with(config).await;

    for seconds in [3600, 2] {
        let mut instances = vec![instance(); 20];
        for (number, instance) in instances.iter_mut().enumerate() {
            instance["instanceId"] = number.to_string().into();
            instance["leaseInfo"] = json!({"durationInSecs": seconds});
        }
        join_all(instances.iter().map(|instance| register(&server, instance))).await;
    }

    eventually("the leases end", async || server.count("/v1/health/service/web?passing").await == 0).await;
    eventually("the held instances are listed", async || {
        let held = server.count("/v1/health/service/web").await;
        hash(&server).await == format!("UP_{held}_")
    })
    .await;
}

#[tokio::test]
async fn listing_follows_a_restart_and_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let server = registry_in(dir.path(), Config::default()).await.unwrap();
    let empty = server.get("/v1/snapshot").await.body;
    register(&server, &instance()).await;
    let filled = server.get("/v1/snapshot").await.body;
    server.stop().await;

    let server = registry_in(dir.path(), Config::default()).await.unwrap();
    assert_eq!(hash(&server).await, "UP_1_");
    for (snapshot, expected, renewal) in [(empty, "", 404), (filled, "UP_1_", 200)] {
        assert_eq!(server.call("PUT", "/v1/snapshot", &snapshot).await.status, 200);
        assert_eq!(hash(&server).await, expected);
        assert_eq!(status(&server, "PUT", "").await, renewal);
    }
}

#[tokio::test]
async fn delta_follows_the_services_of_consuls_api() {
    let server = registry().await;
    server.register_web("w1", "1h").await;
    assert_eq!(server.call("DELETE", "/eureka/apps/WEB/registry-1:w1", b"").await.status, 400);

    for (request, action, expected) in [
        ("check/pass/service:w1", "ADDED", "UP_1_"),
        ("maintenance?enable=true", "MODIFIED", "OUT_OF_SERVICE_1_"),
        ("maintenance?enable=false", "MODIFIED", "UP_1_"),
        ("check/fail/service:w1", "MODIFIED", "DOWN_1_"),
        ("service/deregister/w1", "DELETED", ""),
    ] {
        server.put_ok(&format!("/v1/agent/{request}"), "").await;
        let delta = &read(&server, "/eureka/apps/delta").await["applications"];
        assert_eq!(delta["application"][0]["instance"][0]["actionType"], action, "{request}");
        assert_eq!(delta["apps__hashcode"], expected, "{request}");
    }
}

#[tokio::test]
async fn metadata_that_could_not_be_read_back_is_refused() {
    let server = registry().await;
    let key = "$serde_json::private::RawValue";
    let mut unreadable = instance();
    // Sorts before the key, which is then not the first.
    unreadable["metadata"] = json!({"!": 1, key: "x"});
    let response = register(&server, &unreadable).await;
    assert_eq!((response.status, response.text()), (400, &*format!("The key {key:?} is reserved")));

    register(&server, &instance()).await;
    assert_eq!(status(&server, "PUT", &format!("/metadata?{key}=x")).await, 400);
    assert_eq!(read(&server, PATH).await["instance"]["metadata"], instance()["metadata"]);
}

#[tokio::test]
async fn record_with_the_reserved_key_is_not_listed() {
    let server = registry().await;
    register(&server, &instance()).await;
    let record = read(&server, PATH).await["instance"].to_string();
    let checks = server.get("/v1/health/checks/web").await.json();
    let mut check =
        checks.as_array().unwrap().iter().find(|check| check["Type"] == "eureka").unwrap().clone();

    for (key, is_listed) in [("other", true), ("$serde_json::private::RawValue", false)] {
        check["Definition"] = json!({"eureka": record.replace("management.port", key)});
        let body = json!({"Node": check["Node"], "SkipNodeUpdate": true, "Check": check});
        server.put_ok("/v1/catalog/register", &body.to_string()).await;
        assert_eq!(read(&server, PATH).await != 404, is_listed, "{key}");
    }
}

#[tokio::test]
async fn record_in_the_check_of_another_service_is_not_listed() {
    let server = registry().await;
    register(&server, &instance()).await;
    let record = read(&server, PATH).await["instance"].to_string();
    assert_eq!(status(&server, "DELETE", "").await, 200);

    let body = json!({
        "Node": "seawall-eureka", "Address": "127.0.0.1", "Service": {"Service": "db"},
        "Check": {"Name": "_eureka_status:db", "ServiceID": "db", "Type": "eureka", "Definition": {"eureka": record}},
    });
    server.put_ok("/v1/catalog/register", &body.to_string()).await;
    assert_eq!(read(&server, PATH).await, 404);
}

#[tokio::test]
async fn rules_limit_what_a_client_sees_and_changes() {
    let server = secured(None, false).await;
    let web = server.secret("web", r#"service "web" { policy = "write" }"#).await;
    let rules = r#"service_prefix "" { policy = "write" }
        service "web" { policy = "deny" }"#;
    let others = server.secret("others", rules).await;
    server.ok(r#"PUT catalog/register {"Node":"n","Address":"127.0.0.1","Service":{"Service":"web"}}"#).await;

    let call = async |secret: &str, method: &str, path: &str, body: &str| {
        http::request(server.addr, method, path, &basic(secret), body.as_bytes()).await
    };
    let body = json!({"instance": instance()}).to_string();
    assert_eq!(call(&others, "POST", "/eureka/apps/WEB", &body).await.status, 403);
    assert_eq!(call(&web, "POST", "/eureka/apps/WEB", &body).await.status, 204);
    for method in ["GET", "PUT", "DELETE"] {
        assert_eq!(call(&others, method, PATH, "").await.status, 403, "{method}");
    }

    for (secret, expected) in [(ROOT, "UP_2_"), (web.as_str(), "UP_1_"), (others.as_str(), "")] {
        let listing = call(secret, "GET", "/eureka/apps", "").await.json();
        assert_eq!(listing["applications"]["apps__hashcode"], expected);
    }
}
