//! Properties of whole messages: parsed, encoded as the proxy forwards them, and read again.

use std::fmt::Debug;

use http::{HeaderMap, Method, Uri, Version};
use seawall_proxy::http1::decode::Decoder;
use seawall_proxy::http1::parse::Head;
use seawall_proxy::http1::{encode, parse};
use seawall_proxy::message::REQUEST_FIELDS_MAX;
use seawall_proxy::{BodyLength, Fields, Request, fields};

use super::{body, reference};

/// `Host`, a framing field, `Expect`, `Connection`, and `Upgrade` or `TE`.
const ADDED_FIELDS_MAX: usize = 5;
/// Cuts tried per input. Trying all would take quadratic time.
const CUTS_MAX: usize = 24;

/// The head, if it is complete and valid. Each prefix must be incomplete or have the same outcome.
fn parse_in_pieces<T: Debug + PartialEq, E>(
    input: &[u8],
    parse: impl Fn(&[u8]) -> Result<Option<Head<T>>, E>,
) -> Option<Head<T>> {
    let whole = parse(input).ok();
    let len = whole.as_ref().and_then(Option::as_ref).map(|head| head.len);
    let around_end = len.into_iter().flat_map(|len| [len - 1, len]);
    for cut in (0..input.len()).step_by(input.len() / CUTS_MAX + 1).chain(around_end) {
        let prefix = parse(&input[..cut]).ok();
        match len {
            Some(len) if cut < len => assert_eq!(prefix, Some(None), "cut at {cut}"),
            None if prefix == Some(None) => {}
            _ => assert_eq!(prefix, whole, "cut at {cut}"),
        }
    }
    whole.flatten()
}

/// Checks that lines end in CRLF, that only the last is empty, and how many are framing fields.
fn check_lines(head: &[u8], framing_fields: usize) {
    let text = String::from_utf8_lossy(head).to_ascii_lowercase();
    let lines = || text.strip_suffix("\r\n\r\n").expect("an empty line ends the head").split("\r\n");
    assert!(lines().all(|line| !line.is_empty() && !line.contains(['\r', '\n', '\0'])), "{text:?}");
    let is_framing =
        |line: &&str| line.starts_with("content-length:") || line.starts_with("transfer-encoding:");
    assert_eq!(lines().filter(is_framing).count(), framing_fields, "{text:?}");
}

/// hyper refuses the control characters that nginx and we pass on.
fn has_controls(ours: &Fields) -> bool {
    ours.iter().any(|(_, value)| !fields::is_value(value))
}

fn check_same_fields(ours: &Fields, theirs: &HeaderMap) {
    for (name, _) in ours.iter() {
        let name = str::from_utf8(name).expect("a name is ASCII");
        assert!(ours.get_all(name).eq(theirs.get_all(name).iter().map(|value| value.as_bytes())), "{name}");
    }
}

/// The input is a request with its body.
pub(super) fn request(input: &[u8]) {
    let Some(head) = parse_in_pieces(input, parse::request) else { return };
    let request = &head.message;
    body::check_fields(&request.fields, &[]);
    assert!(request.target.starts_with('/') || request.target == "*", "{request:?}");
    assert!(!request.authority.contains(['/', '\\', '@', '?', '#', ',', ' ']), "{request:?}");
    let mut wire = Vec::new();
    encode::request(&mut wire, request, "default");
    wire.extend_from_slice(b"\r\n");
    check_lines(&wire, usize::from(request.body != BodyLength::None));
    if request.fields.iter().len() + ADDED_FIELDS_MAX > REQUEST_FIELDS_MAX {
        return;
    }

    let again = parse::request(&wire).expect("the encoded head is valid").expect("and complete");
    let expected = Request {
        version: Version::HTTP_11,
        authority: if request.authority.is_empty() { "default" } else { &request.authority }.to_owned(),
        accepts_trailers: request.accepts_trailers && request.upgrade.is_none(),
        ..request.clone()
    };
    assert_eq!((&again.message, again.len), (&expected, wire.len()));

    let Some(body) = body::decode(Decoder::new(&head, request.body), &input[head.len..]) else { return };
    body::encode(&mut wire, &body, request.body);
    body::check_round_trip(Decoder::new(&again, request.body), &wire[again.len..], &body);

    // hyper refuses some characters in a target, such as `<`, that nginx and we pass on.
    if let Ok(uri) = request.target.parse::<Uri>()
        && !has_controls(&request.fields)
    {
        let theirs = reference::request(&wire);
        assert_eq!((theirs.method(), theirs.uri(), theirs.body()), (&request.method, &uri, &body.data));
        assert_eq!(theirs.headers()["host"], expected.authority);
        check_same_fields(&request.fields, theirs.headers());
    }
}

/// The input is a response with its body.
pub(super) fn response(input: &[u8]) {
    for method in [Method::GET, Method::HEAD] {
        response_to(&Request { method, upgrade: Some("websocket".to_owned()), ..Request::default() }, input);
    }
}

fn response_to(request: &Request, input: &[u8]) {
    let Some(head) = parse_in_pieces(input, |input| parse::response(input, request)) else { return };
    let response = &head.message;
    let has_body = response.body != BodyLength::None;
    body::check_fields(&response.fields, if has_body { &[] } else { &["content-length", "upgrade"] });
    let decoder = Decoder::new(&head, response.body);
    assert!(!head.keep_alive || decoder != Decoder::UntilClose, "a connection is reused after it closes");
    let mut wire = Vec::new();
    encode::response(&mut wire, response, response.body);
    wire.extend_from_slice(b"\r\n");
    check_lines(&wire, usize::from(has_body || response.fields.contains("content-length")));
    // hyper's limit for a response is the same as ours for a request.
    if response.fields.iter().len() >= REQUEST_FIELDS_MAX {
        return;
    }

    let again = parse::response(&wire, request).expect("the encoded head is valid").expect("and complete");
    assert_eq!((&again.message, again.len), (response, wire.len()));

    let Some(body) = body::decode(decoder, &input[head.len..]) else { return };
    body::encode(&mut wire, &body, response.body);
    body::check_round_trip(Decoder::new(&again, response.body), &wire[again.len..], &body);

    if !response.status.is_informational() && !has_controls(&response.fields) {
        let theirs = reference::response(&request.method, &wire);
        assert_eq!((theirs.status(), theirs.body()), (response.status, &body.data));
        check_same_fields(&response.fields, theirs.headers());
    }
}
