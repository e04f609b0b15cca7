//! The cookie that holds a login's token. Scripts cannot read it, and browsers do not send it with another site's forms.

use http::header::{COOKIE, ORIGIN, SET_COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use seawall_net::access::ClientAddr;

/// 400 days, the longest lifetime that browsers accept.
const MAX_AGE_SECONDS: u32 = 400 * 24 * 3600;

/// The token in the cookie `name`, unverified.
#[must_use]
pub fn login_token<'a>(name: &str, headers: &'a HeaderMap) -> Option<&'a str> {
    // Split as bytes: another application on this host may have set a cookie that is not ASCII.
    let cookies =
        headers.get_all(COOKIE).into_iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, token)| token).filter(|token| !token.is_empty())
}

/// Sets the cookie `name` in the response to `request`, or clears it if `token` is empty.
pub fn set_login_cookie(name: &str, token: &str, request: &Parts, response: &mut HeaderMap) {
    let seconds = if token.is_empty() { 0 } else { MAX_AGE_SECONDS };
    // Behind a proxy that is not trusted or names no scheme, only the browser's `Origin` shows that TLS is in use.
    let is_secure = is_https(request)
        || request.headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie = format!("{name}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    // Tokens contain only letters, digits and `-_.`, so this cannot fail.
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.append(SET_COOKIE, cookie);
    }
}

pub(super) fn is_https(request: &Parts) -> bool {
    request.extensions.get::<ClientAddr>().is_some_and(|client| client.is_https)
}

/// Makes the browser drop the previous user's offline copies, and the service worker that gets their notifications.
pub(super) fn clear_storage(response: &mut HeaderMap) {
    response.insert("clear-site-data", HeaderValue::from_static("\"storage\""));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_found_among_other_cookies() {
        let headers =
            |text: &str| HeaderMap::from_iter([(COOKIE, HeaderValue::from_bytes(text.as_bytes()).unwrap())]);
        assert_eq!(login_token("app", &headers("a=é; app=abc.def; c=d")), Some("abc.def"));
        for cookie in ["", "app=", "xapp=abc", "app_session=abc", "a=app"] {
            assert_eq!(login_token("app", &headers(cookie)), None, "{cookie}");
        }
    }
}
