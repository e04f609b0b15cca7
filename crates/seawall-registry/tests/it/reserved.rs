//! Seawall's own records are outside the user's key space, and no revocation can be undone.

use seawall_net::access::Token;
use seawall_registry::Config;
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::json;

use crate::acl::{ROOT, Secured, rule, secured, text};
use crate::harness::{ConsulResponse, registry_with};

const SHARDS: &str = "kv/seawall/shards/links";

fn key_of(secret: &str) -> String {
    format!("kv/seawall/tokens/{}", Token::new("", secret, Vec::new()).sha256)
}

async fn restore(registry: &Secured, snapshot: &[u8]) {
    let response = http::request(registry.addr, "PUT", "/v1/snapshot?token=root", "", snapshot).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn parents_neither_list_nor_delete_the_records() {
    let registry = secured(None, true).await;
    registry.ok("PUT kv/seawall/mine 1").await;
    let before = registry.call("", "GET kv/?recurse").await;
    let secret = registry.secret("app", &rule("key a", "read")).await;
    registry.ok(&format!("PUT {SHARDS}?cas=0 1")).await;
    registry.ok("PUT kv/seawall/operator/regions?cas=0 1").await;
    registry.ok("PUT kv/seawall/acme/a?cas=0 1").await;

    for prefix in ["", "se", "seawall/"] {
        let after = registry.call("", &format!("GET kv/{prefix}?recurse")).await;
        assert_eq!((after.index(), after.text()), (before.index(), before.text()));
    }
    assert_eq!(registry.ok("GET kv/seawall/?keys&separator=/").await, json!(["seawall/mine"]));
    let tree = registry.ok(r#"PUT txn [{"KV":{"Verb":"get-tree"}}]"#).await;
    assert_eq!(tree["Results"].as_array().unwrap().len(), 1);
    assert!(!registry.call("", "GET kv/seawall/tokens/?recurse").await.text().contains("acl/"));
    registry.expect("", &[(403, "GET kv/seawall/tokens/acl/revision"), (403, "GET snapshot")]).await;

    for delete in ["DELETE kv/?recurse", "DELETE kv/se?recurse", r#"PUT txn [{"KV":{"Verb":"delete-tree"}}]"#]
    {
        let cases = [
            (200, "PUT kv/seawall/mine 1"),
            (200, delete),
            (404, "GET kv/seawall/mine"),
            (200, "GET acl/policy/name/app"),
            (200, &format!("GET {}", key_of(&secret))),
            (200, &format!("GET {SHARDS}")),
            (200, "GET kv/seawall/operator/?recurse"),
            (200, "GET kv/seawall/acme/?recurse"),
        ];
        registry.expect(ROOT, &cases).await;
    }
    let cases = [
        (200, "GET snapshot"),
        (403, "DELETE kv/seawall/tokens?recurse"),
        (200, "DELETE kv/seawall/shards/?recurse"),
        (404, &format!("GET {SHARDS}")),
    ];
    registry.expect(ROOT, &cases).await;
}

#[tokio::test]
async fn old_export_is_imported_to_its_end_and_changes_no_record() {
    let registry = secured(None, false).await;
    let management = text(&registry.ok("PUT acl/bootstrap").await["SecretID"]);
    let policy = registry.policy("app", "").await;
    let (accessor, deleted) = registry.token(&["app"]).await;
    let mut scoped = Token::new("ci", "ci", vec!["registry:read".parse().unwrap()]);
    registry.ok(&format!("PUT {} {}", key_of("ci"), scoped.to_line())).await;

    let mut export =
        vec![format!("PUT {SHARDS} 1"), format!("PUT kv/seawall/tokens/acl/policy/{policy} {{}}")];
    for key in [key_of(&deleted), key_of("ci")] {
        export.push(format!("PUT {key} {}", registry.call(ROOT, &format!("GET {key}?raw")).await.text()));
    }
    registry.ok(&format!("PUT {SHARDS}?cas=0 2")).await;
    registry.ok(&format!("DELETE acl/token/{accessor}")).await;
    scoped.revoked = true;
    let revoke = format!("PUT {} {}", key_of("ci"), scoped.to_line());
    registry.expect(&management, &[(403, &revoke)]).await;
    assert_eq!(registry.ok(&revoke).await, true);

    let before = registry.ok("GET acl/tokens").await;
    for secret in [ROOT, &management] {
        for request in &export {
            let response = registry.call(secret, request).await;
            assert_eq!((response.status, response.text()), (200, "false"), "{request}");
        }
    }
    assert_eq!(registry.ok("GET acl/tokens").await, before);
    assert_eq!(registry.ok(&format!("GET {SHARDS}?raw")).await, 2);

    let key = key_of("ci");
    let cases = [
        (403, &*format!("DELETE {key}")),
        (403, &format!("PUT txn {}", json!([{"KV": {"Verb": "delete", "Key": &key[3..]}}]))),
        (200, "DELETE kv/seawall/tokens/acl/bootstrap"),
        (200, "PUT acl/bootstrap"),
    ];
    registry.expect(ROOT, &cases).await;
}

#[tokio::test]
async fn only_a_scope_that_names_a_directory_writes_it() {
    let registry = secured(None, false).await;
    let all = registry.secret("all", &rule("key_prefix ", "write")).await;
    let named = registry.secret("named", &rule("key_prefix seawall/", "write")).await;

    for request in [
        "PUT kv/seawall/operator/a?cas=0 1",
        "PUT kv/seawall/acme/a?cas=0 1",
        "DELETE kv/seawall/acme/a",
        "DELETE kv/seawall/shards/?recurse",
    ] {
        registry.expect(&all, &[(403, request)]).await;
        registry.expect(&named, &[(200, request)]).await;
    }
}

#[tokio::test]
async fn new_registry_takes_the_acls_of_the_latest_backup_that_it_restores() {
    let old = secured(None, false).await;
    let (accessor, deleted) = old.token(&[]).await;
    let earlier = old.call(ROOT, "GET snapshot").await.body;
    old.ok(&format!("DELETE acl/token/{accessor}")).await;
    let (_, kept) = old.token(&[]).await;
    let later = old.call(ROOT, "GET snapshot").await.body;

    let new = secured(None, false).await;
    for (snapshot, valid, invalid) in
        [(&earlier, &deleted, &kept), (&later, &kept, &deleted), (&earlier, &kept, &deleted)]
    {
        restore(&new, snapshot).await;
        new.expect(ROOT, &[(404, &format!("GET {}", key_of(invalid)))]).await;
        eventually("the token works", async || new.call(valid, "GET acl/token/self").await.status == 200)
            .await;
    }
}

/// The catalog entry of a learner; release 0.2.0 has level 1. It is removed when its heartbeats stay out.
fn older_server(level: &str) -> serde_json::Value {
    let meta = json!({
        "seawall-id": "old", "seawall-node-name": "old", "seawall-member-name": "old",
        "seawall-peer-address": "old", "seawall-features": level,
    });
    json!({
        "Node": "old", "Address": "127.0.0.1", "NodeMeta": {"seawall-version": "0.2.0"},
        "Service": {"Service": "consul", "Meta": meta}, "Check": {"CheckID": "serfHealth", "Status": "passing"},
    })
}

#[tokio::test]
async fn roles_and_deletes_above_the_certificates_wait_for_every_server() {
    for level in ["1", "2"] {
        let registry = secured(None, false).await;
        registry.ok("PUT kv/seawall/acme/a?cas=0 1").await;

        for request in [r#"PUT acl/role {"Name":"app"}"#, "DELETE kv/?recurse"] {
            eventually(request, async || {
                registry.call(ROOT, &format!("PUT catalog/register {}", older_server(level))).await;
                registry.call(ROOT, request).await.text().contains("upgrade")
            })
            .await;
        }
    }
}

#[tokio::test]
async fn commands_that_an_older_server_would_apply_to_the_records_are_refused() {
    let registry = secured(None, false).await;
    registry.policy("app", "").await;
    let snapshot = registry.call(ROOT, "GET snapshot").await.body;

    let old = older_server("1");
    for (method, path, body) in [("DELETE", "/v1/kv/?recurse", &[][..]), ("PUT", "/v1/snapshot", &snapshot)] {
        eventually("the request is refused", async || {
            registry.call(ROOT, &format!("PUT catalog/register {old}")).await;
            let response = http::request(registry.addr, method, path, "X-Consul-Token: root\r\n", body).await;
            response.text().contains("upgrade or remove old")
        })
        .await;
    }
    registry
        .expect(
            ROOT,
            &[(200, "DELETE kv/app/?recurse"), (200, "PUT acl/token {}"), (200, "GET acl/policy/name/app")],
        )
        .await;
}

#[tokio::test]
async fn token_that_consul_deleted_stays_invalid_after_imports_and_restores() {
    let registry = secured(None, false).await;
    let scoped = Token::new("ci", "ci", vec!["registry:read".parse().unwrap()]);
    let create = format!("PUT {} {}", key_of("ci"), scoped.to_line());
    registry.ok(&create).await;
    let (_, secret) = registry.token(&[]).await;
    let snapshot = registry.call(ROOT, "GET snapshot").await.body;

    for secret in ["ci", &secret] {
        let own = registry.call(secret, "GET acl/token/self").await.json();
        registry.ok(&format!("DELETE acl/token/{}", text(&own["AccessorID"]))).await;
    }
    let valid = registry.ok("GET acl/tokens").await;
    for _ in 0..2 {
        assert_eq!(registry.ok(&create).await, false);
        restore(&registry, &snapshot).await;
        assert_eq!(registry.ok("GET acl/tokens").await, valid);
    }
}

#[tokio::test]
async fn full_store_still_takes_a_revocation() {
    let registry = registry_with(Config { kv_total_max: 1, ..Config::default() }).await;
    let mut token = Token::new("ci", "ci", Vec::new());
    token.revoked = true;

    assert_eq!(registry.put("/v1/kv/a", "1").await.status, 503);
    assert_eq!(registry.put(&format!("/v1/{}", key_of("ci")), &token.to_line()).await.text(), "true");
}
