use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;

fn ids() -> impl Strategy<Value = Vec<Id>> {
    vec(any::<u64>().prop_map(Id), 0..5)
}

fn session() -> impl Strategy<Value = SessionId> {
    any::<[u8; 16]>().prop_map(SessionId)
}

fn recipients() -> impl Strategy<Value = Recipients> {
    prop_oneof![
        any::<u64>().prop_map(|g| Recipients::Guild(Id(g))),
        any::<(u64, u64)>().prop_map(|(g, c)| Recipients::Channel { guild: Id(g), channel: Id(c) }),
        ids().prop_map(Recipients::Users),
        session().prop_map(Recipients::Session),
    ]
}

fn positions() -> impl Strategy<Value = Vec<Position>> {
    vec(any::<u64>().prop_map(Position), 0..4)
}

fn checkpoint() -> impl Strategy<Value = Checkpoint> {
    let client_shard = (any::<u32>(), 1..u32::MAX)
        .prop_filter_map("a valid client shard", |(id, count)| ClientShard::new(id % count, count));
    let view = vec((any::<u64>().prop_map(Id), ids().prop_map(Arc::from)), 0..4).prop_map(View::new);
    let rest = (any::<u64>(), any::<u64>(), any::<u64>(), view, option::of(positions().prop_map(Arc::from)));
    (any::<[u8; 32]>(), any::<u64>(), session(), any::<u64>(), client_shard, rest).prop_map(
        |(token_hash, generation, session, user, client_shard, (intents, seq, lsn, view, skip))| {
            let cursor =
                SessionCursor { session, user: Id(user), intents, client_shard, seq, lsn, view, skip };
            Checkpoint { token_hash, generation, cursor }
        },
    )
}

fn body() -> impl Strategy<Value = EntryBody> {
    let origin = option::of((any::<u32>(), any::<u64>().prop_map(Position)));
    let author = option::of(any::<u64>().prop_map(Id));
    prop_oneof![
        (origin, recipients(), 0..KINDS.len(), author, ids(), "\\PC{0,40}").prop_map(
            |(origin, to, t, author, mentions, d)| EntryBody::Dispatch {
                origin,
                to,
                t: KINDS[t],
                author,
                mentions: mentions.into(),
                d: d.into(),
            }
        ),
        (any::<(u64, u64)>(), option::of(ids())).prop_map(|((user, guild), hidden)| EntryBody::View {
            user: Id(user),
            guild: Id(guild),
            hidden: hidden.map(Arc::from),
        }),
        checkpoint().prop_map(|checkpoint| EntryBody::Checkpoint(Box::new(checkpoint))),
        session().prop_map(|session| EntryBody::SessionEnded { session }),
        positions().prop_map(|p| EntryBody::Progress { positions: p.into() }),
    ]
}

fn encoded(entry: &Entry) -> Bytes {
    let mut out = Vec::new();
    entry.encode(&mut out);
    out.into()
}

proptest! {
    #[test]
    fn fuzz_entries_round_trip(lsn in any::<u64>(), body in body()) {
        let entry = Entry { lsn, body };
        let bytes = encoded(&entry);
        prop_assert_eq!(Entry::decode(&bytes), Ok(entry));
        for len in 0..bytes.len() {
            prop_assert_eq!(Entry::decode(&bytes.slice(..len)), Err(DecodeError));
        }
    }

    /// A corrupted byte yields another entry or an error, never a panic.
    #[test]
    fn fuzz_corrupted_entry_never_panics(body in body(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = encoded(&Entry { lsn: 1, body }).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        // Anything that decodes must round-trip.
        if let Ok(entry) = Entry::decode(&bytes.into()) {
            prop_assert_eq!(Entry::decode(&encoded(&entry)), Ok(entry));
        }
    }

    #[test]
    fn fuzz_arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        if let Ok(entry) = Entry::decode(&bytes.into()) {
            prop_assert_eq!(Entry::decode(&encoded(&entry)), Ok(entry));
        }
    }
}

#[test]
fn impossible_length_is_rejected_without_allocating() {
    // GUILD_MEMBERS_CHUNK to 2^63 users.
    let mut bytes = vec![1, DISPATCH, 0, TO_USERS];
    varint::put(&mut bytes, 1 << 63);
    assert_eq!(Entry::decode(&bytes.into()), Err(DecodeError));
}

/// The codes are stored on disk, so they must never change.
#[test]
fn event_kind_codes_are_stable() {
    for (at, kind) in KINDS.iter().enumerate() {
        assert_eq!(usize::from(code(*kind)), at);
    }
    let names: Vec<_> = KINDS.iter().map(|k| k.name()).collect();
    assert_eq!(
        names.join(" "),
        "GUILD_CREATE GUILD_UPDATE GUILD_DELETE CHANNEL_CREATE CHANNEL_UPDATE CHANNEL_DELETE CHANNEL_PINS_UPDATE \
         GUILD_ROLE_CREATE GUILD_ROLE_UPDATE GUILD_ROLE_DELETE GUILD_MEMBER_ADD GUILD_MEMBER_UPDATE \
         GUILD_MEMBER_REMOVE GUILD_MEMBERS_CHUNK GUILD_BAN_ADD GUILD_BAN_REMOVE INVITE_CREATE INVITE_DELETE \
         PRESENCE_UPDATE MESSAGE_CREATE MESSAGE_UPDATE MESSAGE_DELETE MESSAGE_DELETE_BULK MESSAGE_REACTION_ADD \
         MESSAGE_REACTION_REMOVE MESSAGE_REACTION_REMOVE_ALL MESSAGE_REACTION_REMOVE_EMOJI TYPING_START USER_UPDATE \
         RESUMED RATE_LIMITED \
         INTERACTION_CREATE INTERACTION_SUCCESS INTERACTION_MODAL_CREATE APPLICATION_COMMAND_AUTOCOMPLETE_RESPONSE \
         WEBHOOKS_UPDATE THREAD_CREATE THREAD_UPDATE THREAD_DELETE THREAD_LIST_SYNC THREAD_MEMBERS_UPDATE MESSAGE_ACK \
         USER_GUILD_SETTINGS_UPDATE \
         GUILD_AUDIT_LOG_ENTRY_CREATE CHANNEL_RECIPIENT_ADD CHANNEL_RECIPIENT_REMOVE"
    );
}

#[test]
fn dispatch_encoding_matches_golden_bytes() {
    let body = EntryBody::Dispatch {
        origin: Some((0, Position(300))),
        to: Recipients::Guild(Id(2)),
        t: EventKind::TypingStart,
        author: Some(Id(3)),
        mentions: Box::default(),
        d: Bytes::from_static(b"{}"),
    };
    let bytes = encoded(&Entry { lsn: 129, body });
    assert_eq!(
        &*bytes,
        [
            0x81, 1, 1, 1, 0, 0xac, 2, 1, 2, 0, 0, 0, 0, 0, 0, 0, 27, 1, 3, 0, 0, 0, 0, 0, 0, 0, 0, 2, b'{',
            b'}'
        ]
    );
}
