//! Request and response heads, independent of the HTTP version they arrived in.

use std::net::Ipv6Addr;

use bytes::Bytes;
use http::{Method, StatusCode, Version};
use seawall_net::problem::Problem;

use crate::auth;
use crate::fields::Fields;

/// Maximum size of a head; a larger request gets 431.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum fields in a request head; more get 431.
pub const REQUEST_FIELDS_MAX: usize = 100;
/// Maximum length of a request target; a longer one gets 414.
pub const TARGET_MAX: usize = 16 * 1024;
/// Maximum interim responses per request. Each one would otherwise extend the idle timeout.
pub(crate) const INTERIM_MAX: u32 = 64;

/// What is known about a body from its head.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BodyLength {
    /// The message ends with its head.
    #[default]
    None,
    Known(u64),
    /// Chunked, an HTTP/2 stream without a length, or a response that ends with its connection.
    Unknown,
}

/// A validated request head.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// The path and query, or `*`. An absolute target is reduced to this form.
    pub target: String,
    /// `host[:port]`. Empty only if an HTTP/1.0 client sent none.
    pub authority: String,
    pub version: Version,
    /// The end-to-end fields: no `Host`, framing or hop-by-hop fields.
    pub fields: Fields,
    pub body: BodyLength,
    /// The protocols that the client asks to switch to.
    pub upgrade: Option<String>,
    /// `Expect: 100-continue`.
    pub expects_continue: bool,
    /// `TE: trailers`.
    pub accepts_trailers: bool,
    /// The engine has read the whole body.
    pub is_buffered: bool,
    /// The [endpoints](crate::Endpoint::id) at which the client's connection is logged in, most recently used first.
    pub pinned: Vec<u64>,
}

impl Request {
    /// Whether it logs in by NTLM or Negotiate, or follows such a login and so may be personal without any credentials.
    #[must_use]
    pub fn is_connection_bound(&self) -> bool {
        !self.pinned.is_empty() || auth::has_login(&self.fields)
    }

    /// The authority without its port.
    #[must_use]
    pub fn host(&self) -> &str {
        split_port(&self.authority).0
    }

    #[must_use]
    pub fn path(&self) -> &str {
        memchr::memchr(b'?', self.target.as_bytes()).map_or(&self.target, |at| &self.target[..at])
    }

    /// The text after the `?`.
    #[must_use]
    pub fn query(&self) -> Option<&str> {
        self.target.get(self.path().len() + 1..)
    }

    /// The value of the first cookie of this name.
    #[must_use]
    pub fn cookie(&self, name: &str) -> Option<&[u8]> {
        let mut pairs = self.fields.get_all("cookie").flat_map(|value| value.split(|byte| *byte == b';'));
        pairs.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    }

    /// Whether this is a gRPC call, whose errors are trailers. gRPC-Web is ordinary HTTP to a proxy.
    #[must_use]
    pub fn is_grpc(&self) -> bool {
        let subtype = || self.fields.get("content-type")?.strip_prefix(b"application/grpc");
        self.version == Version::HTTP_2
            && subtype().is_some_and(|rest| matches!(rest, [] | [b'+' | b';', ..]))
    }
}

/// A response head.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    pub status: StatusCode,
    /// The backend's reason phrase, if it is not the standard one.
    pub reason: Option<Box<str>>,
    /// The end-to-end fields. They include `Content-Length` only where it frames no body: for HEAD and 304.
    pub fields: Fields,
    pub body: BodyLength,
}

/// A complete response that the proxy sends itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reply {
    pub status: StatusCode,
    pub fields: Fields,
    pub body: Bytes,
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Reply {
        let mut fields = Fields::default();
        fields.push("content-type", "application/json");
        if let Some(seconds) = problem.retry_after {
            fields.push("retry-after", itoa::Buffer::new().format(seconds));
        }
        if problem.status == StatusCode::METHOD_NOT_ALLOWED {
            fields.push("allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
        }
        Reply { status: problem.status, fields, body: problem.body().into() }
    }
}

/// Whether a response with this status never has a body (RFC 9112 §6.3).
pub(crate) fn is_bodiless(status: StatusCode) -> bool {
    matches!(status.as_u16(), 100..=199 | 204 | 304)
}

/// Parses a `Content-Length`: digits only, and within what every backend can represent.
pub(crate) fn parse_length(value: &[u8]) -> Option<u64> {
    let digit = |length: u64, byte: &u8| {
        length.checked_mul(10)?.checked_add(u64::from(byte.checked_sub(b'0').filter(|digit| *digit <= 9)?))
    };
    value.iter().try_fold(0, digit).filter(|length| !value.is_empty() && i64::try_from(*length).is_ok())
}

fn split_port(authority: &str) -> (&str, &str) {
    match authority.bytes().rposition(|byte| byte == b':' || byte == b']') {
        Some(at) if authority.as_bytes()[at] == b':' => (&authority[..at], &authority[at + 1..]),
        _ => (authority, ""),
    }
}

/// Validates `host[:port]`. Stricter than RFC 3986, which allows commas and escapes that no DNS name has and
/// that backends interpret differently.
pub(crate) fn parse_authority(value: &[u8]) -> Result<&str, Problem> {
    let is_valid = |authority: &&str| {
        let (host, port) = split_port(authority);
        let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => {
                // A name may end with one dot, but has no empty label.
                let mut previous = b'.';
                host.bytes().all(|byte| match std::mem::replace(&mut previous, byte) {
                    b'.' if byte == b'.' => false,
                    _ => byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~'),
                })
            }
        };
        let is_port = port.is_empty() || parse_length(port.as_bytes()).is_some_and(|port| port <= 65_535);
        is_host && (1..=255).contains(&host.len()) && port.len() <= 5 && is_port
    };
    str::from_utf8(value)
        .ok()
        .filter(is_valid)
        .ok_or_else(|| bad("bad_host", "the host is not a name or address"))
}

/// Checks the parts of a request line that all HTTP versions share.
pub(crate) fn check_target(method: &Method, target: &str) -> Result<(), Problem> {
    if method == Method::CONNECT {
        return Err(Problem::method_not_allowed("CONNECT is not supported"));
    }
    if target.len() > TARGET_MAX {
        return Err(target_too_long());
    }
    // Backends decode raw bytes in different character sets, so they could read another path than the routes
    // did. A query may have them: curl escapes only the path.
    if !target.is_ascii() && !target.split('?').next().is_some_and(str::is_ascii) {
        return Err(bad("bad_target", "characters outside ASCII must be percent-encoded in the path"));
    }
    let is_path = target.starts_with('/') && memchr::memchr(b'#', target.as_bytes()).is_none();
    if is_path || (target == "*" && method == Method::OPTIONS) {
        return Ok(());
    }
    Err(bad("bad_target", "the request target must be a path, without a fragment"))
}

/// Whether an `Expect` field has its only defined value. As in nginx, others are dropped.
pub(crate) fn expects_continue(value: &[u8]) -> bool {
    value.trim_ascii().eq_ignore_ascii_case(b"100-continue")
}

pub(crate) fn bad(code: &'static str, message: &str) -> Problem {
    Problem::bad_request(message).with_code(code)
}

pub(crate) fn target_too_long() -> Problem {
    let message = format!("the request target is longer than {TARGET_MAX} bytes");
    Problem::new(StatusCode::URI_TOO_LONG, "target_too_long", message)
}

pub(crate) fn head_too_large() -> Problem {
    let message = format!("at most {REQUEST_FIELDS_MAX} headers and {HEAD_BYTES_MAX} bytes are accepted");
    Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "head_too_large", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authority_is_a_host_with_an_optional_port() {
        for (authority, host) in
            [("a.test", "a.test"), ("a_b:80", "a_b"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]")]
        {
            let authority = parse_authority(authority.as_bytes()).unwrap().to_owned();
            assert_eq!(Request { authority, ..Request::default() }.host(), host);
        }
        for invalid in [
            "", ":80", "a b", "a,b", "u@a", "a/b", "a:b", "a:65536", "a:1:2", "[x]", "::1", "a%41", "..",
            ".a", "a..b", "a:000080",
        ] {
            assert!(parse_authority(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn length_is_digits_only() {
        assert_eq!([b"0".as_slice(), b"007"].map(parse_length), [Some(0), Some(7)]);
        for invalid in
            ["", "+1", "-1", "1 1", "1,1", "0x1", "1.0", "9223372036854775808", "99999999999999999999"]
        {
            assert_eq!(parse_length(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
