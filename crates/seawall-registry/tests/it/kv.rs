//! The KV API: response format, CAS and listing.

use serde_json::json;

use crate::harness::{TestRegistry, registry};

async fn registry_with_keys(keys: &[&str]) -> TestRegistry {
    let r = registry().await;
    for key in keys {
        assert_eq!(r.put(&format!("/v1/kv/{key}"), "v").await.text(), "true");
    }
    r
}

#[tokio::test]
async fn key_response_matches_consul_format() {
    let r = registry().await;
    r.put_ok("/v1/kv/a/b?flags=18446744073709551615", "hello").await;
    assert_eq!(
        r.get("/v1/kv/a/b").await.text(),
        r#"[{"LockIndex":0,"Key":"a/b","Flags":18446744073709551615,"Value":"aGVsbG8=","CreateIndex":4,"ModifyIndex":4}]"#
    );
    r.put_ok("/v1/kv/a/b", "").await;
    assert_eq!(
        r.get("/v1/kv/a/b").await.text(),
        r#"[{"LockIndex":0,"Key":"a/b","Flags":0,"Value":null,"CreateIndex":4,"ModifyIndex":5}]"#
    );
}

#[tokio::test]
async fn missing_key_returns_404_with_empty_body() {
    let response = registry().await.get("/v1/kv/nope").await;
    assert_eq!((response.status, response.text()), (404, ""));
}

#[tokio::test]
async fn raw_returns_bytes_and_forbids_sniffing() {
    let r = registry().await;
    let bytes = [0, 159, 255, b'<'];
    assert_eq!(r.call("PUT", "/v1/kv/page", &bytes).await.text(), "true");
    let raw = r.get("/v1/kv/page?raw").await;
    assert_eq!(raw.body, bytes);
    assert_eq!(raw.header("Content-Type"), Some("text/plain"));
    assert_eq!(raw.header("X-Content-Type-Options"), Some("nosniff"));
    assert_eq!(raw.header("Content-Security-Policy"), Some("sandbox"));
    // `?raw` is ignored for lists.
    assert_eq!(r.get("/v1/kv/?keys&raw").await.json(), json!(["page"]));
    assert_eq!(r.get("/v1/kv/?recurse&raw").await.json()[0]["Key"], "page");
}

#[tokio::test]
async fn cas_succeeds_only_with_current_index() {
    let r = registry().await;
    assert_eq!(r.put("/v1/kv/k?cas=0", "1").await.text(), "true");
    assert_eq!(r.put("/v1/kv/k?cas=0", "2").await.text(), "false");
    let index = r.get("/v1/kv/k").await.json()[0]["ModifyIndex"].as_u64().unwrap();
    assert_eq!(r.put(&format!("/v1/kv/k?cas={index}"), "2").await.text(), "true");
    assert_eq!(r.put(&format!("/v1/kv/k?cas={index}"), "3").await.text(), "false");
    assert_eq!(r.call("DELETE", &format!("/v1/kv/k?cas={index}"), b"").await.text(), "false");
    assert_eq!(r.get("/v1/kv/k?raw").await.text(), "2");
    assert_eq!(r.call("DELETE", "/v1/kv/k", b"").await.text(), "true");
    assert_eq!(r.call("DELETE", "/v1/kv/k", b"").await.text(), "true");
}

#[tokio::test]
async fn key_listing_is_truncated_at_the_separator() {
    let r = registry_with_keys(&["web/b/c", "web/a", "web/b/d", "db"]).await;
    for (query, keys) in [
        ("?keys", json!(["db", "web/a", "web/b/c", "web/b/d"])),
        ("web/?keys&separator=/", json!(["web/a", "web/b/"])),
        ("web?keys&separator=/", json!(["web/"])),
    ] {
        assert_eq!(r.get(&format!("/v1/kv/{query}")).await.json(), keys, "{query}");
    }
    assert_eq!(r.get("/v1/kv/zzz?keys").await.status, 404);
    let tree = r.get("/v1/kv/web/b?recurse").await.json();
    assert_eq!(tree.as_array().unwrap().len(), 2);
    assert_eq!(r.call("DELETE", "/v1/kv/web/?recurse", b"").await.text(), "true");
    assert_eq!(r.get("/v1/kv/?keys").await.json(), json!(["db"]));
    assert_eq!(registry().await.get("/v1/kv/?keys").await.text(), "[]");
}

#[tokio::test]
async fn unusual_keys_are_stored_verbatim() {
    let r = registry().await;
    for (path, key) in
        [("/lead", "/lead"), ("a%20b%2Fc", "a b/c"), ("%C3%A9", "é"), ("a//b", "a//b"), ("..", "..")]
    {
        r.put_ok(&format!("/v1/kv/{path}"), "1").await;
        assert_eq!(r.get(&format!("/v1/kv/{path}")).await.json()[0]["Key"], key);
    }
}

#[tokio::test]
async fn value_size_limit_is_exact() {
    let r = registry().await;
    let value = vec![b'x'; 512 * 1024];
    assert_eq!(r.call("PUT", "/v1/kv/big", &value).await.text(), "true");
    assert_eq!(r.get("/v1/kv/big?raw").await.body, value);
    let oversized = r.call("PUT", "/v1/kv/big", &vec![b'x'; 512 * 1024 + 1]).await;
    assert_eq!((oversized.status, oversized.text()), (413, "Request body too large, max size: 524288 bytes"));
    let huge = r.call("PUT", "/v1/kv/big", &vec![b'x'; 3 << 20]).await;
    assert_eq!(huge.status, 413, "the client still receives the error");
}
