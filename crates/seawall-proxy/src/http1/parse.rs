//! Parses request and response heads: httparse for the syntax, then a strict pass for framing and routing.
//!
//! Where RFC 9112 lets a recipient either repair or reject a request, this rejects it, unless nginx and HAProxy both
//! accept it and it leaves no doubt where the message ends.

use std::mem::MaybeUninit;

use http::{Method, StatusCode, Version};
use httparse::{Header, ParserConfig, Status};
use seawall_net::problem::Problem;

use super::controls;
use crate::fields::{self, Fields, Managed};
use crate::message::{
    self, BodyLength, HEAD_BYTES_MAX, REQUEST_FIELDS_MAX, Request, Response, bad, parse_authority,
    parse_length,
};

/// Maximum fields in a response head.
const RESPONSE_FIELDS_MAX: usize = 256;
/// Maximum fields that `Connection` may name. Each is compared with every field of the head.
const CONNECTION_OPTIONS_MAX: usize = 32;

/// A parsed head.
#[derive(Debug, PartialEq, Eq)]
pub struct Head<T> {
    pub message: T,
    /// Bytes of input that the head took.
    pub len: usize,
    /// Whether the sender allows another message on this connection.
    pub keep_alive: bool,
    pub is_chunked: bool,
}

/// The fields of a head, sorted into those to forward and those to interpret.
#[derive(Default)]
struct Sorted<'a> {
    fields: Fields,
    host: Repeated<'a>,
    length: Repeated<'a>,
    lengths_differ: bool,
    encoding: Repeated<'a>,
    upgrade: Repeated<'a>,
    expects_continue: bool,
    trailers: bool,
    /// Options of the `Connection` field.
    close: bool,
    keep_alive: bool,
    upgrading: bool,
}

/// The last value of a field, and how often it occurred.
#[derive(Default)]
struct Repeated<'a> {
    value: Option<&'a [u8]>,
    count: usize,
}

impl<'a> Repeated<'a> {
    fn add(&mut self, value: &'a [u8]) {
        *self = Repeated { value: Some(value), count: self.count + 1 };
    }
}

impl<'a> Sorted<'a> {
    /// Returns `None` if `Connection` names too many fields.
    fn new(headers: &[Header<'a>], bytes: usize) -> Option<Sorted<'a>> {
        let mut sorted = Sorted { fields: Fields::with_capacity(headers.len(), bytes), ..Sorted::default() };
        let mut hop_by_hop = Vec::new();
        for &Header { name, value } in headers {
            match Managed::of(name.as_bytes()) {
                None => sorted.fields.push(name, value),
                Some(Managed::Host) => sorted.host.add(value),
                Some(Managed::ContentLength) => {
                    sorted.lengths_differ |= sorted.length.value.is_some_and(|earlier| earlier != value);
                    sorted.length.add(value);
                }
                Some(Managed::TransferEncoding) => sorted.encoding.add(value),
                Some(Managed::Upgrade) => sorted.upgrade.add(value),
                Some(Managed::Expect) => sorted.expects_continue |= message::expects_continue(value),
                Some(Managed::Te) => sorted.trailers |= fields::elements(value).any(|te| is(te, "trailers")),
                Some(Managed::HopByHop) => {}
                Some(Managed::Connection) if value == b"keep-alive" => sorted.keep_alive = true,
                Some(Managed::Connection) => {
                    for option in fields::elements(value) {
                        match option {
                            _ if is(option, "keep-alive") => sorted.keep_alive = true,
                            _ if is(option, "close") => sorted.close = true,
                            _ if is(option, "upgrade") => sorted.upgrading = true,
                            _ if hop_by_hop.len() == CONNECTION_OPTIONS_MAX => return None,
                            name => hop_by_hop.push(name),
                        }
                    }
                }
            }
        }
        if !hop_by_hop.is_empty() {
            sorted.fields.retain(|name| !hop_by_hop.iter().any(|hop| hop.eq_ignore_ascii_case(name)));
        }
        Some(sorted)
    }

    fn is_persistent(&self, version: Version) -> bool {
        !self.close && (version == Version::HTTP_11 || self.keep_alive)
    }

    fn is_chunked(&self) -> bool {
        self.encoding.count == 1 && self.encoding.value.is_some_and(|value| is(value, "chunked"))
    }
}

fn is(value: &[u8], expected: &str) -> bool {
    value.eq_ignore_ascii_case(expected.as_bytes())
}

fn version(minor: Option<u8>) -> Version {
    if minor == Some(0) { Version::HTTP_10 } else { Version::HTTP_11 }
}

/// Whether `input` has a line feed without a carriage return before it.
pub(super) fn has_bare_lf(input: &[u8]) -> bool {
    let Some((first, rest)) = input.split_first() else { return false };
    // Without an early exit, so that the loop is vectorised.
    input
        .iter()
        .zip(rest)
        .fold(*first == b'\n', |found, (before, byte)| found | ((*byte == b'\n') & (*before != b'\r')))
}

/// Parses a request head from the start of `input`. Returns `None` if it is incomplete.
///
/// # Errors
/// The response to send before closing the connection.
pub fn request(input: &[u8]) -> Result<Option<Head<Request>>, Problem> {
    parse_request(input, None)
}

/// With `original`, this is the second, lenient try, and `input` is [masked](controls::mask).
fn parse_request<'a>(input: &'a [u8], original: Option<&'a [u8]>) -> Result<Option<Head<Request>>, Problem> {
    let mut headers = [const { MaybeUninit::uninit() }; REQUEST_FIELDS_MAX];
    let mut parsed = httparse::Request::new(&mut []);
    let mut config = ParserConfig::default();
    config.allow_multiple_spaces_in_request_line_delimiters(original.is_some());
    let len = match config.parse_request_with_uninit_headers(&mut parsed, input, &mut headers) {
        Ok(Status::Complete(len)) if !has_bare_lf(&input[..len]) => len,
        Ok(Status::Complete(_)) => return Err(bare_lf()),
        // httparse skips any number of leading line feeds, and each would make the caller parse again.
        Ok(Status::Partial) if has_bare_lf(input) => return Err(bare_lf()),
        Ok(Status::Partial) if input.len() < HEAD_BYTES_MAX => return Ok(None),
        Ok(Status::Partial) if parsed.method.is_none() => {
            return Err(Problem::bad_request("the request head is malformed: the method is too long"));
        }
        Ok(Status::Partial) if parsed.path.is_none() => return Err(message::target_too_long()),
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => return Err(message::head_too_large()),
        Err(httparse::Error::Version) if has_other_version(input) => {
            let message = "use HTTP/1.0, HTTP/1.1, or HTTP/2 with its connection preface";
            return Err(Problem::new(StatusCode::HTTP_VERSION_NOT_SUPPORTED, "bad_version", message));
        }
        Err(_) if original.is_none() => return parse_request(&controls::mask(input), Some(input)),
        Err(error) => return Err(Problem::bad_request(format!("the request head is malformed: {error}"))),
    };
    if let Some(original) = original {
        controls::unmask(parsed.headers, input, original);
    }

    let method = Method::from_bytes(parsed.method.unwrap_or_default().as_bytes())
        .map_err(|_| Problem::bad_request("the request head is malformed: invalid method"))?;
    let version = version(parsed.version);
    let sorted = Sorted::new(parsed.headers, len).ok_or_else(|| {
        Problem::bad_request(format!("Connection may name at most {CONNECTION_OPTIONS_MAX} headers"))
    })?;
    let (authority, target) = split_target(&method, parsed.path.unwrap_or_default())?;
    message::check_target(&method, &target)?;
    let host = match (sorted.host.value, sorted.host.count) {
        (Some(host), 1) => parse_authority(host)?,
        (None, _) if version == Version::HTTP_10 => "",
        (None, _) => return Err(bad("bad_host", "HTTP/1.1 requires a Host header")),
        _ => return Err(bad("bad_host", "more than one Host header")),
    };
    let body = request_body(&sorted, version)?;
    // HTTP/1.0 has neither expectations nor upgrades (RFC 9110 §10.1.1, §7.8).
    let expects_continue = sorted.expects_continue && version == Version::HTTP_11;
    let has_body = !matches!(body, BodyLength::None | BodyLength::Known(0));
    let may_upgrade = sorted.upgrading && version == Version::HTTP_11;
    let (keep_alive, is_chunked) = (sorted.is_persistent(version), sorted.is_chunked());
    let message = Request {
        method,
        target,
        // An absolute target overrides the Host header (RFC 9112 §3.2.2).
        authority: authority.unwrap_or(host).to_owned(),
        version,
        body,
        upgrade: sorted.upgrade.value.filter(|_| may_upgrade).and_then(upgrade_protocols),
        expects_continue: expects_continue && has_body,
        accepts_trailers: sorted.trailers,
        is_buffered: false,
        pinned: Vec::new(),
        fields: sorted.fields,
    };
    Ok(Some(Head { message, len, keep_alive, is_chunked }))
}

fn bare_lf() -> Problem {
    Problem::bad_request("the request head is malformed: lines must end in CRLF")
}

/// Whether the request line ends in a well-formed version that httparse does not know.
fn has_other_version(input: &[u8]) -> bool {
    let line = input.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let version = line.splitn(3, |byte| *byte == b' ').nth(2).and_then(|rest| rest.strip_prefix(b"HTTP/"));
    matches!(version, Some([b'0'..=b'9', b'.', b'0'..=b'9']))
}

/// Splits an absolute target into its authority and its origin form. Other targets have no authority.
fn split_target<'a>(method: &Method, target: &'a str) -> Result<(Option<&'a str>, String), Problem> {
    let absolute = if target.starts_with('/') { None } else { target.split_once("://") };
    let Some((_, rest)) =
        absolute.filter(|(scheme, _)| ["http", "https"].iter().any(|s| is(scheme.as_bytes(), s)))
    else {
        return Ok((None, target.to_owned()));
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let target = match path {
        "" if method == Method::OPTIONS => "*".to_owned(),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("/{path}"),
    };
    Ok((Some(parse_authority(authority.as_bytes())?), target))
}

/// RFC 9112 §6.1 and §6.3.
fn request_body(sorted: &Sorted<'_>, version: Version) -> Result<BodyLength, Problem> {
    let malformed = |message| Err(bad("bad_framing", message));
    match (sorted.encoding.value, sorted.length.value) {
        (None, None) => Ok(BodyLength::None),
        (None, Some(length)) => match parse_length(length).filter(|_| sorted.length.count == 1) {
            Some(length) => Ok(BodyLength::Known(length)),
            None => malformed("Content-Length must be one number"),
        },
        (Some(_), Some(_)) => malformed("send either Content-Length or Transfer-Encoding, not both"),
        (Some(_), None) if version == Version::HTTP_10 => malformed("HTTP/1.0 has no Transfer-Encoding"),
        (Some(_), None) if sorted.is_chunked() => Ok(BodyLength::Unknown),
        (Some(codings), None) => match fields::elements(codings).collect::<Vec<_>>()[..] {
            [first, .., last] if is(last, "chunked") && !is(first, "chunked") => {
                let message = "only the chunked transfer coding is supported";
                Err(Problem::new(StatusCode::NOT_IMPLEMENTED, "not_implemented", message))
            }
            _ => malformed("Transfer-Encoding must be `chunked`"),
        },
    }
}

/// The offered protocols, without HTTP/2 and TLS: in a tunnel, further requests would bypass the routes.
fn upgrade_protocols(value: &[u8]) -> Option<String> {
    let is_allowed = |protocol: &&str| {
        let name = protocol.split('/').next().unwrap_or_default();
        !["h2", "h2c", "http", "tls"].iter().any(|banned| name.eq_ignore_ascii_case(banned))
            && protocol.split('/').all(|part| fields::is_token(part.as_bytes()))
    };
    let protocols: Vec<&str> = fields::elements(value)
        .filter_map(|protocol| str::from_utf8(protocol).ok())
        .filter(is_allowed)
        .collect();
    (!protocols.is_empty()).then(|| protocols.join(", "))
}

/// Parses the head of a response to `request`. Returns `None` if it is incomplete. A 101 keeps its `Upgrade`
/// field.
///
/// # Errors
/// What is wrong with the response.
pub fn response(input: &[u8], request: &Request) -> Result<Option<Head<Response>>, &'static str> {
    parse_response(input, None, request)
}

/// `original` is as for [`parse_request`].
fn parse_response<'a>(
    input: &'a [u8],
    original: Option<&'a [u8]>,
    request: &Request,
) -> Result<Option<Head<Response>>, &'static str> {
    let mut headers = [const { MaybeUninit::uninit() }; RESPONSE_FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let mut config = ParserConfig::default();
    // A proxy must remove these spaces (RFC 9112 §5.1).
    config.allow_spaces_after_header_name_in_responses(true);
    let len = match config.parse_response_with_uninit_headers(&mut parsed, input, &mut headers) {
        Ok(Status::Complete(len)) => len,
        Ok(Status::Partial) if input.len() < HEAD_BYTES_MAX => return Ok(None),
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return Err("the response head is too large");
        }
        Err(httparse::Error::Version) => return Err("the response is not HTTP/1.1"),
        Err(_) if original.is_none() => return parse_response(&controls::mask(input), Some(input), request),
        Err(_) => return Err("the response head is malformed"),
    };
    if let Some(original) = original {
        controls::unmask(parsed.headers, input, original);
    }

    let status = StatusCode::from_u16(parsed.code.unwrap_or(0)).map_err(|_| "the status code is invalid")?;
    let version = version(parsed.version);
    let mut sorted =
        Sorted::new(parsed.headers, len).ok_or("the response has too many Connection options")?;
    let length = match sorted.length.value.filter(|_| sorted.encoding.value.is_none()) {
        Some(value) => {
            let length = parse_length(value).filter(|_| !sorted.lengths_differ);
            Some(length.ok_or("the response has an invalid Content-Length")?)
        }
        None => None,
    };
    let has_body = request.method != Method::HEAD && !message::is_bodiless(status);
    let body = match (length, sorted.encoding.value) {
        _ if !has_body => BodyLength::None,
        (Some(length), _) => BodyLength::Known(length),
        (None, None) => BodyLength::Unknown,
        (None, Some(_)) if sorted.is_chunked() => BodyLength::Unknown,
        (None, Some(_)) => return Err("the response has an unsupported Transfer-Encoding"),
    };
    if let Some(length) = length.filter(|_| !has_body && !matches!(status.as_u16(), 100..=199 | 204)) {
        sorted.fields.push("content-length", itoa::Buffer::new().format(length));
    }
    if status == StatusCode::SWITCHING_PROTOCOLS {
        let offered = request.upgrade.as_deref().unwrap_or_default().as_bytes();
        let was_offered =
            |protocol: &&[u8]| fields::elements(offered).any(|o| o.eq_ignore_ascii_case(protocol));
        let protocol = sorted.upgrade.value.filter(was_offered);
        sorted
            .fields
            .push("Upgrade", protocol.ok_or("the backend switched to a protocol that was not offered")?);
    }
    let is_chunked = has_body && sorted.is_chunked();
    // With both framing fields, or in HTTP/1.0, the chunks count, but the backend may not agree (RFC 9112 §6.1,
    // §6.3). Applications on Python's `http.server` send chunks under its default version, 1.0.
    let is_ambiguous =
        sorted.encoding.value.is_some() && (sorted.length.value.is_some() || version == Version::HTTP_10);
    // A backend that announces a body in a 204 may send it, and it would be read as the next response.
    let announces_body = sorted.encoding.value.is_some() || length.is_some_and(|length| length > 0);
    let is_ambiguous = is_ambiguous || (status == StatusCode::NO_CONTENT && announces_body);
    let ends_with_close = body == BodyLength::Unknown && !is_chunked;
    let keep_alive = sorted.is_persistent(version) && !is_ambiguous && !ends_with_close;
    let reason = parsed.reason.filter(|reason| Some(*reason) != status.canonical_reason()).map(Into::into);
    Ok(Some(Head {
        message: Response { status, reason, fields: sorted.fields, body },
        len,
        keep_alive,
        is_chunked,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_line_feed_is_refused_before_the_head_is_complete() {
        for input in ["\n", "\n\n\n", "GET / HTTP/1.1\nHost"] {
            assert!(request(input.as_bytes()).is_err(), "{input:?}");
        }
    }

    #[test]
    fn connection_options_are_limited() {
        for (count, is_accepted) in [(CONNECTION_OPTIONS_MAX, true), (CONNECTION_OPTIONS_MAX + 1, false)] {
            let head = format!("GET / HTTP/1.1\r\nHost: a\r\nConnection: {}\r\n\r\n", "x,".repeat(count));
            assert_eq!(request(head.as_bytes()).is_ok(), is_accepted, "{count}");
        }
    }

    #[test]
    fn connection_is_not_reused_after_a_204_that_announces_a_body() {
        for (field, keep_alive) in
            [("Content-Length: 0", true), ("Content-Length: 5", false), ("Transfer-Encoding: chunked", false)]
        {
            let input = format!("HTTP/1.1 204 No Content\r\n{field}\r\n\r\n");
            let head = response(input.as_bytes(), &Request::default()).unwrap().unwrap();
            assert_eq!((head.message.body, head.keep_alive), (BodyLength::None, keep_alive), "{field}");
        }
    }
}
