//! The `Idempotency-Key` header, which makes a write safe to retry
//! (draft-ietf-httpapi-idempotency-key-header).

use http::{HeaderMap, HeaderName, StatusCode};

use crate::problem::Problem;

/// Request header. Writes with the same key are applied once.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Response header, set when an earlier request with the same key already applied the write.
pub const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
/// Maximum key length, in bytes.
pub const KEY_LEN_MAX: usize = 255;

/// The client's key, if it sent one.
///
/// # Errors
/// 400 `bad_idempotency_key`: sent twice, or not 1 to [`KEY_LEN_MAX`] printable ASCII characters.
pub fn key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let mut keys = headers.get_all(KEY).iter();
    let (Some(key), duplicate) = (keys.next(), keys.next()) else { return Ok(None) };
    let is_valid =
        |key: &&str| (1..=KEY_LEN_MAX).contains(&key.len()) && key.bytes().all(|b| (0x20..0x7f).contains(&b));
    match key.to_str().ok().filter(is_valid) {
        Some(key) if duplicate.is_none() => Ok(Some(key)),
        _ => {
            let message = "Idempotency-Key: send it once, with 1 to 255 printable ASCII characters";
            Err(Problem::new(StatusCode::BAD_REQUEST, "bad_idempotency_key", message))
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn parse_key(values: &[&[u8]]) -> Result<Option<String>, &'static str> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(KEY, HeaderValue::from_bytes(value).unwrap());
        }
        key(&headers).map(|k| k.map(str::to_owned)).map_err(|p| p.code)
    }

    #[test]
    fn key_is_1_to_255_printable_characters_sent_once() {
        assert_eq!(parse_key(&[]), Ok(None));
        assert_eq!(parse_key(&[b"a b~"]), Ok(Some("a b~".to_owned())));
        assert_eq!(parse_key(&[&[b'k'; 255]]), Ok(Some("k".repeat(255))));
        let invalid: [&[&[u8]]; 5] = [&[b""], &[&[b'k'; 256]], &[b"a\tb"], &["ä".as_bytes()], &[b"a", b"a"]];
        for values in invalid {
            assert_eq!(parse_key(values), Err("bad_idempotency_key"), "{values:?}");
        }
    }
}
