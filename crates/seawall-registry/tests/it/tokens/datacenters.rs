//! Global tokens in a primary and a secondary datacenter.

use std::sync::Arc;

use seawall_net::clock::SystemClock;
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tempfile::NamedTempFile;

use super::secrets::restore;
use super::{assert_refused, config, gets, path_of, put};
use crate::acl::{ROOT, Secured, rule, secured, secured_with};

struct Pair {
    primary: Secured,
    secondary: Secured,
    link: Proxy,
    _token_file: NamedTempFile,
}

async fn pair(federation_token: &str) -> Pair {
    let primary = secured(None, false).await;
    let link = Proxy::start(primary.addr, 1, Arc::new(SystemClock::new())).await.unwrap();
    let token_file = NamedTempFile::new().unwrap();
    std::fs::write(&token_file, federation_token).unwrap();

    let mut config = config();
    config.datacenter = "dc2".into();
    config.federation.primary_datacenter = "dc1".into();
    config.federation.datacenters.insert("dc1".into(), vec![link.address().to_string()]);
    config.federation.token_file = token_file.path().to_owned();
    Pair { primary, secondary: secured_with(config, false).await, link, _token_file: token_file }
}

#[tokio::test]
async fn global_token_works_everywhere_and_a_local_one_at_home() {
    let pair = pair("registry:write").await;
    let Pair { primary, secondary, .. } = &pair;
    let shared = primary.policy("shared", &rule("key a", "write")).await;
    put(primary, "policy", json!({"Name": "far", "Rules": rule("key b", "write"), "Datacenters": ["dc2"]}))
        .await;
    put(primary, "role", json!({"Name": "team", "Policies": [{"Name": "shared"}, {"Name": "far"}]})).await;
    let token = |is_local: bool| json!({"Roles": [{"Name": "team"}], "Local": is_local});

    let at_primary = put(primary, "token", token(true)).await;
    let global = put(secondary, "token", token(false)).await;
    gets(secondary, &global, 200, "PUT kv/b 1").await;
    gets(secondary, &global, 200, "PUT kv/a?dc=dc1 1").await;
    gets(primary, &global, 403, "PUT kv/b 1").await;
    gets(secondary, &at_primary, 403, "PUT kv/a 1").await;
    assert_eq!(secondary.ok(&format!("GET {}", path_of(&global))).await["SecretID"], global["SecretID"]);

    let at_secondary = put(secondary, "token", token(true)).await;
    gets(secondary, &at_secondary, 200, "PUT kv/a 1").await;
    gets(primary, &at_secondary, 403, "PUT kv/a 1").await;

    primary.ok(&format!("DELETE acl/policy/{shared}")).await;
    secondary.ok(&format!("DELETE {}", path_of(&global))).await;
    gets(primary, &global, 403, "GET acl/token/self").await;
    gets(secondary, &global, 403, "GET acl/token/self").await;
    gets(secondary, &at_secondary, 403, "PUT kv/a 1").await;
    gets(secondary, &at_secondary, 200, "PUT kv/b 1").await;
}

#[tokio::test]
async fn secondary_serves_its_copy_while_the_primary_is_silent() {
    let pair = pair(ROOT).await;
    let policies = json!([{"ID": pair.primary.policy("app", &rule("key a", "write")).await}]);
    let global = put(&pair.primary, "token", json!({"Policies": policies})).await;
    gets(&pair.secondary, &global, 200, "PUT kv/a 1").await;

    pair.link.set(Stream::Up, Toxic::Cut);
    pair.link.set(Stream::Down, Toxic::Cut);
    let local = put(&pair.secondary, "token", json!({"Policies": policies, "Local": true})).await;
    for token in [&global, &local] {
        gets(&pair.secondary, token, 200, "PUT kv/a 1").await;
    }
}

#[tokio::test]
async fn copy_without_a_primary_shows_no_placeholder_as_a_secret() {
    let pair = pair(ROOT).await;
    let global = put(&pair.primary, "token", json!({})).await;
    gets(&pair.secondary, &global, 200, "GET acl/token/self").await;

    let promoted = secured(None, false).await;
    restore(&pair.secondary, &promoted).await;
    assert_refused(&promoted, ROOT, &format!("GET {}", path_of(&global)), 500, "lacks the key").await;
}

async fn replication_age(registry: &Secured) -> u64 {
    let header = format!("Authorization: Bearer {ROOT}\r\n");
    let page = http::request(registry.addr, "GET", "/metrics", &header, b"").await;
    let name = "seawall_registry_acl_replication_age_seconds ";
    page.text().lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
}

#[tokio::test]
async fn replication_needs_a_token_and_the_true_primary() {
    let pair = pair("unknown").await;
    eventually("the refusal is reported", async || {
        pair.secondary.ok("GET acl/replication").await["LastErrorMessage"].to_string().contains("status 403")
    })
    .await;

    eventually("the age of the copy grows", async || replication_age(&pair.secondary).await > 1).await;
    assert_eq!(replication_age(&pair.primary).await, 0);

    let reader = pair.primary.secret("reader", r#"acl = "read""#).await;
    assert_refused(&pair.primary, &reader, "GET acl/replication/records", 403, "hashes").await;
    assert_refused(&pair.secondary, ROOT, "PUT acl/token?at-primary {}", 421, "disagree").await;
}
