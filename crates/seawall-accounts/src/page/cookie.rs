//! The cookie that holds a login's token.

use http::header::ORIGIN;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use seawall_net::access::ClientAddr;
use seawall_net::page::{Cookie, cookies};

/// 400 days, the longest lifetime that browsers accept.
const MAX_AGE_SECONDS: u64 = 400 * 24 * 3600;

/// The token in the cookie `name`, unverified.
#[must_use]
pub fn login_token<'a>(name: &str, headers: &'a HeaderMap) -> Option<&'a str> {
    cookies(headers).find(|(key, _)| *key == name).map(|(_, token)| token).filter(|token| !token.is_empty())
}

/// Sets the cookie `name` in the response to `request`, or clears it if `token` is empty.
pub fn set_login_cookie(name: &str, token: &str, request: &Parts, response: &mut HeaderMap) {
    let seconds = if token.is_empty() { 0 } else { MAX_AGE_SECONDS };
    // Behind a proxy that is not trusted or names no scheme, only the browser's `Origin` shows that TLS is in use.
    let is_secure = is_https(request)
        || request.headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    Cookie { name, value: token, path: "/", seconds, is_secure }.set(response);
}

pub(super) fn is_https(request: &Parts) -> bool {
    request.extensions.get::<ClientAddr>().is_some_and(|client| client.is_https)
}

/// Makes the browser drop the previous user's offline copies, and the service worker that gets their notifications.
pub fn clear_storage(response: &mut HeaderMap) {
    response.insert("clear-site-data", HeaderValue::from_static("\"storage\""));
}

#[cfg(test)]
mod tests {
    use http::header::COOKIE;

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
