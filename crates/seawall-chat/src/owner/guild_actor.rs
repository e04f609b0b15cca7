//! The actor of a guild or a DM.
//!
//! It holds the whole guild in memory and validates commands against it. Messages are pipelined: the next is
//! validated while earlier ones are being written. Every other request waits until nothing is in flight, and
//! changes the in-memory state only after its commit. `hk` is the shard-key hash.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use seawall_net::trace::Scoped;
use seawall_policy::Mono;
use tokio::sync::mpsc;

use super::FeedItem;
use super::actors::{ActorKey, AttemptError, AttemptResult, Envelope, Exit, recv};
use super::create_message::{MessageDraft, PendingMessage};
use super::decide::messages::ChannelRef;
use super::decide::{self, Context, Plan, RowChange};
use super::limits::{IN_FLIGHT_MAX, WRITE_TIMEOUT};
use super::moved::prepare_write;
use super::pipeline::Pipeline;
use super::recent_messages::RecentMessages;
use super::term::OwnershipTerm;
use super::writes::{self, WriteTarget};
use crate::command::{Command, CommandResponse};
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::Channel;
use crate::state::GuildState;
use crate::storage::{self, ChannelLocation, ThreadRow};

pub(super) enum ActorState {
    Guild(Box<GuildState>),
    /// A DM or group DM, with all its users as recipients.
    Direct(Box<Channel>),
}

/// An actor between two reloads.
pub(super) struct GuildActor {
    pub(super) term: Arc<OwnershipTerm>,
    pub(super) target: WriteTarget,
    pub(super) state: ActorState,
    pub(super) shard: u32,
    pub(super) pipeline: Pipeline<PendingMessage>,
    pub(super) recent: RecentMessages,
    /// When each member last posted in each slow-mode channel. Reset on reload.
    pub(super) last_posted: HashMap<(Id, Id), Mono>,
    /// For a DM: whether it is open for both users.
    pub(super) is_direct_open: bool,
    /// For a DM: the guild that its users shared at the last check.
    pub(super) common_guild: Mutex<Option<Id>>,
    /// New ids exceed it, so that messages stay in order whatever any owner's clock did.
    newest_id: AtomicU64,
}

impl GuildActor {
    /// Serves requests until the actor is idle or its state may be stale.
    pub(super) async fn run(
        term: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        mailbox: &mut mpsc::Receiver<Envelope>,
        is_first: bool,
    ) -> Exit {
        let Some(first) = recv(term, actor_key, mailbox).await else { return Exit::Stop };
        let mut actor = match GuildActor::load(term, actor_key, is_first).await {
            Ok(Some(actor)) => actor,
            Ok(None) => {
                let error = not_found_error(&first.request.command);
                first.respond(Err(AttemptError::Rejected(error)));
                return Exit::Stop;
            }
            Err(error) => {
                first.respond(Err(error));
                return Exit::Reload;
            }
        };
        let mut waiting = Some(first);
        loop {
            let exit = if let Some(envelope) = waiting.take() {
                Scoped::new(envelope.trace.clone(), actor.serve(envelope)).await
            } else {
                let has_capacity = actor.pipeline.has_capacity();
                tokio::select! {
                    biased;
                    (pending, result) = actor.pipeline.next() => actor.finish_message(pending, result).await,
                    envelope = recv(term, actor_key, mailbox), if has_capacity => {
                        waiting = envelope;
                        let is_finished = waiting.is_none() && (actor.pipeline.is_empty() || term.is_lost());
                        is_finished.then_some(Exit::Stop)
                    }
                }
            };
            if let Some(exit) = exit {
                return exit;
            }
        }
    }

    async fn load(
        term: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        is_first: bool,
    ) -> Result<Option<GuildActor>, AttemptError> {
        let target = term.target(actor_key);
        if !is_first {
            // Barrier: writes from before the actor's restart commit before this read, or never.
            let deadline = term.clock.now() + WRITE_TIMEOUT;
            term.write_resolved(writes::barrier(&target), deadline).await?;
        }
        let state = match actor_key {
            ActorKey::Guild(id) => {
                let found = term.storage.guild(id).await.map_err(ApiError::from)?;
                found.map(|(guild, _)| ActorState::Guild(Box::new(guild)))
            }
            ActorKey::Direct(id) => {
                let found = term.storage.direct(id).await.map_err(ApiError::from)?;
                found.map(|channel| ActorState::Direct(Box::new(channel)))
            }
            ActorKey::User(_) | ActorKey::Name(_) | ActorKey::Cleanup => None,
        };
        let Some(state) = state else { return Ok(None) };
        let newest = match &state {
            ActorState::Guild(guild) => {
                let threads = guild.threads.values().map(|thread| &thread.channel);
                guild.channels.values().chain(threads).filter_map(|c| c.last_message_id).max()
            }
            ActorState::Direct(channel) => channel.last_message_id,
        };
        let deleted = term.storage.last_deleted_id(target.location, target.subject_id).await;
        let newest = newest.max(deleted.map_err(ApiError::from)?);
        Ok(Some(GuildActor {
            shard: term.storage.shard_of(target.hk),
            term: term.clone(),
            target,
            state,
            pipeline: Pipeline::new(),
            recent: RecentMessages::default(),
            last_posted: HashMap::new(),
            is_direct_open: false,
            common_guild: Mutex::new(None),
            newest_id: AtomicU64::new(newest.unwrap_or_default().0),
        }))
    }

    async fn serve(&mut self, mut envelope: Envelope) -> Option<Exit> {
        if envelope.deadline <= self.term.clock.now() {
            envelope.respond(Err(AttemptError::Rejected(ApiError::Overloaded)));
            return None;
        }
        if let Some(thread) = self.thread_to_enter(&envelope.request) {
            let entered = match self.drain().await {
                None => Box::pin(self.enter_thread(thread, &envelope)).await,
                exit => Err((AttemptError::Retry, exit)),
            };
            if let Err((error, exit)) = entered {
                envelope.respond(Err(error));
                return exit;
            }
        }
        let (requester, key) = (envelope.request.requester, envelope.request.key);
        if let Command::CreateMessage { channel, message } = &mut envelope.request.command {
            let Some(author) = requester else {
                envelope.respond(Err(AttemptError::Rejected(ApiError::Unauthorized)));
                return None;
            };
            let (channel, fields) = (*channel, std::mem::take(message));
            return self
                .create_message(MessageDraft { envelope, channel, author, fields, key, chain: 0 })
                .await;
        }
        if let Command::Typing { channel } = envelope.request.command {
            let access = self.check_direct_access(&envelope.request).await;
            let plan = access.and(self.channel_ref(channel)).and_then(|channel_ref| {
                self.decide(requester, |cx| decide::messages::typing(channel_ref, cx))
            });
            let result = plan.map(|plan| self.publish_ephemeral(plan)).map_err(AttemptError::Rejected);
            envelope.respond(result);
            return None;
        }
        if let Some(exit) = self.drain().await {
            envelope.respond(Err(AttemptError::Retry));
            return Some(exit);
        }
        self.handle_change(envelope).await
    }

    /// Waits until no message is in flight, unless one of them ends this run of the actor.
    async fn drain(&mut self) -> Option<Exit> {
        while !self.pipeline.is_empty() {
            let (pending, result) = self.pipeline.next().await;
            if let Some(exit) = self.finish_message(pending, result).await {
                return Some(exit);
            }
        }
        None
    }

    /// The channel that a message command targets.
    pub(super) fn channel_ref(&self, channel: Id) -> Result<ChannelRef<'_>, ApiError> {
        match &self.state {
            ActorState::Guild(state) => Ok(ChannelRef::Guild(state, channel)),
            ActorState::Direct(direct) if direct.id == channel => Ok(ChannelRef::Direct(direct)),
            ActorState::Direct(_) => Err(ApiError::UnknownChannel),
        }
    }

    /// Runs a decision with the current time.
    pub(super) fn decide<T>(&self, requester: Option<Id>, decide: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let ids = &mut || {
            let id = self.term.next_id_after(Id(self.newest_id.load(Ordering::Relaxed)));
            self.newest_id.store(id.0, Ordering::Relaxed);
            id
        };
        decide(&mut Context { requester, now: self.term.clock.wall(), limits: &self.term.limits, ids })
    }

    /// Completes a plan without rows by publishing its ephemeral events, if any.
    fn publish_ephemeral(&self, plan: Plan) -> CommandResponse {
        for event in plan.events {
            self.term.publisher.publish(FeedItem::Ephemeral(event));
        }
        CommandResponse { body: plan.reply, at: None, replayed: false }
    }

    /// Handles any request but a new message: plan, write, then apply to memory.
    async fn handle_change(&mut self, envelope: Envelope) -> Option<Exit> {
        let fingerprint = serde_json::to_vec(&envelope.request.command);
        let key =
            storage::idempotency_key(self.target.hk, envelope.request.key, &fingerprint.unwrap_or_default());
        if let Command::DeleteChannel { .. } = envelope.request.command {
            // A DM is now closed for one of its users.
            self.is_direct_open = false;
        }
        let plan = match self.plan_with_audit(&envelope.request).await {
            Ok(plan) => plan,
            Err(error) => {
                let earlier = if envelope.is_retry {
                    self.find_earlier_result(key, envelope.deadline).await
                } else {
                    Ok(None)
                };
                let result = match earlier {
                    Ok(Some(response)) => Ok(response),
                    Ok(None) => Err(AttemptError::Rejected(error)),
                    Err(error) => Err(error),
                };
                envelope.respond(result);
                return None;
            }
        };
        if plan.rows.is_empty() {
            let response = self.publish_ephemeral(plan);
            envelope.respond(Ok(response));
            return None;
        }
        let (result, exit) = self.write_with_membership(plan, key, envelope.deadline).await;
        envelope.respond(result);
        exit
    }

    pub(super) async fn write(
        &mut self,
        plan: Plan,
        key: seawall_store::IdempotencyKey,
        deadline: Mono,
    ) -> (AttemptResult, Option<Exit>) {
        self.recent.invalidate(&plan.rows);
        let guards = match prepare_write(&self.term.storage, self.target.location, &plan.rows).await {
            Ok(guards) => guards,
            Err(error) => return (Err(error.into()), None),
        };

        for lookup in &plan.lookups {
            let (hk, op) = writes::put_lookup(lookup);
            if let Err(error) = self.term.write_lookup(hk, op, deadline).await {
                // At most a lookup row was written, and a stale one is harmless.
                let error = if error == AttemptError::OutcomeUnknown { AttemptError::Retry } else { error };
                return (Err(error), None);
            }
        }
        let mut batch = writes::batch(&self.target, &plan, key, self.term.clock.wall(), true);
        batch.ops.splice(..0, guards);
        let (committed, was_outcome_unknown) = match self.term.write_resolved(batch, deadline).await {
            Ok(resolved) => resolved,
            Err(error) => {
                let exit = match error {
                    AttemptError::Rejected(_) => None,
                    AttemptError::NotOwner => Some(Exit::Stop),
                    AttemptError::Retry | AttemptError::OutcomeUnknown | AttemptError::ActorLost => {
                        Some(Exit::Reload)
                    }
                };
                return (Err(error), exit);
            }
        };
        let body = match (committed.replayed, writes::saved_response(&committed.rows)) {
            (true, Some(saved)) => saved,
            _ => plan.reply.clone(),
        };
        let response =
            CommandResponse { body, at: Some((self.shard, committed.at)), replayed: committed.replayed };
        if committed.replayed {
            // The actor cannot tell whether this plan or an earlier one was written.
            return (Ok(response), was_outcome_unknown.then_some(Exit::Reload));
        }
        if let Some(guild) = self.target.location.guild().filter(|_| plan.events.iter().any(changes_guild)) {
            self.term.publisher.publish(FeedItem::GuildChanged(guild));
        }
        self.clean_up(&plan).await;
        (Ok(response), self.apply(&plan))
    }

    /// Applies a committed plan to the in-memory state.
    fn apply(&mut self, plan: &Plan) -> Option<Exit> {
        match &mut self.state {
            ActorState::Guild(state) => {
                if plan.rows.iter().any(|row| matches!(row, RowChange::GuildDeleted(_))) {
                    return Some(Exit::Stop);
                }
                for event in &plan.events {
                    if let Err(error) = state.apply(event) {
                        tracing::error!(%error, "cannot apply the actor's own event; reloading the guild");
                        return Some(Exit::Reload);
                    }
                }
            }
            ActorState::Direct(channel) => {
                for row in &plan.rows {
                    match row {
                        RowChange::DirectDeleted(_) => return Some(Exit::Stop),
                        RowChange::Recipients(_, recipients) => channel.recipients.clone_from(recipients),
                        RowChange::Group(group) => channel.clone_from(group),
                        _ => {}
                    }
                }
            }
        }
        None
    }

    /// Deletes what a commit left behind: stale lookup rows and the messages of deleted channels.
    async fn clean_up(&self, plan: &Plan) {
        let mut deleted_channels = Vec::new();
        let mut is_guild_deleted = false;
        for row in &plan.rows {
            match (row, &self.state) {
                (RowChange::ChannelDeleted(_, channel), ActorState::Guild(state)) => {
                    deleted_channels.push(*channel);
                    deleted_channels.extend(state.threads_in(*channel).map(|thread| thread.channel.id));
                }
                (RowChange::Thread(ThreadRow::Deleted(thread)), _) => deleted_channels.push(*thread),
                (RowChange::DirectDeleted(id), ActorState::Direct(channel)) if channel.is_group() => {
                    deleted_channels.push(*id)
                }
                (RowChange::GuildDeleted(_), ActorState::Guild(state)) => {
                    is_guild_deleted = true;
                    deleted_channels.extend(state.channels.keys().chain(state.threads.keys()));
                }
                _ => {}
            }
        }
        let mut stale = plan.stale_lookups.iter().filter_map(writes::delete_lookup).collect::<Vec<_>>();
        if !is_guild_deleted {
            // Delete before the next request: a member that left may rejoin and need the lookup row again.
            delete_lookups(&self.term, std::mem::take(&mut stale)).await;
        }
        if deleted_channels.is_empty() && stale.is_empty() {
            return;
        }
        let (term, location) = (self.term.clone(), self.target.location);
        self.term.tasks.critical("chat-sweep", async move {
            delete_lookups(&term, stale).await;
            sweep(&term, location, deleted_channels).await;
        });
    }

    async fn find_earlier_result(
        &self,
        key: seawall_store::IdempotencyKey,
        deadline: Mono,
    ) -> Result<Option<CommandResponse>, AttemptError> {
        match self.term.write_resolved(writes::replay_probe(&self.target, key), deadline).await {
            Ok((committed, _)) => {
                let body = writes::saved_response(&committed.rows).unwrap_or_else(|| decide::raw(&()));
                Ok(Some(CommandResponse { body, at: Some((self.shard, committed.at)), replayed: true }))
            }
            Err(AttemptError::Retry) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whether an event may change what other processes have cached of a guild.
fn changes_guild(event: &Event) -> bool {
    use EventKind::{ChannelCreate, ChannelDelete, ChannelUpdate, ThreadCreate, ThreadDelete, ThreadUpdate};
    matches!(event.to, Audience::Guild(_))
        || matches!(
            event.t,
            ChannelCreate | ChannelUpdate | ChannelDelete | ThreadCreate | ThreadUpdate | ThreadDelete
        )
}

/// The error for a request whose guild or DM does not exist.
fn not_found_error(command: &Command) -> ApiError {
    match command {
        Command::SyncProfile => ApiError::UnknownMember,
        Command::UpdateGuild { .. }
        | Command::DeleteGuild { .. }
        | Command::SetRetention { .. }
        | Command::CreateChannel { .. }
        | Command::ArrangeChannels { .. }
        | Command::ArrangeRoles { .. }
        | Command::CreateRole { .. }
        | Command::UpdateRole { .. }
        | Command::DeleteRole { .. }
        | Command::AddMember { .. }
        | Command::UpdateMember { .. }
        | Command::SetMemberRole { .. }
        | Command::RemoveMember { .. }
        | Command::Ban { .. }
        | Command::Unban { .. } => ApiError::UnknownGuild,
        Command::DeleteInvite { .. } | Command::UseInvite { .. } => ApiError::UnknownInvite,
        _ => ApiError::UnknownChannel,
    }
}

async fn delete_lookups(term: &OwnershipTerm, lookups: Vec<(i64, seawall_store::Op)>) {
    for (hk, op) in lookups {
        let deadline = term.clock.now() + WRITE_TIMEOUT;
        if term.write_lookup(hk, op, deadline).await.is_err() {
            tracing::debug!("cannot delete a stale lookup row");
        }
    }
}

async fn sweep(term: &OwnershipTerm, location: ChannelLocation, channels: Vec<Id>) {
    for channel in channels {
        loop {
            match term.storage.sweep_channel(location, channel).await {
                Ok(true) => break,
                Ok(false) if !term.is_lost() => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(%channel, %error, "cannot delete the messages of a deleted channel; a daily job will try again");
                    break;
                }
            }
            // Let other batches go first.
            tokio::task::yield_now().await;
        }
    }
}

const _: () = assert!(IN_FLIGHT_MAX <= 256, "must fit in one group commit of the store's writer");
