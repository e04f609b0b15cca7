//! Properties of body decoding.

use seawall_proxy::http1::decode::Decoder;
use seawall_proxy::http1::encode;
use seawall_proxy::{BodyLength, Fields, fields};

use super::reference;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Body {
    pub(super) data: Vec<u8>,
    trailers: Option<Box<Fields>>,
    /// Bytes of input consumed.
    len: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Complete(Body),
    Incomplete(Vec<u8>),
    Malformed,
}

/// Decodes as a connection does, from input that arrives `step` bytes at a time and then ends.
fn decode_in_steps(mut decoder: Decoder, input: &[u8], step: usize) -> Outcome {
    let (mut body, mut arrived) = (Body::default(), 0);
    loop {
        let buffered = &input[body.len..arrived];
        let Ok(decoded) = decoder.decode(buffered) else {
            assert!(decoder.decode(buffered).is_err(), "the decoder recovered from an error");
            return Outcome::Malformed;
        };
        body.data.extend_from_slice(&buffered[decoded.data.clone()]);
        body.len += decoded.len;
        if decoder == Decoder::Done || (decoder == Decoder::UntilClose && body.len == input.len()) {
            return Outcome::Complete(Body { trailers: decoded.trailers, ..body });
        }
        if decoded.data.is_empty() {
            if arrived == input.len() {
                return Outcome::Incomplete(body.data);
            }
            arrived = input.len().min(arrived + step);
        }
    }
}

/// The body, if it is complete. How the input is split must not matter.
pub(super) fn decode(decoder: Decoder, input: &[u8]) -> Option<Body> {
    let whole = decode_in_steps(decoder, input, input.len());
    for step in [1, 2 + input.len() % 13] {
        assert_eq!(decode_in_steps(decoder, input, step), whole, "in steps of {step}");
    }
    let Outcome::Complete(body) = whole else { return None };
    body.trailers.as_deref().into_iter().for_each(|trailers| check_fields(trailers, &[]));
    Some(body)
}

/// Appends `body` as the proxy sends it.
pub(super) fn encode(out: &mut Vec<u8>, body: &Body, length: BodyLength) {
    if length != BodyLength::Unknown {
        return out.extend_from_slice(&body.data);
    }
    // Long enough for a size of two digits, and short enough for several chunks.
    for chunk in body.data.chunks(27) {
        encode::chunk_size(out, chunk.len()).expect("a vector takes any write");
        out.extend_from_slice(chunk);
        out.extend_from_slice(b"\r\n");
    }
    encode::last_chunk(out, body.trailers.as_deref());
}

/// Checks that `encoded` decodes to `body` and ends with its last byte.
pub(super) fn check_round_trip(decoder: Decoder, encoded: &[u8], body: &Body) {
    let again = decode(decoder, encoded).expect("the encoded body is complete");
    assert_eq!((&again.data, &again.trailers, again.len), (&body.data, &body.trailers, encoded.len()));
}

/// Forwarded fields cannot start a line, and include none that the engine writes, apart from `allowed`.
pub(super) fn check_fields(forwarded: &Fields, allowed: &[&str]) {
    for (name, value) in forwarded.iter() {
        let name = str::from_utf8(name).expect("a name is ASCII").to_ascii_lowercase();
        assert!(!name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic() && b != b':'), "{name:?}");
        assert!(!value.iter().any(|byte| b"\r\n\0".contains(byte)), "{forwarded:?}");
        assert!(!fields::is_managed(&name) || allowed.contains(&name.as_str()), "{name} is forwarded");
    }
}

/// The input is a chunked body. hyper must agree on it both as received and as forwarded.
pub(super) fn chunked(input: &[u8]) {
    let Some(body) = decode(Decoder::ChunkSize, input) else { return };
    let mut encoded = Vec::new();
    encode(&mut encoded, &body, BodyLength::Unknown);
    check_round_trip(Decoder::ChunkSize, &encoded, &body);
    for wire in [&input[..body.len], &encoded] {
        let head = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(reference::request(&[head, wire].concat()).into_body(), body.data);
    }
}
