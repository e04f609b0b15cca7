//! Derives audit log entries from an accepted command, by comparing its plan's rows with the state.
//!
//! What merely follows from an action has no entry: a ban's removal of the member, or a category's new overwrites in the
//! channels that are synced with it.

mod changes;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use self::changes::Audited;
use super::{Context, Plan, RowChange, event, extended};
use crate::audit::{AuditEntry, action};
use crate::bots::Webhook;
use crate::command::{Command, CommandRequest};
use crate::event::{Audience, EventKind};
use crate::id::Id;
use crate::model::{Channel, Invite, Member, Overwrite, Role};
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::{BotRow, ThreadRow};
use crate::thread::Thread;

/// Beyond this many entries for one command, a channel's overwrites share one entry, so that all fit in a commit.
const OVERWRITE_ENTRIES_MAX: usize = 20;

/// What a command changes and [`GuildState`] does not hold.
#[derive(Default)]
pub(crate) struct Before {
    pub(crate) retention_days: Option<u32>,
    pub(crate) invite: Option<Invite>,
    pub(crate) webhook: Option<Webhook>,
    /// The author of the command's message.
    pub(crate) author: Option<Id>,
}

/// Appends the entries' rows and events to `plan`.
pub(crate) fn record(
    state: &GuildState,
    cx: &mut Context<'_>,
    request: &CommandRequest,
    before: &Before,
    plan: &mut Plan,
) {
    let mut recorder = Recorder { state, request, before, entries: Vec::new() };
    recorder.command(&plan.rows);

    let guild = state.guild.id;
    for entry in recorder.entries {
        let entry =
            AuditEntry { id: (cx.ids)(), user_id: cx.requester, reason: request.reason.clone(), ..entry };
        let to = entry
            .private_channel
            .map_or(Audience::Guild(guild), |channel| Audience::Channel { guild, channel });
        let d = extended(&entry, json!({ "guild_id": guild }));

        plan.events.push(event(EventKind::AuditLogEntryCreate, to, cx.requester, &d));
        plan.rows.push(RowChange::Audit(guild, Box::new(entry)));
    }
}

struct Recorder<'a> {
    state: &'a GuildState,
    request: &'a CommandRequest,
    before: &'a Before,
    entries: Vec<AuditEntry>,
}

impl Recorder<'_> {
    fn command(&mut self, rows: &[RowChange]) {
        let Recorder { request, before, .. } = *self;
        match request.command {
            Command::RemoveMember { user, .. } if request.requester != Some(user) => {
                self.entries.push(new_entry(action::MEMBER_KICK, user));
            }
            Command::DeleteInvite { .. } => self.invite(before.invite.as_ref(), None),
            Command::DeleteMessage { channel, .. } if request.requester != before.author => {
                let options = json!({ "channel_id": channel, "count": "1" });
                self.messages(action::MESSAGE_DELETE, before.author, channel, options);
            }
            Command::DeleteMessages { channel, .. } => {
                let count = rows.iter().filter(|row| matches!(row, RowChange::MessageDeleted(..))).count();
                let options = json!({ "count": count.to_string() });
                self.messages(action::MESSAGE_BULK_DELETE, Some(channel), channel, options);
            }
            Command::Pin { channel, message, pinned } => {
                let action_type = if pinned { action::MESSAGE_PIN } else { action::MESSAGE_UNPIN };
                let options = json!({ "channel_id": channel, "message_id": message });
                self.messages(action_type, before.author, channel, options);
            }
            _ => rows.iter().for_each(|row| self.row(row)),
        }
    }

    fn row(&mut self, row: &RowChange) {
        let Recorder { state, request, before, .. } = *self;
        match row {
            RowChange::Guild(guild) if matches!(request.command, Command::UpdateGuild { .. }) => {
                self.guild(&state.guild.fields(), &guild.fields());
            }
            RowChange::Retention(_, days, _) => {
                self.guild(
                    &json!({ "retention_days": before.retention_days }),
                    &json!({ "retention_days": days }),
                );
            }
            RowChange::Channel(_, channel) if is_named(&request.command, channel.id) => {
                self.channel(channel.id, Some(channel));
            }
            RowChange::ChannelDeleted(_, id) => self.channel(*id, None),
            RowChange::Thread(ThreadRow::Put(thread)) => {
                self.thread(thread.channel.id, Some(thread.as_ref()))
            }
            RowChange::Thread(ThreadRow::Deleted(id)) => self.thread(*id, None),
            RowChange::Role(_, role) => self.role(role.id, Some(role)),
            RowChange::RoleDeleted(_, id) => self.role(*id, None),
            RowChange::Member(_, member) => self.member(member),
            RowChange::Ban(_, ban) => self.entries.push(new_entry(action::BAN_ADD, ban.user.id)),
            RowChange::BanRemoved(_, user) => self.entries.push(new_entry(action::BAN_REMOVE, *user)),
            RowChange::Invite(invite) => self.invite(None, Some(invite)),
            RowChange::Bot(BotRow::Webhook(webhook)) => self.webhook(webhook.id, Some(webhook)),
            RowChange::Bot(BotRow::WebhookDeleted(_, id)) => self.webhook(*id, None),
            _ => {}
        }
    }

    fn guild(&mut self, old: &Value, new: &Value) {
        let entry = new_entry(action::GUILD_UPDATE, self.state.guild.id);
        self.push_if_changed(AuditEntry { changes: changes::between(old, new), ..entry }, None);
    }

    fn channel(&mut self, id: Id, new: Option<&Channel>) {
        let state = self.state;
        let old = state.channels.get(&id);
        let private_channel =
            old.into_iter().chain(new).any(|channel| is_private(state, channel)).then_some(id);

        let mut entries = vec![changes::entry(action::CHANNEL_CREATE, Some(id), old, new)];
        if let Some((old, new)) = old.zip(new) {
            let overwrites = overwrite_entries(state, old, new);
            if self.entries.len() + overwrites.len() <= OVERWRITE_ENTRIES_MAX {
                entries[0].changes.retain(|change| change["key"] != "permission_overwrites");
                entries.extend(overwrites);
            }
        }

        for entry in entries {
            self.push_if_changed(entry, private_channel);
        }
    }

    fn thread(&mut self, id: Id, new: Option<&Thread>) {
        let old = self.state.threads.get(&id);
        let private_channel = old.or(new).and_then(|thread| self.if_private(thread.parent()));
        self.push_if_changed(changes::entry(action::THREAD_CREATE, Some(id), old, new), private_channel);
    }

    fn role(&mut self, id: Id, new: Option<&Role>) {
        let entry = changes::entry(action::ROLE_CREATE, Some(id), self.state.roles.get(&id), new);
        self.push_if_changed(entry, None);
    }

    fn member(&mut self, new: &Member) {
        let state = self.state;
        let id = new.user.id;
        let Some(old) = state.members.get(&id) else {
            self.entries.extend(new.user.bot.then(|| new_entry(action::BOT_ADD, id)));
            return;
        };

        let changes = changes::between(&old.fields(), &new.fields());
        self.push_if_changed(AuditEntry { changes, ..new_entry(action::MEMBER_UPDATE, id) }, None);

        let mut entry = new_entry(action::MEMBER_ROLE_UPDATE, id);
        for (key, with, without) in [("$add", new, old), ("$remove", old, new)] {
            let ids = with.roles.iter().filter(|role| !without.roles.contains(role));
            let roles = ids.filter_map(|role| state.roles.get(role));
            let roles = Vec::from_iter(roles.map(|role| json!({ "id": role.id, "name": role.name })));
            if !roles.is_empty() {
                entry.changes.push(json!({ "key": key, "new_value": roles }));
            }
        }
        self.push_if_changed(entry, None);
    }

    fn invite(&mut self, old: Option<&Invite>, new: Option<&Invite>) {
        let private_channel = old.or(new).and_then(|invite| self.if_private(invite.channel_id));
        self.push_if_changed(changes::entry(action::INVITE_CREATE, None, old, new), private_channel);
    }

    fn webhook(&mut self, id: Id, new: Option<&Webhook>) {
        let old = self.before.webhook.as_ref();
        let private_channel =
            new.into_iter().chain(old).find_map(|webhook| self.if_private(webhook.channel_id));
        self.push_if_changed(changes::entry(action::WEBHOOK_CREATE, Some(id), old, new), private_channel);
    }

    fn messages(&mut self, action_type: u8, target_id: Option<Id>, channel: Id, options: Value) {
        let private_channel =
            self.if_private(self.state.threads.get(&channel).map_or(channel, Thread::parent));
        self.entries.push(AuditEntry {
            action_type,
            target_id,
            options,
            private_channel,
            ..AuditEntry::default()
        });
    }

    fn push_if_changed(&mut self, entry: AuditEntry, private_channel: Option<Id>) {
        if !entry.changes.is_empty() {
            self.entries.push(AuditEntry { private_channel, ..entry });
        }
    }

    fn if_private(&self, id: Id) -> Option<Id> {
        self.state.channels.get(&id).is_none_or(|channel| is_private(self.state, channel)).then_some(id)
    }
}

fn new_entry(action_type: u8, target: Id) -> AuditEntry {
    AuditEntry { action_type, target_id: Some(target), ..AuditEntry::default() }
}

/// False for a channel that changes only because the command's category does.
fn is_named(command: &Command, id: Id) -> bool {
    match command {
        Command::UpdateChannel { channel, .. }
        | Command::DeleteChannel { channel }
        | Command::SetOverwrite { channel, .. }
        | Command::DeleteOverwrite { channel, .. } => *channel == id,
        _ => true,
    }
}

/// Whether the channel may be hidden from any member.
fn is_private(state: &GuildState, channel: &Channel) -> bool {
    let view = Permissions::VIEW_CHANNEL;
    state.roles.get(&state.guild.id).is_none_or(|everyone| !everyone.permissions.has(view))
        || channel.permission_overwrites.iter().any(|overwrite| overwrite.deny.has(view))
}

fn overwrite_entries(state: &GuildState, old: &Channel, new: &Channel) -> Vec<AuditEntry> {
    let all = old.permission_overwrites.iter().chain(&new.permission_overwrites);

    let mut entries = Vec::new();
    for (id, kind) in BTreeSet::from_iter(all.map(|overwrite| (overwrite.id, overwrite.kind))) {
        let is_same_target = |overwrite: &&Overwrite| overwrite.id == id && overwrite.kind == kind;
        let before = old.permission_overwrites.iter().find(is_same_target);
        let after = new.permission_overwrites.iter().find(is_same_target);
        if before == after {
            continue;
        }

        let mut options = json!({ "id": id, "type": kind.to_string() });
        if let Some(role) = state.roles.get(&id) {
            options["role_name"] = json!(role.name);
        }
        entries.push(AuditEntry {
            options,
            ..changes::entry(action::OVERWRITE_CREATE, Some(new.id), before, after)
        });
    }
    entries
}
