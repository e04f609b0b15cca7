//! Recognises connection-bound authentication: NTLM, and Negotiate (RFC 4559) with its variants.
//!
//! These schemes log in a connection, not a request. The backend then takes every request on it for that user's.

use http::StatusCode;

use crate::fields::Fields;
use crate::message::Response;

/// Prefixes, so that variants such as `Nego2` match. A false match only costs a connection.
const SCHEMES: [&[u8]; 3] = [b"ntlm", b"nego", b"kerberos"];

fn is_connection_bound(value: &[u8]) -> bool {
    // Some backends strip control characters like spaces.
    let value = &value[value.iter().take_while(|byte| **byte <= b' ').count()..];
    SCHEMES
        .iter()
        .any(|scheme| value.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme)))
}

/// Whether a request with these fields may log in its connection.
pub(crate) fn has_login(fields: &Fields) -> bool {
    fields.get_all("authorization").any(is_connection_bound)
        || fields.get_all("proxy-authorization").any(is_connection_bound)
}

pub(crate) fn is_challenge(response: &Response) -> bool {
    matches!(response.status, StatusCode::UNAUTHORIZED | StatusCode::PROXY_AUTHENTICATION_REQUIRED)
}

/// Whether `response` is the middle of a login, which must go on over the same connection.
pub(crate) fn continues_login(response: &Response) -> bool {
    let has_token = |challenge: &[u8]| match challenge.iter().position(|byte| *byte == b' ') {
        // A quoted parameter, such as a realm, is no token.
        Some(at) => is_connection_bound(challenge) && !challenge[at..].contains(&b'"'),
        None => false,
    };
    let fields = &response.fields;
    is_challenge(response)
        && fields.list("www-authenticate").chain(fields.list("proxy-authenticate")).any(has_token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_hide_a_login() {
        assert!(is_connection_bound(b"\x0b NTLM abc"));
        assert!(!is_connection_bound(b"\x0b"));
    }
}
