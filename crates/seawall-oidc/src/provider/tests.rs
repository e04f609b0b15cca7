//! Responses that a correct provider never sends.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use seawall_testkit::http::receiver::Receiver;
use serde_json::json;

use super::*;
use crate::Config;
use crate::fetch::Location;

fn sign(key: &Ed25519KeyPair, algorithm: &str, claims: &Value) -> String {
    let parts = [json!({"alg": algorithm}).to_string(), claims.to_string()];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes())))
}

#[tokio::test]
async fn id_token_is_refused_for_each_fault() {
    let [key, other_key] = [1, 2].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap());
    let server = Receiver::start();
    let url = server.url("/issuer");
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key())});
    server.respond("200 OK", &json!({"issuer": url, "jwks_uri": url, "keys": [jwk]}).to_string());

    let config = Config { issuer: url.clone(), client_id: "app".to_owned(), ..Config::default() };
    let issuer = Location { url: url.clone(), ca: String::new(), is_discovery: true };
    let host = seawall_testkit::host("oidc");
    let provider = Provider::new(Arc::new(Settings { config, client_secret: String::new(), issuer }), &host);

    let now = host.clock.wall().0 / 1000;
    let valid = json!({"iss": url, "aud": "app", "sub": "ada", "nonce": "n", "exp": now + 3600});
    assert_eq!(provider.verify(&sign(&key, "EdDSA", &valid), "n").await.unwrap(), valid);

    let with = |name: &str, value: Value| {
        let mut claims = valid.clone();
        claims[name] = value;
        sign(&key, "EdDSA", &claims)
    };
    for (token, reason) in [
        (sign(&other_key, "EdDSA", &valid), "InvalidSignature"),
        (sign(&key, "HS256", &valid), "UnsupportedAlgorithm"),
        (sign(&key, "none", &valid), "no signed ID token"),
        (with("iss", json!("other")), "InvalidIssuer"),
        (with("aud", json!("other")), "InvalidAudience"),
        (with("aud", Value::Null), "aud"),
        (with("azp", json!("other")), "azp"),
        (with("sub", json!("")), "sub"),
        (with("nonce", json!("other")), "nonce"),
        (with("nonce", Value::Null), "nonce"),
        (with("exp", Value::Null), "exp"),
        (with("exp", json!(now - 100)), "expired"),
        (with("nbf", json!(now + 3000)), "not yet valid"),
    ] {
        let error = provider.verify(&token, "n").await.unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn user_info_changes_neither_the_subject_nor_which_address_is_verified() {
    let mut claims = json!({"sub": "ada", "email": "a@example.com", "email_verified": true});
    assert!(merge(&mut claims, &json!({"sub": "bob"})).is_err());

    merge(&mut claims, &json!({"sub": "ada", "email": "b@example.org"})).unwrap();
    merge(&mut claims, &json!({"sub": "ada", "email_verified": true})).unwrap();
    assert_eq!(claims, json!({"sub": "ada", "email": "b@example.org", "email_verified": null}));
}
