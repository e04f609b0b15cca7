//! Lenient parsing of client payloads, and the gateway's close codes.
//!
//! Parsing never recurses into client-controlled nesting: unknown fields are skipped iteratively, and
//! anything forwarded to other clients is rebuilt from known fields.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Number;
use serde_json::value::{RawValue, to_raw_value};

use super::cursor::ClientShard;
use crate::event::intents;
use crate::id::Id;

const ACTIVITIES_MAX: usize = 8;
/// Maximum characters in an activity's name or state (Discord's limit).
const ACTIVITY_TEXT_MAX: usize = 128;
/// Maximum bytes of a member request's nonce. A longer one is omitted, as in Discord.
const NONCE_BYTES_MAX: usize = 32;
/// Maximum users per member request, by id or by query.
pub(super) const REQUESTED_MEMBERS_MAX: usize = 100;
/// Maximum `num_shards` in IDENTIFY.
const CLIENT_SHARDS_MAX: u32 = 16_384;

/// Tells the client that it has no session.
pub(super) const INVALID_SESSION: &str = r#"{"op":9,"s":null,"t":null,"d":false}"#;
pub(super) const RECONNECT: &str = r#"{"op":7,"s":null,"t":null,"d":null}"#;

/// Why the server closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client should reconnect and resume: drain, heartbeat timeout or slow consumer.
    Reconnect(&'static str),
    UnknownOpcode,
    DecodeError,
    /// A payload that needs a session arrived before IDENTIFY.
    NotAuthenticated,
    /// An unknown token.
    AuthenticationFailed,
    /// A second IDENTIFY or RESUME.
    AlreadyAuthenticated,
    RateLimited,
    InvalidShard,
    /// An unsupported version or encoding.
    InvalidVersion,
    InvalidIntents,
    /// Privileged intents that are disabled here.
    DisallowedIntents,
    /// A WebSocket protocol violation.
    WebSocket(u16, &'static str),
}

impl CloseReason {
    pub(super) fn code(self) -> u16 {
        match self {
            Self::Reconnect(_) => 4000,
            Self::UnknownOpcode => 4001,
            Self::DecodeError => 4002,
            Self::NotAuthenticated => 4003,
            Self::AuthenticationFailed => 4004,
            Self::AlreadyAuthenticated => 4005,
            Self::RateLimited => 4008,
            Self::InvalidShard => 4010,
            Self::InvalidVersion => 4012,
            Self::InvalidIntents => 4013,
            Self::DisallowedIntents => 4014,
            Self::WebSocket(code, _) => code,
        }
    }

    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Reconnect(reason) | Self::WebSocket(_, reason) => reason,
            Self::UnknownOpcode => "Unknown opcode.",
            Self::DecodeError => "Error while decoding payload.",
            Self::NotAuthenticated => "Not authenticated.",
            Self::AuthenticationFailed => "Authentication failed.",
            Self::AlreadyAuthenticated => "Already authenticated.",
            Self::RateLimited => "Rate limited.",
            Self::InvalidShard => "Invalid shard.",
            Self::InvalidVersion => "Invalid API version.",
            Self::InvalidIntents => "Invalid intent(s).",
            Self::DisallowedIntents => "Disallowed intent(s).",
        }
    }
}

/// A payload from a client.
#[derive(Debug)]
pub(super) enum Op {
    /// Carries the last sequence number that the client received.
    Heartbeat(Option<u64>),
    Identify(Box<Identify>),
    Resume(Box<Resume>),
    Presence(ClientPresence),
    RequestMembers(Box<MembersRequest>),
    /// A valid opcode that has no effect here: voice, soundboards.
    Ignored,
}

#[derive(Debug, PartialEq)]
pub(super) struct Identify {
    pub(super) token: String,
    pub(super) intents: u64,
    pub(super) client_shard: ClientShard,
    pub(super) large_threshold: usize,
    pub(super) presence: ClientPresence,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resume {
    pub(super) token: String,
    pub(super) session: String,
    /// The last sequence number received. Without one there is nothing to resume.
    pub(super) seq: Option<u64>,
}

/// The presence that one session has set.
#[derive(Debug, Clone)]
pub(super) struct ClientPresence {
    /// `online`, `idle`, `dnd`, `invisible` or `offline`.
    pub(super) status: &'static str,
    /// The activities, reduced to the supported fields.
    pub(super) activities: Box<[Box<RawValue>]>,
    /// The user is not looking, so the session does not hold back push notifications.
    pub(super) is_afk: bool,
}

impl ClientPresence {
    /// In the form in which a client sends it.
    pub(super) fn encode(&self) -> String {
        let activities = Vec::from_iter(self.activities.iter().map(|activity| activity.get())).join(",");
        format!(r#"{{"status":"{}","afk":{},"activities":[{activities}]}}"#, self.status, self.is_afk)
    }

    /// The default for an empty text.
    pub(super) fn decode(text: &str) -> ClientPresence {
        parse_presence(text).unwrap_or_default()
    }
}

impl Default for ClientPresence {
    fn default() -> ClientPresence {
        ClientPresence { status: "online", activities: Box::default(), is_afk: false }
    }
}

impl PartialEq for ClientPresence {
    fn eq(&self, other: &ClientPresence) -> bool {
        let texts = |presence: &ClientPresence| {
            presence.activities.iter().map(|a| a.get().to_owned()).collect::<Vec<_>>()
        };
        self.status == other.status && self.is_afk == other.is_afk && texts(self) == texts(other)
    }
}

/// REQUEST_GUILD_MEMBERS.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MembersRequest {
    pub(super) guild: Id,
    pub(super) filter: MemberFilter,
    pub(super) presences: bool,
    pub(super) nonce: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MemberFilter {
    /// A name prefix and a limit. No limit means all members.
    Prefix(String, Option<usize>),
    Ids(Vec<Id>),
}

#[derive(Deserialize)]
struct Envelope<'a> {
    op: u64,
    #[serde(borrow, default)]
    d: Option<&'a RawValue>,
}

/// Parses a payload. Without a session, only heartbeats, IDENTIFY and RESUME are allowed.
pub(super) fn parse(text: &str, has_session: bool) -> Result<Op, CloseReason> {
    let Envelope { op, d } = serde_json::from_str(text).map_err(|_| CloseReason::DecodeError)?;
    let d = d.map_or("null", RawValue::get);
    match (op, has_session) {
        (1, _) => parse_heartbeat(d).map(Op::Heartbeat),
        (2 | 6, true) => Err(CloseReason::AlreadyAuthenticated),
        (2, false) => parse_identify(d).map(|i| Op::Identify(Box::new(i))),
        (6, false) => parse_resume(d).map(|r| Op::Resume(Box::new(r))),
        (3 | 4 | 8 | 31 | 43, false) => Err(CloseReason::NotAuthenticated),
        (3, true) => parse_presence(d).map(Op::Presence),
        (4 | 31 | 43, true) => Ok(Op::Ignored),
        (8, true) => parse_members_request(d).map(|m| Op::RequestMembers(Box::new(m))),
        _ => Err(CloseReason::UnknownOpcode),
    }
}

fn parse_data<'a, T: Deserialize<'a>>(d: &'a str) -> Result<T, CloseReason> {
    serde_json::from_str(d).map_err(|_| CloseReason::DecodeError)
}

fn parse_heartbeat(d: &str) -> Result<Option<u64>, CloseReason> {
    // A negative or fractional number is treated as absent.
    parse_data::<Option<Number>>(d).map(|n| n.and_then(|n| n.as_u64()))
}

/// Strips the `Bot ` prefix, which only some libraries send.
fn strip_scheme(token: &str) -> String {
    token.strip_prefix("Bot ").unwrap_or(token).to_owned()
}

fn parse_identify(d: &str) -> Result<Identify, CloseReason> {
    #[derive(Deserialize)]
    struct Wire<'a> {
        #[serde(borrow)]
        token: Cow<'a, str>,
        intents: Number,
        #[serde(default)]
        large_threshold: Option<Number>,
        #[serde(borrow, default)]
        shard: Option<&'a RawValue>,
        #[serde(borrow, default)]
        presence: Option<&'a RawValue>,
    }
    let wire: Wire<'_> = parse_data(d)?;
    let intents = wire.intents.as_u64().ok_or(CloseReason::InvalidIntents)?;
    if intents & !intents::KNOWN != 0 {
        return Err(CloseReason::InvalidIntents);
    }
    let client_shard = match wire.shard {
        None => ClientShard::ALL,
        Some(shard) => {
            let [id, count]: [u32; 2] =
                serde_json::from_str(shard.get()).map_err(|_| CloseReason::InvalidShard)?;
            ClientShard::new(id, count)
                .filter(|_| count <= CLIENT_SHARDS_MAX)
                .ok_or(CloseReason::InvalidShard)?
        }
    };
    let large_threshold = wire.large_threshold.and_then(|n| n.as_u64()).unwrap_or(50).clamp(50, 250);
    Ok(Identify {
        token: strip_scheme(&wire.token),
        intents,
        client_shard,
        large_threshold: large_threshold as usize,
        presence: wire.presence.map_or(Ok(ClientPresence::default()), |p| parse_presence(p.get()))?,
    })
}

fn parse_resume(d: &str) -> Result<Resume, CloseReason> {
    #[derive(Deserialize)]
    struct Wire<'a> {
        #[serde(borrow)]
        token: Cow<'a, str>,
        session_id: String,
        #[serde(default)]
        seq: Option<Number>,
    }
    let wire: Wire<'_> = parse_data(d)?;
    let seq = wire.seq.and_then(|n| n.as_u64());
    Ok(Resume { token: strip_scheme(&wire.token), session: wire.session_id, seq })
}

fn parse_presence(d: &str) -> Result<ClientPresence, CloseReason> {
    #[derive(Deserialize)]
    struct Wire<'a> {
        #[serde(borrow, default)]
        status: Option<Cow<'a, str>>,
        #[serde(borrow, default)]
        activities: Option<Vec<&'a RawValue>>,
        #[serde(borrow, default)]
        afk: Option<&'a RawValue>,
    }
    let wire: Wire<'_> = parse_data(d)?;
    let status = match wire.status.as_deref() {
        // Go clients send an empty string for a field that is not set.
        None | Some("" | "online") => "online",
        Some("idle") => "idle",
        Some("dnd") => "dnd",
        Some("invisible") => "invisible",
        Some("offline") => "offline",
        Some(_) => return Err(CloseReason::DecodeError),
    };
    let all = wire.activities.unwrap_or_default();
    let activities =
        all.into_iter().take(ACTIVITIES_MAX).map(|a| parse_activity(a.get())).collect::<Result<_, _>>()?;
    let is_afk = wire.afk.is_some_and(|afk| afk.get() == "true");
    Ok(ClientPresence { status, activities, is_afk })
}

/// Rebuilds an activity from known fields, so that one client cannot send what other clients fail to parse.
fn parse_activity(d: &str) -> Result<Box<RawValue>, CloseReason> {
    #[derive(Deserialize)]
    struct Wire<'a> {
        #[serde(borrow)]
        name: Cow<'a, str>,
        #[serde(rename = "type", default)]
        kind: Option<Number>,
        #[serde(borrow, default)]
        state: Option<Cow<'a, str>>,
        #[serde(borrow, default)]
        url: Option<Cow<'a, str>>,
    }
    let wire: Wire<'_> = parse_data(d)?;
    let truncate = |text: &str| text.chars().take(ACTIVITY_TEXT_MAX).collect::<String>();
    let mut activity = serde_json::json!({
        "name": truncate(&wire.name),
        "type": wire.kind.and_then(|n| n.as_u64()).filter(|kind| *kind <= 5).unwrap_or(0),
        "created_at": 0,
    });
    for (key, text) in [("state", &wire.state), ("url", &wire.url)] {
        if let Some(text) = text {
            activity[key] = truncate(text).into();
        }
    }
    to_raw_value(&activity).map_err(|_| CloseReason::DecodeError)
}

fn parse_members_request(d: &str) -> Result<MembersRequest, CloseReason> {
    /// Some libraries send a list instead of a single id.
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(Id),
        Many(Vec<Id>),
    }
    #[derive(Deserialize)]
    struct Wire {
        guild_id: OneOrMany,
        #[serde(default)]
        query: Option<String>,
        #[serde(default)]
        limit: Option<Number>,
        #[serde(default)]
        user_ids: Option<OneOrMany>,
        #[serde(default)]
        presences: Option<bool>,
        #[serde(default)]
        nonce: Option<String>,
    }
    let wire: Wire = parse_data(d)?;
    let guild = match wire.guild_id {
        OneOrMany::One(id) => id,
        OneOrMany::Many(ids) => *ids.first().ok_or(CloseReason::DecodeError)?,
    };
    let limit = wire.limit.and_then(|n| n.as_u64()).unwrap_or(0);
    let filter = match (wire.user_ids, wire.query) {
        (Some(OneOrMany::One(id)), _) => MemberFilter::Ids(vec![id]),
        (Some(OneOrMany::Many(ids)), _) => {
            MemberFilter::Ids(ids.into_iter().take(REQUESTED_MEMBERS_MAX).collect())
        }
        (None, Some(query)) if query.is_empty() && limit == 0 => MemberFilter::Prefix(query, None),
        (None, Some(query)) => {
            let limit = usize::try_from(limit).unwrap_or(usize::MAX).min(REQUESTED_MEMBERS_MAX);
            MemberFilter::Prefix(query, Some(if limit == 0 { REQUESTED_MEMBERS_MAX } else { limit }))
        }
        (None, None) => return Err(CloseReason::DecodeError),
    };
    let nonce = wire.nonce.filter(|nonce| nonce.len() <= NONCE_BYTES_MAX);
    Ok(MembersRequest { guild, filter, presences: wire.presences.unwrap_or(false), nonce })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close_code(text: &str, has_session: bool) -> u16 {
        parse(text, has_session).expect_err(text).code()
    }

    #[test]
    fn empty_status_is_online() {
        let presence = r#"{"since":0,"game":{"name":"","type":0},"status":"","afk":false}"#;
        assert_eq!(parse_presence(presence), Ok(ClientPresence::default()));
    }

    fn try_identify(d: &str) -> Result<Identify, CloseReason> {
        match parse(&format!(r#"{{"op":2,"d":{d}}}"#), false)? {
            Op::Identify(identify) => Ok(*identify),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn malformed_payload_is_4002_and_unknown_opcode_4001() {
        for text in
            ["", "{", "[]", "null", "7", r#"{"d":1}"#, r#"{"op":"1"}"#, r#"{"op":-1}"#, r#"{"op":1.5}"#]
        {
            assert_eq!(close_code(text, true), 4002, "{text}");
        }
        for text in [r#"{"op":0}"#, r#"{"op":5,"d":null}"#, r#"{"op":11}"#, r#"{"op":99}"#] {
            assert_eq!((close_code(text, true), close_code(text, false)), (4001, 4001), "{text}");
        }
    }

    #[test]
    fn allowed_opcodes_depend_on_authentication() {
        for op in [3, 4, 8, 31, 43] {
            assert_eq!(close_code(&format!(r#"{{"op":{op},"d":{{}}}}"#), false), 4003);
        }
        for op in [2, 6] {
            assert_eq!(close_code(&format!(r#"{{"op":{op},"d":{{}}}}"#), true), 4005);
        }
        for (d, seq) in [("null", None), ("251", Some(251)), ("-1", None)] {
            let Ok(Op::Heartbeat(actual)) = parse(&format!(r#"{{"op":1,"d":{d}}}"#), false) else {
                panic!("{d}")
            };
            assert_eq!(actual, seq);
        }
        assert_eq!(close_code(r#"{"op":1,"d":"x"}"#, true), 4002);
    }

    #[test]
    fn identify_parses_as_client_libraries_send_it() {
        // Has serenity's `since` format, twilight's extra fields and token prefix, and discord.py's
        // `compress`.
        let text = r#"{"token":"Bot abc","intents":513,"compress":true,"capabilities":0,"large_threshold":250,
            "properties":{"os":"linux","browser":"x","device":"x"},"shard":[1,4],
            "presence":{"status":"idle","afk":false,"activities":[{"name":"a game","type":0,"x":[[[]]]}],
                "since":{"secs_since_epoch":1,"nanos_since_epoch":2}}}"#;
        let identify = try_identify(text).unwrap();
        assert_eq!((identify.token.as_str(), identify.intents, identify.large_threshold), ("abc", 513, 250));
        assert_eq!(identify.client_shard, ClientShard::new(1, 4).unwrap());
        assert_eq!(identify.presence.status, "idle");
        let activity: serde_json::Value =
            serde_json::from_str(identify.presence.activities[0].get()).unwrap();
        assert_eq!(activity, serde_json::json!({"name": "a game", "type": 0, "created_at": 0}));
        let minimal = try_identify(r#"{"token":"abc","intents":0,"presence":null,"shard":null}"#).unwrap();
        assert_eq!(
            (minimal.client_shard, minimal.large_threshold, minimal.presence),
            (ClientShard::ALL, 50, ClientPresence::default())
        );
    }

    #[test]
    fn invalid_identify_gets_the_matching_close_code() {
        for (d, code) in [
            (r#"{"intents":0}"#, 4002),
            (r#"{"token":"a"}"#, 4002),
            (r#"{"token":1,"intents":0}"#, 4002),
            (r#"{"token":"a","intents":-1}"#, 4013),
            (r#"{"token":"a","intents":1.5}"#, 4013),
            (r#"{"token":"a","intents":262144}"#, 4013),
            (r#"{"token":"a","intents":18446744073709551615}"#, 4013),
            (r#"{"token":"a","intents":0,"shard":[1,1]}"#, 4010),
            (r#"{"token":"a","intents":0,"shard":[0,0]}"#, 4010),
            (r#"{"token":"a","intents":0,"shard":[-1,2]}"#, 4010),
            (r#"{"token":"a","intents":0,"shard":[0]}"#, 4010),
            (r#"{"token":"a","intents":0,"shard":"0"}"#, 4010),
            (r#"{"token":"a","intents":0,"shard":[0,100000]}"#, 4010),
            (r#"{"token":"a","intents":0,"presence":{"status":"away"}}"#, 4002),
        ] {
            assert_eq!(try_identify(d).expect_err(d).code(), code, "{d}");
        }
    }

    #[test]
    fn deep_nesting_is_neither_recursed_nor_forwarded() {
        let deep = "[".repeat(2000) + &"]".repeat(2000);
        assert!(matches!(parse(&format!(r#"{{"op":4,"d":{deep}}}"#), true), Ok(Op::Ignored)));
        assert_eq!(close_code(&format!(r#"{{"op":2,"d":{deep}}}"#), false), 4002);
        let text = format!(r#"{{"op":3,"d":{{"status":"dnd","activities":[{{"name":"x","y":{deep}}}]}}}}"#);
        let Ok(Op::Presence(presence)) = parse(&text, true) else { panic!("payload was rejected") };
        assert!(!presence.activities[0].get().contains('['));
    }

    #[test]
    fn members_are_requested_by_prefix_or_id() {
        let request = |d: &str| match parse(&format!(r#"{{"op":8,"d":{d}}}"#), true) {
            Ok(Op::RequestMembers(members)) => Ok(*members),
            Ok(other) => panic!("{other:?}"),
            Err(close) => Err(close.code()),
        };
        let all = request(r#"{"guild_id":"10","query":"","limit":0,"presences":true,"nonce":"n"}"#).unwrap();
        let filter = MemberFilter::Prefix(String::new(), None);
        let nonce = Some("n".to_owned());
        assert_eq!(all, MembersRequest { guild: Id(10), filter, presences: true, nonce });
        let filter_of = |d| request(d).unwrap().filter;
        let prefix = |limit| MemberFilter::Prefix("ab".to_owned(), Some(limit));
        assert_eq!(filter_of(r#"{"guild_id":10,"query":"ab","limit":5}"#), prefix(5));
        assert_eq!(filter_of(r#"{"guild_id":["10"],"query":"ab","limit":0}"#), prefix(100));
        assert_eq!(filter_of(r#"{"guild_id":"10","user_ids":"3"}"#), MemberFilter::Ids(vec![Id(3)]));
        assert_eq!(
            filter_of(r#"{"guild_id":"10","user_ids":["3",4],"limit":0}"#),
            MemberFilter::Ids(vec![Id(3), Id(4)])
        );
        assert_eq!(request(r#"{"guild_id":"10"}"#), Err(4002));
        assert_eq!(request(r#"{"guild_id":[],"query":""}"#), Err(4002));
        let long = format!(r#"{{"guild_id":"10","query":"","nonce":"{}"}}"#, "n".repeat(33));
        assert_eq!(request(&long).unwrap().nonce, None);
    }

    #[test]
    fn resume_without_seq_is_parsed() {
        let text = r#"{"op":6,"d":{"token":"Bot t","session_id":"s","seq":null}}"#;
        let Ok(Op::Resume(resume)) = parse(text, false) else { panic!("payload was rejected") };
        assert_eq!(*resume, Resume { token: "t".to_owned(), session: "s".to_owned(), seq: None });
        assert_eq!(close_code(r#"{"op":6,"d":{"token":"t"}}"#, false), 4002);
    }
}
