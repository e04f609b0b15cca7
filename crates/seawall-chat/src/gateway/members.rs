//! Handles REQUEST_GUILD_MEMBERS by sending GUILD_MEMBERS_CHUNK dispatches.
//!
//! The full member list of a large guild is tens of megabytes, all of which go through the journal and the
//! ring. Requesting it therefore needs the GUILD_MEMBERS intent and is rate limited.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use serde_json::{Value, json};

use super::entry::{EntryBody, to_session};
use super::env::Env;
use super::log::Log;
use super::payload::{MemberFilter, MembersRequest};
use super::presence::Presences;
use super::replica::Replica;
use super::session::{Session, SessionState};
use crate::event::{EventKind, intents};
use crate::model::Member;
use crate::search::fold;
use crate::state::GuildState;

/// Members per chunk (Discord's value).
const CHUNK_SIZE: usize = 1000;
/// Minimum interval between a session's requests for all members of one guild (Discord's limit).
const FULL_LIST_INTERVAL: Duration = Duration::from_secs(30);
/// The opcode of REQUEST_GUILD_MEMBERS, reported in RATE_LIMITED.
const REQUEST_MEMBERS: u8 = 8;

/// How to handle a request.
#[derive(Debug, PartialEq)]
enum Verdict {
    Respond,
    /// The client may retry after this time.
    RateLimited(Duration),
    Ignore,
}

/// Responds to requests for guild members.
pub(super) struct MembersHandler {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) replica: Arc<Replica>,
    pub(super) presences: Arc<Presences>,
}

impl MembersHandler {
    /// Handles REQUEST_GUILD_MEMBERS. Ignores a request for a guild outside the session's view, or for all
    /// members without the GUILD_MEMBERS intent. Presences need their own intent.
    pub(super) fn request_members(&self, session: &Arc<Session>, mut request: MembersRequest) {
        request.presences &= session.lock().cursor.intents & intents::GUILD_PRESENCES != 0;
        let verdict = check_request(&mut session.lock(), &request, self.env.clock.now());
        match verdict {
            Verdict::Respond => self.send_members(session, &request),
            Verdict::RateLimited(delay) => {
                let mut meta = json!({ "guild_id": request.guild });
                if let Some(nonce) = &request.nonce {
                    meta["nonce"] = json!(nonce);
                }
                let retry_after = delay.as_secs_f64();
                let d = json!({ "opcode": REQUEST_MEMBERS, "retry_after": retry_after, "meta": meta });
                self.append_response(session, to_session(session.id, EventKind::RateLimited, d.to_string()));
            }
            Verdict::Ignore => {}
        }
    }

    fn append_response(&self, session: &Session, body: EntryBody) {
        if let Err(failure) = self.log.append(&mut self.log.lock(), vec![body]) {
            let (session, error) = (session.id, failure.error);
            tracing::debug!(%session, %error, "cannot send the requested guild members");
        }
    }

    fn send_members(&self, session: &Arc<Session>, request: &MembersRequest) {
        let Some(state) = self.replica.cached(request.guild) else { return };
        let chunks: Vec<EntryBody> = {
            let state = state.read();
            let chunks = chunks(&state, request, |members| {
                self.presences.payloads(members.iter().map(|member| member.user.id))
            });
            let to_entry = |d: Value| to_session(session.id, EventKind::MembersChunk, d.to_string());
            chunks.into_iter().map(to_entry).collect()
        };
        // Append one chunk at a time, so that other events can interleave.
        chunks.into_iter().for_each(|chunk| self.append_response(session, chunk));
    }
}

/// Decides how to handle a request, and counts it toward the rate limit.
fn check_request(state: &mut SessionState, request: &MembersRequest, now: Mono) -> Verdict {
    if !state.cursor.view.contains(request.guild) {
        return Verdict::Ignore;
    }
    if !matches!(request.filter, MemberFilter::Prefix(_, None)) {
        return Verdict::Respond;
    }
    if state.cursor.intents & intents::GUILD_MEMBERS == 0 {
        return Verdict::Ignore;
    }
    // Pruning keeps the list to at most one item per guild.
    state.member_requests.retain(|(_, at)| now.since(*at) < FULL_LIST_INTERVAL);
    match state.member_requests.iter().find(|(guild, _)| *guild == request.guild) {
        Some((_, at)) => Verdict::RateLimited(FULL_LIST_INTERVAL.saturating_sub(now.since(*at))),
        None => {
            state.member_requests.push((request.guild, now));
            Verdict::Respond
        }
    }
}

fn chunks(
    state: &GuildState,
    request: &MembersRequest,
    presences: impl Fn(&[&Member]) -> Vec<Value>,
) -> Vec<Value> {
    let mut not_found = Vec::new();
    let found: Vec<&Member> = match &request.filter {
        MemberFilter::Ids(ids) => {
            not_found.extend(ids.iter().copied().filter(|id| !state.members.contains_key(id)));
            ids.iter().filter_map(|id| state.members.get(id)).collect()
        }
        MemberFilter::Prefix(query, limit) => {
            let query = fold(query);
            let mut found: Vec<_> = state.members.values().filter(|m| matches_prefix(m, &query)).collect();
            found.sort_unstable_by_key(|m| m.user.id);
            found.truncate(limit.unwrap_or(usize::MAX));
            found
        }
    };
    let mut parts: Vec<&[&Member]> = found.chunks(CHUNK_SIZE).collect();
    if parts.is_empty() {
        parts.push(&[]);
    }
    let count = parts.len();
    let to_payload = |(index, members): (usize, &[&Member])| {
        let mut d = json!({
            "guild_id": state.guild.id,
            "members": members,
            "chunk_index": index,
            "chunk_count": count,
        });
        if index == 0 && !not_found.is_empty() {
            d["not_found"] = json!(not_found);
        }
        if request.presences {
            d["presences"] = json!(presences(members));
        }
        if let Some(nonce) = &request.nonce {
            d["nonce"] = json!(nonce);
        }
        d
    };
    parts.into_iter().enumerate().map(to_payload).collect()
}

fn matches_prefix(member: &Member, query: &str) -> bool {
    let has_prefix = |name: &str| fold(name).starts_with(query);
    query.is_empty()
        || has_prefix(&member.user.username)
        || member.user.global_name.as_deref().is_some_and(has_prefix)
        || member.nick.as_deref().is_some_and(has_prefix)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::gateway::cursor::SessionCursor;
    use crate::gateway::entry::Checkpoint;
    use crate::gateway::fixture::new_cursor;
    use crate::gateway::payload::ClientPresence;
    use crate::gateway::view::View;
    use crate::id::Id;

    fn state(count: u64) -> GuildState {
        let member = |n: u64| {
            let user = json!({"id": Id(n), "username": format!("Name{n}")});
            let member: Member = serde_json::from_value(json!({"user": user, "joined_at": "x"})).unwrap();
            (Id(n), member)
        };
        GuildState {
            guild: serde_json::from_value(json!({"id": "1", "name": "g", "owner_id": "2"})).unwrap(),
            roles: BTreeMap::new(),
            channels: BTreeMap::new(),
            threads: BTreeMap::new(),
            members: (1..=count).map(member).collect(),
        }
    }

    #[test]
    fn full_member_list_needs_intent_and_is_rate_limited() {
        let session = |intents| {
            let view = View::new([(Id(1), [].into()), (Id(2), [].into())]);
            let cursor = SessionCursor { user: Id(9), intents, seq: 1, lsn: 1, view, ..new_cursor() };
            let checkpoint = Checkpoint { token_hash: [0; 32], generation: 0, cursor };
            Session::new(checkpoint, 50, ClientPresence::default(), Mono(0))
        };
        let check = |session: &Session, guild, filter, at| {
            let request = MembersRequest { guild: Id(guild), filter, presences: false, nonce: None };
            check_request(&mut session.lock(), &request, Mono(0) + Duration::from_secs(at))
        };
        let all = || MemberFilter::Prefix(String::new(), None);
        let without_intent = session(intents::GUILDS);
        assert_eq!(check(&without_intent, 1, all(), 0), Verdict::Ignore);
        for few in [MemberFilter::Prefix(String::new(), Some(100)), MemberFilter::Ids(vec![Id(9)])] {
            assert_eq!(check(&without_intent, 1, few, 0), Verdict::Respond);
        }
        let with_intent = session(intents::GUILD_MEMBERS);
        assert_eq!(check(&with_intent, 3, all(), 0), Verdict::Ignore, "the session is not in that guild");
        assert_eq!(check(&with_intent, 1, all(), 0), Verdict::Respond);
        assert_eq!(check(&with_intent, 2, all(), 10), Verdict::Respond);
        assert_eq!(check(&with_intent, 1, all(), 10), Verdict::RateLimited(Duration::from_secs(20)));
        assert_eq!(check(&with_intent, 1, all(), 30), Verdict::Respond);
        assert_eq!(check(&with_intent, 1, all(), 30), Verdict::RateLimited(FULL_LIST_INTERVAL));
        assert_eq!(with_intent.lock().member_requests.len(), 2);
    }

    fn request_chunks(count: u64, filter: MemberFilter) -> Vec<Value> {
        let request = MembersRequest { guild: Id(1), filter, presences: true, nonce: Some("n".to_owned()) };
        chunks(&state(count), &request, |members| vec![json!(members.len())])
    }

    #[test]
    fn members_are_sent_in_chunks_of_1000() {
        let received = request_chunks(2001, MemberFilter::Prefix(String::new(), None));
        let sizes: Vec<_> = received.iter().map(|d| d["members"].as_array().unwrap().len()).collect();
        assert_eq!(sizes, [1000, 1000, 1]);
        for (index, chunk) in received.iter().enumerate() {
            assert_eq!((&chunk["chunk_index"], &chunk["chunk_count"]), (&json!(index), &json!(3)));
            assert_eq!((&chunk["nonce"], &chunk["guild_id"]), (&json!("n"), &json!("1")));
            assert_eq!(chunk["presences"], json!([sizes[index]]));
        }
    }

    #[test]
    fn query_matches_name_prefix_case_insensitively() {
        let found = request_chunks(20, MemberFilter::Prefix("nAmE1".to_owned(), Some(3)));
        let ids: Vec<_> =
            found[0]["members"].as_array().unwrap().iter().map(|m| m["user"]["id"].clone()).collect();
        assert_eq!(ids, ["1", "10", "11"]);
        let none = request_chunks(20, MemberFilter::Prefix("x".to_owned(), Some(3)));
        assert_eq!((none.len(), &none[0]["chunk_count"], &none[0]["members"]), (1, &json!(1), &json!([])));
    }

    #[test]
    fn unknown_ids_are_listed_in_not_found() {
        let found = request_chunks(3, MemberFilter::Ids(vec![Id(2), Id(99)]));
        assert_eq!(found[0]["members"].as_array().unwrap().len(), 1);
        assert_eq!(found[0]["not_found"], json!(["99"]));
    }
}
