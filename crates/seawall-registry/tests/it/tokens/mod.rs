//! The records of the ACL API: roles, expiry, secrets, logins and replication.

mod datacenters;
mod issuer;
mod login;
mod records;
mod secrets;

use seawall_registry::Config;
use seawall_testkit::wait::eventually;
use serde_json::Value;

use crate::acl::{ROOT, Secured, text};

const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";

fn config() -> Config {
    let mut config = Config { listen: "127.0.0.1:0".parse().unwrap(), ..Config::default() };
    config.cluster.listen = config.listen;
    config
}

async fn put(registry: &Secured, path: &str, body: Value) -> Value {
    registry.ok(&format!("PUT acl/{path} {body}")).await
}

fn path_of(token: &Value) -> String {
    format!("acl/token/{}", text(&token["AccessorID"]))
}

/// Waits until `request` with this token has `status`.
async fn gets(registry: &Secured, token: &Value, status: u16, request: &str) {
    let secret = text(&token["SecretID"]);
    eventually(&format!("{request}: {status}"), async || {
        registry.call(&secret, request).await.status == status
    })
    .await;
}

async fn assert_refused(registry: &Secured, secret: &str, request: &str, status: u16, cause: &str) {
    let response = registry.call(secret, request).await;
    let text = response.text();
    assert!(response.status == status && text.contains(cause), "{request}: {} {text}", response.status);
}

/// Changes with every write to the ACLs.
async fn acl_index(registry: &Secured) -> u64 {
    crate::harness::ConsulResponse::index(&registry.call(ROOT, "GET acl/tokens").await)
}
