//! Logins with a JWT, set up as Nomad's workload identity is.

use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use super::issuer::{Issuer, jwk, sign};
use super::{acl_index, assert_refused, gets, put};
use crate::acl::{ROOT, Secured, rule, secured, text};

const YEAR_2100: u64 = 4_102_444_800;

/// `defaults` with the fields of `changes`; `null` removes one.
fn merged(mut defaults: Value, changes: &Value) -> Value {
    let fields = defaults.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    defaults
}

fn claims(changes: &Value) -> Value {
    merged(
        json!({"iss": "nomad", "aud": "consul.io", "iat": 1, "exp": YEAR_2100, "namespace": "default"}),
        changes,
    )
}

fn jwt(changes: Value) -> String {
    sign(1, "EdDSA", &claims(&changes))
}

fn set_method(changes: Value) -> String {
    let config = json!({
        "BoundIssuer": "nomad",
        "BoundAudiences": ["consul.io"],
        "ClaimMappings": {"namespace": "namespace", "service": "service"},
        "ListClaimMappings": {"/user/groups": "groups"},
    });
    let method =
        json!({"Name": "nomad", "Type": "jwt", "MaxTokenTTL": "1h", "Config": merged(config, &changes)});
    format!("PUT acl/auth-method {method}")
}

fn bind(selector: &str, kind: &str, name: &str) -> String {
    let rule = json!({"AuthMethod": "nomad", "Selector": selector, "BindType": kind, "BindName": name});
    format!("PUT acl/binding-rule {rule}")
}

fn login(jwt: &str) -> String {
    format!("POST acl/login {}", json!({"AuthMethod": "nomad", "BearerToken": jwt, "Meta": {"by": "test"}}))
}

async fn token_for(registry: &Secured, jwt: &str) -> Value {
    let response = registry.call("", &login(jwt)).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

async fn set_up() -> (Secured, Issuer) {
    let registry = secured(None, false).await;
    let issuer = Issuer::start();
    registry.policy("tasks", &rule("key a", "write")).await;
    put(&registry, "role", json!({"Name": "default-tasks", "Policies": [{"Name": "tasks"}]})).await;

    for request in [
        set_method(json!({"JWKSURL": issuer.url})),
        bind(r#""service" in value"#, "service", "${value.service}"),
        bind(r#""service" not in value"#, "role", "${value.namespace}-tasks"),
        bind(r#"ops in list.groups or value.service matches "^ops-""#, "policy", "global-management"),
    ] {
        registry.ok(&request).await;
    }
    (registry, issuer)
}

#[tokio::test]
async fn login_gives_what_the_rules_bind_until_logout() {
    let (registry, _issuer) = set_up().await;
    let requests = [r#"PUT agent/service/register {"Name":"web"}"#, "PUT kv/a 1"];

    for (changes, statuses) in [
        (json!({"service": "web"}), [200, 403]),
        (json!({}), [403, 200]),
        (json!({"user": {"groups": ["dev", "ops"]}}), [200, 200]),
    ] {
        let token = token_for(&registry, &jwt(changes)).await;
        assert!(token["Local"] == true && token["ExpirationTime"].is_string(), "{token}");
        gets(&registry, &token, 200, "GET acl/token/self?stale").await;
        for (status, request) in statuses.into_iter().zip(requests) {
            gets(&registry, &token, status, request).await;
        }

        gets(&registry, &token, 200, "POST acl/logout").await;
        gets(&registry, &token, 403, "GET acl/token/self").await;
    }
    assert_refused(&registry, ROOT, "POST acl/logout", 403, "not created by a login").await;
}

#[tokio::test]
async fn deleted_auth_method_takes_its_rules_and_tokens() {
    let (registry, _issuer) = set_up().await;
    let token = token_for(&registry, &jwt(json!({}))).await;
    assert_eq!(registry.ok("GET acl/tokens?authmethod=nomad").await, json!([token]));

    registry.ok("DELETE acl/auth-method/nomad").await;
    gets(&registry, &token, 403, "PUT kv/a 1").await;
    assert_eq!(registry.ok("GET acl/binding-rules").await, json!([]));
    assert_refused(&registry, "", &login(&jwt(json!({}))), 403, "not found").await;
}

#[tokio::test]
async fn bad_jwt_is_refused_with_its_cause_and_changes_nothing() {
    let (registry, _issuer) = set_up().await;
    let valid = claims(&json!({}));
    let before = acl_index(&registry).await;

    for (jwt, cause) in [
        (jwt(json!({"exp": 1000})), "expired at 1970"),
        (jwt(json!({"exp": null})), "expired"),
        (jwt(json!({"exp": null, "iat": null})), "lacks the claim"),
        (jwt(json!({"nbf": YEAR_2100})), "not valid before 2100"),
        (jwt(json!({"iss": "other"})), "issuer"),
        (jwt(json!({"iss": null})), "lacks the claim"),
        (jwt(json!({"aud": ["vault.io"]})), "audience"),
        (jwt(json!({"aud": null})), "lacks the claim"),
        (jwt(json!({"namespace": "other"})), "no binding rule"),
        (jwt(json!({"namespace": null})), "no claim provides"),
        (jwt(json!({"service": "a b"})), "Invalid BindName"),
        (jwt(json!({"service": ["web"]})), "wrong type"),
        (sign(2, "EdDSA", &valid), "signature"),
        (sign(1, "HS256", &valid), "algorithm"),
        (sign(1, "none", &valid), "not a signed JWT"),
        (String::new(), "not a signed JWT"),
    ] {
        assert_refused(&registry, "", &login(&jwt), 403, cause).await;
    }
    assert_eq!(acl_index(&registry).await, before);
}

#[tokio::test]
async fn bad_auth_method_or_rule_is_refused() {
    let (registry, issuer) = set_up().await;
    let before = acl_index(&registry).await;
    issuer.publish(json!([]));

    for (request, cause) in [
        (set_method(json!({})), "exactly one"),
        (set_method(json!({"JWKSURL": issuer.url})), "error checking JWKSURL"),
        (set_method(json!({"JWKSURL": "keys.json"})), "http or https"),
        (set_method(json!({"JWKSURL": issuer.url, "JWKSCACert": "x"})), "CA certificate"),
        (set_method(json!({"JWKSURL": issuer.url, "BoundSubject": "a"})), "unknown field"),
        (set_method(json!({"JWKSURL": issuer.url, "JWTSupportedAlgs": ["HS256"]})), "not supported"),
        (set_method(json!({"JWTValidationPubKeys": ["x"]})), "PEM"),
        (r#"PUT acl/auth-method {"Name":"k","Type":"kubernetes"}"#.to_owned(), "Type"),
        (bind("other.a == b", "role", "a"), "Selector"),
        (bind("", "group", "a"), "BindType"),
        (bind("", "role", "${value.unmapped}"), "no claim provides"),
    ] {
        assert_refused(&registry, ROOT, &request, 400, cause).await;
    }

    let request = bind("", "policy", "global-management");
    assert_refused(&registry, "registry:write registry:admin:acl", &request, 403, "registry:admin").await;
    assert_eq!(acl_index(&registry).await, before);
}

#[tokio::test]
async fn discovered_keys_outlast_a_failing_issuer_and_follow_a_rotation() {
    let (registry, issuer) = set_up().await;
    registry.ok(&set_method(json!({"OIDCDiscoveryURL": issuer.url, "BoundIssuer": null}))).await;
    let claims = claims(&json!({"iss": issuer.url}));
    let status = async |key: u8| registry.call("", &login(&sign(key, "EdDSA", &claims))).await.status;
    assert_eq!(status(1).await, 200);

    issuer.publish(Value::Null);
    eventually("an unknown key cannot be judged", async || status(2).await == 503).await;
    assert_eq!(status(1).await, 200);

    issuer.publish(json!([jwk(2)]));
    eventually("the new key is fetched", async || status(2).await == 200).await;
    assert_eq!(status(1).await, 403);
}

/// `signed.json` has public keys, and JWTs that OpenSSL signed with their private keys.
#[tokio::test]
async fn rsa_and_ecdsa_keys_work_as_pem_and_in_a_key_set() {
    let signed: Value = serde_json::from_str(include_str!("signed.json")).unwrap();
    let (registry, issuer) = set_up().await;
    issuer.publish(signed["jwks"].clone());

    for keys in [json!({"JWKSURL": issuer.url}), json!({"JWTValidationPubKeys": signed["pems"]})] {
        registry.ok(&set_method(keys)).await;
        for jwt in signed["jwts"].as_array().unwrap() {
            token_for(&registry, &text(jwt)).await;
        }
    }
}
