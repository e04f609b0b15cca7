//! The in-memory state of a guild, built by applying its events. Both the owner process and the gateways hold
//! it.
//!
//! The owner process validates commands against it and emits events; each gateway applies them with the same
//! [`GuildState::apply`]. Applying only sets or removes, never increments, so it is idempotent.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use seawall_policy::Wall;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::event::{Event, EventKind};
use crate::id::Id;
use crate::model::{Channel, Guild, Member, Role, User, iso};
use crate::owner::limits::Limits;
use crate::permissions::{self, Permissions};
use crate::thread::Thread;

#[derive(Debug, Clone)]
pub struct GuildState {
    /// Its settings.
    pub guild: Guild,
    /// Its roles; `@everyone` has the guild's id.
    pub roles: BTreeMap<Id, Role>,
    pub channels: BTreeMap<Id, Channel>,
    /// Archived ones included.
    pub threads: BTreeMap<Id, Thread>,
    pub members: HashMap<Id, Member>,
}

/// An event's payload lacks the fields of its type.
#[derive(Debug, thiserror::Error)]
#[error("malformed {kind} event payload")]
pub struct MalformedEvent {
    pub kind: &'static str,
    #[source]
    pub source: serde_json::Error,
}

#[derive(Deserialize)]
struct RolePayload {
    role: Role,
}
#[derive(Deserialize)]
struct RoleDeletePayload {
    role_id: Id,
}
#[derive(Deserialize)]
struct IdPayload {
    id: Id,
}
#[derive(Deserialize)]
struct MemberRemovePayload {
    user: IdPayload,
}
#[derive(Deserialize)]
struct MessageCreatePayload {
    id: Id,
    channel_id: Id,
}

impl GuildState {
    /// Applies one event of this guild.
    ///
    /// # Errors
    /// The payload does not match the event type; the state is unchanged.
    pub fn apply(&mut self, event: &Event) -> Result<(), MalformedEvent> {
        let raw = event.d.get();
        let malformed = |source| MalformedEvent { kind: event.t.name(), source };
        match event.t {
            EventKind::GuildUpdate => self.guild = serde_json::from_str(raw).map_err(malformed)?,
            EventKind::RoleCreate | EventKind::RoleUpdate => {
                let RolePayload { role } = serde_json::from_str(raw).map_err(malformed)?;
                self.roles.insert(role.id, role);
            }
            EventKind::RoleDelete => {
                let RoleDeletePayload { role_id } = serde_json::from_str(raw).map_err(malformed)?;
                self.roles.remove(&role_id);
                for member in self.members.values_mut() {
                    member.roles.retain(|r| *r != role_id);
                }
                for channel in self.channels.values_mut() {
                    channel.permission_overwrites.retain(|o| o.id != role_id);
                }
            }
            EventKind::ChannelCreate | EventKind::ChannelUpdate => {
                let channel: Channel = serde_json::from_str(raw).map_err(malformed)?;
                self.channels.insert(channel.id, channel);
            }
            EventKind::ChannelDelete => {
                let IdPayload { id } = serde_json::from_str(raw).map_err(malformed)?;
                self.channels.remove(&id);
                self.threads.retain(|_, thread| thread.parent() != id);
            }
            EventKind::ThreadCreate
            | EventKind::ThreadUpdate
            | EventKind::ThreadDelete
            | EventKind::ThreadMembersUpdate => self.apply_thread_event(event.t, raw).map_err(malformed)?,
            EventKind::MemberAdd | EventKind::MemberUpdate => {
                let member: Member = serde_json::from_str(raw).map_err(malformed)?;
                self.members.insert(member.user.id, member);
            }
            EventKind::MemberRemove => {
                let MemberRemovePayload { user } = serde_json::from_str(raw).map_err(malformed)?;
                self.members.remove(&user.id);
                self.threads.values_mut().for_each(|thread| _ = thread.members.remove(&user.id));
            }
            // An ephemeral message is addressed to its user.
            EventKind::MessageCreate if event.to.guild().is_some() => {
                let message: MessageCreatePayload = serde_json::from_str(raw).map_err(malformed)?;
                self.record_message(message.channel_id, message.id);
            }
            _ => {}
        }
        Ok(())
    }

    /// A member's permissions in the guild at `now`; none for a user that is not a member.
    #[must_use]
    pub fn permissions(&self, user: Id, now: Wall) -> Permissions {
        self.apply_timeout(user, now, self.granted(user))
    }

    /// A member's permissions in a channel at `now`; none if there is no such member or channel.
    #[must_use]
    pub fn permissions_in(&self, user: Id, channel: Id, now: Wall) -> Permissions {
        self.apply_timeout(user, now, self.granted_in(user, channel))
    }

    /// Whether a timeout restricts a member at `now`. The guild's owner and administrators are exempt.
    #[must_use]
    pub fn is_timed_out(&self, user: Id, now: Wall) -> bool {
        let until = self.members.get(&user).and_then(|member| member.communication_disabled_until.as_ref());
        // `iso` writes fixed-width UTC, so string order is time order.
        until.is_some_and(|until| *until > iso(now)) && !self.granted(user).has(Permissions::ADMINISTRATOR)
    }

    fn apply_timeout(&self, user: Id, now: Wall, granted: Permissions) -> Permissions {
        if self.is_timed_out(user, now) { Permissions(granted.0 & Permissions::TIMED_OUT.0) } else { granted }
    }

    /// What a member's roles grant.
    fn granted(&self, user: Id) -> Permissions {
        let Some(member) = self.members.get(&user) else { return Permissions::NONE };
        if self.guild.owner_id == user {
            return Permissions::ALL;
        }
        let role_permissions = |id: &Id| self.roles.get(id).map_or(Permissions::NONE, |r| r.permissions);
        let all = member
            .roles
            .iter()
            .map(role_permissions)
            .fold(role_permissions(&self.guild.id), Permissions::with);
        if all.has(Permissions::ADMINISTRATOR) { Permissions::ALL } else { all }
    }

    /// What a member's roles and a channel's overwrites grant.
    fn granted_in(&self, user: Id, channel: Id) -> Permissions {
        if let Some(thread) = self.threads.get(&channel) {
            let granted = self.granted_in(user, thread.parent()).without(Permissions::SEND_MESSAGES);
            let may_send = granted.has(Permissions::SEND_IN_THREADS);
            return if may_send { granted.with(Permissions::SEND_MESSAGES) } else { granted };
        }
        let (Some(member), Some(channel)) = (self.members.get(&user), self.channels.get(&channel)) else {
            return Permissions::NONE;
        };
        let base = self.granted(user);
        permissions::in_channel(base, &channel.permission_overwrites, self.guild.id, &member.roles, user)
    }

    #[must_use]
    pub fn can_view(&self, user: Id, channel: Id) -> bool {
        self.granted_in(user, channel).has(Permissions::VIEW_CHANNEL)
    }

    /// Whether a user can view a channel, or would after joining.
    #[must_use]
    pub fn can_view_as_member(&self, user: Id, channel: Id) -> bool {
        if self.members.contains_key(&user) {
            return self.can_view(user, channel);
        }
        let guild = self.guild.id;
        let base = self.roles.get(&guild).map_or(Permissions::NONE, |everyone| everyone.permissions);
        self.channels.get(&channel).is_some_and(|channel| {
            permissions::in_channel(base, &channel.permission_overwrites, guild, &[], Id::default())
                .has(Permissions::VIEW_CHANNEL)
        })
    }

    /// The channels that a member can view, and their categories.
    #[must_use]
    pub fn listed_channels(&self, user: Id) -> Vec<&Channel> {
        let visible = self.channels.values().filter(|channel| self.can_view(user, channel.id));
        let ids: BTreeSet<Id> =
            visible.flat_map(|channel| [Some(channel.id), channel.parent_id]).flatten().collect();
        ids.iter().filter_map(|id| self.channels.get(id)).collect()
    }

    /// The channels that a member cannot view, sorted; usually none. A session filters the guild's events by
    /// this list.
    #[must_use]
    pub fn hidden_channels(&self, user: Id) -> Arc<[Id]> {
        self.channels.keys().copied().filter(|c| !self.can_view(user, *c)).collect()
    }

    /// The rank of a member's highest role: by position, then older id first. The guild owner outranks all. A
    /// member can manage only lower-ranked members.
    #[must_use]
    pub fn rank(&self, user: Id) -> (i64, std::cmp::Reverse<Id>) {
        if self.guild.owner_id == user {
            return (i64::MAX, std::cmp::Reverse(Id(0)));
        }
        let roles = self.members.get(&user).map_or(&[][..], |m| &m.roles);
        let ranks = roles.iter().filter_map(|id| self.roles.get(id)).map(role_rank);
        ranks.max().unwrap_or((0, std::cmp::Reverse(self.guild.id)))
    }

    /// The GUILD_CREATE payload for one member, with every field that strict deserializers require. `members`
    /// and `presences` are complete in small guilds; in large ones they are the subset that the session
    /// should know.
    #[must_use]
    pub fn guild_create(&self, user: Id, members: &[&Member], presences: &[Value], is_large: bool) -> Value {
        let joined = self.members.get(&user).map(|m| m.joined_at.clone());
        let mut d = self.guild_json();
        let extra = json!({
            "joined_at": joined,
            "large": is_large,
            "unavailable": false,
            "member_count": self.members.len(),
            "voice_states": [],
            "members": members,
            "channels": self.listed_channels(user),
            "threads": self.active_threads(user).map(|t| t.json(Some(user))).collect::<Vec<_>>(),
            "presences": presences,
            "stage_instances": [],
            "guild_scheduled_events": [],
            "soundboard_sounds": [],
        });
        if let (Value::Object(d), Value::Object(extra)) = (&mut d, extra) {
            d.extend(extra);
        }
        d
    }

    /// The guild object of REST and GUILD_UPDATE: settings and roles, with every field that strict
    /// deserializers require.
    #[must_use]
    pub fn guild_json(&self) -> Value {
        // Apart, because one `json!` for all fields would exceed the recursion limit.
        let unused = json!({
            "home_header": null,
            "region": "deprecated",
            "nsfw": false,
            "widget_enabled": false,
            "widget_channel_id": null,
            "max_video_channel_users": 0,
            "max_stage_video_channel_users": 0,
        });
        let guild = json!({
            "id": self.guild.id,
            "name": self.guild.name,
            "icon": self.guild.icon,
            "splash": null,
            "discovery_splash": null,
            "owner_id": self.guild.owner_id,
            "afk_channel_id": null,
            "afk_timeout": 300,
            "verification_level": 0,
            "default_message_notifications": 0,
            "explicit_content_filter": 0,
            "roles": self.roles.values().map(role_json).collect::<Vec<_>>(),
            "emojis": [],
            "features": [],
            "mfa_level": 0,
            "application_id": null,
            "system_channel_id": self.guild.system_channel_id,
            "system_channel_flags": 0,
            "rules_channel_id": null,
            "vanity_url_code": null,
            "description": self.guild.description,
            "banner": null,
            "premium_tier": 0,
            "premium_subscription_count": 0,
            "preferred_locale": "en-US",
            "public_updates_channel_id": null,
            "nsfw_level": 0,
            "premium_progress_bar_enabled": false,
            "stickers": [],
            "safety_alerts_channel_id": null,
            "incidents_data": null,
            "max_presences": null,
            "max_members": Limits::default().members_max,
        });
        crate::model::extended(&unused, guild)
    }
}

/// The rank of a role among others.
#[must_use]
pub fn role_rank(role: &Role) -> (i64, std::cmp::Reverse<Id>) {
    (role.position, std::cmp::Reverse(role.id))
}

/// The role object, with every field that strict deserializers require.
#[must_use]
pub fn role_json(role: &Role) -> Value {
    json!({
        "id": role.id,
        "name": role.name,
        "color": role.color,
        "colors": { "primary_color": role.color, "secondary_color": null, "tertiary_color": null },
        "hoist": role.hoist,
        "icon": null,
        "unicode_emoji": null,
        "position": role.position,
        "permissions": role.permissions,
        "managed": false,
        "mentionable": role.mentionable,
        "flags": 0,
    })
}

/// The current user object of READY and `GET /users/@me`.
#[must_use]
pub fn current_user_json(user: &User) -> Value {
    json!({
        "id": user.id,
        "username": user.username,
        "discriminator": user.discriminator,
        "global_name": user.global_name,
        "avatar": user.avatar,
        "bot": user.bot,
        "mfa_enabled": false,
        "locale": "en-US",
        "verified": true,
        "email": null,
        "flags": user.flags,
        "public_flags": user.public_flags,
    })
}
