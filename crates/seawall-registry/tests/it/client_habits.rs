//! Behaviour of Consul that its documentation omits and its clients rely on.

use std::io::Read;

use flate2::read::GzDecoder;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::time::timeout;

use crate::harness::{ConsulResponse, HANG, registry};

/// Spring watches its prefixes in turn, and never updates the index of an empty one.
#[tokio::test]
async fn empty_prefix_follows_the_keys_around_it() {
    let r = registry().await;
    let empty = "/v1/kv/config/shop,default/?recurse";
    for key in ["other/a", "config/shop/a", "config/application/a"] {
        let before = r.get(empty).await.index();
        let query = format!("{empty}&wait=10m&index={before}");
        eventually("no query waits", async || r.metric("watchers") == 0).await;
        let write = async {
            eventually("the query waits", async || r.metric("watchers") == 1).await;
            r.put_ok(&format!("/v1/kv/{key}"), "1").await;
        };
        let (woken, ()) = timeout(HANG, async { tokio::join!(r.get(&query), write) }).await.expect(key);
        assert!(woken.status == 404 && woken.index() > before, "{key}");
        assert_eq!(timeout(HANG, r.get(&query)).await.expect(key).index(), woken.index());
    }

    for (read, unrelated) in [
        (empty, "other/b"),
        ("/v1/kv/config/shop/?recurse", "config/b"),
        ("/v1/kv/seawall/shards/?recurse", "seawall/b"),
    ] {
        let before = r.get(read).await.index();
        r.put_ok(&format!("/v1/kv/{unrelated}"), "1").await;
        assert_eq!(r.get(read).await.index(), before, "{read}");
    }
}

#[tokio::test]
async fn read_is_redirected_to_the_normalised_path_unless_its_key_exists() {
    let r = registry().await;
    r.put_ok("/v1/kv/kept//k", "1").await;
    for (method, path, status, location) in [
        ("GET", "/v1/kv/app//k", 301, Some("/v1/kv/app/k")),
        ("GET", "/v1/kv/app//k?index=1&wait=10m", 301, Some("/v1/kv/app/k?index=1&wait=10m")),
        ("GET", "/v1/kv//app/./x/../?keys", 301, Some("/v1/kv/app/?keys")),
        ("GET", "/v1/kv?recurse", 301, Some("/v1/kv/?recurse")),
        ("GET", "/v1//catalog/nodes", 301, Some("/v1/catalog/nodes")),
        ("GET", "/v1/kv/app%2F%2Fk", 404, None),
        ("GET", "/v1/kv/app/.env", 404, None),
        ("GET", "/v1/kv/../../metrics", 404, None),
        ("DELETE", "/v1/kv?recurse", 404, None),
        ("GET", "/v1/kv/kept//k", 200, None),
        ("GET", "/v1/kv/kept//k?index=1", 200, None),
        ("GET", "/", 200, None),
    ] {
        let response = r.call(method, path, b"").await;
        assert_eq!((response.status, response.header("Location")), (status, location), "{path}");
    }
}

#[tokio::test]
async fn check_output_need_not_be_utf8() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let body = b"{\"Status\":\"warning\",\"Output\":\"caf\xe9\"}".as_slice();
    for (path, body, output) in [
        ("update/service:web", body, "caf\u{fffd}"),
        ("pass/service:web?note=th%E9", b"".as_slice(), "th\u{fffd}"),
    ] {
        assert_eq!(r.call("PUT", &format!("/v1/agent/check/{path}"), body).await.status, 200);
        assert_eq!(r.get("/v1/agent/checks").await.json()["service:web"]["Output"], output);
    }
}

#[tokio::test]
async fn unsupported_endpoints_are_errors_and_not_empty_results() {
    let r = registry().await;
    for (method, path, status) in [
        ("GET", "/v1/agent/monitor", 400),
        ("POST", "/v1/operator/keyring", 400),
        ("PUT", "/v1/config", 400),
        ("PUT", "/v1/connect/intentions/exact", 400),
        ("PUT", "/v1/agent/token/default", 401),
    ] {
        assert_eq!(r.call(method, path, b"").await.status, status, "{path}");
    }
}

#[tokio::test]
async fn only_autopilots_cleanup_can_be_changed() {
    const PATH: &str = "/v1/operator/autopilot/configuration";
    let r = registry().await;
    for (query, body, status, cleanup) in [
        ("?cas=1000", r#"{"CleanupDeadServers":false}"#, 200, true),
        ("", r#"{"MinQuorum":3}"#, 400, true),
        ("", r#"{"LastContactThreshold":"200ms"}"#, 400, true),
        ("?cas=0", r#"{"CleanupDeadServers":false,"LastContactThreshold":"5s"}"#, 200, false),
        ("?cas=0", r#"{"CleanupDeadServers":true}"#, 200, false),
    ] {
        assert_eq!(r.put(&format!("{PATH}{query}"), body).await.status, status, "{body}");
        assert_eq!(r.get(PATH).await.json()["CleanupDeadServers"], cleanup, "{query} {body}");
    }
    assert_eq!(r.get("/v1/kv/?keys").await.json(), json!([]));
}

#[tokio::test]
async fn snapshot_is_an_archive_for_a_client_that_accepts_gzip() {
    let r = registry().await;
    let response = http::request(r.addr, "GET", "/v1/snapshot", "Accept-Encoding: gzip\r\n", b"").await;
    assert!(response.body.starts_with(b"\x1f\x8b") && response.header("Content-Encoding").is_none());
    assert_eq!(r.call("PUT", "/v1/snapshot", &response.body).await.status, 200);
}

#[tokio::test]
async fn base64_may_have_line_breaks() {
    let r = registry().await;
    r.put_ok("/v1/txn", r#"[{"KV":{"Verb":"set","Key":"a","Value":"aGVs\r\nbG8=\n"}}]"#).await;
    assert_eq!(r.get("/v1/kv/a?raw").await.text(), "hello");
}

#[tokio::test]
async fn agent_health_is_text_for_a_client_that_prefers_it() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    for path in ["/v1/agent/health/service/id/web", "/v1/agent/health/service/name/web"] {
        assert_eq!(http::request(r.addr, "GET", path, "Accept: text/plain\r\n", b"").await.text(), "passing");
    }
}

#[tokio::test]
async fn large_response_is_compressed_if_the_client_accepts_it() {
    let r = registry().await;
    for (size, accepted, is_gzip) in
        [(10, "gzip", false), (2000, "br, GZIP", true), (100_000, "gzip", true), (2000, "gzip;q=0", false)]
    {
        r.put_ok("/v1/kv/a", &"x".repeat(size)).await;
        let header = format!("Accept-Encoding: {accepted}\r\n");
        // The repetition comes from the cache.
        for path in ["/v1/kv/?recurse", "/v1/kv/?recurse", "/v1/kv/a?index=1", "/v1/kv/a?raw"] {
            let response = http::request(r.addr, "GET", path, &header, b"").await;
            assert_eq!(response.header("Content-Encoding").is_some(), is_gzip, "{size} {path}");
            if is_gzip {
                let mut text = String::new();
                GzDecoder::new(&response.body[..]).read_to_string(&mut text).unwrap();
                assert_eq!(text, r.get(path).await.text());
            }
        }
    }
}

#[tokio::test]
async fn node_that_keeps_its_id_replaces_its_old_name() {
    const ID: &str = "40e4a748-2192-161a-0510-9bf59fe950b5";
    let r = registry().await;
    let server = r.get("/v1/catalog/nodes").await.json()[0]["ID"].as_str().unwrap().to_owned();
    for (name, id, checked_service, status, expected) in [
        ("a", ID, "web", 200, "a registry-1"),
        ("b", ID, "unknown", 500, "a registry-1"),
        ("b", ID, "web", 200, "b registry-1"),
        ("c", server.as_str(), "web", 200, "b c registry-1"),
        ("d", "1", "web", 200, "b c d registry-1"),
        ("e", "1", "web", 200, "b c d e registry-1"),
    ] {
        let body = json!({
            "Node": name, "ID": id, "Address": "10.0.0.1",
            "Service": {"Service": "web"}, "Check": {"Name": "up", "ServiceID": checked_service},
        });
        assert_eq!(r.put("/v1/catalog/register", &body.to_string()).await.status, status, "{name}");

        let nodes = r.get("/v1/catalog/nodes").await.json();
        let names: Vec<_> =
            nodes.as_array().unwrap().iter().filter_map(|node| node["Node"].as_str()).collect();
        assert_eq!(names.join(" "), expected);
        assert_eq!(r.count("/v1/health/checks/web").await, names.len() - 1);
    }
}
