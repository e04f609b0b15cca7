//! The entries of a guild's audit log, in Discord's format.

use seawall_policy::Wall;
use serde::Serialize;
use serde_json::Value;

use crate::bots::BotRequest;
use crate::command::Command;
use crate::id::Id;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::thread::ThreadRequest;

/// How long an entry is kept: 45 days, as on Discord.
pub(crate) const RETENTION_MS: i64 = 45 * 86_400_000;

/// Discord's action types. The update and the deletion of an object follow its creation.
pub(crate) mod action {
    pub(crate) const GUILD_UPDATE: u8 = 1;
    pub(crate) const CHANNEL_CREATE: u8 = 10;
    pub(crate) const OVERWRITE_CREATE: u8 = 13;
    pub(crate) const MEMBER_KICK: u8 = 20;
    pub(crate) const BAN_ADD: u8 = 22;
    pub(crate) const BAN_REMOVE: u8 = 23;
    pub(crate) const MEMBER_UPDATE: u8 = 24;
    pub(crate) const MEMBER_ROLE_UPDATE: u8 = 25;
    pub(crate) const BOT_ADD: u8 = 28;
    pub(crate) const ROLE_CREATE: u8 = 30;
    pub(crate) const INVITE_CREATE: u8 = 40;
    pub(crate) const WEBHOOK_CREATE: u8 = 50;
    pub(crate) const WEBHOOK_UPDATE: u8 = 51;
    pub(crate) const MESSAGE_DELETE: u8 = 72;
    pub(crate) const MESSAGE_BULK_DELETE: u8 = 73;
    pub(crate) const MESSAGE_PIN: u8 = 74;
    pub(crate) const MESSAGE_UNPIN: u8 = 75;
    pub(crate) const THREAD_CREATE: u8 = 110;
}

/// One administrative action. It names users only by id, so it holds no profile to update or erase.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct AuditEntry {
    pub id: Id,
    pub action_type: u8,
    /// `None` for the operator, and for the holder of a webhook's token.
    pub user_id: Option<Id>,
    pub target_id: Option<Id>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Value>,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub options: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The channel that the entry is about, if it was private at the time.
    #[serde(skip)]
    pub private_channel: Option<Id>,
}

impl AuditEntry {
    /// The target, if it is a user.
    pub(crate) fn target_user(&self) -> Option<Id> {
        use action::{BOT_ADD, MEMBER_KICK, MESSAGE_DELETE, MESSAGE_PIN, MESSAGE_UNPIN};
        let is_user =
            matches!(self.action_type, MEMBER_KICK..=BOT_ADD | MESSAGE_DELETE | MESSAGE_PIN | MESSAGE_UNPIN);
        self.target_id.filter(|_| is_user)
    }
}

/// Whether a user may read an entry. Only administrators can read those of a deleted private channel.
pub(crate) fn may_read(state: &GuildState, user: Id, private_channel: Option<Id>, now: Wall) -> bool {
    let permissions = state.permissions(user, now);
    let can_view = || private_channel.is_none_or(|channel| state.can_view(user, channel));
    permissions.has(Permissions::ADMINISTRATOR)
        || (permissions.has(Permissions::VIEW_AUDIT_LOG) && can_view())
}

/// Whether a command can add entries.
pub(crate) fn is_audited(command: &Command) -> bool {
    if let Command::Bot { request, .. } = command {
        return matches!(
            **request,
            BotRequest::CreateWebhook { .. }
                | BotRequest::UpdateWebhook { .. }
                | BotRequest::DeleteWebhook { .. }
        );
    }
    matches!(
        command,
        Command::UpdateGuild { .. }
            | Command::SetRetention { .. }
            | Command::CreateChannel { .. }
            | Command::UpdateChannel { .. }
            | Command::ArrangeChannels { .. }
            | Command::DeleteChannel { .. }
            | Command::SetOverwrite { .. }
            | Command::DeleteOverwrite { .. }
            | Command::CreateRole { .. }
            | Command::UpdateRole { .. }
            | Command::ArrangeRoles { .. }
            | Command::DeleteRole { .. }
            | Command::AddMember { .. }
            | Command::UpdateMember { .. }
            | Command::SetMemberRole { .. }
            | Command::RemoveMember { .. }
            | Command::Ban { .. }
            | Command::Unban { .. }
            | Command::CreateInvite { .. }
            | Command::DeleteInvite { .. }
            | Command::DeleteMessage { .. }
            | Command::DeleteMessages { .. }
            | Command::Pin { .. }
            | Command::Thread { request: ThreadRequest::Start { .. }, .. }
    )
}
