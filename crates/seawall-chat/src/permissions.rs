//! Discord's permission bits, and how roles and channel overwrites combine.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::Id;
use crate::model::Overwrite;

/// A set of permission bits. A decimal string in JSON; a number is accepted too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Permissions(pub u64);

impl Permissions {
    pub const NONE: Permissions = Permissions(0);
    /// Every bit, known or not.
    pub const ALL: Permissions = Permissions(u64::MAX >> 1);
    pub const CREATE_INVITE: Permissions = Permissions(1);
    pub const KICK_MEMBERS: Permissions = Permissions(1 << 1);
    pub const BAN_MEMBERS: Permissions = Permissions(1 << 2);
    /// Grants all permissions and bypasses overwrites.
    pub const ADMINISTRATOR: Permissions = Permissions(1 << 3);
    /// Create, edit and delete channels.
    pub const MANAGE_CHANNELS: Permissions = Permissions(1 << 4);
    pub const MANAGE_GUILD: Permissions = Permissions(1 << 5);
    /// Add a reaction with an emoji that the message does not have yet.
    pub const ADD_REACTIONS: Permissions = Permissions(1 << 6);
    /// Read the audit log, receive ban events and list invites.
    pub const VIEW_AUDIT_LOG: Permissions = Permissions(1 << 7);
    /// View a channel and receive its new messages.
    pub const VIEW_CHANNEL: Permissions = Permissions(1 << 10);
    pub const SEND_MESSAGES: Permissions = Permissions(1 << 11);
    /// Delete and pin other people's messages.
    pub const MANAGE_MESSAGES: Permissions = Permissions(1 << 13);
    pub const EMBED_LINKS: Permissions = Permissions(1 << 14);
    pub const ATTACH_FILES: Permissions = Permissions(1 << 15);
    pub const READ_HISTORY: Permissions = Permissions(1 << 16);
    pub const MENTION_EVERYONE: Permissions = Permissions(1 << 17);
    /// Change one's own nickname.
    pub const CHANGE_NICK: Permissions = Permissions(1 << 26);
    /// Change other members' nicknames.
    pub const MANAGE_NICKS: Permissions = Permissions(1 << 27);
    /// Create, edit and assign roles below one's own.
    pub const MANAGE_ROLES: Permissions = Permissions(1 << 28);
    pub const MANAGE_WEBHOOKS: Permissions = Permissions(1 << 29);
    pub const USE_APPLICATION_COMMANDS: Permissions = Permissions(1 << 31);
    pub const MANAGE_THREADS: Permissions = Permissions(1 << 34);
    pub const CREATE_PUBLIC_THREADS: Permissions = Permissions(1 << 35);
    /// Takes the place of SEND_MESSAGES in a thread.
    pub const SEND_IN_THREADS: Permissions = Permissions(1 << 38);
    /// Time members out.
    pub const MODERATE_MEMBERS: Permissions = Permissions(1 << 40);
    pub const PIN_MESSAGES: Permissions = Permissions(1 << 51);
    pub const BYPASS_SLOWMODE: Permissions = Permissions(1 << 52);
    /// The most that a timed-out member keeps.
    pub const TIMED_OUT: Permissions = Permissions(Permissions::VIEW_CHANNEL.0 | Permissions::READ_HISTORY.0);
    /// Discord's default for `@everyone` in a new guild: view, send, read, react and similar.
    pub const EVERYONE: Permissions = Permissions(1_071_698_660_929);

    /// Whether every bit of `other` is set.
    #[must_use]
    pub fn has(self, other: Permissions) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether any bit of `other` is set.
    #[must_use]
    pub fn has_any(self, other: Permissions) -> bool {
        self.0 & other.0 != 0
    }

    #[must_use]
    pub fn with(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }

    #[must_use]
    pub fn without(self, other: Permissions) -> Permissions {
        Permissions(self.0 & !other.0)
    }
}

/// Computes a member's permissions in a channel from its guild-level `base`. Applies the `@everyone`
/// overwrite, then the member's role overwrites together, then the member's own.
#[must_use]
pub fn in_channel(
    base: Permissions,
    overwrites: &[Overwrite],
    guild: Id,
    roles: &[Id],
    member: Id,
) -> Permissions {
    if base.has(Permissions::ADMINISTRATOR) {
        return Permissions::ALL;
    }
    let apply = |p: Permissions, allow: Permissions, deny: Permissions| p.without(deny).with(allow);
    let mut effective = base;
    if let Some(o) = overwrites.iter().find(|o| o.kind == Overwrite::ROLE && o.id == guild) {
        effective = apply(effective, o.allow, o.deny);
    }
    let (mut allow, mut deny) = (Permissions::NONE, Permissions::NONE);
    for o in overwrites.iter().filter(|o| o.kind == Overwrite::ROLE && o.id != guild && roles.contains(&o.id))
    {
        allow = allow.with(o.allow);
        deny = deny.with(o.deny);
    }
    effective = apply(effective, allow, deny);
    if let Some(o) = overwrites.iter().find(|o| o.kind == Overwrite::MEMBER && o.id == member) {
        effective = apply(effective, o.allow, o.deny);
    }
    // Without VIEW_CHANNEL a member has no permissions in the channel.
    if effective.has(Permissions::VIEW_CHANNEL) { effective } else { Permissions::NONE }
}

impl Serialize for Permissions {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Permissions {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Permissions, D::Error> {
        // The same shape as an id: a decimal string or a number below 2^63.
        Id::deserialize(d).map(|id| Permissions(id.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUILD: Id = Id(1);
    const ME: Id = Id(9);

    fn overwrite(id: u64, kind: u8, allow: Permissions, deny: Permissions) -> Overwrite {
        Overwrite { id: Id(id), kind, allow, deny }
    }

    #[test]
    fn overwrite_precedence_is_member_then_role_then_everyone() {
        let view = Permissions::VIEW_CHANNEL;
        let everyone = overwrite(1, Overwrite::ROLE, Permissions::NONE, view);
        let role = overwrite(5, Overwrite::ROLE, view, Permissions::NONE);
        let me = overwrite(9, Overwrite::MEMBER, Permissions::NONE, view);
        let can_view =
            |o: &[Overwrite], roles: &[Id]| in_channel(Permissions::EVERYONE, o, GUILD, roles, ME).has(view);
        assert!(!can_view(&[everyone], &[]));
        assert!(can_view(&[everyone, role], &[Id(5)]));
        assert!(!can_view(&[everyone, role], &[Id(6)]));
        assert!(!can_view(&[everyone, role, me], &[Id(5)]));
    }

    #[test]
    fn administrators_bypass_overwrites() {
        let deny = overwrite(9, Overwrite::MEMBER, Permissions::NONE, Permissions::ALL);
        assert_eq!(in_channel(Permissions::ADMINISTRATOR, &[deny], GUILD, &[], ME), Permissions::ALL);
    }

    #[test]
    fn denying_view_channel_removes_all_permissions() {
        let deny = overwrite(1, Overwrite::ROLE, Permissions::NONE, Permissions::VIEW_CHANNEL);
        assert_eq!(in_channel(Permissions::EVERYONE, &[deny], GUILD, &[], ME), Permissions::NONE);
    }
}
