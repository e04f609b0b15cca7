//! Who reads a token's secret back, and what that needs after a restore.

use std::fs;
use std::path::Path;

use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::json;

use super::{acl_index, assert_refused, config, gets, path_of, put};
use crate::acl::{ROOT, Secured, secured, secured_with, text};

async fn with_key(file: &Path) -> Secured {
    let mut config = config();
    config.cluster.key_file = file.to_owned();
    secured_with(config, false).await
}

pub(super) async fn restore(from: &Secured, to: &Secured) {
    let snapshot = from.call(ROOT, "GET snapshot").await.body;
    let response = http::request(to.addr, "PUT", &format!("/v1/snapshot?token={ROOT}"), "", &snapshot).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn secret_is_shown_only_to_callers_that_could_create_the_token() {
    let registry = secured(None, false).await;
    let (accessor, secret) = registry.token(&["global-management"]).await;
    let writer = registry.secret("writer", r#"acl = "write""#).await;
    let (_, reader) = registry.token(&["builtin/global-read-only"]).await;

    for (caller, is_shown) in [
        (ROOT, true),
        (writer.as_str(), true),
        (reader.as_str(), false),
        ("registry:write registry:admin:acl", false),
    ] {
        for request in [format!("GET acl/token/{accessor}"), "GET acl/tokens".to_owned()] {
            let response = registry.call(caller, &request).await;
            assert_eq!(
                (response.status, response.text().contains(&secret)),
                (200, is_shown),
                "{caller}: {request}"
            );
        }
    }
    assert_eq!(registry.call(&reader, "GET acl/token/self").await.json()["SecretID"], reader);
}

#[tokio::test]
async fn backup_after_a_rotation_needs_only_the_new_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("raft.key");
    fs::write(&file, "the first cluster key").unwrap();
    let old = with_key(&file).await;
    let token = put(&old, "token", json!({})).await;

    let before = acl_index(&old).await;
    fs::write(&file, "the second cluster key\nalso the first cluster key").unwrap();
    eventually("the secret is encrypted again", async || acl_index(&old).await > before).await;
    fs::write(&file, "the second cluster key").unwrap();

    let new = with_key(&file).await;
    restore(&old, &new).await;
    assert_eq!(new.ok(&format!("GET {}", path_of(&token))).await["SecretID"], token["SecretID"]);
}

#[tokio::test]
async fn backup_without_its_key_keeps_the_token_valid_and_the_secret_unreadable() {
    let old = secured(None, false).await;
    let token = put(&old, "token", json!({})).await;
    let path = path_of(&token);

    let new = secured(None, false).await;
    restore(&old, &new).await;
    gets(&new, &token, 200, "GET acl/token/self").await;
    assert_refused(&new, ROOT, &format!("GET {path}"), 500, "lacks the key").await;
    assert!(!new.ok("GET acl/tokens").await.to_string().contains(&text(&token["SecretID"])));

    new.ok(&format!("PUT {path} {token}")).await;
    assert_eq!(new.ok(&format!("GET {path}")).await["SecretID"], token["SecretID"]);
}

#[tokio::test]
async fn creator_reads_its_secrets_from_a_restored_snapshot() {
    let old = secured(None, false).await;
    let (_, creator) = old.token(&["global-management"]).await;
    let (_, other) = old.token(&["global-management"]).await;
    let token = old.call(&creator, "PUT acl/token {}").await.json();
    let read = format!("GET {}", path_of(&token));

    let new = secured(None, false).await;
    restore(&old, &new).await;
    gets(&new, &token, 200, "GET acl/token/self").await;
    assert_refused(&new, &other, &read, 500, "lacks the key").await;

    let before = acl_index(&new).await;
    for caller in [&creator, &other] {
        assert_eq!(new.call(caller, &read).await.json()["SecretID"], token["SecretID"]);
    }
    eventually("the secret is encrypted again", async || acl_index(&new).await > before).await;
}
