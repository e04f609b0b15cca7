//! Binary encoding of messages: little-endian integers and length-prefixed byte strings.
//!
//! It is hand-written so that entries are never parsed or copied on the way: they are slices of the received
//! frame, and go to the log and to other nodes as they are.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::entry::{Entry, LogId, Member, NodeId};
use crate::message::{
    AppendEntries, AppendEntriesResponse, AppendResult, InstallSnapshot, Message, Rejection, RelayInfo,
    Request, RequestVote, RequestVoteResponse, Response, VoteKind,
};

/// Maximum size of a message: a batch of [`APPEND_BYTES_MAX`] plus one entry of maximum size. Snapshot chunks
/// ([`SNAPSHOT_CHUNK_BYTES`]) are smaller.
pub const FRAME_MAX: usize = ENTRY_MAX + APPEND_BYTES_MAX + 1024;
/// Maximum size of an entry. A larger command, such as a transaction of 128 values of 512 KiB, is rejected.
pub const ENTRY_MAX: usize = 8 * 1024 * 1024;
/// An AppendEntries batch is full after this many bytes of entries.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum entries per message.
pub const APPEND_ENTRIES_MAX: usize = 4096;
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum bytes of a name or an address.
const TEXT_MAX: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid message: {0}")]
pub struct DecodeError(pub &'static str);

type DecodeResult<T> = Result<T, DecodeError>;

#[must_use]
pub fn encoded_size_hint(message: &Message) -> usize {
    const FIXED_FIELDS_BYTES: usize = 96;
    FIXED_FIELDS_BYTES
        + match message {
            Message::AppendEntries(append) => {
                append.entries.iter().map(|entry| 4 + entry.as_bytes().len()).sum()
            }
            Message::InstallSnapshot(chunk) => chunk.data.len(),
            Message::Request { request: Request::Propose(bytes) | Request::Call(bytes), .. }
            | Message::Response { response: Response::CallReply(bytes), .. } => bytes.len(),
            _ => 0,
        }
}

/// Appends the encoded message to `out`, without a length prefix.
pub fn encode(message: &Message, out: &mut BytesMut) {
    match message {
        Message::AppendEntries(append) => {
            out.put_u8(0);
            put_append(append, out);
        }
        Message::AppendEntriesResponse(AppendEntriesResponse { term, read_round, result }) => {
            put_tagged(out, 1, &[*term, *read_round]);
            match result {
                AppendResult::Matched(index) => put_tagged(out, 0, &[*index]),
                AppendResult::Conflict { rejected_index, hint } => {
                    put_tagged(out, 1, &[*rejected_index, hint.term, hint.index])
                }
            }
        }
        Message::RequestVote(RequestVote { term, last_log, kind }) => {
            put_tagged(out, 2, &[*term, last_log.term, last_log.index]);
            out.put_u8(*kind as u8);
        }
        Message::RequestVoteResponse(RequestVoteResponse { term, requested_term, kind, granted }) => {
            put_tagged(out, 3, &[*term, *requested_term]);
            out.put_u8(*kind as u8);
            out.put_u8(u8::from(*granted));
        }
        Message::TimeoutNow { term } => put_tagged(out, 4, &[*term]),
        Message::InstallSnapshot(InstallSnapshot { term, last_included, offset, total, data }) => {
            put_tagged(out, 5, &[*term, last_included.term, last_included.index, *offset, *total]);
            put_bytes(out, data);
        }
        Message::InstallSnapshotResponse { last_included, received } => {
            put_tagged(out, 6, &[last_included.term, last_included.index, *received])
        }
        Message::Follow { last_log } => put_tagged(out, 7, &[last_log.term, last_log.index]),
        Message::Fetch { applied } => put_tagged(out, 10, &[applied.term, applied.index]),
        Message::Request { request_id, request } => {
            put_tagged(out, 8, &[*request_id]);
            put_request(request, out);
        }
        Message::Response { request_id, response } => {
            put_tagged(out, 9, &[*request_id]);
            put_response(response, out);
        }
    }
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// When the frame is malformed, truncated or has trailing bytes.
pub fn decode(mut frame: Bytes) -> DecodeResult<Message> {
    let buf = &mut frame;
    let message = match get_u8(buf)? {
        0 => Message::AppendEntries(get_append(buf)?),
        1 => {
            let (term, read_round) = (get_u64(buf)?, get_u64(buf)?);
            let result = match get_u8(buf)? {
                0 => AppendResult::Matched(get_u64(buf)?),
                1 => AppendResult::Conflict { rejected_index: get_u64(buf)?, hint: get_log_id(buf)? },
                _ => return Err(DecodeError("unknown append result")),
            };
            Message::AppendEntriesResponse(AppendEntriesResponse { term, read_round, result })
        }
        2 => Message::RequestVote(RequestVote {
            term: get_u64(buf)?,
            last_log: get_log_id(buf)?,
            kind: get_vote_kind(buf)?,
        }),
        3 => Message::RequestVoteResponse(RequestVoteResponse {
            term: get_u64(buf)?,
            requested_term: get_u64(buf)?,
            kind: get_vote_kind(buf)?,
            granted: get_bool(buf)?,
        }),
        4 => Message::TimeoutNow { term: get_u64(buf)? },
        5 => Message::InstallSnapshot(InstallSnapshot {
            term: get_u64(buf)?,
            last_included: get_log_id(buf)?,
            offset: get_u64(buf)?,
            total: get_u64(buf)?,
            data: get_bytes(buf, SNAPSHOT_CHUNK_BYTES)?,
        }),
        6 => Message::InstallSnapshotResponse { last_included: get_log_id(buf)?, received: get_u64(buf)? },
        7 => Message::Follow { last_log: get_log_id(buf)? },
        8 => Message::Request { request_id: get_u64(buf)?, request: get_request(buf)? },
        9 => Message::Response { request_id: get_u64(buf)?, response: get_response(buf)? },
        10 => Message::Fetch { applied: get_log_id(buf)? },
        _ => return Err(DecodeError("unknown message type")),
    };
    if buf.is_empty() { Ok(message) } else { Err(DecodeError("trailing bytes")) }
}

fn put_append(append: &AppendEntries, out: &mut BytesMut) {
    let AppendEntries { term, prev_log, entries, leader_commit, read_round, relay } = append;
    put_u64s(out, &[*term, prev_log.term, prev_log.index, *leader_commit, *read_round]);
    match relay {
        None => out.put_u8(0),
        Some(RelayInfo { leader, last_contact_ms }) => {
            out.put_u8(1 + u8::from(leader.is_some()));
            out.put_u32_le(*last_contact_ms);
            out.put_u64_le(leader.map_or(0, |id| id.0));
        }
    }
    out.put_u32_le(entries.len() as u32);
    for entry in entries {
        put_bytes(out, entry.as_bytes());
    }
}

fn get_append(buf: &mut Bytes) -> DecodeResult<AppendEntries> {
    let (term, prev_log, leader_commit, read_round) =
        (get_u64(buf)?, get_log_id(buf)?, get_u64(buf)?, get_u64(buf)?);
    let relay = match get_u8(buf)? {
        0 => None,
        flag @ (1 | 2) => {
            let (last_contact_ms, leader) = (get_u32(buf)?, get_u64(buf)?);
            Some(RelayInfo { last_contact_ms, leader: (flag == 2).then_some(NodeId(leader)) })
        }
        _ => return Err(DecodeError("invalid relay flag")),
    };
    let count = get_u32(buf)? as usize;
    if count > APPEND_ENTRIES_MAX {
        return Err(DecodeError("too many entries"));
    }
    let mut entries = Vec::with_capacity(count);
    let mut prev_term = prev_log.term;
    for _ in 0..count {
        let entry = Entry::decode(get_bytes(buf, ENTRY_MAX)?).map_err(|error| DecodeError(error.0))?;
        // The core relies on terms being in order. A correct leader never violates this.
        if entry.term() < prev_term || entry.term() > term.max(prev_term) && relay.is_none() {
            return Err(DecodeError("terms out of order"));
        }
        prev_term = entry.term();
        entries.push(entry);
    }
    Ok(AppendEntries { term, prev_log, entries, leader_commit, read_round, relay })
}

fn put_request(request: &Request, out: &mut BytesMut) {
    match request {
        Request::Propose(command) => put_tagged_bytes(out, 0, command),
        Request::ReadIndex => out.put_u8(1),
        Request::Call(body) => put_tagged_bytes(out, 2, body),
        Request::AddVoter(Member { id, name, address }) => {
            put_tagged(out, 3, &[id.0]);
            put_bytes(out, name.as_bytes());
            put_bytes(out, address.as_bytes());
        }
        Request::RemoveVoter(id) => put_tagged(out, 4, &[id.0]),
        Request::ReplaceVoter(id) => put_tagged(out, 5, &[id.0]),
    }
}

fn get_request(buf: &mut Bytes) -> DecodeResult<Request> {
    Ok(match get_u8(buf)? {
        0 => Request::Propose(get_bytes(buf, ENTRY_MAX)?),
        1 => Request::ReadIndex,
        2 => Request::Call(get_bytes(buf, ENTRY_MAX)?),
        3 => Request::AddVoter(Member {
            id: NodeId(get_u64(buf)?),
            name: get_string(buf)?,
            address: get_string(buf)?,
        }),
        4 => Request::RemoveVoter(NodeId(get_u64(buf)?)),
        5 => Request::ReplaceVoter(NodeId(get_u64(buf)?)),
        _ => return Err(DecodeError("unknown request type")),
    })
}

fn put_response(response: &Response, out: &mut BytesMut) {
    match response {
        Response::Proposed(log_id) => put_tagged(out, 0, &[log_id.term, log_id.index]),
        Response::ReadIndex(index) => put_tagged(out, 1, &[*index]),
        Response::CallReply(body) => put_tagged_bytes(out, 2, body),
        Response::MembershipProposed(log_id) => put_tagged(out, 3, &[log_id.term, log_id.index]),
        Response::Rejected(rejection) => {
            out.put_u8(4);
            out.put_u8(REJECTIONS.iter().position(|candidate| candidate == rejection).unwrap_or(0) as u8);
        }
    }
}

fn get_response(buf: &mut Bytes) -> DecodeResult<Response> {
    Ok(match get_u8(buf)? {
        0 => Response::Proposed(get_log_id(buf)?),
        1 => Response::ReadIndex(get_u64(buf)?),
        2 => Response::CallReply(get_bytes(buf, ENTRY_MAX)?),
        3 => Response::MembershipProposed(get_log_id(buf)?),
        4 => {
            let rejection = REJECTIONS.get(get_u8(buf)? as usize);
            Response::Rejected(*rejection.ok_or(DecodeError("unknown rejection code"))?)
        }
        _ => return Err(DecodeError("unknown response type")),
    })
}

/// Rejections, indexed by wire code. Add new ones at the end.
const REJECTIONS: [Rejection; 8] = [
    Rejection::NoLeader,
    Rejection::Busy,
    Rejection::ChangeInProgress,
    Rejection::IsLeader,
    Rejection::UnknownMember,
    Rejection::TooLarge,
    Rejection::StillAlive,
    Rejection::WouldLoseQuorum,
];

/// Writes a variant's tag and its leading integers.
fn put_tagged(out: &mut BytesMut, tag: u8, numbers: &[u64]) {
    out.put_u8(tag);
    put_u64s(out, numbers);
}

fn put_tagged_bytes(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    out.put_u8(tag);
    put_bytes(out, bytes);
}

fn put_u64s(out: &mut BytesMut, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.put_u64_le(*number));
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn get_u8(buf: &mut Bytes) -> DecodeResult<u8> {
    buf.try_get_u8().map_err(|_| DecodeError("truncated"))
}

fn get_u32(buf: &mut Bytes) -> DecodeResult<u32> {
    buf.try_get_u32_le().map_err(|_| DecodeError("truncated"))
}

fn get_u64(buf: &mut Bytes) -> DecodeResult<u64> {
    buf.try_get_u64_le().map_err(|_| DecodeError("truncated"))
}

fn get_log_id(buf: &mut Bytes) -> DecodeResult<LogId> {
    Ok(LogId { term: get_u64(buf)?, index: get_u64(buf)? })
}

fn get_bool(buf: &mut Bytes) -> DecodeResult<bool> {
    match get_u8(buf)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError("invalid boolean")),
    }
}

fn get_vote_kind(buf: &mut Bytes) -> DecodeResult<VoteKind> {
    match get_u8(buf)? {
        0 => Ok(VoteKind::PreVote),
        1 => Ok(VoteKind::Vote),
        2 => Ok(VoteKind::Transfer),
        _ => Err(DecodeError("unknown vote kind")),
    }
}

fn get_bytes(buf: &mut Bytes, max: usize) -> DecodeResult<Bytes> {
    let length = get_u32(buf)? as usize;
    match length {
        _ if length > max => Err(DecodeError("field exceeds its maximum length")),
        _ if length > buf.len() => Err(DecodeError("truncated")),
        _ => Ok(buf.split_to(length)),
    }
}

fn get_string(buf: &mut Bytes) -> DecodeResult<String> {
    String::from_utf8(get_bytes(buf, TEXT_MAX)?.to_vec()).map_err(|_| DecodeError("invalid UTF-8"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn log_ids() -> impl Strategy<Value = LogId> {
        (any::<u64>(), any::<u64>()).prop_map(|(term, index)| LogId { term, index })
    }

    fn blobs() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..50).prop_map(Bytes::from)
    }

    fn vote_kinds() -> impl Strategy<Value = VoteKind> {
        prop_oneof![Just(VoteKind::PreVote), Just(VoteKind::Vote), Just(VoteKind::Transfer)]
    }

    fn appends() -> impl Strategy<Value = Message> {
        let relays = prop::option::of((prop::option::of(any::<u64>().prop_map(NodeId)), any::<u32>()));
        let commands = prop::collection::vec(blobs(), 0..5);
        (any::<u64>(), any::<u64>(), commands, any::<u64>(), relays).prop_map(
            |(term, index, commands, leader_commit, relay)| {
                let entries = commands.iter().map(|command| Entry::command(term, command)).collect();
                let relay = relay.map(|(leader, last_contact_ms)| RelayInfo { leader, last_contact_ms });
                let prev_log = LogId { term: term / 2, index };
                let read_round = leader_commit;
                let append = AppendEntries { term, prev_log, entries, leader_commit, read_round, relay };
                Message::AppendEntries(append)
            },
        )
    }

    fn messages() -> impl Strategy<Value = Message> {
        let member = (any::<u64>(), "[a-z.]{0,20}", "[0-9:]{0,20}")
            .prop_map(|(id, name, address)| Request::AddVoter(Member { id: NodeId(id), name, address }));
        let requests = prop_oneof![
            blobs().prop_map(Request::Propose),
            Just(Request::ReadIndex),
            blobs().prop_map(Request::Call),
            member,
            any::<u64>().prop_map(|id| Request::RemoveVoter(NodeId(id))),
            any::<u64>().prop_map(|id| Request::ReplaceVoter(NodeId(id))),
        ];
        let responses = prop_oneof![
            log_ids().prop_map(Response::Proposed),
            any::<u64>().prop_map(Response::ReadIndex),
            blobs().prop_map(Response::CallReply),
            log_ids().prop_map(Response::MembershipProposed),
            (0..REJECTIONS.len()).prop_map(|code| Response::Rejected(REJECTIONS[code])),
        ];
        let results = prop_oneof![
            any::<u64>().prop_map(AppendResult::Matched),
            (any::<u64>(), log_ids())
                .prop_map(|(rejected_index, hint)| AppendResult::Conflict { rejected_index, hint }),
        ];
        prop_oneof![
            appends(),
            (any::<u64>(), any::<u64>(), results).prop_map(|(term, read_round, result)| {
                Message::AppendEntriesResponse(AppendEntriesResponse { term, read_round, result })
            }),
            (any::<u64>(), log_ids(), vote_kinds()).prop_map(|(term, last_log, kind)| Message::RequestVote(
                RequestVote { term, last_log, kind }
            )),
            (any::<u64>(), any::<u64>(), vote_kinds(), any::<bool>()).prop_map(
                |(term, requested_term, kind, granted)| {
                    Message::RequestVoteResponse(RequestVoteResponse { term, requested_term, kind, granted })
                }
            ),
            any::<u64>().prop_map(|term| Message::TimeoutNow { term }),
            (any::<u64>(), log_ids(), any::<u64>(), any::<u64>(), blobs()).prop_map(
                |(term, last_included, offset, total, data)| {
                    Message::InstallSnapshot(InstallSnapshot { term, last_included, offset, total, data })
                }
            ),
            (log_ids(), any::<u64>()).prop_map(|(last_included, received)| {
                Message::InstallSnapshotResponse { last_included, received }
            }),
            log_ids().prop_map(|last_log| Message::Follow { last_log }),
            log_ids().prop_map(|applied| Message::Fetch { applied }),
            (any::<u64>(), requests)
                .prop_map(|(request_id, request)| Message::Request { request_id, request }),
            (any::<u64>(), responses)
                .prop_map(|(request_id, response)| Message::Response { request_id, response }),
        ]
    }

    fn encoded(message: &Message) -> Bytes {
        let mut out = BytesMut::new();
        encode(message, &mut out);
        out.freeze()
    }

    proptest! {
        #[test]
        fn messages_round_trip(message in messages()) {
            prop_assert_eq!(decode(encoded(&message)), Ok(message));
        }

        #[test]
        fn truncated_or_extended_messages_are_rejected(message in messages(), extra in any::<u8>()) {
            let frame = encoded(&message);
            for length in 0..frame.len() {
                prop_assert!(decode(frame.slice(..length)).is_err(), "{length} of {}", frame.len());
            }
            let longer: Bytes = [&frame[..], &[extra]].concat().into();
            prop_assert!(decode(longer).is_err());
        }

        #[test]
        fn arbitrary_bytes_round_trip_or_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(message) = decode(bytes.clone().into()) {
                prop_assert_eq!(&encoded(&message)[..], &bytes[..]);
            }
        }
    }
}
