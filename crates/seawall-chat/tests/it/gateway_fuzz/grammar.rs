//! Generators of client payloads: grammar-based ones, whose fields are valid, missing, replaced or
//! duplicated, and valid ones with mutated bytes. Each carries its allowed outcomes.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Maximum payload size (Discord's limit).
const PAYLOAD_MAX: usize = 4096;
/// The close codes that a payload's content can cause, and WebSocket's code for invalid UTF-8.
const ALL_CODES: &[u16] = &[1007, 4001, 4002, 4003, 4004, 4005, 4010, 4013, 4014];

/// The fields of each opcode's `d`, as libraries send them. `@NAME@` placeholders are filled in at send time.
const OPCODE_FIELDS: &[(u64, &[(&str, &str)])] = &[
    (1, &[]),
    (
        2,
        &[
            ("token", r#""Bot @TOKEN@""#),
            ("intents", "33281"),
            ("properties", r#"{"os":"linux","browser":"x","device":"x"}"#),
            ("compress", "true"),
            ("large_threshold", "250"),
            ("shard", "[0,1]"),
            (
                "presence",
                r#"{"status":"idle","since":null,"afk":false,"activities":[{"name":"a","type":0}]}"#,
            ),
        ],
    ),
    (
        3,
        &[
            ("since", r#"{"secs_since_epoch":1,"nanos_since_epoch":2}"#),
            ("status", r#""dnd""#),
            ("afk", "false"),
            ("activities", r#"[{"name":"a game","type":0,"state":"on","url":"http://a"}]"#),
        ],
    ),
    (
        4,
        &[
            ("guild_id", r#""@GUILD@""#),
            ("channel_id", "null"),
            ("self_mute", "false"),
            ("self_deaf", "true"),
        ],
    ),
    (6, &[("token", r#""@TOKEN@""#), ("session_id", r#""@SESSION@""#), ("seq", "1")]),
    (
        8,
        &[
            ("guild_id", r#""@GUILD@""#),
            ("query", r#""""#),
            ("limit", "0"),
            ("presences", "true"),
            ("nonce", r#""n""#),
            ("user_ids", r#"["1","2"]"#),
        ],
    ),
    (31, &[("guild_ids", r#"["@GUILD@"]"#)]),
    (43, &[("guild_id", r#""@GUILD@""#), ("fields", r#"["status"]"#)]),
];

/// Numeric opcodes that clients may not send.
const UNKNOWN_OPCODES: &[&str] =
    &["0", "5", "7", "9", "10", "11", "12", "99", "4294967298", "18446744073709551615"];
/// Values that are not opcodes.
const INVALID_OPCODES: &[&str] =
    &["\"1\"", "-1", "1.5", "1e0", "null", "[2]", "{}", "true", "18446744073709551616", "1e999"];

/// Fragments to insert into a valid payload.
const FRAGMENTS: &[&[u8]] =
    &[b"null", b"\"", b"{", b"]", b",", b":", b"\\", b"-1", b"1e9", b"\0", b"\xff", b"\xed\xa0\x80"];

/// The allowed outcomes of a payload: closing with one of `codes`, no change of state, or a new session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outcomes {
    pub(super) codes: &'static [u16],
    pub(super) may_continue: bool,
    pub(super) may_open_session: bool,
}

const ACCEPTED: Outcomes = Outcomes { codes: &[], may_continue: true, may_open_session: false };
const OPENS_SESSION: Outcomes = Outcomes { codes: &[], may_continue: false, may_open_session: true };

const fn closes(codes: &'static [u16]) -> Outcomes {
    Outcomes { codes, may_continue: false, may_open_session: false }
}

/// How one field is changed.
#[derive(Debug, Clone)]
enum FieldEdit {
    Keep,
    Drop,
    Replace(String),
    Duplicate(String),
}

/// The shape of a payload's `d`.
#[derive(Debug, Clone)]
enum DataShape {
    Fields,
    Missing,
    Replace(String),
}

/// A payload and its allowed outcomes without and with a session.
#[derive(Debug, Clone)]
pub(super) struct Payload {
    text: Vec<u8>,
    without_session: Outcomes,
    with_session: Outcomes,
    /// A valid heartbeat, which is acknowledged in either state.
    pub(super) is_heartbeat: bool,
}

/// A WebSocket message: its payload, frame type and fragmentation.
#[derive(Debug, Clone)]
pub(super) struct ClientMessage {
    pub(super) case: Payload,
    is_binary: bool,
    cuts: Vec<Index>,
    has_pings: bool,
    mask: [u8; 4],
}

impl ClientMessage {
    pub(super) fn needs_session(&self) -> bool {
        self.case.text.windows(9).any(|part| part == b"@SESSION@")
    }

    /// The payload with its placeholders filled in.
    pub(super) fn payload(&self, names: &[(&str, &str)]) -> Vec<u8> {
        match String::from_utf8(self.case.text.clone()) {
            Ok(text) => names.iter().fold(text, |text, (name, value)| text.replace(name, value)).into_bytes(),
            Err(other) => other.into_bytes(),
        }
    }

    /// The allowed outcomes of sending `payload`.
    pub(super) fn outcomes(&self, payload: &[u8], has_session: bool) -> Outcomes {
        match self.message_error(payload) {
            Some(code) => closes(code),
            None if has_session => self.case.with_session,
            None => self.case.without_session,
        }
    }

    /// The close codes if the message is invalid regardless of its JSON. The server detects this before
    /// handling earlier payloads.
    pub(super) fn message_error(&self, payload: &[u8]) -> Option<&'static [u16]> {
        let is_text = std::str::from_utf8(payload).is_ok();
        match () {
            () if self.is_binary && !is_text => Some(&[4002]),
            () if payload.len() > PAYLOAD_MAX && !is_text => Some(&[1007, 4002]),
            () if payload.len() > PAYLOAD_MAX => Some(&[4002]),
            () if !is_text => Some(&[1007]),
            () => None,
        }
    }

    /// Appends the message's frames.
    pub(super) fn frames(&self, payload: &[u8], out: &mut Vec<u8>) {
        let mut ends: Vec<usize> = self.cuts.iter().map(|cut| cut.index(payload.len() + 1)).collect();
        ends.sort_unstable();
        ends.push(payload.len());
        let (mut from, last) = (0, ends.len() - 1);
        for (n, to) in ends.into_iter().enumerate() {
            let opcode = if n > 0 { 0 } else { 1 + u8::from(self.is_binary) };
            frame(n == last, opcode, self.mask, &payload[from..to], out);
            if self.has_pings {
                frame(true, 9, self.mask, b"still there?", out);
            }
            from = to;
        }
    }
}

/// Appends a masked client frame.
pub(super) fn frame(is_last: bool, opcode: u8, mask: [u8; 4], payload: &[u8], out: &mut Vec<u8>) {
    out.push(u8::from(is_last) << 7 | opcode);
    match u16::try_from(payload.len()).unwrap() {
        short @ 0..126 => out.push(0x80 | short as u8),
        length => {
            out.push(0x80 | 126);
            out.extend(length.to_be_bytes());
        }
    }
    out.extend(mask);
    out.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
}

/// Arbitrary JSON as text, since a `Value` cannot represent all of it.
fn json() -> impl Strategy<Value = String> {
    let text = prop_oneof![
        6 => ".{0,12}".prop_map(|text| serde_json::to_string(&text).unwrap()),
        2 => select(&[r#""\ud800""#, r#""\u0000""#, r#""\ud83d\ude00""#, r#""1""#, r#""@TOKEN@""#, r#""@GUILD@""#][..])
            .prop_map(str::to_owned),
        1 => (1..5000_usize).prop_map(|n| format!("\"{}\"", "x".repeat(n))),
    ];
    let number = prop_oneof![
        any::<i64>().prop_map(|n| n.to_string()),
        any::<u64>().prop_map(|n| n.to_string()),
        (0..300_u64).prop_map(|n| n.to_string()),
        any::<f64>().prop_filter("a number", |n| n.is_finite()).prop_map(|n| format!("{n:e}")),
        select(&["-0", "1e400", "-1E-400", "0.10", "18446744073709551616"][..]).prop_map(str::to_owned),
        (1..2000_usize).prop_map(|n| "9".repeat(n)),
    ];
    let deep = (1..2040_usize, any::<bool>()).prop_map(|(depth, is_list)| {
        let (open, close) = if is_list { ("[", "]") } else { (r#"{"a":"#, "}") };
        let depth = if is_list { depth } else { depth / 3 };
        format!("{}{}{}", open.repeat(depth), if is_list { "" } else { "0" }, close.repeat(depth))
    });
    let leaf = prop_oneof![
        3 => select(&["null", "true", "false", "[]", "{}"][..]).prop_map(str::to_owned),
        4 => number,
        4 => text,
        1 => deep,
    ];
    // Few names, so that objects get duplicate keys.
    let name = select(&["name", "type", "status", "activities", "state", "url", "id", "0", "é", ""][..]);
    leaf.prop_recursive(3, 12, 4, move |inner| {
        let pair = (name.clone(), inner.clone()).prop_map(|(name, value)| format!(" \"{name}\" :{value}"));
        prop_oneof![
            vec(inner, 0..4).prop_map(|items| format!("[{}]", items.join(" ,\n"))),
            vec(pair, 0..5).prop_map(|pairs| format!("{{{} }}", pairs.join(","))),
        ]
    })
}

fn generated() -> impl Strategy<Value = Payload> {
    let op = prop_oneof![
        12 => select(OPCODE_FIELDS).prop_map(|(op, fields)| (op.to_string(), Some(op), fields)),
        1 => select(UNKNOWN_OPCODES).prop_map(|op| (op.to_owned(), None, OPCODE_FIELDS[1].1)),
        1 => select(INVALID_OPCODES).prop_map(|op| (op.to_owned(), None, OPCODE_FIELDS[1].1)),
    ];
    let edit = prop_oneof![
        20 => Just(FieldEdit::Keep),
        1 => Just(FieldEdit::Drop),
        2 => json().prop_map(FieldEdit::Replace),
        1 => json().prop_map(FieldEdit::Duplicate),
    ];
    let d = prop_oneof![8 => Just(DataShape::Fields), 1 => Just(DataShape::Missing), 2 => json().prop_map(DataShape::Replace)];
    let extra = vec((select(&["s", "t", "x", "op"][..]), json()), 0..2);
    (op, vec(edit, 8), d, extra, any::<bool>()).prop_map(
        |((op_text, op, fields), edits, d, extra, is_first)| {
            let is_unchanged = edits.iter().take(fields.len()).all(|edit| matches!(edit, FieldEdit::Keep));
            let mut all = vec![format!("\"op\": {op_text}")];
            let written = match &d {
                DataShape::Missing => None,
                DataShape::Replace(text) => Some(text.clone()),
                DataShape::Fields if op == Some(1) => Some("null".to_owned()),
                DataShape::Fields => Some(object(fields, &edits)),
            };
            all.extend(written.map(|d| format!("\"d\":{d}")));
            if is_first {
                all.reverse();
            }
            all.extend(extra.iter().map(|(name, value)| format!("\"{name}\":{value}")));
            let has_duplicate_op = extra.iter().any(|(name, _)| *name == "op");
            let (without_session, with_session) = match op {
                _ if has_duplicate_op => (closes(&[4002]), closes(&[4002])),
                Some(op) => (without_session(op, &d, is_unchanged), with_session(op, &d)),
                None if UNKNOWN_OPCODES.contains(&op_text.as_str()) => (closes(&[4001]), closes(&[4001])),
                None => (closes(&[4002]), closes(&[4002])),
            };
            let is_heartbeat =
                op == Some(1) && without_session.may_continue && without_session.codes.is_empty();
            let text = format!("{{{}}}", all.join(",")).into_bytes();
            Payload { text, without_session, with_session, is_heartbeat }
        },
    )
}

fn object(fields: &[(&str, &str)], edits: &[FieldEdit]) -> String {
    let mut pairs = Vec::new();
    for ((name, value), edit) in fields.iter().zip(edits) {
        match edit {
            FieldEdit::Keep => pairs.push(format!("\"{name}\":{value}")),
            FieldEdit::Drop => {}
            FieldEdit::Replace(other) => pairs.push(format!("\"{name}\":{other}")),
            FieldEdit::Duplicate(other) => {
                pairs.extend([value, &other.as_str()].map(|v| format!("\"{name}\":{v}")))
            }
        }
    }
    format!("{{{}}}", pairs.join(","))
}

fn without_session(op: u64, d: &DataShape, is_unchanged: bool) -> Outcomes {
    match op {
        1 => heartbeat_outcomes(d),
        2 if is_unchanged && matches!(d, DataShape::Fields) => OPENS_SESSION,
        2 => Outcomes { codes: &[4002, 4004, 4010, 4013], may_continue: false, may_open_session: true },
        // An unknown session does not close the connection.
        6 => Outcomes { codes: &[4002, 4004], may_continue: true, may_open_session: true },
        _ => closes(&[4003]),
    }
}

fn with_session(op: u64, d: &DataShape) -> Outcomes {
    match op {
        1 => heartbeat_outcomes(d),
        2 | 6 => closes(&[4005]),
        3 | 8 => Outcomes { codes: &[4002], ..ACCEPTED },
        // Voice and soundboard opcodes are accepted with any content.
        _ => ACCEPTED,
    }
}

fn heartbeat_outcomes(d: &DataShape) -> Outcomes {
    match d {
        DataShape::Fields | DataShape::Missing => ACCEPTED,
        DataShape::Replace(d) if d == "null" || d.parse::<u64>().is_ok() => ACCEPTED,
        // An out-of-range or malformed number.
        DataShape::Replace(d) if d.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => {
            Outcomes { codes: &[4002], ..ACCEPTED }
        }
        DataShape::Replace(_) => closes(&[4002]),
    }
}

/// A byte-level mutation.
#[derive(Debug, Clone)]
enum Mutation {
    Overwrite(u8),
    Delete(usize),
    Repeat(usize),
    Insert(&'static [u8]),
}

/// A valid payload with mutated bytes. Any outcome is allowed.
fn mutated() -> impl Strategy<Value = Payload> {
    let mutation = prop_oneof![
        any::<u8>().prop_map(Mutation::Overwrite),
        prop::char::range('!', '~').prop_map(|c| Mutation::Overwrite(c as u8)),
        (1..40_usize).prop_map(Mutation::Delete),
        (1..40_usize).prop_map(Mutation::Repeat),
        select(FRAGMENTS).prop_map(Mutation::Insert),
    ];
    (select(OPCODE_FIELDS), vec((any::<Index>(), mutation), 1..4)).prop_map(|((op, fields), mutations)| {
        let d = object(fields, &vec![FieldEdit::Keep; fields.len()]);
        let mut text = format!("{{\"op\":{op},\"d\":{d},\"s\":null,\"t\":null}}").into_bytes();
        for (at, mutation) in mutations {
            let at = at.index(text.len() + 1);
            let upto = |count: usize| at..(at + count).min(text.len());
            match mutation {
                Mutation::Overwrite(byte) if at < text.len() => text[at] = byte,
                Mutation::Overwrite(byte) => text.push(byte),
                Mutation::Delete(count) => drop(text.drain(upto(count))),
                Mutation::Repeat(count) => {
                    let part = text[upto(count)].to_vec();
                    text.splice(at..at, part);
                }
                Mutation::Insert(bytes) => drop(text.splice(at..at, bytes.iter().copied())),
            }
        }
        let any = Outcomes { codes: ALL_CODES, may_continue: true, may_open_session: true };
        Payload { text, without_session: any, with_session: any, is_heartbeat: false }
    })
}

fn message(case: impl Strategy<Value = Payload>) -> impl Strategy<Value = ClientMessage> {
    let cuts = prop_oneof![3 => Just(Vec::new()), 1 => vec(any::<Index>(), 0..4)];
    let is_binary = prop::bool::weighted(0.02);
    (case, is_binary, cuts, prop::bool::weighted(0.1), any::<[u8; 4]>()).prop_map(
        |(case, is_binary, cuts, has_pings, mask)| ClientMessage { case, is_binary, cuts, has_pings, mask },
    )
}

/// A conversation: a few payloads, usually a valid IDENTIFY, then more payloads.
fn conversation<S: Strategy<Value = Payload>>(case: fn() -> S) -> impl Strategy<Value = Vec<ClientMessage>> {
    let login = message(Just(OPCODE_FIELDS[1].1).prop_map(|fields| {
        let d = object(fields, &vec![FieldEdit::Keep; fields.len()]);
        let text = format!("{{\"op\":2,\"d\":{d}}}").into_bytes();
        Payload { text, without_session: OPENS_SESSION, with_session: closes(&[4005]), is_heartbeat: false }
    }));
    let login = prop_oneof![1 => Just(None), 3 => login.prop_map(Some)];
    (vec(message(case()), 0..2), login, vec(message(case()), 0..5))
        .prop_map(|(before, login, after)| before.into_iter().chain(login).chain(after).collect())
}

/// Conversations of grammar-based payloads.
pub(super) fn generated_conversations() -> impl Strategy<Value = Vec<ClientMessage>> {
    conversation(generated)
}

pub(super) fn mutated_conversations() -> impl Strategy<Value = Vec<ClientMessage>> {
    conversation(mutated)
}
