//! Decoding of client frames, split at arbitrary points: the server-side MUSTs of RFC 6455, sections 5 to 8.

use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use seawall_net::ws::{Decoder, MESSAGE_MAX, Opcode, ProtocolError, header};

use crate::properties::websocket::{OwnedEvent, decode_split, feed, text};

const FIN: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// Decodes `bytes` whole, byte by byte and in two-piece splits, and asserts that the results agree.
fn decode_with_max(bytes: &[u8], message_max: u32) -> Vec<OwnedEvent> {
    let (whole, heap_size) = decode_split(bytes, &[], message_max);
    let all: Vec<_> = (1..bytes.len()).collect();
    let two_way_splits =
        all.iter().filter(|at| bytes.len() < 1000 || *at % 997 == 0 || **at < 20).map(std::slice::from_ref);
    for cuts in two_way_splits.chain([&all[..]]) {
        let (pieces, split_heap_size) = decode_split(bytes, cuts, message_max);
        assert_eq!(pieces, whole, "cut at {:?}", &cuts[..1.min(cuts.len())]);
        assert_eq!(split_heap_size == 0, heap_size == 0, "cut at {:?}", &cuts[..1.min(cuts.len())]);
    }
    whole
}

fn decode(bytes: &[u8]) -> Vec<OwnedEvent> {
    decode_with_max(bytes, MESSAGE_MAX)
}

fn decode_error(bytes: &[u8]) -> ProtocolError {
    match decode(bytes).as_slice() {
        [OwnedEvent::Fault(error)] => *error,
        other => panic!("{other:?}"),
    }
}

/// A client frame with a non-zero mask.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    masked(first, payload, [0x37, 0xfa, 0x21, 0x3d])
}

fn masked(first: u8, payload: &[u8], key: [u8; 4]) -> Vec<u8> {
    let mut out = Vec::new();
    header(Opcode::Text, payload.len(), &mut out);
    out[0] = first;
    out[1] |= 0x80;
    out.extend_from_slice(&key);
    out.extend(payload.iter().zip(key.iter().cycle()).map(|(byte, key)| byte ^ key));
    out
}

#[test]
fn idle_decoder_uses_sixteen_bytes() {
    let mut decoder = Decoder::default();
    assert_eq!(size_of::<Decoder>(), 16);
    for (bytes, is_buffered) in [
        (frame(FIN | TEXT, b"whole"), false),
        (frame(TEXT, b"begun"), true),
        (frame(FIN | PING, b""), true),
        (frame(CONTINUATION, b""), true),
        (frame(FIN | CONTINUATION, b"ended"), false),
        (frame(FIN | TEXT, b"half")[..7].to_vec(), true),
        (frame(FIN | TEXT, b"half")[7..].to_vec(), false),
    ] {
        feed(&mut decoder, &bytes, &mut Vec::new());
        assert_eq!(decoder.heap_size() > 0, is_buffered, "{bytes:02x?}");
    }
}

#[test]
fn rfc_example_decodes_to_hello() {
    let hello = [0x81, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58];
    assert_eq!(decode(&hello), [text("Hello")]);
}

#[test]
fn every_length_encoding_is_decoded() {
    for len in [0, 1, 125, 126, 127, 128, 65_535, 65_536] {
        let payload: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
        assert_eq!(decode_with_max(&frame(FIN | BINARY, &payload), 1 << 20), [OwnedEvent::Binary(payload)]);
        assert_eq!(decode_with_max(&frame(FIN | TEXT, &vec![b'*'; len]), 1 << 20), [text(&"*".repeat(len))]);
    }
}

#[test]
fn one_read_can_yield_several_events() {
    let bytes = [frame(FIN | TEXT, b"a"), frame(FIN | PONG, b""), frame(FIN | BINARY, b"\xff")].concat();
    assert_eq!(decode(&bytes), [text("a"), OwnedEvent::Pong(vec![]), OwnedEvent::Binary(vec![0xff])]);
}

#[test]
fn unmasked_frame_is_rejected() {
    assert_eq!(decode_error(b"\x81\x05Hello"), ProtocolError::Unmasked);
    assert_eq!(decode_error(b"\x88\x00"), ProtocolError::Unmasked);
}

#[test]
fn reserved_bit_is_rejected() {
    for bit in [0x40, 0x20, 0x10] {
        for opcode in [TEXT, BINARY, CLOSE, PING, PONG] {
            assert_eq!(decode_error(&frame(FIN | bit | opcode, b"")), ProtocolError::Reserved);
        }
    }
}

#[test]
fn unknown_opcode_is_rejected() {
    for opcode in [3, 4, 5, 6, 7, 11, 12, 13, 14, 15] {
        assert_eq!(decode_error(&frame(FIN | opcode, b"")), ProtocolError::Opcode(opcode));
    }
}

#[test]
fn length_must_be_minimally_encoded() {
    let key = [0; 4];
    for head in [
        &[0x82, 0xfe, 0, 125][..],
        &[0x82, 0xfe, 0, 0],
        &[0x82, 0xff, 0, 0, 0, 0, 0, 0, 0, 5],
        &[0x82, 0xff, 0, 0, 0, 0, 0, 0, 0xff, 0xff],
    ] {
        assert_eq!(decode_error(&[head, &key].concat()), ProtocolError::Length, "{head:02x?}");
    }
}

#[test]
fn top_bit_of_length_must_be_zero() {
    assert_eq!(decode_error(&[0x82, 0xff, 0x80, 0, 0, 0, 0, 1, 0, 0]), ProtocolError::Length);
    let bytes = [0x82, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
    assert_eq!(decode_error(&bytes), ProtocolError::Length);
}

#[test]
fn control_frame_is_limited_to_125_bytes() {
    for (opcode, expected) in [(PING, OwnedEvent::Ping(vec![7; 125])), (PONG, OwnedEvent::Pong(vec![7; 125]))]
    {
        assert_eq!(decode(&frame(FIN | opcode, &[7; 125])), [expected]);
        assert_eq!(decode_error(&frame(FIN | opcode, &[7; 126])), ProtocolError::LongControl);
    }
    assert_eq!(decode_error(&frame(FIN | CLOSE, &[7; 126])), ProtocolError::LongControl);
}

#[test]
fn fragmented_control_frame_is_rejected() {
    for opcode in [CLOSE, PING, PONG] {
        assert_eq!(decode_error(&frame(opcode, b"")), ProtocolError::FragmentedControl);
    }
}

#[test]
fn fragments_are_reassembled_with_the_first_opcode() {
    let parts =
        |kind| [frame(kind, b"ab"), frame(CONTINUATION, b""), frame(FIN | CONTINUATION, b"c")].concat();
    assert_eq!(decode(&parts(TEXT)), [text("abc")]);
    assert_eq!(decode(&parts(BINARY)), [OwnedEvent::Binary(b"abc".to_vec())]);
    let empty = [frame(TEXT, b""), frame(FIN | CONTINUATION, b"")].concat();
    assert_eq!(decode(&empty), [text("")]);
}

#[test]
fn control_frames_between_fragments_are_delivered_immediately() {
    let bytes = [
        frame(TEXT, b"a"),
        frame(FIN | PING, b"1"),
        frame(CONTINUATION, b"b"),
        frame(FIN | PONG, b"2"),
        frame(FIN | CONTINUATION, b"c"),
        frame(FIN | TEXT, b"next"),
    ];
    let expected =
        [OwnedEvent::Ping(b"1".to_vec()), OwnedEvent::Pong(b"2".to_vec()), text("abc"), text("next")];
    assert_eq!(decode(&bytes.concat()), expected);
}

#[test]
fn close_between_fragments_discards_the_message() {
    let bytes = [frame(TEXT, b"a"), frame(FIN | CLOSE, b""), frame(FIN | CONTINUATION, b"b")];
    assert_eq!(decode(&bytes.concat()), [OwnedEvent::Close(None, String::new())]);
}

#[test]
fn interleaved_message_is_rejected() {
    for kind in [TEXT, FIN | TEXT, BINARY, FIN | BINARY] {
        let bytes = [frame(TEXT, b"a"), frame(kind, b"b")].concat();
        assert_eq!(decode_error(&bytes), ProtocolError::Interleaved);
    }
}

#[test]
fn continuation_without_a_message_is_rejected() {
    for first in [CONTINUATION, FIN | CONTINUATION] {
        assert_eq!(decode_error(&frame(first, b"a")), ProtocolError::NothingToContinue);
        let after = [frame(FIN | TEXT, b"whole"), frame(first, b"a")].concat();
        assert_eq!(decode(&after), [text("whole"), OwnedEvent::Fault(ProtocolError::NothingToContinue)]);
    }
}

#[test]
fn text_must_be_utf_8() {
    for bad in
        [&b"\xff"[..], b"\xc0\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", b"abc\xce\xba\xe1", b"\xe2\x82"]
    {
        assert_eq!(decode_error(&frame(FIN | TEXT, bad)), ProtocolError::Text, "{bad:02x?}");
        let bytes = [frame(TEXT, bad), frame(FIN | CONTINUATION, b"")].concat();
        assert_eq!(decode_error(&bytes), ProtocolError::Text);
        assert_eq!(decode(&frame(FIN | BINARY, bad)), [OwnedEvent::Binary(bad.to_vec())]);
    }
    assert_eq!(ProtocolError::Text.close_code(), 1007);
}

#[test]
fn character_may_be_split_between_fragments() {
    let word = "κόσμε \u{10ffff} 漢";
    for at in 0..=word.len() {
        let (a, b) = word.as_bytes().split_at(at);
        assert_eq!(decode(&[frame(TEXT, a), frame(FIN | CONTINUATION, b)].concat()), [text(word)]);
    }
    let bytes: Vec<_> = word.bytes().map(|byte| frame(CONTINUATION, &[byte])).collect();
    let all = [frame(TEXT, b""), bytes.concat(), frame(FIN | CONTINUATION, b"")].concat();
    assert_eq!(decode(&all), [text(word)]);
}

#[test]
fn close_code_must_be_absent_or_valid() {
    assert_eq!(decode(&frame(FIN | CLOSE, b"")), [OwnedEvent::Close(None, String::new())]);
    for code in
        [1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014, 3000, 3999, 4000, 4999]
    {
        let payload = [&u16::to_be_bytes(code)[..], b"bye"].concat();
        assert_eq!(decode(&frame(FIN | CLOSE, &payload)), [OwnedEvent::Close(Some(code), "bye".to_owned())]);
    }
    for code in [0, 999, 1004, 1005, 1006, 1015, 1016, 1100, 2000, 2999, 5000, 65_535] {
        let bytes = frame(FIN | CLOSE, &u16::to_be_bytes(code));
        assert_eq!(decode_error(&bytes), ProtocolError::Close, "{code}");
    }
    assert_eq!(decode_error(&frame(FIN | CLOSE, b"\x03")), ProtocolError::Close);
}

#[test]
fn close_reason_must_be_utf_8() {
    assert_eq!(decode_error(&frame(FIN | CLOSE, b"\x03\xe8\xff")), ProtocolError::Text);
    let long = [&b"\x03\xe8"[..], &[b'*'; 123]].concat();
    assert_eq!(decode(&frame(FIN | CLOSE, &long)), [OwnedEvent::Close(Some(1000), "*".repeat(123))]);
}

#[test]
fn input_after_close_or_error_is_ignored() {
    for (last, expected) in [
        (frame(FIN | CLOSE, b"\x03\xe8"), OwnedEvent::Close(Some(1000), String::new())),
        (b"\x81\x00".to_vec(), OwnedEvent::Fault(ProtocolError::Unmasked)),
        (frame(FIN | TEXT, b"\xff"), OwnedEvent::Fault(ProtocolError::Text)),
    ] {
        let bytes = [last, frame(FIN | TEXT, b"late"), b"\xff\xff\xff".to_vec()].concat();
        assert_eq!(decode(&bytes), [expected]);
        assert_eq!(decode_split(&bytes, &[], MESSAGE_MAX).1, 0, "memory is still held after the end");
    }
}

#[test]
fn oversized_message_is_rejected_from_its_header() {
    let too_long = ProtocolError::TooLong { max: MESSAGE_MAX };
    assert_eq!(MESSAGE_MAX, 4096);
    assert_eq!(decode(&frame(FIN | TEXT, &[b'a'; 4096])), [text(&"a".repeat(4096))]);
    // The declared length alone triggers the error.
    assert_eq!(decode_error(&frame(FIN | TEXT, &[b'a'; 4097])[..4]), too_long);
    assert_eq!(decode_error(&[0x82, 0xff, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]), too_long);
    let parts = |n: usize| [frame(TEXT, &[b'a'; 4000]), frame(FIN | CONTINUATION, &vec![b'b'; n])].concat();
    assert_eq!(decode(&parts(96)).len(), 1);
    assert_eq!(decode_error(&parts(97)), too_long);
    assert_eq!(too_long.close_code(), 1009);
}

#[test]
fn buffered_memory_is_bounded_by_message_limit() {
    let mut decoder = Decoder::new(1000);
    let mut decoded = Vec::new();
    feed(&mut decoder, &frame(BINARY, &[1; 500]), &mut decoded);
    for byte in &frame(FIN | CONTINUATION, &[2; 500])[..500] {
        feed(&mut decoder, &[*byte], &mut decoded);
        assert!(decoder.heap_size() < 2 * 1000 + 200, "{}", decoder.heap_size());
    }
    assert_eq!(decoded, []);
}

/// Encoded client frames and the events they should decode to.
#[derive(Debug, Clone)]
struct Sample {
    bytes: Vec<u8>,
    events: Vec<OwnedEvent>,
}

fn control() -> impl Strategy<Value = Sample> {
    let payload = vec(any::<u8>(), 0..=125);
    (any::<bool>(), payload, any::<[u8; 4]>()).prop_map(|(ping, payload, key)| {
        let bytes = masked(FIN | if ping { PING } else { PONG }, &payload, key);
        let event = if ping { OwnedEvent::Ping(payload) } else { OwnedEvent::Pong(payload) };
        Sample { bytes, events: vec![event] }
    })
}

/// A message fragmented at arbitrary points, with control frames in between.
fn message() -> impl Strategy<Value = Sample> {
    let content = prop_oneof![
        "\\PC{0,60}".prop_map(OwnedEvent::Text),
        "[a-z]{120,130}".prop_map(OwnedEvent::Text),
        vec(any::<u8>(), 0..300).prop_map(OwnedEvent::Binary),
    ];
    let cut = (any::<Index>(), proptest::option::of(control()), any::<[u8; 4]>());
    (content, vec(cut, 0..4)).prop_map(|(content, mut cuts)| {
        let (kind, payload) = match &content {
            OwnedEvent::Binary(bytes) => (BINARY, bytes.clone()),
            OwnedEvent::Text(s) => (TEXT, s.clone().into_bytes()),
            other => panic!("not a message: {other:?}"),
        };
        cuts.sort_by_key(|(at, ..)| at.index(payload.len() + 1));
        let (mut sample, mut begin) = (Sample { bytes: Vec::new(), events: Vec::new() }, 0);
        for (i, (at, between, key)) in cuts.iter().enumerate() {
            let end = at.index(payload.len() + 1);
            let first = if i == 0 { kind } else { CONTINUATION };
            sample.bytes.extend(masked(first, &payload[begin..end], *key));
            if let Some(between) = between {
                sample.bytes.extend(&between.bytes);
                sample.events.extend(between.events.clone());
            }
            begin = end;
        }
        let last = if cuts.is_empty() { kind } else { CONTINUATION };
        sample.bytes.extend(frame(FIN | last, &payload[begin..]));
        sample.events.push(content);
        sample
    })
}

fn cuts(bytes: &[u8], at: &[Index]) -> Vec<usize> {
    let mut cuts: Vec<_> = at.iter().map(|at| at.index(bytes.len() + 1)).collect();
    cuts.sort_unstable();
    cuts
}

proptest! {
    #[test]
    fn fuzz_valid_frames_decode_under_any_split(
        samples in vec(prop_oneof![message(), control()], 0..6),
        at in vec(any::<Index>(), 0..12),
    ) {
        let bytes: Vec<u8> = samples.iter().flat_map(|sample| sample.bytes.clone()).collect();
        let expected: Vec<OwnedEvent> = samples.into_iter().flat_map(|sample| sample.events).collect();
        let (decoded, heap_size) = decode_split(&bytes, &cuts(&bytes, &at), MESSAGE_MAX);
        prop_assert_eq!(decoded, expected);
        prop_assert_eq!(heap_size, 0);
    }

    #[test]
    fn fuzz_corrupt_frames_decode_identically_under_any_split(
        samples in vec(prop_oneof![message(), control()], 0..4),
        damage in vec((any::<Index>(), any::<u8>()), 0..4),
        noise in vec(any::<u8>(), 0..40),
        at in vec(any::<Index>(), 0..12),
    ) {
        let mut bytes: Vec<u8> = samples.into_iter().flat_map(|sample| sample.bytes).chain(noise).collect();
        for (at, byte) in damage {
            if !bytes.is_empty() {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
        }
        const MAX: u32 = 256;
        let (whole, _) = decode_split(&bytes, &[], MAX);
        let (pieces, heap_size) = decode_split(&bytes, &cuts(&bytes, &at), MAX);
        prop_assert_eq!(&pieces, &whole);
        prop_assert!(heap_size <= 4 * MAX as usize + 200, "{}", heap_size);
        let ends = |decoded: &&OwnedEvent| matches!(decoded, OwnedEvent::Fault(_) | OwnedEvent::Close(..));
        prop_assert!(whole.iter().rev().skip(1).find(ends).is_none(), "an event follows a close or error: {:?}", whole);
    }
}

/// Regression cases. Each file holds bytes in hex, a line `----`, and the expected events.
#[test]
fn fuzz_corpus_decodes_as_expected() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus/ws-frames");
    let mut cases = 0;
    for file in corpus.read_dir().unwrap() {
        let path = file.unwrap().path();
        let case = std::fs::read_to_string(&path).unwrap();
        let (hex, expected) = case.split_once("\n----\n").unwrap();
        let lines = hex.lines().map(|line| line.split('#').next().unwrap_or_default());
        let hex: String = lines.flat_map(str::chars).filter(|c| !c.is_whitespace()).collect();
        let bytes: Vec<u8> =
            (0..hex.len() / 2).map(|i| u8::from_str_radix(&hex[2 * i..2 * i + 2], 16).unwrap()).collect();
        let decoded: Vec<String> = decode(&bytes).iter().map(|decoded| format!("{decoded:?}")).collect();
        assert_eq!(decoded, expected.lines().collect::<Vec<_>>(), "{}", path.display());
        cases += 1;
    }
    assert!(cases > 0, "no cases in {}", corpus.display());
}
