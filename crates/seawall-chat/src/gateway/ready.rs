//! Builds the READY and GUILD_CREATE payloads, a client's initial state.

use serde_json::{Value, json};

use super::cursor::ClientShard;
use super::presence::Presences;
use super::replica::SharedGuild;
use super::session::Session;
use crate::event::intents;
use crate::group;
use crate::id::Id;
use crate::model::{Channel, Member, User};
use crate::state::current_user_json;

/// Above this member count, GUILD_CREATE lists only the session's own member (Discord's limit).
const INLINE_MEMBERS_MAX: usize = 75_000;

/// The version reported in READY, regardless of the one requested: the payloads are identical.
const VERSION: u32 = 10;

pub(super) fn ready(
    user: &User,
    session: &Session,
    client_shard: ClientShard,
    guilds: &[Id],
    directs: &[Channel],
    url: &str,
) -> Value {
    let guilds: Vec<_> = guilds.iter().map(|id| json!({ "id": id, "unavailable": true })).collect();
    let view =
        |channel: &Channel| if channel.is_group() { group::view(channel, user.id) } else { json!(channel) };
    let directs = Vec::from_iter(directs.iter().map(view));
    json!({
        "v": VERSION,
        "user": current_user_json(user),
        "guilds": guilds,
        "session_id": session.id,
        "session_type": "normal",
        "resume_gateway_url": url,
        "shard": client_shard.to_array(),
        "application": { "id": user.id, "flags": 0 },
        "private_channels": directs,
        "relationships": [],
        "presences": [],
        "user_settings": {},
        "guild_join_requests": [],
        "geo_ordered_rtc_regions": [],
    })
}

/// Formats one of a session's initial dispatches, which are not journaled.
pub(super) fn dispatch(t: &str, seq: u64, d: &str) -> String {
    format!(r#"{{"op":0,"t":"{t}","d":{d},"s":{seq}}}"#)
}

/// GUILD_CREATE's payload for one session, or `None` if its user is not a member.
pub(super) fn guild_create(
    presences: &Presences,
    state: &SharedGuild,
    session: &Session,
    session_intents: u64,
) -> Option<String> {
    let state = state.read();
    let own = state.members.get(&session.user)?;
    let count = state.members.len();
    let is_large = count > session.large_threshold;
    let with_presences = session_intents & intents::GUILD_PRESENCES != 0;
    let members: Vec<&Member> = if !with_presences || count > INLINE_MEMBERS_MAX {
        vec![own]
    } else if is_large {
        let others = presences.online_among(&state.members);
        std::iter::once(own).chain(others.into_iter().filter(|m| m.user.id != session.user)).collect()
    } else {
        state.members.values().collect()
    };
    let presences =
        if with_presences { presences.payloads(members.iter().map(|m| m.user.id)) } else { vec![] };
    Some(state.guild_create(session.user, &members, &presences, is_large).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dispatch_is_one_json_object() {
        let text = dispatch("READY", 1, r#"{"v":10}"#);
        let value: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value, json!({"op": 0, "t": "READY", "s": 1, "d": {"v": 10}}));
    }
}
