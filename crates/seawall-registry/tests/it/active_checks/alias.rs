//! Alias checks.

use serde_json::json;

use super::{register, wait_for};
use crate::harness::registry;

#[tokio::test]
async fn aliases_in_a_cycle_fail_and_recover_with_their_target() {
    let r = registry().await;
    r.register(r#"{"Name":"a","Check":{"CheckID":"a-b","AliasService":"b"}}"#).await;
    wait_for(&r, "a-b", "critical", "Service b could not be found").await;
    register(&r, "b", json!({"TTL": "1h", "Status": "passing"})).await;
    r.put_ok("/v1/agent/check/register", r#"{"Name":"b-a","ServiceID":"b","AliasService":"a"}"#).await;
    for (update, status, output) in [
        ("pass/b", "passing", "All checks passing."),
        ("fail/b?note=why", "critical", r#"Aliased check "Service 'web' check" failing: why"#),
        ("pass/b", "passing", "All checks passing."),
    ] {
        r.put_ok(&format!("/v1/agent/check/{update}"), "").await;
        for id in ["a-b", "b-a"] {
            assert_eq!(wait_for(&r, id, status, output).await["Output"], output);
        }
    }
    r.put_ok("/v1/agent/service/deregister/b", "").await;
    wait_for(&r, "a-b", "critical", "Service b could not be found").await;
}

#[tokio::test]
async fn alias_follows_another_node() {
    let r = registry().await;
    r.put_ok("/v1/agent/check/register", r#"{"Name":"a","AliasNode":"DB-1"}"#).await;
    wait_for(&r, "a", "critical", "Node DB-1 could not be found").await;
    for status in ["passing", "warning"] {
        let node = json!({"Node": "db-1", "Address": "127.0.0.1", "Check": {"Name": "up", "Status": status}});
        r.put_ok("/v1/catalog/register", &node.to_string()).await;
        wait_for(&r, "a", status, "").await;
    }
    r.put_ok("/v1/catalog/deregister", r#"{"Node":"db-1"}"#).await;
    wait_for(&r, "a", "critical", "could not be found").await;
}
