//! Validates a subscription, as a browser's `PushSubscription.toJSON()` gives it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_policy::Wall;
use seawall_store::outbox::http_url;
use seawall_store::outbox::is_private_address;
use sha2::{Digest, Sha256};
use url::{Host, Position, Url};

use super::config::origin;
use super::{PushConfig, encryption};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::storage::push::Subscription;

const ENDPOINT_CHARS_MAX: usize = 2048;
const KEY_CHARS_MAX: usize = 128;
const AUTH_BYTES: usize = 16;

pub(crate) fn parse(mut form: Form, config: &PushConfig, now: Wall) -> Result<Subscription, ApiError> {
    let endpoint = form.text("endpoint", 1..=ENDPOINT_CHARS_MAX, TextKind::Line);
    let url = form.required("endpoint", endpoint).and_then(|text| {
        check_endpoint(&text, config)
            .inspect_err(|why| form.add_error("endpoint", "URL_TYPE_INVALID", *why))
            .ok()
    });
    let (mut p256dh, mut auth) = (Vec::new(), Vec::new());
    form.require_key("keys");
    form.object("keys", &mut |keys| {
        let is_point = |key: &[u8]| encryption::encrypt(key, &[], &[]).is_ok();
        p256dh = key(keys, "p256dh", &is_point, "Must be an uncompressed P-256 point in base64url.");
        auth = key(keys, "auth", &|key| key.len() == AUTH_BYTES, "Must be 16 bytes in base64url.");
        None
    });
    form.finish()?;
    // `keys` was null.
    let missing = || ApiError::field("keys", "BASE_TYPE_REQUIRED", "This field is required");
    let url = url.filter(|_| !auth.is_empty()).ok_or_else(missing)?;
    Ok(Subscription {
        id: URL_SAFE_NO_PAD.encode(&Sha256::digest(url.as_str())[..18]),
        origin: origin(&url),
        path: url[Position::BeforePath..].to_owned(),
        p256dh,
        auth,
        created_at: now,
    })
}

/// Also accepts padding and the standard alphabet, which some clients send.
fn key(keys: &mut Form, name: &str, is_valid: &dyn Fn(&[u8]) -> bool, advice: &str) -> Vec<u8> {
    let text = keys.text(name, 1..=KEY_CHARS_MAX, TextKind::Line);
    let Some(text) = keys.required(name, text) else { return Vec::new() };
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_"));
    bytes.ok().filter(|bytes| is_valid(bytes)).unwrap_or_else(|| {
        keys.add_error(name, "PUSH_KEY_INVALID", advice);
        Vec::new()
    })
}

/// A name is not resolved here, because its addresses can change. The sender checks them for every request.
fn check_endpoint(text: &str, config: &PushConfig) -> Result<Url, &'static str> {
    let url = http_url(text).filter(|url| http::Uri::try_from(url.as_str()).is_ok());
    let url = url.ok_or("Must be an https URL without a user name or a fragment.")?;
    let is_private = match url.host() {
        Some(Host::Ipv4(v4)) => is_private_address(v4.into()),
        Some(Host::Ipv6(v6)) => is_private_address(v6.into()),
        Some(Host::Domain(name)) => name.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
        None => true,
    };
    match url.scheme() {
        _ if config.trusts(&origin(&url)) => Ok(url),
        "https" if is_private => Err("Must not be a private or loopback address."),
        "https" => Ok(url),
        _ => Err("Must be an https URL."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_https_and_public_unless_trusted() {
        let config =
            PushConfig { trusted_origins: vec!["http://10.0.0.5:8080".into()], ..Default::default() };
        for valid in ["https://push.example.org/a?b", "https://192.0.2.1:8443/a", "http://10.0.0.5:8080/a"] {
            assert!(check_endpoint(valid, &config).is_ok(), "{valid}");
        }
        for invalid in [
            "http://push.example.org/a",
            "ftp://push.example.org/a",
            "https://me@push.example.org/a",
            "https://push.example.org/a#b",
            "http://10.0.0.5:8081/a",
            "https://10.0.0.5:8080/a",
            "https://169.254.0.1/",
            "https://2130706433/",
            "https://[::ffff:127.0.0.1]/",
            "https://[fd00::1]/",
            "https://a.LOCALHOST./",
        ] {
            assert!(check_endpoint(invalid, &config).is_err(), "{invalid}");
        }
    }
}
