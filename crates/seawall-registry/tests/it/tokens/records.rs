//! Roles, expiry, the builtin records and imports.

use serde_json::{Value, json};

use super::{ANONYMOUS, acl_index, assert_refused, gets, path_of, put};
use crate::acl::{ROOT, rule, secured, text};

#[tokio::test]
async fn token_follows_its_role_and_the_roles_policies() {
    let registry = secured(None, false).await;
    let policy = registry.policy("app", &rule("key a", "write")).await;
    let role = text(&put(&registry, "role", json!({"Name": "team"})).await["ID"]);
    let token = put(&registry, "token", json!({"Roles": [{"Name": "TEAM"}]})).await;
    gets(&registry, &token, 403, "PUT kv/a 1").await;

    put(&registry, &format!("role/{role}"), json!({"Name": "team", "Policies": [{"ID": policy}]})).await;
    gets(&registry, &token, 200, "PUT kv/a 1").await;

    put(&registry, &format!("policy/{policy}"), json!({"Name": "app", "Rules": rule("key b", "write")}))
        .await;
    gets(&registry, &token, 403, "PUT kv/a 1").await;
    gets(&registry, &token, 200, "PUT kv/b 1").await;

    registry.ok(&format!("DELETE acl/role/{role}")).await;
    gets(&registry, &token, 403, "PUT kv/b 1").await;
}

#[tokio::test]
async fn expired_token_is_refused_and_no_longer_shown() {
    let registry = secured(None, false).await;
    let lasting = put(&registry, "token", json!({"ExpirationTTL": "1h"})).await;
    let brief = put(&registry, "token", json!({"ExpirationTTL": "200ms"})).await;

    gets(&registry, &lasting, 200, "GET acl/token/self").await;
    gets(&registry, &brief, 403, "GET acl/token/self").await;
    registry.expect(ROOT, &[(403, &format!("GET {}", path_of(&brief)))]).await;

    let path = path_of(&lasting);
    for request in [format!("PUT {path} {{}}"), format!("PUT {path} {lasting}"), format!("PUT {path}/clone")]
    {
        assert_eq!(text(&registry.ok(&request).await["ExpirationTime"]), text(&lasting["ExpirationTime"]));
    }
}

#[tokio::test]
async fn bad_record_is_refused_with_its_cause_and_changes_nothing() {
    let registry = secured(None, false).await;
    let token = path_of(&put(&registry, "token", json!({"ExpirationTTL": "1h"})).await);
    let before = acl_index(&registry).await;

    for (request, cause) in [
        (r#"PUT acl/token {"ExpirationTime":"2001-01-01T00:00:00Z"}"#, "in the past"),
        (r#"PUT acl/token {"ExpirationTime":"soon"}"#, "not a time"),
        (r#"PUT acl/token {"ExpirationTime":"2999-01-01T00:00:00Z","ExpirationTTL":"1h"}"#, "not both"),
        (&format!(r#"PUT {token} {{"ExpirationTTL":"9h"}}"#), "not permitted"),
        (r#"PUT acl/token {"AuthMethod":"a"}"#, "only a login"),
        (r#"PUT acl/token {"Roles":[{"Name":"none"}]}"#, "No such ACL role"),
        (r#"PUT acl/token {"TemplatedPolicies":[{"TemplateName":"builtin/dns"}]}"#, "not supported"),
        (r#"PUT acl/token?import {"SecretID":"<hidden>"}"#, "needs the SecretID"),
        (r#"PUT acl/role {"Name":"a","Roles":[{"Name":"b"}]}"#, "unknown field"),
        (&format!(r#"PUT acl/token {{"AccessorID":"{ANONYMOUS}"}}"#), "in use"),
        (&format!("DELETE acl/token/{ANONYMOUS}"), "anonymous"),
        (r#"PUT acl/policy?import {"ID":"00000000-0000-0000-0000-000000000001","Name":"a"}"#, "builtin"),
    ] {
        assert_refused(&registry, ROOT, request, 400, cause).await;
    }
    assert_eq!(acl_index(&registry).await, before);
}

#[tokio::test]
async fn import_keeps_ids_and_secrets_and_can_be_repeated() {
    let source = secured(None, false).await;
    let policy = put(&source, "policy", json!({"Name": "app", "Rules": rule("key a", "read")})).await;
    let role = put(&source, "role", json!({"Name": "team", "Policies": [{"Name": "app"}]})).await;
    let anonymous = put(&source, &format!("token/{ANONYMOUS}"), json!({"Roles": [{"Name": "team"}]})).await;
    let mut token = put(&source, "token", json!({"Roles": [{"Name": "team"}], "ExpirationTTL": "1h"})).await;
    token["SecretID"] = "from-a-configuration-file".into();

    let copy = secured(None, false).await;
    let mut indexes = Vec::new();
    for _ in 0..2 {
        for (kind, record) in [("policy", &policy), ("role", &role), ("token", &anonymous), ("token", &token)]
        {
            let imported = put(&copy, &format!("{kind}?import"), Value::clone(record)).await;
            assert_eq!((&imported["Hash"], &imported["SecretID"]), (&record["Hash"], &record["SecretID"]));
        }
        indexes.push(acl_index(&copy).await);
    }
    assert_eq!(indexes[0], indexes[1]);

    gets(&copy, &token, 404, "GET kv/a").await;
    gets(&copy, &anonymous, 404, "GET kv/a").await;
}
