//! Eureka's REST API.

use std::io::Read;

use base64::Engine;
use flate2::bufread::{GzDecoder, GzEncoder};
use seawall_net::access::{Token, TokenFile};
use seawall_net::host::Running;
use seawall_net::listeners::Listeners;
use seawall_net::node::Node;
use seawall_testkit::http::{self, Response};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use super::{agree, config, pair, web};
use crate::harness::{TestRegistry, deps, registry, registry_with};

const JSON: &str = "Accept: application/json\r\nContent-Type: application/json\r\n";
pub(crate) const PATH: &str = "/eureka/apps/WEB/host%3Aweb%3A80";

/// As Spring Cloud Netflix sends it.
pub(crate) fn instance() -> Value {
    json!({
        "instanceId": "host:web:80", "app": "WEB", "hostName": "host", "ipAddr": "127.0.0.1", "sid": "na",
        "status": "UP", "overriddenStatus": "UNKNOWN", "countryId": 1,
        "port": {"$": 80, "@enabled": "true"}, "securePort": {"$": 443, "@enabled": "false"},
        "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
        "metadata": {"management.port": "80", "long": "<&>".repeat(300)},
        "homePageUrl": "http://host/", "vipAddress": "web,shop", "secureVipAddress": "web-tls",
        "isCoordinatingDiscoveryServer": "false", "lastDirtyTimestamp": "1000",
    })
}

pub(crate) async fn register(node: &TestRegistry, instance: &Value) -> Response {
    let body = json!({"instance": instance}).to_string();
    http::request(node.addr, "POST", "/eureka/apps/WEB", JSON, body.as_bytes()).await
}

pub(crate) async fn read(node: &TestRegistry, path: &str) -> Value {
    let response = http::request(node.addr, "GET", path, JSON, b"").await;
    if response.status == 200 { response.json() } else { response.status.into() }
}

pub(crate) async fn status(node: &TestRegistry, method: &str, suffix: &str) -> u16 {
    node.call(method, &format!("{PATH}{suffix}"), b"").await.status
}

async fn both_modes() -> [TestRegistry; 2] {
    [registry_with(config("a", &[])).await, registry().await]
}

#[tokio::test]
async fn instance_keeps_every_field_across_nodes_and_formats() {
    let (a, b) = pair().await;
    assert_eq!(register(&a, &instance()).await.status, 204);
    agree(&[&b], &["web:host:web:80:80@a"]).await;
    let xml = b.get("/eureka/v2/apps/web/host:web:80").await;
    assert_eq!(xml.header("Content-Type"), Some("application/xml"));
    assert!(xml.text().contains(r#"<port enabled="true">80</port>"#), "{}", xml.text());
    assert_eq!(status(&b, "DELETE", "").await, 200);
    let posted = http::request(
        b.addr,
        "POST",
        "/eureka/apps/WEB",
        "Content-Type: application/xml\r\n",
        xml.text().as_bytes(),
    );
    assert_eq!(posted.await.status, 204);
    agree(&[&a], &["web:host:web:80:80@b"]).await;
    for (path, pointer) in [
        (PATH, "/instance"),
        ("/eureka/instances/host:web:80", "/instance"),
        ("/eureka/apps/web/", "/application/instance/0"),
        ("/eureka/apps/", "/applications/application/0/instance/0"),
        ("/eureka/vips/shop", "/applications/application/0/instance/0"),
        ("/eureka/svips/web-tls", "/applications/application/0/instance/0"),
    ] {
        let found = read(&a, path).await;
        for (field, value) in instance().as_object().unwrap() {
            assert_eq!(&found.pointer(pointer).unwrap()[field], value, "{path} {field}");
        }
    }
    assert_eq!(read(&a, "/eureka/apps/OTHER").await, 404);
}

#[tokio::test]
async fn not_found_has_no_body() {
    for node in both_modes().await {
        register(&node, &instance()).await;
        for (method, path) in [
            ("PUT", "/eureka/apps/WEB/other"),
            ("PUT", &format!("{PATH}?lastDirtyTimestamp=1001")),
            ("PUT", "/eureka/v2/apps/WEB/other/status?value=UP"),
            ("DELETE", "/eureka/apps/WEB/other"),
            ("GET", "/eureka/apps/OTHER"),
            ("GET", "/eureka/instances/other"),
        ] {
            let response = node.call(method, path, b"").await;
            assert_eq!(
                (response.status, response.text(), response.header("Content-Type")),
                (404, "", None),
                "{path}"
            );
        }
    }
}

#[tokio::test]
async fn renewal_override_and_metadata_work_at_any_node() {
    let (a, b) = pair().await;
    assert_eq!(status(&a, "PUT", "").await, 404);
    register(&a, &instance()).await;
    agree(&[&b], &["web:host:web:80:80@a"]).await;
    assert_eq!(status(&b, "PUT", "?status=UP&lastDirtyTimestamp=1000").await, 200);
    assert_eq!(status(&b, "PUT", "?status=UP&lastDirtyTimestamp=1001").await, 404);
    agree(&[&a], &["web:host:web:80:80@b"]).await;

    assert_eq!(status(&a, "PUT", "/status?value=SLEEPING").await, 400);
    assert_eq!(status(&a, "PUT", "/status?value=OUT_OF_SERVICE").await, 200);
    eventually("b has the override", async || read(&b, PATH).await["instance"]["status"] == "OUT_OF_SERVICE")
        .await;
    register(&b, &instance()).await;
    assert_eq!(b.count("/v1/health/service/web?passing").await, 0, "an override outlasts a registration");
    assert_eq!(status(&b, "DELETE", "/status").await, 200);
    assert_eq!(status(&b, "PUT", "").await, 404, "the client must say its status again");
    register(&b, &instance()).await;
    assert_eq!(status(&b, "PUT", "/metadata?zone=a%20b").await, 200);
    assert_eq!(b.get("/v1/health/service/web?passing").await.json()[0]["Service"]["Meta"]["zone"], "a b");
}

#[tokio::test]
async fn consuls_api_cannot_write_a_record() {
    let a = registry_with(config("a", &[])).await;
    let body = json!({
        "Node": "db", "Address": "127.0.0.2", "Service": {"Service": "web"},
        "Check": {"Name": "c", "ServiceID": "web", "Type": "eureka", "Definition": {"eureka": instance().to_string()}},
    });

    let response = a.put("/v1/catalog/register", &body.to_string()).await;

    assert_eq!((response.status, response.text()), (400, "The check type \"eureka\" is reserved"));
    assert_eq!(read(&a, "/eureka/apps/WEB").await, 404);
}

#[tokio::test]
async fn delta_has_the_last_change_of_each_instance_and_the_hash_of_all() {
    let a = registry_with(config("a", &[])).await;
    register(&a, &instance()).await;
    for id in ["down", "gone"] {
        a.register(&web(id, 81, "1h")).await;
    }
    a.put_ok("/v1/agent/check/fail/service:down", "").await;
    assert_eq!(a.call("DELETE", "/eureka/apps/WEB/127.0.0.1:gone", b"").await.status, 200);
    let delta = &read(&a, "/eureka/apps/delta").await["applications"];
    let changes = delta["application"][0]["instance"].as_array().unwrap().iter();
    let changes: Vec<_> = changes.map(|it| json!([it["instanceId"], it["actionType"]])).collect();
    assert_eq!(
        json!(changes),
        json!([["host:web:80", "ADDED"], ["127.0.0.1:down", "MODIFIED"], ["127.0.0.1:gone", "DELETED"]])
    );
    assert_eq!(delta["apps__hashcode"], "DOWN_1_UP_1_");

    let (listing, encoded) = (read(&a, "/eureka/apps").await, a.metric("responses_encoded_total"));
    assert_eq!(status(&a, "PUT", "").await, 200);
    assert_eq!((read(&a, "/eureka/apps").await, a.metric("responses_encoded_total")), (listing, encoded));
}

#[tokio::test]
async fn instance_leaves_the_listing_when_its_lease_ends() {
    for a in both_modes().await {
        let mut instance = instance();
        instance["leaseInfo"] = json!({"durationInSecs": 1});
        assert_eq!(register(&a, &instance).await.status, 204);
        eventually("the lease ends", async || read(&a, PATH).await == 404).await;
    }
}

#[tokio::test]
async fn bad_registration_changes_nothing() {
    for a in both_modes().await {
        for (field, value, status) in [
            ("hostName", json!(" "), 400),
            ("app", json!("OTHER"), 400),
            ("dataCenterInfo", json!([]), 400),
            ("port", json!({"$": 65536}), 400),
            ("leaseInfo", json!({"durationInSecs": "soon"}), 400),
            ("metadata", json!({"a": "x".repeat(30_000)}), 413),
        ] {
            let mut instance = instance();
            instance[field] = value;
            assert_eq!(register(&a, &instance).await.status, status, "{field}");
        }
        for body in ["", "[]", r#"{"instance":7}"#, "<instance>", "<!DOCTYPE a><instance/>"] {
            assert_eq!(a.call("POST", "/eureka/apps/WEB", body.as_bytes()).await.status, 400, "{body}");
        }
        assert_eq!(read(&a, "/eureka/apps").await["applications"]["application"], json!([]));
    }
}

#[tokio::test]
async fn registration_and_listing_may_be_compressed() {
    for a in both_modes().await {
        let post = async |encoding: &str, plain: &[u8]| {
            let (headers, mut body) = (format!("{JSON}Content-Encoding: {encoding}\r\n"), Vec::new());
            GzEncoder::new(plain, flate2::Compression::fast()).read_to_end(&mut body).unwrap();
            http::request(a.addr, "POST", "/eureka/apps/WEB", &headers, &body).await.status
        };
        let body = json!({"instance": instance()}).to_string();
        assert_eq!(post("br", body.as_bytes()).await, 415);
        assert_eq!(post("gzip", &vec![b' '; 1 << 20]).await, 413);
        assert_eq!(post("gzip", body.as_bytes()).await, 204);

        let get = async |accepted: &str| {
            http::request(a.addr, "GET", "/eureka/apps", &format!("Accept-Encoding: {accepted}\r\n"), b"")
                .await
        };
        let (plain, compressed, mut text) = (get("gzip;q=0").await, get("br, GZIP").await, String::new());
        assert_eq!(
            (plain.header("Content-Encoding"), compressed.header("Content-Encoding")),
            (None, Some("gzip"))
        );
        GzDecoder::new(&compressed.body[..]).read_to_string(&mut text).unwrap();
        assert_eq!(text, plain.text());
        let encoded = a.metric("responses_encoded_total");
        assert_eq!((get("gzip").await.body, a.metric("responses_encoded_total")), (compressed.body, encoded));
    }
}

/// A node without anonymous reads. The secret of each token is `secret-of-the-NAME-token`.
async fn with_tokens(dir: &std::path::Path, seeds: &[String], tokens: &[(&str, &str)]) -> Running {
    let mut config = config("b", seeds);
    (config.listen, config.cluster.listen) = ("127.0.0.1:0".parse().unwrap(), "127.0.0.1:0".parse().unwrap());
    let (mut deps, mut node) = (deps(dir, config.clone()), Node::default());
    node.anonymous_reads = false;
    deps.host.listeners = Listeners::for_node(Default::default(), node);
    let line = |&(name, scope): &(&str, &str)| {
        Token::new(name, &format!("secret-of-the-{name}-token"), vec![scope.parse().unwrap()]).to_line()
    };
    let lines: Vec<_> = tokens.iter().map(line).collect();
    deps.host.node().tokens.set_file(TokenFile::parse(&lines.join("\n")).unwrap());
    seawall_registry::start(config, deps).await.unwrap()
}

pub(crate) fn basic(secret: &str) -> String {
    let credentials = base64::engine::general_purpose::STANDARD.encode(format!("eureka:{secret}"));
    format!("{JSON}Authorization: Basic {credentials}\r\n")
}

#[tokio::test]
async fn every_route_needs_a_token_of_its_level() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = [("other", "chat:admin"), ("read", "registry:read"), ("write", "registry:write")];
    let running = with_tokens(dir.path(), &[], &tokens).await;
    let [other, read, write] = tokens.map(|(name, _)| basic(&format!("secret-of-the-{name}-token")));
    let cross_site = format!("{write}Origin: http://other.example\r\n");
    let body = json!({"instance": instance()}).to_string();
    let requests = "POST apps/WEB,GET apps,GET apps/delta,GET apps/WEB,GET ONE,GET instances/host:web:80,GET vips/web,\
        GET svips/web-tls,PUT ONE,PUT ONE/metadata?a=b,PUT ONE/status?value=UP,DELETE ONE/status,DELETE ONE";
    for root in ["/eureka", "/eureka/v2"] {
        for (method, path) in requests.split(',').filter_map(|request| request.split_once(' ')) {
            let path = format!("{root}/{}", path.replace("ONE", "apps/WEB/host:web:80"));
            let call = async |headers: &str| {
                let body = if method == "POST" { body.as_bytes() } else { b"" };
                http::request(running.endpoints[0].addr, method, &path, headers, body).await
            };
            let anonymous = call("").await;
            assert_eq!(anonymous.status, 401, "{method} {path}");
            assert_eq!(anonymous.header("WWW-Authenticate"), Some("Basic realm=\"Eureka\""));
            let (refused, allowed) = if method == "GET" {
                (vec![&other], &read)
            } else {
                (vec![&other, &read, &cross_site], &write)
            };
            for headers in refused {
                assert_eq!(call(headers).await.status, 403, "{method} {path} {headers}");
            }
            assert_eq!(call(allowed).await.status / 100, 2, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn token_in_basic_credentials_is_limited_to_its_services() {
    let (a, dir) = (registry_with(config("a", &[])).await, tempfile::tempdir().unwrap());
    let running =
        with_tokens(dir.path(), &super::seeds(&a).await, &[("web", "registry:write:service:web")]).await;
    let call = async |secret: &str, method: &str, path: &str, body: &str| {
        http::request(running.endpoints[0].addr, method, path, &basic(secret), body.as_bytes()).await
    };
    let (secret, body) = ("secret-of-the-web-token", json!({"instance": instance()}).to_string());
    a.register(r#"{"Name":"db","ID":"db-1","Address":"127.0.0.1","Check":{"TTL":"1h"}}"#).await;
    a.register(&web("after-db", 80, "1h")).await;
    assert_eq!(call("wrong", "POST", "/eureka/apps/WEB", &body).await.status, 401);
    assert_eq!(call(secret, "POST", "/eureka/apps/WEB", &body).await.status, 204);
    eventually("b has a's instances", async || {
        call(secret, "GET", "/eureka/apps", "").await.text().contains("UP_2_")
    })
    .await;
    for path in ["/eureka/apps", "/eureka/apps/delta", "/eureka/vips/db", "/eureka/instances/db-1"] {
        assert!(!call(secret, "GET", path, "").await.text().contains("db-1"), "{path}");
    }
    for (method, path, body) in [
        ("GET", "/eureka/apps/DB", ""),
        ("DELETE", "/eureka/apps/DB/db-1", ""),
        ("PUT", "/v1/agent/service/deregister/db-1", ""),
        ("PUT", "/v1/agent/check/pass/service:db-1", ""),
        ("PUT", "/v1/agent/service/register", &web("db-1", 80, "1h")),
        ("PUT", "/v1/catalog/deregister", r#"{"Node":"a","ServiceID":"db-1"}"#),
        ("GET", "/v1/agent/members", ""),
    ] {
        assert_eq!(call(secret, method, path, body).await.status, 403, "{path}");
    }
}
