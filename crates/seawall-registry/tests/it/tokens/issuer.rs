//! An issuer of JWTs, which publishes its key set over HTTP.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use seawall_testkit::http::receiver::Receiver;
use serde_json::{Value, json};

pub(super) struct Issuer {
    pub(super) url: String,
    server: Receiver,
}

impl Issuer {
    /// Publishes key 1.
    pub(super) fn start() -> Issuer {
        let server = Receiver::start();
        let issuer = Issuer { url: server.url("/issuer"), server };
        issuer.publish(json!([jwk(1)]));
        issuer
    }

    /// One document serves as the key set and for discovery.
    pub(super) fn publish(&self, keys: Value) {
        self.server
            .respond("200 OK", &json!({"issuer": self.url, "jwks_uri": self.url, "keys": keys}).to_string());
    }
}

fn pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).unwrap()
}

pub(super) fn jwk(key: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(pair(key).public_key())})
}

pub(super) fn sign(key: u8, algorithm: &str, claims: &Value) -> String {
    let parts = [json!({"alg": algorithm}).to_string(), claims.to_string()];
    let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair(key).sign(message.as_bytes())))
}
