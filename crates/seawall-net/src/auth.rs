//! Parses request credentials and detects whether the caller is on this machine.
//!
//! A loopback socket does not prove that the caller is local, because a local proxy also connects from
//! loopback. The headers that proxies and browsers add decide instead. A proxy that adds none is
//! indistinguishable from a local program.

use std::net::IpAddr;

use http::header::{AUTHORIZATION, FORWARDED, ORIGIN, VIA};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Headers in which a proxy lists client addresses.
const CLIENT_ADDRESSES: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-for"), HeaderName::from_static("x-real-ip")];
/// Headers that reveal a proxy, but whose addresses are not parsed.
const OTHER_PROXY_HEADERS: [HeaderName; 2] = [FORWARDED, VIA];

/// The authentication scheme of an `Authorization` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scheme {
    /// `Bearer TOKEN` (RFC 6750).
    Bearer,
    /// `Bot TOKEN`, as Discord's libraries send it.
    Bot,
    /// No known scheme: the whole value is the token.
    Bare,
}

/// Splits an `Authorization` value into scheme and token. Schemes are case-insensitive (RFC 9110, 11.1).
#[must_use]
pub fn parse(value: &[u8]) -> (Scheme, &[u8]) {
    let split = |(scheme, prefix): (Scheme, &[u8])| {
        let (start, token) = value.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then(|| (scheme, token.trim_ascii()))
    };
    let schemes = [(Scheme::Bearer, &b"Bearer "[..]), (Scheme::Bot, b"Bot ")];
    schemes.into_iter().find_map(split).unwrap_or((Scheme::Bare, value))
}

/// The scheme and token of a request. `None` unless it has exactly one `Authorization` header, in UTF-8.
#[must_use]
pub fn credentials(headers: &HeaderMap) -> Option<(Scheme, &str)> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = parse(values.next()?.as_bytes());
    values.next().is_none().then_some((scheme, std::str::from_utf8(token).ok()?))
}

/// The token of `Authorization: Bearer TOKEN`.
#[must_use]
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    credentials(headers).and_then(|(scheme, token)| (scheme == Scheme::Bearer).then_some(token))
}

/// The origin of a request that arrived on a loopback socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Local,
    /// A local program, behind a proxy that forwards its address.
    LocalThroughProxy,
    /// Another machine, a web page served by another machine, or a proxy that does not identify its client.
    Remote,
}

impl Caller {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Caller {
        let mut addresses = CLIENT_ADDRESSES.into_iter().flat_map(|name| headers.get_all(name)).peekable();
        let is_proxied = addresses.peek().is_some();
        // Check every address: a client can prepend fake ones, but cannot remove its own.
        let is_local = addresses.all(lists_only_loopback)
            && !OTHER_PROXY_HEADERS.iter().any(|name| headers.contains_key(name))
            && headers.get_all(ORIGIN).iter().all(is_local_origin);
        match (is_local, is_proxied) {
            (true, false) => Caller::Local,
            (true, true) => Caller::LocalThroughProxy,
            (false, _) => Caller::Remote,
        }
    }
}

/// Whether a proxy has marked the request as one that it forwards.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    CLIENT_ADDRESSES.iter().chain(&OTHER_PROXY_HEADERS).any(|name| headers.contains_key(name))
}

fn is_loopback(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn lists_only_loopback(list: &HeaderValue) -> bool {
    list.to_str().is_ok_and(|list| list.split(',').map(str::trim).all(is_loopback))
}

fn is_local_origin(origin: &HeaderValue) -> bool {
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    authority.is_some_and(|(_, authority)| is_local_host(authority))
}

/// Whether `host[:port]` is a loopback address or a name that RFC 6761 reserves for one.
pub(crate) fn is_local_host(authority: &str) -> bool {
    let Ok(authority) = authority.parse::<Authority>() else { return false };
    let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
    host == "localhost" || host.ends_with(".localhost") || is_loopback(&host)
}

/// Replaces passwords in a message with `***`: those of `scheme://user:password@host` and of `password=…`, also with
/// libpq's spaces, quotes and backslashes. Where the end of a password is in doubt, more is replaced.
#[must_use]
pub fn redact(text: &str) -> String {
    let redact_url = |word: &str| {
        let mut word = crate::access::mask_token(word);
        // Use the last `@`, because passwords are often pasted unescaped.
        if let (Some(user), Some(host)) = (word.find("://").map(|at| at + 3), word.rfind('@'))
            && let Some(colon) = word.get(user..host).and_then(|credentials| credentials.find(':'))
        {
            word.replace_range(user + colon + 1..host, "***");
        }
        word
    };
    let (mut masked, mut rest) = (String::new(), text);
    while let Some(value) = password_value(rest) {
        masked.extend([&rest[..value.start], "***"]);
        rest = &rest[value.end..];
    }
    masked.push_str(rest);
    // A text that is one URL may have an unescaped space in its password, which then looks like a bad port.
    let authority = masked
        .split_once("://")
        .filter(|(scheme, _)| !scheme.contains(' '))
        .and_then(|(_, rest)| rest.split(['/', ' ']).next());
    if authority
        .and_then(|a| a.split_once(':'))
        .is_some_and(|(_, port)| !port.contains('@') && port.parse::<u16>().is_err())
    {
        return redact_url(&masked);
    }
    masked.split_inclusive(char::is_whitespace).map(redact_url).collect()
}

/// The position of the first value of a `password = VALUE`.
fn password_value(text: &str) -> Option<std::ops::Range<usize>> {
    let lower = text.to_ascii_lowercase();
    let value = lower.match_indices("password").find_map(|(at, key)| {
        Some(text[at + key.len()..].trim_ascii_start().strip_prefix('=')?.trim_ascii_start())
    })?;
    // A message may have escaped the string again, so the closing quote is taken to be the last one.
    let quoted = if value.starts_with('\'') {
        value.rfind('\'').filter(|at| *at > 0).unwrap_or(value.len())
    } else {
        0
    };
    let ends_value =
        |&(at, c): &(usize, char)| at >= quoted && c.is_ascii_whitespace() && !value[..at].ends_with('\\');
    let start = text.len() - value.len();
    Some(start..start + value.char_indices().find(ends_value).map_or(value.len(), |(at, _)| at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let header = |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        pairs.iter().map(header).collect()
    }

    #[test]
    fn schemes_parse_in_any_case_and_spacing() {
        for (value, scheme, token) in [
            ("Bearer a.b", Scheme::Bearer, "a.b"),
            ("bEARER   a.b ", Scheme::Bearer, "a.b"),
            ("bot a.b", Scheme::Bot, "a.b"),
            ("Bearera.b", Scheme::Bare, "Bearera.b"),
            ("Basic YTpi", Scheme::Bare, "Basic YTpi"),
        ] {
            let headers = headers(&[("authorization", value)]);
            assert_eq!(credentials(&headers), Some((scheme, token)), "{value}");
            assert_eq!(bearer(&headers), (scheme == Scheme::Bearer).then_some(token), "{value}");
        }
        assert_eq!(credentials(&headers(&[("authorization", "a"), ("authorization", "b")])), None);
    }

    #[test]
    fn caller_is_local_only_if_all_headers_agree() {
        for (pairs, caller) in [
            (&[][..], Caller::Local),
            (&[("origin", "http://app.localhost:3000")], Caller::Local),
            (&[("x-forwarded-for", "127.0.0.1, ::1")], Caller::LocalThroughProxy),
            (&[("x-forwarded-for", "127.0.0.1, 192.0.2.1")], Caller::Remote),
            (&[("x-forwarded-for", "192.0.2.1"), ("x-forwarded-for", "127.0.0.1")], Caller::Remote),
            (&[("x-forwarded-for", "")], Caller::Remote),
            (&[("x-real-ip", "192.0.2.1"), ("x-forwarded-for", "127.0.0.1")], Caller::Remote),
            (&[("forwarded", "for=192.0.2.1")], Caller::Remote),
            (&[("via", "1.1 proxy")], Caller::Remote),
            (&[("origin", "https://localhost.example")], Caller::Remote),
            (&[("origin", "null")], Caller::Remote),
        ] {
            assert_eq!(Caller::from_headers(&headers(pairs)), caller, "{pairs:?}");
        }
    }

    #[test]
    fn redact_replaces_only_passwords() {
        for (text, redacted) in [
            ("use postgres://u:p@ss:/w@db:5432/d now", "use postgres://u:***@db:5432/d now"),
            ("redis://:secret@a", "redis://:***@a"),
            ("postgres://u@db/d?Password=a@b:c&x=1\nnext", "postgres://u@db/d?Password=***\nnext"),
            ("host=db password=secret user=u", "host=db password=*** user=u"),
            ("postgres://USER@HOST:PORT/DATABASE", "postgres://USER@HOST:PORT/DATABASE"),
            ("host=db password = 'a \\' b' user=u", "host=db password = *** user=u"),
            ("password=a\\ b user=u sslpassword= c", "password=*** user=u sslpassword= ***"),
            ("password='a b", "password=***"),
            (
                "rediss-sentinel://u:a/b@s/m?sentinel_password=c",
                "rediss-sentinel://u:***@s/m?sentinel_password=***",
            ),
            ("set store.password_file = x", "set store.password_file = x"),
            ("a@b://c", "a@b://c"),
            ("cannot read sw_0123456789012345678901234567890123456789_-a: no", "cannot read sw_***: no"),
            ("table sw_meta", "table sw_meta"),
        ] {
            assert_eq!(redact(text), redacted);
        }
    }
}
