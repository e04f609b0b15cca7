//! Turns a command into a plan: reads the rows that the decision needs, then calls `decide`.

use seawall_policy::Wall;

use super::decide::guilds::GuildChanges;
use super::decide::messages::ChannelRef;
use super::decide::{
    Caller, LookupRow, Plan, PlanResult, RowChange, categories, channels, groups, guilds, invites, members,
    messages, reactions, roles, users,
};
use super::groups::plan_change;
use super::guild_actor::{ActorState, GuildActor};
use super::limits::WRITE_TIMEOUT;
use crate::command::{Command, CommandRequest, MessageChanges};
use crate::error::ApiError;
use crate::group::GroupChange;
use crate::id::Id;
use crate::model::{Ban, Channel, Message};
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::{self, ops};

/// Maximum messages that a ban deletes, across all channels. Each adds two statements to one batch.
const BAN_MESSAGES_MAX: usize = 400;
/// Expired invites deleted with each new one. More than one, so that a backlog shrinks; few, because each
/// lookup row takes a write of its own.
const EXPIRED_INVITES_MAX: u32 = 8;
const INVITE_ALPHABET: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

impl GuildActor {
    /// Plans any request other than creating a message.
    pub(super) async fn plan(&self, request: &CommandRequest) -> PlanResult {
        self.check_direct_access(request).await?;
        if let Some(result) = self.plan_for_thread(request) {
            return result;
        }
        match (&request.command, &self.state) {
            (Command::Bot { channel, request: bot }, _) => {
                Box::pin(self.plan_bot_request(request.requester, *channel, (**bot).clone())).await
            }
            (Command::Thread { channel, request: thread }, _) => {
                self.plan_thread_request(request.requester, *channel, thread.clone()).await
            }
            (Command::ChangeGroup { change, .. }, ActorState::Direct(group)) if group.is_group() => {
                Box::pin(plan_change(&self.term.storage, group, request.requester, change)).await
            }
            (Command::ChangeGroup { channel, .. }, _) => {
                Err(self.wrong_channel_type(request.requester, *channel))
            }
            (Command::SyncProfile, _) => self.plan_profile_update(request.requester).await,
            (Command::Import(step), _) => {
                Box::pin(self.plan_import(request.requester, (**step).clone())).await
            }
            (Command::Purge(purge), _) => self.plan_purge(purge).await,
            (Command::SetRetention { days, .. }, _) => self.plan_retention(request.requester, *days),
            (_, ActorState::Guild(state)) => self.plan_guild_command(state, request).await,
            (_, ActorState::Direct(channel)) => self.plan_direct_command(channel, request).await,
        }
    }

    fn caller(&self, user: Option<Id>) -> Caller {
        Caller { user, now: self.term.clock.wall() }
    }

    /// Reads the profile itself, so that a request that arrives late cannot restore an older one.
    async fn plan_profile_update(&self, user: Option<Id>) -> PlanResult {
        let found = self.term.storage.user(user.ok_or(ApiError::Unauthorized)?).await?;
        let user = &found.ok_or(ApiError::UnknownMember)?;
        match &self.state {
            ActorState::Guild(state) => {
                self.decide(Some(user.id), |cx| members::update_profile(state, cx, user.clone()))
            }
            ActorState::Direct(group) if group.is_group() => Ok(groups::update_profile(group, user)),
            ActorState::Direct(channel) => {
                let mut recipients = channel.recipients.clone();
                for recipient in recipients.iter_mut().filter(|r| r.id == user.id) {
                    recipient.clone_from(user);
                }
                Ok(Plan::new(vec![RowChange::Recipients(channel.id, recipients)], Vec::new(), &()))
            }
        }
    }

    async fn plan_guild_command(&self, state: &GuildState, request: &CommandRequest) -> PlanResult {
        let requester = request.requester;
        match request.command.clone() {
            Command::UpdateGuild { name, description, system_channel_id, owner_id, .. } => {
                let change = GuildChanges { name, description, system_channel_id, owner_id };
                self.decide(requester, |cx| guilds::update(state, cx, change))
            }
            Command::DeleteGuild { .. } => self.decide(requester, |cx| guilds::delete(state, cx)),
            Command::CreateChannel { channel, .. } => {
                self.decide(requester, |cx| channels::create(state, cx, channel))
            }
            Command::UpdateChannel { channel, change } => {
                self.decide(requester, |cx| channels::update(state, cx, channel, change))
            }
            Command::DeleteChannel { channel } => {
                let invites = self.term.storage.invites(state.guild.id).await?;
                self.decide(requester, |cx| channels::delete(state, cx, channel, &invites))
            }
            Command::SetOverwrite { channel, overwrite } => {
                self.decide(requester, |cx| channels::set_overwrite(state, cx, channel, overwrite))
            }
            Command::DeleteOverwrite { channel, target } => {
                self.decide(requester, |cx| channels::delete_overwrite(state, cx, channel, target))
            }
            Command::ArrangeChannels { moves, .. } => {
                self.decide(requester, |cx| categories::arrange(state, cx, &moves))
            }
            Command::ArrangeRoles { positions, .. } => {
                self.decide(requester, |cx| roles::arrange(state, cx, positions))
            }
            Command::CreateRole { role, .. } => self.decide(requester, |cx| roles::create(state, cx, role)),
            Command::UpdateRole { role, change, .. } => {
                self.decide(requester, |cx| roles::update(state, cx, role, change))
            }
            Command::DeleteRole { role, .. } => self.decide(requester, |cx| roles::delete(state, cx, role)),
            Command::AddMember { .. }
            | Command::UpdateMember { .. }
            | Command::SetMemberRole { .. }
            | Command::RemoveMember { .. }
            | Command::Ban { .. }
            | Command::Unban { .. } => self.plan_member_command(state, request).await,
            Command::CreateInvite { .. } | Command::DeleteInvite { .. } | Command::UseInvite { .. } => {
                self.plan_invite_command(state, request).await
            }
            _ => self.plan_message_command(request).await,
        }
    }

    async fn plan_member_command(&self, state: &GuildState, request: &CommandRequest) -> PlanResult {
        let requester = request.requester;
        match request.command.clone() {
            Command::AddMember { user, .. } => {
                if let Some(requester) = requester {
                    self.check_can_add_bot(state, requester, user).await?;
                }
                let joiner = self.joiner(user).await?;
                self.decide(requester, |cx| members::join(state, cx, joiner))
            }
            Command::UpdateMember { user, nick, roles, timeout, .. } => {
                self.decide(requester, |cx| members::update(state, cx, user, nick, roles, timeout))
            }
            Command::SetMemberRole { user, role, has, .. } => {
                self.decide(requester, |cx| members::set_role(state, cx, user, role, has))
            }
            Command::RemoveMember { user, .. } => {
                self.decide(requester, |cx| members::remove(state, cx, user))
            }
            Command::Ban { user, delete_message_seconds, reason, .. } => {
                // Check permissions first, so that an unauthorized caller cannot probe which users exist.
                super::decide::require_in_guild(state, self.caller(requester), Permissions::BAN_MEMBERS)?;
                let found = self.term.storage.user(user).await?.ok_or(ApiError::UnknownUser)?;
                let recent = self.recent_messages_by(state, user, delete_message_seconds).await?;
                self.decide(requester, |cx| members::ban(state, cx, Ban { reason, user: found }, &recent))
            }
            Command::Unban { user, .. } => {
                super::decide::require_in_guild(state, self.caller(requester), Permissions::BAN_MEMBERS)?;
                let bans = self.term.storage.bans(state.guild.id).await?;
                let banned = bans.into_iter().map(|ban| ban.user).find(|u| u.id == user);
                self.decide(requester, |cx| members::unban(state, cx, banned))
            }
            _ => Err(ApiError::Internal),
        }
    }

    /// A guild's administrators can run all of a bot's commands, so adding one needs its owner's consent.
    async fn check_can_add_bot(&self, state: &GuildState, requester: Id, id: Id) -> Result<(), ApiError> {
        super::decide::require_in_guild(state, self.caller(Some(requester)), Permissions::MANAGE_GUILD)?;

        let storage = &self.term.storage;
        let bot = storage.account(id).await?.ok_or(ApiError::UnknownUser)?;
        let caller = storage.account(requester).await?.ok_or(ApiError::Unauthorized)?;
        if !(bot.is_public || caller.manages(&bot)) {
            return Err(ApiError::MissingPermissions);
        }

        if bot.deactivated_at.is_some() {
            return Err(users::deactivated());
        }
        if storage.is_banned(state.guild.id, id).await? { Err(ApiError::Banned) } else { Ok(()) }
    }

    /// Reads what is needed to decide whether a user may join.
    pub(super) async fn joiner(&self, user: Id) -> Result<members::Joiner, ApiError> {
        let found = self.term.storage.user(user).await?.ok_or(ApiError::UnknownUser)?;
        let guilds = self.term.storage.guilds_of(user).await?;
        // A lookup row for this guild itself is left over from an earlier attempt.
        let others = guilds.iter().filter(|guild| **guild != self.target.subject_id).count();
        let timeout = self.term.storage.timeout(self.target.subject_id, user).await?;
        Ok(members::Joiner { user: found, guilds: others, timeout })
    }

    async fn recent_messages_by(
        &self,
        state: &GuildState,
        user: Id,
        seconds: u32,
    ) -> Result<Vec<(Id, Id)>, ApiError> {
        let mut recent = Vec::new();
        if seconds == 0 {
            return Ok(recent);
        }
        let since = Wall(self.term.clock.wall().0.saturating_sub(i64::from(seconds) * 1000));
        let threads = state.threads.iter().filter(|(_, t)| t.channel.last_message_id >= Some(Id::at(since)));
        for channel in state.channels.keys().chain(threads.map(|(id, _)| id)) {
            let remaining = BAN_MESSAGES_MAX.saturating_sub(recent.len());
            if remaining == 0 {
                break;
            }
            let max = u32::try_from(remaining).unwrap_or(u32::MAX);
            let location = self.target.location;
            let ids = self.term.storage.message_ids_by(location, *channel, user, Id::at(since), max).await?;
            recent.extend(ids.into_iter().map(|id| (*channel, id)));
        }
        Ok(recent)
    }

    async fn plan_invite_command(&self, state: &GuildState, request: &CommandRequest) -> PlanResult {
        let (requester, store) = (request.requester, &self.term.storage);
        match request.command.clone() {
            Command::CreateInvite { channel, max_age, max_uses, unique } => {
                let options = invites::InviteOptions { channel, max_age, max_uses, unique };
                let existing = store.invites(state.guild.id).await?;
                // The operator's invites are attributed to the guild owner.
                let inviter = state.members.get(&requester.unwrap_or(state.guild.owner_id));
                let inviter = inviter.ok_or(ApiError::UnknownChannel)?.user.clone();
                let random = self.term.random::<8>()?;
                let code = random
                    .iter()
                    .map(|b| char::from(INVITE_ALPHABET[usize::from(*b) % INVITE_ALPHABET.len()]))
                    .collect();
                let mut plan = self
                    .decide(requester, |cx| invites::create(state, cx, options, inviter, &existing, code))?;
                if !plan.rows.is_empty() {
                    for code in store.expired_invites(state.guild.id, EXPIRED_INVITES_MAX).await? {
                        plan.rows.push(RowChange::InviteDeleted(state.guild.id, code.clone()));
                        plan.stale_lookups.push(LookupRow::Invite(code, state.guild.id));
                    }
                }
                Ok(plan)
            }
            Command::DeleteInvite { code } => {
                let found = store.invite(&code).await?;
                self.decide(requester, |cx| invites::delete(state, cx, found.as_ref()))
            }
            Command::UseInvite { code } => {
                let found = store.usable_invite(&code).await?;
                let joiner = self.joiner(requester.ok_or(ApiError::Unauthorized)?).await?;
                let is_banned = store.is_banned(state.guild.id, joiner.user.id).await?;
                self.decide(requester, |cx| invites::accept(state, cx, found.as_ref(), joiner, is_banned))
            }
            _ => Err(ApiError::Internal),
        }
    }

    async fn plan_direct_command(&self, channel: &Channel, request: &CommandRequest) -> PlanResult {
        match &request.command {
            Command::DeleteChannel { .. } if channel.is_group() => {
                let leave = GroupChange::Remove(request.requester.ok_or(ApiError::Unauthorized)?);
                Box::pin(plan_change(&self.term.storage, channel, request.requester, &leave)).await
            }
            Command::DeleteChannel { .. } => self.close_direct(channel, request.requester).await,
            Command::UpdateChannel { .. }
            | Command::SetOverwrite { .. }
            | Command::DeleteOverwrite { .. }
            | Command::CreateInvite { .. } => {
                ChannelRef::Direct(channel).permissions(self.caller(request.requester))?;
                Err(ApiError::WrongChannelType)
            }
            _ => self.plan_message_command(request).await,
        }
    }

    /// Closing a DM only hides it; the next message reopens it.
    async fn close_direct(&self, channel: &Channel, requester: Option<Id>) -> PlanResult {
        let user = requester.ok_or(ApiError::Unauthorized)?;
        ChannelRef::Direct(channel).permissions(self.caller(requester))?;
        let deadline = self.term.clock.now() + WRITE_TIMEOUT;
        for other in channel.recipients.iter().filter(|r| r.id != user) {
            let close = ops::direct_close(user, other.id);
            let closed = self.term.write_lookup(storage::hk_user(user), close, deadline).await;
            closed.map_err(|_| ApiError::Overloaded)?;
        }
        Ok(Plan::no_op(&users::direct_for(channel, user)))
    }

    async fn plan_message_command(&self, request: &CommandRequest) -> PlanResult {
        let requester = request.requester;
        match request.command.clone() {
            Command::UpdateMessage {
                channel,
                message,
                attachments,
                content,
                embeds,
                components,
                flags,
                allowed_mentions,
            } => {
                let change =
                    MessageChanges { attachments, content, embeds, components, flags, allowed_mentions };
                let found = self.message(channel, message, requester).await?;
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| messages::update(channel_ref, cx, found, change))
            }
            Command::DeleteMessage { channel, message } => {
                let found = self.message(channel, message, requester).await?;
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| messages::delete(channel_ref, cx, found.as_ref()))
            }
            Command::DeleteMessages { channel, messages: ids } => {
                let channel_ref = self.channel_ref(channel)?;
                channel_ref.permissions(self.caller(requester))?;
                if channel_ref.guild().is_some() {
                    channel_ref.require(self.caller(requester), Permissions::MANAGE_MESSAGES)?;
                }
                messages::check_bulk_delete(channel_ref, self.term.clock.wall(), &ids)?;
                let found = self.term.storage.authors(self.target.location, channel, &ids).await?;
                let existing = found.into_iter().map(|(id, _)| id).collect();
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| messages::bulk_delete(channel_ref, cx, existing))
            }
            Command::Pin { channel, message, pinned } => {
                let found = self.message(channel, message, requester).await?;
                let pins = self.term.storage.pin_times(self.target.location, channel).await?;
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| messages::pin(channel_ref, cx, found, pinned, &pins))
            }
            Command::AddReaction { channel, message, emoji } => {
                let found = self.message(channel, message, requester).await?;
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| reactions::add(channel_ref, cx, found.as_ref(), emoji))
            }
            Command::RemoveReactions { channel, message, emoji, user } => {
                let found = self.message(channel, message, user.or(requester)).await?;
                let channel_ref = self.channel_ref(channel)?;
                self.decide(requester, |cx| reactions::remove(channel_ref, cx, found.as_ref(), emoji, user))
            }
            _ => Err(ApiError::Internal),
        }
    }

    /// Reads a message from `reader`'s point of view. This precedes the permission check, but the response
    /// does not reveal it.
    pub(super) async fn message(
        &self,
        channel: Id,
        id: Id,
        reader: Option<Id>,
    ) -> Result<Option<Message>, ApiError> {
        let location = self.target.location;
        let found = self.term.storage.message(location, channel, id, reader.unwrap_or_default()).await?;
        self.with_current_profiles(channel, found)
    }

    /// An event with an old profile would put it back into clients' caches.
    pub(super) fn with_current_profiles(
        &self,
        channel: Id,
        mut found: Option<Message>,
    ) -> Result<Option<Message>, ApiError> {
        let channel_ref = self.channel_ref(channel)?;
        for profile in found.iter_mut().flat_map(Message::profiles_mut) {
            if let Some(present) = channel_ref.find_user(profile.id) {
                profile.clone_from(present);
            }
        }
        Ok(found)
    }
}
