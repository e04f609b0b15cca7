//! Reads and sets login cookies. Scripts cannot read them, and browsers do not send them with another site's forms.

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};

/// A cookie to set.
pub struct Cookie<'a> {
    /// Its name, which all ports of a host share.
    pub name: &'a str,
    /// Only letters, digits and `-_.`.
    pub value: &'a str,
    /// The path below which the browser sends it.
    pub path: &'a str,
    /// Its lifetime; 0 removes it.
    pub seconds: u64,
    /// Whether the browser sends it only over TLS.
    pub is_secure: bool,
}

impl Cookie<'_> {
    /// Adds the cookie to a response's headers.
    pub fn set(&self, response: &mut HeaderMap) {
        let Cookie { name, value, path, seconds, .. } = self;
        let secure = if self.is_secure { "; Secure" } else { "" };

        // With `Strict`, following a link from another site would replace the session with a new one.
        let cookie =
            format!("{name}={value}; Path={path}; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
        if let Ok(cookie) = HeaderValue::try_from(cookie.into_bytes()) {
            response.append(SET_COOKIE, cookie);
        }
    }
}

/// The name and value of each cookie in a request's headers.
pub fn cookies(request: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    // Split as bytes: another application on this host may have set a cookie that is not ASCII.
    let lists = request.get_all(COOKIE).into_iter();
    let cookies = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
}
