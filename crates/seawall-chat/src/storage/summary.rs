//! What an event's key says about it, so that a follower reads and decodes only the events that it needs.
//!
//! A key is a list of 8-byte ids and a shorter suffix, which builds that do not know it ignore:
//!
//! | audience | ids | suffix |
//! |---|---|---|
//! | a channel of a guild | guild, channel | one byte of [`Trait`]s |
//! | users | the DM or user, 0, each user | the same |
//! | a guild | guild | the same; for a new member, the last 7 bytes of the user's id |
//! | any, from an earlier release | the guild, DM or user | none |

use super::TOPIC;
use super::changes::{LATER_TOPIC, SESSION_TOPIC};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;

/// A property of an event. The values are stored.
#[derive(Debug, Clone, Copy)]
pub enum Trait {
    /// It is about a message, its reactions or an interaction, and so changes no guild.
    Message = 1,
    /// It is a new message that may notify a user with the default settings.
    Notifying = 2,
    /// It may change the search index.
    Searchable = 4,
    /// It changes a user's profile.
    Profile = 8,
    /// It changes a user's notification settings.
    Settings = 16,
}

/// The key of an event. `subject` is the id of its guild, DM or user.
pub(super) fn key(event: &Event, subject: Id) -> Vec<u8> {
    let ids = match &event.to {
        Audience::Guild(guild) => vec![*guild],
        Audience::Channel { guild, channel } => vec![*guild, *channel],
        Audience::Users(users) => [&[subject, Id(0)], users.as_slice()].concat(),
    };
    let mut key = Vec::from_iter(ids.iter().flat_map(|id| id.0.to_be_bytes()));
    if event.t == EventKind::MemberAdd {
        key.extend(event.member().iter().flat_map(|user| user.0.to_be_bytes().into_iter().skip(1)));
    } else {
        key.push(traits(event));
    }
    key
}

fn traits(event: &Event) -> u8 {
    use EventKind::*;
    // Every mention has an `@`, except that of a reply.
    let may_notify =
        || event.to.guild().is_none() || !event.mentions.is_empty() || event.d.get().contains('@');
    let changes_index = matches!(
        event.t,
        MessageCreate
            | MessageUpdate
            | MessageDelete
            | MessageDeleteBulk
            | ChannelDelete
            | ThreadDelete
            | GuildDelete
    );
    let is_interaction =
        matches!(event.t, InteractionCreate | InteractionSuccess | ModalCreate | AutocompleteResponse);
    let traits = [
        (Trait::Message, is_interaction || event.t.name().starts_with("MESSAGE_")),
        (Trait::Notifying, event.t == MessageCreate && (may_notify() || is_in_thread(event))),
        (Trait::Searchable, changes_index && event.to.guild().is_some()),
        (Trait::Profile, event.t == UserUpdate),
        (Trait::Settings, event.t == UserGuildSettingsUpdate),
    ];
    traits.into_iter().map(|(bit, is_set)| if is_set { bit as u8 } else { 0 }).sum()
}

/// A thread's message is addressed to the thread's channel, and so names another channel than its audience does.
fn is_in_thread(event: &Event) -> bool {
    let Audience::Channel { channel, .. } = &event.to else { return false };
    let named = event.d.get().split(r#""channel_id":""#).skip(1);
    named.filter_map(|rest| rest.split_once('"')?.0.parse::<Id>().ok()).any(|id| id != *channel)
}

/// The topic and key of an entry of a shard's change stream.
#[derive(Debug, Clone, Copy)]
pub struct Summary<'a> {
    pub(super) topic: &'a str,
    pub(super) key: &'a [u8],
}

impl<'a> Summary<'a> {
    #[must_use]
    pub fn of(event: &'a seawall_store::Event) -> Summary<'a> {
        Summary { topic: &event.topic, key: &event.key }
    }

    /// The guild, DM or user of an event. `None` for any other entry.
    #[must_use]
    pub fn subject(self) -> Option<Id> {
        self.ids().next()
    }

    /// The audience of an event. `None` if only decoding can tell.
    #[must_use]
    pub fn audience(self) -> Option<Audience> {
        let mut ids = self.ids();
        match (ids.next()?, ids.next()) {
            (guild, None) => (!self.suffix().is_empty()).then_some(Audience::Guild(guild)),
            (_, Some(Id(0))) => Some(Audience::Users(ids.collect())),
            (guild, Some(channel)) => Some(Audience::Channel { guild, channel }),
        }
    }

    /// Whether the entry is an event with this trait. `None` if only decoding can tell.
    #[must_use]
    pub fn has(self, wanted: Trait) -> Option<bool> {
        match self.suffix() {
            [] if self.topic == TOPIC => None,
            [traits] => Some(traits & wanted as u8 != 0),
            _ => Some(false),
        }
    }

    /// Whether the entry may add one of some users to a guild.
    pub fn may_add_member(self, is_among_them: impl Fn(Id) -> bool) -> bool {
        match *self.suffix() {
            [] => self.ids().count() == 1,
            [b, c, d, e, f, g, h] => {
                (0..=u8::MAX).any(|a| is_among_them(Id(u64::from_be_bytes([a, b, c, d, e, f, g, h]))))
            }
            _ => false,
        }
    }

    /// Whether the entry holds imported messages.
    pub(crate) fn is_import(self) -> bool {
        self.topic == super::import::TOPIC
    }

    /// Their guild, if they are in one.
    pub(crate) fn imported_into(self) -> Option<Id> {
        let guild = <[u8; 8]>::try_from(self.key).ok().filter(|_| self.is_import())?;
        Some(Id(u64::from_be_bytes(guild)))
    }

    /// The id of the session, if the entry says that one has moved.
    #[must_use]
    pub fn moved_session(self) -> Option<&'a str> {
        (self.topic == SESSION_TOPIC).then(|| str::from_utf8(self.key).ok()).flatten()
    }

    fn event_key(self) -> &'a [u8] {
        if matches!(self.topic, TOPIC | LATER_TOPIC) { self.key } else { &[] }
    }

    fn ids(self) -> impl Iterator<Item = Id> {
        self.event_key().as_chunks().0.iter().map(|id| Id(u64::from_be_bytes(*id)))
    }

    fn suffix(self) -> &'a [u8] {
        self.event_key().as_chunks::<8>().1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const GUILD: Id = Id(7);
    const USER: Id = Id(0x1234_5678_9abc_def0);

    fn stored(t: EventKind, to: Audience, content: &str) -> seawall_store::Event {
        let d = serde_json::value::to_raw_value(&json!({"user": {"id": USER}, "content": content})).unwrap();
        crate::storage::event(&Event { t, to, author: None, mentions: Vec::new(), d }, GUILD)
    }

    #[test]
    fn key_has_the_audience_and_traits_and_the_ids_of_earlier_builds() {
        use EventKind::*;
        let (channel, users) =
            (Audience::Channel { guild: GUILD, channel: Id(8) }, Audience::Users(vec![USER]));
        for (t, to, content, ids, traits) in [
            (MessageCreate, &channel, "hi", 2, [true, false, true, false]),
            (MessageCreate, &channel, "hi <@&3>", 2, [true, true, true, false]),
            (MessageCreate, &users, "hi", 3, [true, true, false, false]),
            (ReactionAdd, &channel, "@", 2, [true, false, false, false]),
            (UserUpdate, &users, "", 3, [false, false, false, true]),
            (GuildDelete, &Audience::Guild(GUILD), "", 1, [false, false, true, false]),
            (MemberAdd, &Audience::Guild(GUILD), "", 1, [false; 4]),
        ] {
            let event = stored(t, to.clone(), content);
            let summary = Summary::of(&event);
            let all = [Trait::Message, Trait::Notifying, Trait::Searchable, Trait::Profile];
            assert_eq!(all.map(|one| summary.has(one)), traits.map(Some), "{t:?} {content}");
            assert_eq!((summary.audience().as_ref(), event.key.len() / 8), (Some(to), ids), "{t:?}");
            assert_eq!(summary.may_add_member(|user| user == USER), t == MemberAdd, "{t:?}");
            assert!(!summary.may_add_member(|user| user == Id(USER.0 + 1)), "{t:?}");
        }
    }

    #[test]
    fn key_of_an_earlier_release_rules_nothing_out() {
        let summary = Summary { topic: TOPIC, key: &GUILD.0.to_be_bytes() };
        assert_eq!(
            (summary.subject(), summary.audience(), summary.has(Trait::Message)),
            (Some(GUILD), None, None)
        );
        assert!(summary.may_add_member(|_| false));
    }
}
