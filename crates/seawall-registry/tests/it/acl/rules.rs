//! Deny rules, filtered results, the anonymous token and the default policy.

use serde_json::json;

use super::{ROOT, Secured, rule, secured, set_rules, with_policies};
use crate::dns::client::answers;
use crate::harness::ConsulResponse;

const ANONYMOUS: &str = "token/00000000-0000-0000-0000-000000000002";
const FILTERED: &str = "x-consul-results-filtered-by-acls";

/// Everything that [`all_but_hidden`] denies has `hidden` in its name.
async fn filled(anonymous_reads: bool) -> Secured {
    let registry = secured(None, anonymous_reads).await;
    for (node, address) in [("shown", "127.0.0.2"), ("hidden", "127.0.0.3")] {
        for service in ["shown", "hidden"] {
            let check = json!({"Name": service, "ServiceID": service, "Status": "passing"});
            let body =
                json!({"Node": node, "Address": address, "Service": {"Service": service}, "Check": check});
            registry.ok(&format!("PUT catalog/register {body}")).await;
        }
        for request in [
            "PUT kv/NAME/a 1",
            "PUT event/fire/NAME",
            r#"PUT session/create {"Node":"NAME","Checks":[],"NodeChecks":[]}"#,
            r#"POST query {"Name":"NAME","Service":{"Service":"NAME"}}"#,
        ] {
            registry.ok(&request.replace("NAME", node)).await;
        }
    }
    registry
}

fn all_but_hidden(right: &str) -> String {
    let pair =
        |kind| rule(&format!("{kind}_prefix "), right) + &rule(&format!("{kind}_prefix hidden"), "deny");
    ["event", "key", "node", "query", "service", "session"].map(pair).concat()
}

#[tokio::test]
async fn lists_leave_out_what_is_denied_and_say_so() {
    let registry = filled(false).await;
    let secret = registry.secret("app", &all_but_hidden("read")).await;

    for request in [
        "GET kv/?recurse",
        "GET kv/?keys&separator=/",
        r#"PUT txn [{"KV":{"Verb":"get-tree"}}]"#,
        "GET catalog/nodes",
        "GET catalog/services",
        "GET catalog/service/shown",
        "GET catalog/node/shown",
        "GET health/service/shown",
        "GET health/service/shown?index=1",
        "GET health/state/any",
        "GET session/list",
        "GET event/list",
        "GET query",
        "GET query/shown/execute",
    ] {
        // This also puts the whole response into the shared cache.
        let whole = registry.call(ROOT, request).await;
        assert!(whole.text().contains("hidden") && whole.header(FILTERED).is_none(), "{request}");

        let filtered = registry.call(&secret, request).await;
        let body = filtered.text();
        assert!(body.contains("shown") && !body.contains("hidden"), "{request}: {body}");
        assert_eq!(filtered.header(FILTERED), Some("true"), "{request}");
    }
    assert_eq!(registry.call(&secret, "GET kv/shown?recurse").await.header(FILTERED), None);

    // The header does not tell whether a hidden record matches.
    let probed = registry.call(&secret, "GET catalog/service/shown?filter=Node==absent").await;
    assert_eq!(probed.header(FILTERED), Some("true"));

    let deep = registry.secret("deep", &rule("key shown/a", "read")).await;
    assert_eq!(registry.call(&deep, "GET kv/?keys&separator=/").await.json(), json!(["shown/"]));
}

#[tokio::test]
async fn filtered_response_is_shared_until_the_data_or_the_rules_change() {
    let registry = filled(false).await;
    let all_but = |key: &str| rule("key_prefix shown/", "read") + &rule(&format!("key {key}"), "deny");
    let policy = registry.policy("app", &all_but("shown/a")).await;
    let (_, first) = registry.token(&["app"]).await;
    let (_, second) = registry.token(&["app"]).await;
    let other = registry.secret("other", &all_but("shown/b")).await;
    let keys = async |secret: &str| registry.call(secret, "GET kv/shown/?keys").await;

    registry.ok("PUT kv/shown/b 1").await;
    let index = keys(&first).await.index();
    registry.ok("PUT kv/elsewhere 1").await;
    assert_eq!(keys(&first).await.index(), index);
    assert_eq!(keys(&other).await.json(), json!(["shown/a"]));

    let before = responses_shared(&registry).await;
    let shared = keys(&second).await;
    assert_eq!(shared.json(), json!(["shown/b"]));
    assert_eq!(shared.header(FILTERED), Some("true"));
    assert_ne!(responses_shared(&registry).await, before);

    registry.ok("PUT kv/shown/c 1").await;
    assert_eq!(keys(&second).await.json(), json!(["shown/b", "shown/c"]));
    registry.ok(&set_rules(&policy, "app", &all_but("shown/c"))).await;
    assert_eq!(keys(&second).await.json(), json!(["shown/a", "shown/b"]));
}

/// The counter's line in `/metrics`.
async fn responses_shared(registry: &Secured) -> String {
    let header = format!("X-Consul-Token: {ROOT}\r\n");
    let metrics = seawall_testkit::http::request(registry.addr, "GET", "/metrics", &header, b"").await;
    let text = metrics.text();
    text.lines().find(|line| line.starts_with("seawall_registry_responses_shared")).unwrap().to_owned()
}

#[tokio::test]
async fn deny_holds_beside_the_management_policy_and_under_any_spelling() {
    let registry = filled(false).await;
    registry.policy("deny", &(rule("key hidden/a", "deny") + &rule("service hidden", "deny"))).await;
    let (_, secret) = registry.token(&["global-management", "deny"]).await;

    let cases = [
        (200, "PUT kv/hidden/b 1"),
        (403, "GET kv/hidden/a?raw"),
        (403, "PUT kv/hidden/a 2"),
        (403, "DELETE kv/hid?recurse"),
        (200, "DELETE kv/shown?recurse"),
    ];
    registry.expect(&secret, &cases).await;
    for request in ["GET health/service/hidden", "GET health/service/HIDDEN"] {
        assert_eq!(registry.call(&secret, request).await.json(), json!([]));
    }
}

#[tokio::test]
async fn service_rule_registers_on_an_unchanged_node() {
    let registry = filled(false).await;
    let secret = registry.secret("web", &rule("service web", "write")).await;

    for (status, address) in [(200, "127.0.0.2"), (403, "127.0.0.9")] {
        let body = json!({"Node": "shown", "Address": address, "Service": {"Service": "web"}});
        registry.expect(&secret, &[(status, &format!("PUT catalog/register {body}"))]).await;
    }
}

#[tokio::test]
async fn anonymous_token_decides_about_dns_and_requests_without_a_token() {
    let registry = filled(false).await;
    let dns = registry._running.endpoints[1].addr;
    registry.expect("", &[(200, "GET status/leader"), (403, "GET health/service/shown")]).await;
    assert_eq!(registry.call("", "GET catalog/services").await.json(), json!({}));
    assert!(answers(dns, "A shown.service.consul").await.contains("127.0.0.3"));

    registry.policy("public", &all_but_hidden("read")).await;
    registry.ok(&with_policies(ANONYMOUS, &["public"])).await;
    for secret in ["", "anonymous"] {
        let cases = [(200, "GET kv/shown/a?token="), (403, "GET kv/hidden/a"), (403, "PUT kv/shown/a 2")];
        registry.expect(secret, &cases).await;
    }
    registry.expect("wrong", &[(403, "GET kv/shown/a")]).await;
    assert_eq!(registry.call("", "GET catalog/nodes").await.header(FILTERED), None);

    assert_eq!(answers(dns, "A shown.service.consul").await, "127.0.0.2");
    for kind in ["service", "node", "query"] {
        assert!(!answers(dns, &format!("A hidden.{kind}.consul")).await.contains("127."), "{kind}");
    }

    registry.ok(&with_policies(ANONYMOUS, &[])).await;
    registry.expect("", &[(403, "GET kv/shown/a")]).await;
}

#[tokio::test]
async fn open_registry_allows_what_no_rule_denies() {
    let registry = filled(true).await;
    let secret = registry.secret("deny", &rule("key_prefix hidden", "deny")).await;
    let cases = [
        (200, "GET kv/shown/a"),
        (200, "PUT kv/shown/a 2"),
        (403, "GET kv/hidden/a"),
        (403, "PUT kv/hidden/a 2"),
        (403, "PUT acl/token {}"),
        (403, "GET snapshot"),
    ];
    registry.expect(&secret, &cases).await;
    registry.expect("", &[(200, "GET kv/hidden/a")]).await;
    let backup = registry.secret("backup", r#"acl = "write""#).await;
    assert_eq!(registry.call(&backup, "GET snapshot").await.status, 200);

    registry.ok(&with_policies(ANONYMOUS, &["deny"])).await;
    registry.expect("", &cases).await;
    registry.expect("wrong", &[(401, "GET kv/hidden/a")]).await;
}
