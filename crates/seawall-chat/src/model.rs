//! API objects (users, guilds, channels, messages), matching Discord's v10 JSON exactly.
//!
//! Deserialization is lenient: unknown fields are ignored and absent ones have defaults. Serialization is
//! complete, because the strict deserializers of some client libraries require every field, even those that
//! are always empty here.

use seawall_policy::Wall;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::id::{Id, parse_id};
use crate::permissions::Permissions;

/// Serializes `value` and adds the fields of `extra`.
#[must_use]
pub fn extended(value: &impl Serialize, extra: Value) -> Value {
    let mut object = serde_json::to_value(value).unwrap_or_default();
    if let (Value::Object(object), Value::Object(extra)) = (&mut object, extra) {
        object.extend(extra);
    }
    object
}

/// Formats a timestamp as Discord does: `2024-01-01T00:00:00.000000+00:00`.
#[must_use]
pub fn iso(wall: Wall) -> String {
    let text = wall.to_string();
    format!("{}000+00:00", text.trim_end_matches('Z'))
}

/// Parses an ISO 8601 timestamp; one without an offset is in UTC. Years before 1 are rejected, because
/// Python's `datetime` cannot hold them.
#[must_use]
pub fn parse_timestamp(text: &str) -> Option<Wall> {
    /// 0001-01-01T00:00:00Z.
    const EARLIEST_MS: i64 = -62_135_596_800_000;
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    let time = text.parse::<jiff::Timestamp>().ok().or_else(in_utc)?;
    Some(Wall(time.as_millisecond())).filter(|time| time.0 >= EARLIEST_MS)
}

/// A user's public profile.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct User {
    pub id: Id,
    pub username: String,
    /// Always "0": names are unique without it.
    #[serde(default = "zero")]
    pub discriminator: String,
    /// Display name, if set.
    #[serde(default)]
    pub global_name: Option<String>,
    /// Avatar hash.
    #[serde(default)]
    pub avatar: Option<String>,
    #[serde(default)]
    pub bot: bool,
    #[serde(default)]
    pub public_flags: u64,
    /// The same, under the name some libraries read.
    #[serde(default)]
    pub flags: u64,
    /// Always null.
    #[serde(skip_deserializing)]
    pub primary_guild: (),
}

fn zero() -> String {
    "0".to_owned()
}

/// A guild's settings, without its roles, channels and members.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Guild {
    /// Guild id; also the id of its `@everyone` role.
    pub id: Id,
    /// Name, 2 to 100 characters.
    pub name: String,
    /// Icon hash; never set.
    #[serde(default)]
    pub icon: Option<String>,
    /// The guild owner, which has all permissions.
    pub owner_id: Id,
    #[serde(default)]
    pub description: Option<String>,
    /// The channel for system messages about members.
    #[serde(default)]
    pub system_channel_id: Option<Id>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Role {
    pub id: Id,
    /// Name, 1 to 100 characters.
    pub name: String,
    /// RGB.
    #[serde(default)]
    pub color: u32,
    /// Whether its members are listed separately.
    #[serde(default)]
    pub hoist: bool,
    /// Position in the role hierarchy; `@everyone` is 0. In a tie, the older id ranks higher.
    #[serde(default)]
    pub position: i64,
    pub permissions: Permissions,
    /// Whether anyone may mention it.
    #[serde(default)]
    pub mentionable: bool,
}

/// A channel's permission overwrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overwrite {
    /// Role or member id.
    pub id: Id,
    /// [`Overwrite::ROLE`] or [`Overwrite::MEMBER`].
    #[serde(rename = "type")]
    pub kind: u8,
    #[serde(default)]
    pub allow: Permissions,
    #[serde(default)]
    pub deny: Permissions,
}

impl Overwrite {
    pub const ROLE: u8 = 0;
    pub const MEMBER: u8 = 1;
}

/// A guild channel or a DM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Channel {
    pub id: Id,
    /// [`Channel::TEXT`] and so on.
    #[serde(rename = "type")]
    pub kind: u8,
    /// The guild it belongs to; none for direct messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guild_id: Option<Id>,
    /// Name, 1 to 100 characters; none for direct messages.
    #[serde(default)]
    pub name: Option<String>,
    /// Topic, up to 1,024 characters.
    #[serde(default)]
    pub topic: Option<String>,
    #[serde(default)]
    pub position: i64,
    #[serde(default)]
    pub parent_id: Option<Id>,
    /// Whether the channel is age-restricted.
    #[serde(default)]
    pub nsfw: bool,
    /// Slow mode: seconds between two messages of one member, 0 to 21,600.
    #[serde(default)]
    pub rate_limit_per_user: u32,
    #[serde(default)]
    pub permission_overwrites: Vec<Overwrite>,
    /// The newest message; possibly deleted since.
    #[serde(default)]
    pub last_message_id: Option<Id>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<User>,
    /// A group DM's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_id: Option<Id>,
    /// Bits per second; [`Channel::BITRATE`] in a voice channel, absent elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bitrate: Option<u32>,
    /// 0 (no limit) in a voice channel, absent elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_limit: Option<u32>,
    /// Always 0.
    #[serde(default)]
    pub flags: u64,
}

impl Channel {
    /// A guild text channel.
    pub const TEXT: u8 = 0;
    /// A DM between two users.
    pub const DM: u8 = 1;
    /// A voice channel. It can be created and listed, but carries no audio.
    pub const VOICE: u8 = 2;
    pub const GROUP_DM: u8 = 3;
    pub const CATEGORY: u8 = 4;
    /// A public thread.
    pub const THREAD: u8 = 11;
    /// The bitrate that every voice channel reports: Discord's default.
    pub const BITRATE: u32 = 64_000;

    #[must_use]
    pub fn has_messages(&self) -> bool {
        [Channel::TEXT, Channel::DM, Channel::GROUP_DM, Channel::THREAD].contains(&self.kind)
    }

    #[must_use]
    pub fn is_group(&self) -> bool {
        self.kind == Channel::GROUP_DM
    }

    #[must_use]
    pub fn recipient(&self, user: Id) -> Option<&User> {
        self.recipients.iter().find(|recipient| recipient.id == user)
    }

    /// A channel with the defaults of its type.
    #[must_use]
    pub fn new(id: Id, kind: u8, guild_id: Option<Id>) -> Channel {
        let is_voice = kind == Channel::VOICE;
        Channel {
            id,
            kind,
            guild_id,
            name: None,
            topic: None,
            position: 0,
            parent_id: None,
            nsfw: false,
            rate_limit_per_user: 0,
            permission_overwrites: Vec::new(),
            last_message_id: None,
            recipients: Vec::new(),
            owner_id: None,
            bitrate: is_voice.then_some(Channel::BITRATE),
            user_limit: is_voice.then_some(0),
            flags: 0,
        }
    }
}

/// A user in a guild.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub user: User,
    #[serde(default)]
    pub nick: Option<String>,
    /// Its roles, without `@everyone`.
    #[serde(default)]
    pub roles: Vec<Id>,
    /// Join time, in [`iso`] format.
    pub joined_at: String,
    /// Never set: there is no voice.
    #[serde(default)]
    pub deaf: bool,
    /// Never set.
    #[serde(default)]
    pub mute: bool,
    #[serde(default)]
    pub flags: u64,
    /// Always false: there is no membership screening.
    #[serde(default)]
    pub pending: bool,
    /// End of the member's timeout, in [`iso`] format; possibly in the past.
    #[serde(default)]
    pub communication_disabled_until: Option<String>,
    /// Always null.
    #[serde(skip_deserializing)]
    pub avatar: (),
    /// Always null.
    #[serde(skip_deserializing)]
    pub banner: (),
    /// Always null.
    #[serde(skip_deserializing)]
    pub premium_since: (),
}

impl Member {
    /// A member without nick, roles or timeout.
    #[must_use]
    pub fn new(user: User, joined_at: String) -> Member {
        Member {
            user,
            nick: None,
            roles: Vec::new(),
            joined_at,
            deaf: false,
            mute: false,
            flags: 0,
            pending: false,
            communication_disabled_until: None,
            avatar: (),
            banner: (),
            premium_since: (),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Ban {
    pub reason: Option<String>,
    pub user: User,
}

/// A reaction's emoji. Unicode only: there are no custom emoji.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emoji {
    /// Always none.
    #[serde(default)]
    pub id: Option<Id>,
    /// The characters.
    pub name: String,
}

/// Maximum emoji length; a family of four with skin tones takes 41 bytes.
const EMOJI_BYTES_MAX: usize = 64;

impl Emoji {
    /// Whether `text` has only characters from the emoji blocks, plus joiners and modifiers.
    /// This avoids a full list, which grows every year; a false positive merely renders as a box.
    #[must_use]
    pub fn is_valid(text: &str) -> bool {
        // U+20E3 turns a digit, `#` or `*` into a keycap.
        let is_keycap = text.ends_with('\u{20E3}');
        let is_pictograph = |c: char| {
            matches!(c,
                '\u{A9}' | '\u{AE}' | '\u{203C}' | '\u{2049}' | '\u{2122}' | '\u{2139}' | '\u{3030}' | '\u{303D}'
                | '\u{3297}' | '\u{3299}' | '\u{2190}'..='\u{2BFF}' | '\u{1F000}'..='\u{1FAFF}')
                || (is_keycap && (c.is_ascii_digit() || matches!(c, '#' | '*')))
        };
        // Tags spell the flags of England, Scotland and Wales.
        let is_joiner =
            |c: char| matches!(c, '\u{200D}' | '\u{FE0F}' | '\u{20E3}' | '\u{E0020}'..='\u{E007F}');
        text.len() <= EMOJI_BYTES_MAX
            && text.chars().next().is_some_and(is_pictograph)
            && text.chars().all(|c| is_pictograph(c) || is_joiner(c))
    }

    /// Whether `text` is exactly one emoji: a sequence that Unicode lists, or any one pictograph. Stored reactions may
    /// be only [valid](Emoji::is_valid), and must stay removable.
    #[must_use]
    pub fn is_single(text: &str) -> bool {
        let bare = text.replace('\u{FE0F}', "");
        let is_listed = emojis::get(text).or_else(|| emojis::get(&bare)).is_some();
        Emoji::is_valid(text) && (is_listed || bare.chars().count() == 1)
    }
}

/// The reactions with one emoji, from one user's point of view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reaction {
    pub count: u64,
    /// Whether the current user reacted.
    pub me: bool,
    pub emoji: Emoji,
    /// Always false: there are no super reactions.
    #[serde(default)]
    pub me_burst: bool,
    #[serde(default)]
    pub count_details: CountDetails,
    /// Always empty.
    #[serde(default)]
    pub burst_colors: Vec<String>,
}

/// Reactions by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CountDetails {
    /// Super reactions; always 0.
    pub burst: u64,
    pub normal: u64,
}

/// A reference to the message being replied to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageReference {
    /// Reference type; always 0, a reply.
    #[serde(rename = "type", default)]
    pub kind: u8,
    #[serde(default)]
    pub message_id: Option<Id>,
    #[serde(default)]
    pub channel_id: Option<Id>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guild_id: Option<Id>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Message {
    pub id: Id,
    pub channel_id: Id,
    pub author: User,
    /// Text, up to 2,000 characters.
    pub content: String,
    /// Creation time, in [`iso`] format.
    pub timestamp: String,
    #[serde(default)]
    pub edited_timestamp: Option<String>,
    /// Always false: there is no text-to-speech.
    #[serde(default)]
    pub tts: bool,
    #[serde(default)]
    pub mention_everyone: bool,
    #[serde(default)]
    pub mentions: Vec<User>,
    #[serde(default)]
    pub mention_roles: Vec<Id>,
    #[serde(default)]
    pub attachments: Vec<Value>,
    /// Embeds. Stored but not serialised while [`Message::SUPPRESS_EMBEDS`] is set.
    #[serde(default)]
    pub embeds: Vec<Value>,
    #[serde(default)]
    pub components: Vec<Value>,
    /// Reactions; left out where there are none, as Discord does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reactions: Vec<Reaction>,
    #[serde(default)]
    pub pinned: bool,
    /// [`Message::DEFAULT`] and so on.
    #[serde(rename = "type", default)]
    pub kind: u8,
    /// Message flags, as they were sent.
    #[serde(default)]
    pub flags: u64,
    /// The client's nonce, echoed back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nonce: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_reference: Option<MessageReference>,
    /// The full message being replied to; null if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub referenced_message: Option<Box<Message>>,
    /// The message being replied to may exist, but could not be read from the history tier.
    #[serde(skip)]
    pub is_reference_unavailable: bool,
    #[serde(flatten)]
    pub origin: Origin,
    /// The thread that was started from it. Not stored with the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thread: Option<Value>,
}

impl Message {
    /// An ordinary message.
    pub const DEFAULT: u8 = 0;
    pub const REPLY: u8 = 19;
    /// The response to a slash command.
    pub const COMMAND: u8 = 20;
    /// The response to a user or message command.
    pub const MENU_COMMAND: u8 = 23;

    /// Flag: the embeds are not shown.
    pub const SUPPRESS_EMBEDS: u64 = 1 << 2;
    /// Flag: a thread was started from it.
    pub const HAS_THREAD: u64 = 1 << 5;
    /// Flag: only the user of its interaction receives it, and it is not in the history.
    pub const EPHEMERAL: u64 = 1 << 6;
    /// Flag: a deferred response that has no content yet.
    pub const LOADING: u64 = 1 << 7;
    /// Flag: clients do not notify.
    pub const SUPPRESS_NOTIFICATIONS: u64 = 1 << 12;
    /// Flag: a voice message, which needs a file.
    pub const VOICE: u64 = 1 << 13;
    /// Flag: the message consists of components only.
    pub const COMPONENTS_V2: u64 = 1 << 15;

    /// The profiles of the accounts that it and its reply target name. A webhook's name belongs to each message.
    pub(crate) fn profiles_mut(&mut self) -> Vec<&mut User> {
        let is_from_account = self.origin.webhook_id.is_none() || self.origin.user().is_some();
        let mut profiles =
            self.referenced_message.as_deref_mut().map(Message::profiles_mut).unwrap_or_default();
        profiles.extend(is_from_account.then_some(&mut self.author));
        profiles.extend(&mut self.mentions);
        profiles
    }

    /// The embeds that clients receive.
    #[must_use]
    pub fn visible_embeds(&self) -> &[Value] {
        if self.flags & Message::SUPPRESS_EMBEDS == 0 { &self.embeds } else { &[] }
    }
}

// `remote = "Self"` makes the derived code inherent functions, which these call.
impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_suppressed = self.visible_embeds().len() < self.embeds.len();
        let suppressed = is_suppressed.then(|| Message { embeds: Vec::new(), ..self.clone() });
        Message::serialize(suppressed.as_ref().unwrap_or(self), serializer)
    }
}

impl<'de> Deserialize<'de> for Message {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Message, D::Error> {
        Message::deserialize(deserializer)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Invite {
    pub code: String,
    pub guild_id: Id,
    /// The channel that opens first.
    pub channel_id: Id,
    pub inviter: User,
    /// Creation time, in [`iso`] format.
    pub created_at: String,
    /// Lifetime in seconds; 0 never expires.
    pub max_age: u32,
    /// Maximum uses; 0 is unlimited.
    pub max_uses: u32,
    pub uses: u32,
    /// Whether the invite grants only temporary membership.
    #[serde(default)]
    pub temporary: bool,
}

/// The fields of a message that a webhook or an interaction's token has sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// The webhook; for an interaction, the application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook_id: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub application_id: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interaction_metadata: Option<Value>,
    /// The picture that a webhook named. The server never fetches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub avatar_url: Option<Value>,
}

impl Origin {
    /// The user whose interaction the message responds to.
    pub(crate) fn user(&self) -> Option<Id> {
        parse_id(&self.interaction_metadata.as_ref()?["user"]["id"])
    }

    /// Replaces that user's profile.
    pub(crate) fn set_user(&mut self, user: &Value) {
        let mut next = self.interaction_metadata.as_mut();
        while let Some(metadata) = next {
            metadata["user"] = user.clone();
            next = metadata.get_mut("triggering_interaction_metadata");
        }
    }
}

/// A user without an avatar or flags.
#[must_use]
pub fn new_user(id: Id, username: String, global_name: Option<String>, bot: bool) -> User {
    User {
        id,
        username,
        discriminator: "0".to_owned(),
        global_name,
        avatar: None,
        bot,
        public_flags: 0,
        flags: 0,
        primary_guild: (),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emoji_validation_rejects_plain_text() {
        for good in [
            "👍",
            "👍🏽",
            "❤️",
            "❤",
            "✅",
            "✔",
            "1️⃣",
            "#️⃣",
            "👨‍👩‍👧‍👦",
            "🇩🇪",
            "🏴󠁧󠁢󠁥󠁮󠁧󠁿",
            "🏴󠁧󠁢󠁳󠁣󠁴󠁿",
            "©",
            "™️",
            "ℹ️",
            "🅰️",
            "㊙️",
        ] {
            assert!(Emoji::is_single(good), "{good}");
        }
        for bad in [
            "", "a", "1", "name:123", "👍a", "👍 ", " ", "\n", "\0", "\u{7}", "é", "ä", "日", "€", "—",
            "\u{FE0F}", "\u{200D}",
        ] {
            assert!(!Emoji::is_valid(bad), "{bad}");
        }
        assert!(!Emoji::is_valid(&"👍".repeat(20)));
        for several in ["👍👎", "👍\u{200D}👎", "🇩🇪🇫🇷", "12\u{20E3}"] {
            assert!(!Emoji::is_single(several), "{several}");
        }
    }

    #[test]
    fn timestamps_round_trip() {
        for ms in [-62_135_596_800_000, -1, 0, 951_782_400_000, 1_709_251_199_999, 1_795_201_387_250] {
            assert_eq!(parse_timestamp(&iso(Wall(ms))), Some(Wall(ms)));
        }
        for invalid in
            ["", "2024", "XXXX-01-01T00:00:00.000000+00:00", "２０２４", "0001-01-01T00:00:00+01:00"]
        {
            assert_eq!(parse_timestamp(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn timestamps_format_with_microseconds_and_offset() {
        assert_eq!(iso(Wall(1_704_067_200_000)), "2024-01-01T00:00:00.000000+00:00");
    }
}
