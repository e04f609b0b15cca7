use super::*;
use crate::event::EventKind::*;
use crate::event::intents::*;
use crate::gateway::entry::dispatch_to;
use crate::gateway::fixture::new_cursor;

const ME: Id = Id(1);
const OTHER: Id = Id(2);
/// In client shard 1 of 2: bit 22 is set.
const GUILD: Id = Id(1 << 22 | 5);
/// In client shard 0 of 2.
const EVEN: Id = Id(2 << 22 | 5);
const OTHER_GUILD: Id = Id(3 << 22);
const OPEN: Id = Id(70);
const HIDDEN: Id = Id(71);

/// Discord's intent table: the intent needed in a guild, and for an event addressed to the user.
const REQUIRED_INTENTS: [(EventKind, Option<u64>, Option<u64>); 29] = [
    (GuildCreate, Some(GUILDS), Some(GUILDS)),
    (GuildUpdate, Some(GUILDS), Some(GUILDS)),
    (GuildDelete, Some(GUILDS), Some(GUILDS)),
    (ChannelCreate, Some(GUILDS), Some(GUILDS)),
    (ChannelUpdate, Some(GUILDS), Some(GUILDS)),
    (ChannelDelete, Some(GUILDS), Some(GUILDS)),
    (ChannelPinsUpdate, Some(GUILDS), Some(DIRECT_MESSAGES)),
    (RoleCreate, Some(GUILDS), Some(GUILDS)),
    (RoleUpdate, Some(GUILDS), Some(GUILDS)),
    (RoleDelete, Some(GUILDS), Some(GUILDS)),
    (MemberAdd, Some(GUILD_MEMBERS), Some(GUILD_MEMBERS)),
    (MemberUpdate, Some(GUILD_MEMBERS), Some(GUILD_MEMBERS)),
    (MemberRemove, Some(GUILD_MEMBERS), Some(GUILD_MEMBERS)),
    (MembersChunk, None, None),
    (BanAdd, Some(GUILD_MODERATION), Some(GUILD_MODERATION)),
    (BanRemove, Some(GUILD_MODERATION), Some(GUILD_MODERATION)),
    (InviteCreate, Some(GUILD_INVITES), Some(GUILD_INVITES)),
    (InviteDelete, Some(GUILD_INVITES), Some(GUILD_INVITES)),
    (PresenceUpdate, Some(GUILD_PRESENCES), Some(GUILD_PRESENCES)),
    (MessageCreate, Some(GUILD_MESSAGES), Some(DIRECT_MESSAGES)),
    (MessageUpdate, Some(GUILD_MESSAGES), Some(DIRECT_MESSAGES)),
    (MessageDelete, Some(GUILD_MESSAGES), Some(DIRECT_MESSAGES)),
    (MessageDeleteBulk, Some(GUILD_MESSAGES), Some(GUILD_MESSAGES)),
    (ReactionAdd, Some(GUILD_MESSAGE_REACTIONS), Some(DIRECT_MESSAGE_REACTIONS)),
    (ReactionRemove, Some(GUILD_MESSAGE_REACTIONS), Some(DIRECT_MESSAGE_REACTIONS)),
    (ReactionRemoveAll, Some(GUILD_MESSAGE_REACTIONS), Some(DIRECT_MESSAGE_REACTIONS)),
    (ReactionRemoveEmoji, Some(GUILD_MESSAGE_REACTIONS), Some(DIRECT_MESSAGE_REACTIONS)),
    (TypingStart, Some(GUILD_MESSAGE_TYPING), Some(DIRECT_MESSAGE_TYPING)),
    (UserUpdate, None, None),
];

fn hidden(ids: &[Id]) -> Arc<[Id]> {
    ids.into()
}

fn cursor(intents: u64, client_shard: ClientShard) -> SessionCursor {
    let view = View::new([(GUILD, hidden(&[HIDDEN])), (EVEN, hidden(&[]))]);
    SessionCursor { user: ME, intents, client_shard, seq: 9, lsn: 100, view, ..new_cursor() }
}

fn dispatch(lsn: u64, to: Recipients, t: EventKind) -> Entry {
    let d = Bytes::from_static(b"{}");
    let body = EntryBody::Dispatch { origin: None, to, t, author: Some(OTHER), mentions: [].into(), d };
    Entry { lsn, body }
}

/// Steps once and checks that `is_affected_by` predicted the result.
fn step(cursor: &mut SessionCursor, entry: &Entry) -> Option<Delivery> {
    let (before, is_affected) = (cursor.clone(), cursor.is_affected_by(entry));
    let delivery = cursor.step(entry);
    if !is_affected {
        let expected = SessionCursor { lsn: cursor.lsn, ..before };
        assert_eq!(expected, *cursor, "an unrelated entry changes only the LSN");
    }
    assert!(is_affected || delivery.is_none());
    delivery
}

/// Covers every event kind and recipient, with each single intent, all and none, sharded and unsharded.
#[test]
fn delivery_matches_the_intent_table() {
    let mut cases = 0;
    let targets: [(Recipients, Option<Id>, bool); 9] = [
        (Recipients::Guild(GUILD), Some(GUILD), true),
        (Recipients::Guild(EVEN), Some(EVEN), true),
        (Recipients::Guild(OTHER_GUILD), Some(OTHER_GUILD), false),
        (Recipients::Channel { guild: GUILD, channel: OPEN }, Some(GUILD), true),
        (Recipients::Channel { guild: GUILD, channel: HIDDEN }, Some(GUILD), false),
        (Recipients::Channel { guild: EVEN, channel: HIDDEN }, Some(EVEN), true),
        (Recipients::Channel { guild: OTHER_GUILD, channel: OPEN }, Some(OTHER_GUILD), false),
        (Recipients::Users(vec![OTHER, ME]), None, true),
        (Recipients::Users(vec![OTHER]), None, false),
    ];
    let client_shards = [ClientShard::ALL, ClientShard::new(0, 2).unwrap(), ClientShard::new(1, 2).unwrap()];
    let intents = (0..26).map(|bit| 1 << bit).filter(|i| KNOWN & i != 0).chain([0, KNOWN]);
    for intents in intents {
        for client_shard in client_shards {
            for (to, guild, is_visible) in &targets {
                for (t, in_guild, in_direct) in REQUIRED_INTENTS {
                    let required = if guild.is_some() { in_guild } else { in_direct };
                    let is_in_shard = match (client_shard.to_array(), guild) {
                        ([_, 1], _) => true,
                        ([id, _], Some(guild)) => guild.0 >> 22 & 1 == u64::from(id),
                        ([id, _], None) => id == 0,
                    };
                    let is_guild_message = matches!(t, MessageCreate | MessageUpdate) && guild.is_some();
                    let expected = (*is_visible && is_in_shard && required.is_none_or(|n| n & intents != 0))
                        .then_some(Delivery {
                            seq: 10,
                            with_content: !is_guild_message || intents & MESSAGE_CONTENT != 0,
                        });
                    let mut cursor = cursor(intents, client_shard);
                    let delivery = step(&mut cursor, &dispatch(101, to.clone(), t));
                    assert_eq!(delivery, expected, "{t:?} {to:?} {client_shard:?} {intents:#x}");
                    assert_eq!((cursor.lsn, cursor.seq), (101, if expected.is_some() { 10 } else { 9 }));
                    cases += 1;
                }
            }
        }
    }
    assert_eq!(cases, 23 * 3 * 9 * 29);
}

#[test]
fn session_dispatches_ignore_intents() {
    for (t, ..) in REQUIRED_INTENTS {
        let to = |byte| Recipients::Session(SessionId([byte; 16]));
        let mut cursor = cursor(0, ClientShard::new(1, 2).unwrap());
        assert_eq!(
            step(&mut cursor, &dispatch(101, to(1), t)),
            Some(Delivery { seq: 10, with_content: true })
        );
        assert_eq!(step(&mut cursor, &dispatch(102, to(2), t)), None);
    }
}

#[test]
fn own_messages_and_mentions_need_no_content_intent() {
    let with_content = |author: Option<Id>, mentions: &[Id], t| {
        let (to, d) = (Recipients::Guild(GUILD), Bytes::new());
        let body = EntryBody::Dispatch { origin: None, to, t, author, mentions: mentions.into(), d };
        step(&mut cursor(GUILD_MESSAGES, ClientShard::ALL), &Entry { lsn: 101, body }).unwrap().with_content
    };
    for t in [MessageCreate, MessageUpdate] {
        assert!(with_content(Some(ME), &[], t) && with_content(Some(OTHER), &[OTHER, ME], t));
        assert!(!with_content(Some(OTHER), &[OTHER], t) && !with_content(None, &[], t));
    }
    assert!(with_content(Some(OTHER), &[], MessageDelete), "MESSAGE_DELETE has no content to redact");
}

#[test]
fn user_events_go_to_the_guilds_client_shard() {
    let received_by = |t, d: String| {
        let entry = Entry { lsn: 101, body: dispatch_to(Recipients::Users(vec![ME]), t, d) };
        [0, 1].map(|id| step(&mut cursor(KNOWN, ClientShard::new(id, 2).unwrap()), &entry).is_some())
    };
    assert_eq!(received_by(GuildDelete, format!(r#"{{"id":"{GUILD}"}}"#)), [false, true]);
    assert_eq!(received_by(GuildCreate, format!(r#"{{"id":"{EVEN}"}}"#)), [true, false]);
    assert_eq!(received_by(MemberRemove, format!(r#"{{"guild_id":"{GUILD}","user":{{}}}}"#)), [false, true]);
    assert_eq!(received_by(MessageCreate, format!(r#"{{"id":"{GUILD}"}}"#)), [true, false]);
    assert_eq!(received_by(UserUpdate, format!(r#"{{"id":"{GUILD}"}}"#)), [true, false]);
}

#[test]
fn view_entry_applies_to_its_user_from_its_lsn() {
    let mut cursor = cursor(KNOWN, ClientShard::ALL);
    let message = |lsn, guild| dispatch(lsn, Recipients::Channel { guild, channel: OPEN }, MessageCreate);
    let view = |lsn, user, guild, hidden| Entry { lsn, body: EntryBody::View { user, guild, hidden } };
    assert!(step(&mut cursor, &message(101, GUILD)).is_some());
    assert!(step(&mut cursor, &view(102, OTHER, GUILD, None)).is_none());
    assert!(step(&mut cursor, &message(103, GUILD)).is_some());
    step(&mut cursor, &view(104, ME, GUILD, Some(hidden(&[OPEN]))));
    assert!(step(&mut cursor, &message(105, GUILD)).is_none());
    step(&mut cursor, &view(106, ME, OTHER_GUILD, Some(hidden(&[]))));
    assert!(step(&mut cursor, &message(107, OTHER_GUILD)).is_some());
    step(&mut cursor, &view(108, ME, OTHER_GUILD, None));
    assert!(step(&mut cursor, &message(109, OTHER_GUILD)).is_none());
    assert_eq!((cursor.seq, cursor.lsn), (12, 109), "contiguous");
}

#[test]
fn client_shard_ignores_views_of_other_shards() {
    let mut cursor = cursor(KNOWN, ClientShard::new(0, 2).unwrap());
    let before = cursor.view.clone();
    let body = EntryBody::View { user: ME, guild: OTHER_GUILD, hidden: Some(hidden(&[])) };
    step(&mut cursor, &Entry { lsn: 101, body });
    assert_eq!(cursor.view, before);
}

#[test]
fn metadata_and_old_entries_change_nothing() {
    let mut cursor = cursor(KNOWN, ClientShard::ALL);
    let before = cursor.clone();
    step(&mut cursor, &dispatch(100, Recipients::Guild(GUILD), MessageCreate));
    step(&mut cursor, &Entry { lsn: 99, body: EntryBody::View { user: ME, guild: GUILD, hidden: None } });
    step(&mut cursor, &Entry { lsn: 100, body: EntryBody::SessionEnded { session: before.session } });
    step(&mut cursor, &Entry { lsn: 100, body: EntryBody::Progress { positions: Box::default() } });
    assert_eq!(cursor, before);
}

#[test]
fn already_received_events_are_skipped_per_shard() {
    let mut cursor =
        SessionCursor { skip: Some([Position(7), Position(0)].into()), ..cursor(KNOWN, ClientShard::ALL) };
    let message = |lsn, origin: Option<(u32, u64)>| {
        let (to, d) = (Recipients::Guild(GUILD), Bytes::new());
        let origin = origin.map(|(shard, at)| (shard, Position(at)));
        let t = MessageCreate;
        Entry { lsn, body: EntryBody::Dispatch { origin, to, t, author: None, mentions: Box::default(), d } }
    };
    let delivered: Vec<_> = [Some((0, 7)), Some((0, 8)), Some((1, 0)), Some((1, 1)), Some((2, 0)), None]
        .into_iter()
        .zip(101..)
        .map(|(origin, lsn)| step(&mut cursor, &message(lsn, origin)).is_some())
        .collect();
    assert_eq!(delivered, [false, true, false, true, true, true]);
}

#[test]
fn cursor_stays_small() {
    assert!(size_of::<SessionCursor>() <= 96, "{}", size_of::<SessionCursor>());
}
