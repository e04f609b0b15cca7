use std::io::Read;

use flate2::{Decompress, FlushDecompress};
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::gateway::entry::{Recipients, dispatch_to};
use crate::id::Id;

fn slot(t: EventKind, d: &str) -> Slot {
    Slot::new(Entry { lsn: 1, body: dispatch_to(Recipients::Guild(Id(1)), t, d.to_owned()) })
}

/// Splits a server's byte stream into (opcode, payload) frames.
fn frames(mut bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut frames = Vec::new();
    while let [first, second, rest @ ..] = bytes {
        assert_eq!(first & 0xf0, 0x80, "FIN is set and no reserved bit is");
        let (len, rest) = match second {
            126 => (u16::from_be_bytes(rest[..2].try_into().unwrap()) as usize, &rest[2..]),
            127 => (u64::from_be_bytes(rest[..8].try_into().unwrap()) as usize, &rest[8..]),
            len => (usize::from(*len), rest),
        };
        frames.push((first & 0x0f, rest[..len].to_vec()));
        bytes = &rest[len..];
    }
    assert!(bytes.is_empty());
    frames
}

/// A client's decompressor, which lasts for the whole connection.
enum Decoder {
    None,
    Zlib(Decompress),
    Zstd(zstd::stream::raw::Decoder<'static>),
}

impl Decoder {
    fn new(compression: Compression) -> Decoder {
        match compression {
            Compression::None => Decoder::None,
            Compression::Zlib => Decoder::Zlib(Decompress::new(true)),
            Compression::Zstd => Decoder::Zstd(zstd::stream::raw::Decoder::new().unwrap()),
        }
    }

    fn decode(&mut self, opcode: u8, payload: &[u8]) -> String {
        let mut out = Vec::new();
        match self {
            Decoder::None => {
                assert_eq!(opcode, 1);
                out.extend_from_slice(payload);
            }
            Decoder::Zlib(decoder) => {
                assert_eq!(opcode, 2);
                assert!(payload.ends_with(&[0, 0, 0xff, 0xff]), "clients wait for the sync marker");
                let end = decoder.total_in() + payload.len() as u64;
                while decoder.total_in() < end || out.len() == out.capacity() {
                    out.reserve(4096);
                    let rest = &payload[payload.len() - (end - decoder.total_in()) as usize..];
                    decoder.decompress_vec(rest, &mut out, FlushDecompress::Sync).unwrap();
                }
            }
            Decoder::Zstd(decoder) => {
                assert_eq!(opcode, 2);
                let mut source = payload;
                // Each payload must decode completely on its own: clients do not wait for more.
                let mut buffer = vec![0; payload.len() + (256 << 10)];
                loop {
                    use zstd::stream::raw::Operation;
                    let status = decoder.run_on_buffers(source, &mut buffer).unwrap();
                    source = &source[status.bytes_read..];
                    out.extend_from_slice(&buffer[..status.bytes_written]);
                    if source.is_empty() && status.bytes_written == 0 {
                        break;
                    }
                }
            }
        }
        String::from_utf8(out).unwrap()
    }
}

const ALL: [Compression; 3] = [Compression::None, Compression::Zlib, Compression::Zstd];

#[derive(Debug, Clone)]
enum Sent {
    Control(String),
    Dispatch { index: usize, seq: u64, with_content: bool },
}

proptest! {
    /// Connections share the slots, and each decoder reads its own mix of control frames and dispatches.
    #[test]
    fn real_decoders_read_any_mix_of_frames(
        texts in vec("\\PC{0,300}", 1..6),
        sent in vec(
            prop_oneof![
                "\\PC{0,200}".prop_map(|text| Sent::Control(json!({ "op": 11, "d": text }).to_string())),
                (any::<usize>(), any::<u64>(), any::<bool>())
                    .prop_map(|(index, seq, with_content)| Sent::Dispatch { index, seq, with_content }),
            ],
            1..40,
        ),
    ) {
        let slots: Vec<Slot> = texts
            .iter()
            .map(|text| slot(EventKind::MessageCreate, &json!({ "content": text, "id": "7" }).to_string()))
            .collect();
        for compression in ALL {
            let (mut codec, mut out, mut expected) = (Codec::new(compression), Vec::new(), Vec::new());
            for sent in &sent {
                match sent {
                    Sent::Control(text) => {
                        write_control(&mut out, text, &mut codec);
                        expected.push(text.clone());
                    }
                    Sent::Dispatch { index, seq, with_content } => {
                        let index = index % slots.len();
                        write_dispatch(&mut out, &slots[index], *seq, *with_content, &mut codec);
                        let text = if *with_content { json!(texts[index]) } else { json!("") };
                        let d = format!(r#"{{"content":{text},"id":"7"}}"#);
                        expected.push(format!(r#"{{"op":0,"t":"MESSAGE_CREATE","d":{d},"s":{seq}}}"#));
                    }
                }
            }
            let mut decoder = Decoder::new(compression);
            let actual: Vec<_> = frames(&out).iter().map(|(op, p)| decoder.decode(*op, p)).collect();
            prop_assert_eq!(actual, expected);
        }
    }

    #[test]
    fn redaction_preserves_other_fields(content in "\\PC{0,40}", other in "[a-z_]{1,12}", value in "\\PC{0,40}") {
        prop_assume!(!["content", "embeds", "attachments", "components"].contains(&&*other));
        let d = json!({ "content": content, &other: { "content": value }, "embeds": [1, { "a": [] }] });
        let redacted: Value = serde_json::from_slice(&without_content(d.to_string().as_bytes())).unwrap();
        let expected_other = if other == "referenced_message" { json!({ "content": "" }) } else { d[&other].clone() };
        prop_assert_eq!(redacted, json!({ "content": "", &other: expected_other, "embeds": [] }));
    }
}

#[test]
fn large_payloads_span_block_boundaries() {
    for len in [120, 130, 65_400, 65_536, 131_000, 131_072, 400_000] {
        let d = json!({ "text": "ab".repeat(len / 2) }).to_string();
        let guild = slot(EventKind::GuildCreate, &d);
        let expected = format!(r#"{{"op":0,"t":"GUILD_CREATE","d":{d},"s":18446744073709551615}}"#);
        for compression in ALL {
            let (mut codec, mut out) = (Codec::new(compression), Vec::new());
            write_dispatch(&mut out, &guild, u64::MAX, true, &mut codec);
            write_control(&mut out, &expected, &mut codec);
            let mut decoder = Decoder::new(compression);
            for (opcode, payload) in frames(&out) {
                assert!(decoder.decode(opcode, &payload) == expected, "{compression:?} {len}");
            }
        }
    }
}

#[test]
fn standard_zlib_reader_accepts_the_stream() {
    let (mut codec, mut out) = (Codec::new(Compression::Zlib), Vec::new());
    write_control(&mut out, "{\"op\":10}", &mut codec);
    write_control(&mut out, "{\"op\":11}", &mut codec);
    let stream: Vec<u8> = frames(&out).into_iter().flat_map(|(_, payload)| payload).collect();
    let mut text = [0; 18];
    flate2::read::ZlibDecoder::new(&stream[..]).read_exact(&mut text).unwrap();
    assert_eq!(&text, b"{\"op\":10}{\"op\":11}");
}

#[test]
fn redaction_covers_the_referenced_message() {
    let message = json!({
        "id": "1", "content": "secret", "embeds": [{}], "attachments": [{}], "components": [{}],
        "referenced_message": { "id": "2", "content": "secret", "referenced_message": null },
    });
    let mut out = Vec::new();
    let slot = slot(EventKind::MessageUpdate, &message.to_string());
    write_dispatch(&mut out, &slot, 3, false, &mut Codec::default());
    let text = String::from_utf8(frames(&out)[0].1.clone()).unwrap();
    assert!(!text.contains("secret"), "{text}");
    let d = serde_json::from_str::<Value>(&text).unwrap()["d"].take();
    assert_eq!(
        d,
        json!({
            "id": "1", "content": "", "embeds": [], "attachments": [], "components": [],
            "referenced_message": { "id": "2", "content": "", "referenced_message": null },
        })
    );
    assert_eq!(slot.payload(false).unwrap(), data_field(&text));
}

fn data_field(text: &str) -> Bytes {
    let d: std::collections::BTreeMap<&str, &RawValue> = serde_json::from_str(text).unwrap();
    Bytes::copy_from_slice(d["d"].get().as_bytes())
}

#[test]
fn redaction_handles_escaped_keys_and_malformed_payloads() {
    assert_eq!(without_content(br#"{"\u0063ontent":"secret"}"#), br#"{"content":""}"#);
    assert_eq!(without_content(br#"{"referenced_message":"secret"}"#), b"{}");
    assert_eq!(without_content(br#"["secret"]"#), b"{}");
    let deep = format!("{}null{}", r#"{"referenced_message":"#.repeat(9), "}".repeat(9));
    assert_eq!(without_content(deep.as_bytes()), b"{}");
}

#[test]
fn slot_shares_its_payload_and_codec_is_small() {
    let slot = slot(EventKind::TypingStart, "{}");
    let EntryBody::Dispatch { d, .. } = &slot.entry().body else { unreachable!() };
    assert!(slot.full.text.as_ptr_range().contains(&d.as_ptr()));
    assert_eq!(size_of::<Codec>(), 2);
    assert!(size_of::<Slot>() <= SLOT_BYTES, "{}", size_of::<Slot>());
}
