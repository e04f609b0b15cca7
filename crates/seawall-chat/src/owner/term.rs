//! An ownership term: the state that exists only while this process is the owner.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::{Counter, Gauge, Scope};
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};
use seawall_store::{Batch, Epoch, Op, OwnerEpoch, RejectReason, WriteOutcome};
use tokio::sync::{broadcast, oneshot, watch};

use super::actors::{ActorKey, Actors, AttemptError, AttemptResult, Envelope};
use super::cleanup;
use super::limits::{EPHEMERALS_MAX, Limits, PRESENCE_INTERVAL, RETRY_DELAY, WRITE_TIMEOUT};
use super::presences::Presences;
use super::writes::{self, WriteTarget};
use crate::command::{Command, CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::event::Event;
use crate::id::{Id, IdGenerator};
use crate::storage::{
    ChannelLocation, Committed, Storage, StorageError, Subject, hk_direct, hk_guild, hk_user,
};

/// The fencing scope claimed on every shard.
pub(super) const SCOPE: &str = "chat";

#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) panics: Counter,
    pub(super) terms: Counter,
    pub(super) terms_lost: Counter,
    pub(super) actors: Gauge,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        Metrics {
            panics: scope.counter("owner_actor_panics", "Actors restarted after a panic"),
            terms: scope
                .alias("owner_terms", "owner_reigns")
                .counter("owner_terms", "Times this process became the owner"),
            terms_lost: scope
                .alias("owner_terms_lost", "owner_reigns_lost")
                .counter("owner_terms_lost", "Times another process took over"),
            actors: scope.gauge("owner_actors", "Guilds, direct messages and users with an actor"),
        }
    }
}

/// State shared by all actors during one ownership term.
pub(super) struct OwnershipTerm {
    pub(super) storage: Arc<Storage>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) tasks: Tasks,
    pub(super) limits: Limits,
    pub(super) metrics: Metrics,
    pub(super) panic_failpoint: bool,
    /// The bearer key that remote callers must present.
    pub(super) key: String,
    pub(super) actors: Actors,
    /// Held from claiming a username until its user exists, so that the claim is not mistaken for abandoned.
    pub(super) username_lock: tokio::sync::Mutex<()>,
    pub(super) ephemerals: broadcast::Sender<Event>,
    pub(super) presences: Mutex<Presences>,
    /// The version of the latest presence change.
    pub(super) presence_version: watch::Sender<u64>,
    /// Wakes the clean-up jobs.
    pub(super) cleanup_wake: watch::Sender<()>,
    /// One for each shard.
    epochs: Vec<Epoch>,
    id_generator: Mutex<IdGenerator>,
    lost: watch::Sender<bool>,
    /// Number of event feeds to other processes.
    remote_subscribers: AtomicUsize,
}

/// Counts an event feed to another process until dropped.
pub(super) struct RemoteSubscriberGuard(Arc<OwnershipTerm>);

impl Drop for RemoteSubscriberGuard {
    fn drop(&mut self) {
        self.0.remote_subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OwnershipTerm {
    /// Starts a term with the claimed epochs.
    pub(super) fn new(
        storage: Arc<Storage>,
        host: &Host,
        limits: Limits,
        metrics: Metrics,
        key: String,
        epochs: Vec<Epoch>,
    ) -> Arc<OwnershipTerm> {
        metrics.terms.inc();
        // A new history reuses the epochs that it lost.
        let epoch = epochs.first().copied().unwrap_or_default();
        let id_generator = IdGenerator::new(Epoch(epoch.0.wrapping_add(storage.topology().history())));
        let term = Arc::new(OwnershipTerm {
            storage,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            limits,
            metrics,
            panic_failpoint: host.plants.has("panic"),
            key,
            actors: Actors::default(),
            username_lock: tokio::sync::Mutex::default(),
            ephemerals: broadcast::Sender::new(EPHEMERALS_MAX),
            presences: Mutex::default(),
            presence_version: watch::Sender::new(0),
            cleanup_wake: watch::Sender::new(()),
            epochs,
            id_generator: Mutex::new(id_generator),
            lost: watch::Sender::new(false),
            remote_subscribers: AtomicUsize::new(0),
        });
        let ticking = term.clone();
        term.tasks.critical("chat-owner-presences", async move { ticking.tick().await });
        cleanup::start(&term);
        term
    }

    /// The term's epoch, which increases with every change of owner.
    pub(super) fn epoch(&self) -> Epoch {
        self.epochs.first().copied().unwrap_or_default()
    }

    /// Ends the term. Every actor exits and drops its queued requests.
    pub(super) fn lose(&self) {
        self.lost.send_if_modified(|lost| !std::mem::replace(lost, true));
    }

    pub(super) fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Waits until the term ends.
    pub(super) async fn lost(&self) {
        let mut lost = self.lost.subscribe();
        drop(lost.wait_for(|lost| *lost).await);
    }

    pub(super) fn track_remote_subscriber(self: &Arc<OwnershipTerm>) -> RemoteSubscriberGuard {
        self.remote_subscribers.fetch_add(1, Ordering::Relaxed);
        RemoteSubscriberGuard(self.clone())
    }

    pub(super) fn remote_subscriber_count(&self) -> usize {
        self.remote_subscribers.load(Ordering::Relaxed)
    }

    async fn tick(&self) {
        loop {
            tokio::select! {
                () = self.lost() => return,
                () = tokio::time::sleep(PRESENCE_INTERVAL / 2) => {}
            }
            let newest = self.presences().tick(self.clock.now());
            if let Some(version) = newest {
                self.presence_version.send_replace(version);
            }
            self.metrics.actors.set(i64::try_from(self.actors.len()).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn presences(&self) -> std::sync::MutexGuard<'_, Presences> {
        self.presences.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new id, greater than any that this process has generated or seen.
    pub(super) fn next_id(&self) -> Id {
        self.id_generator().next(self.clock.wall())
    }

    /// Keeps new ids above `id`, since an earlier owner's clock may have been faster.
    pub(super) fn advance_ids_past(&self, id: Id) {
        self.id_generator().advance_past(id);
    }

    fn id_generator(&self) -> std::sync::MutexGuard<'_, IdGenerator> {
        self.id_generator.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Random bytes from the operating system.
    pub(super) fn random<const N: usize>(&self) -> Result<[u8; N], ApiError> {
        seawall_net::random::bytes().map_err(|error| {
            tracing::error!(%error, "cannot read random bytes");
            ApiError::Internal
        })
    }

    /// The fencing token for the shard of `hk`, a shard-key hash.
    pub(super) fn fence(&self, hk: i64) -> OwnerEpoch {
        let shard = self.storage.shard_of(hk) as usize;
        OwnerEpoch { scope: SCOPE.to_owned(), epoch: self.epochs.get(shard).copied().unwrap_or_default() }
    }

    pub(super) fn target(&self, actor_key: ActorKey) -> WriteTarget {
        let (location, hk, subject_id) = match actor_key {
            ActorKey::Guild(guild) => (ChannelLocation::Guild(guild), hk_guild(guild), guild),
            ActorKey::Direct(channel) => (ChannelLocation::Direct, hk_direct(channel), channel),
            ActorKey::User(user) => (ChannelLocation::Direct, hk_user(user), user),
            ActorKey::UserCreation => (ChannelLocation::Direct, hk_user(Id(0)), Id(0)),
        };
        WriteTarget { location, hk, subject_id, fence: self.fence(hk) }
    }

    /// Writes a batch. A fenced write ends the term.
    pub(super) async fn write(&self, batch: Batch, deadline: Mono) -> WriteOutcome {
        let latest = self.clock.now() + WRITE_TIMEOUT;
        let result = self.storage.write(batch, Deadline { at: deadline.min(latest) }).await;
        self.check_fenced(&result);
        result
    }

    /// Ends the term if the write was fenced.
    pub(super) fn check_fenced(&self, result: &WriteOutcome) {
        if let WriteOutcome::Rejected(RejectReason::Fenced { current }) = result
            && !self.is_lost()
        {
            tracing::warn!(
                ours = self.epoch().0,
                current = current.0,
                "write fenced: another process is now the owner"
            );
            self.lose();
        }
    }

    /// Retries a write until its outcome is known; the batch must have an idempotency key or be idempotent.
    /// Also returns whether that took more than one attempt.
    pub(super) async fn write_resolved(
        &self,
        batch: Batch,
        deadline: Mono,
    ) -> Result<(Committed, bool), AttemptError> {
        let mut is_outcome_unknown = false;
        loop {
            let error = match self.write(batch.clone(), deadline).await {
                WriteOutcome::Committed { at, rows, again: replayed } => {
                    return Ok((Committed { at, rows, replayed }, is_outcome_unknown));
                }
                WriteOutcome::Unknown => AttemptError::OutcomeUnknown,
                WriteOutcome::Rejected(reason) => {
                    // Only these two rejections reflect what is on disk; others do not resolve an earlier
                    // attempt.
                    let is_definitive =
                        matches!(reason, RejectReason::Conflict { .. } | RejectReason::KeyReused);
                    if is_definitive || !is_outcome_unknown {
                        return Err(attempt_error(reason));
                    }
                    AttemptError::OutcomeUnknown
                }
            };
            is_outcome_unknown = true;
            if self.is_lost() || time_remaining(deadline, self.clock.now()).is_none() {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Writes or deletes a lookup row on the shard of its own `hk`. The write is fenced, so that a deposed
    /// owner cannot delete a row that is needed again.
    pub(super) async fn write_lookup(
        &self,
        hk: i64,
        op: Op,
        deadline: Mono,
    ) -> Result<Committed, AttemptError> {
        let mut batch = writes::plain(hk, vec![op]);
        batch.owned = Some(self.fence(hk));
        self.write_resolved(batch, deadline).await.map(|(committed, _)| committed)
    }

    /// Routes a command to its actor in this process.
    pub(super) async fn submit(
        self: &Arc<OwnershipTerm>,
        request: CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        if let Command::Presence { gateway, session, status, activities } = request.command {
            let user = request.requester.ok_or(ApiError::Unauthorized)?;
            let now = self.clock.now();
            self.presences().set(user, &gateway, &session, &status, activities, now);
            return Ok(empty_response());
        }
        let actor_key = self.route(&request).await?;
        let adds_work = cleanup::adds_work(&request.command);
        let result = self.call_actor(actor_key, request, deadline, is_retry).await;
        if adds_work {
            self.cleanup_wake.send_replace(());
        }
        result
    }

    /// Queues a request and waits for its result.
    pub(super) async fn call_actor(
        self: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        request: CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        let (reply, receiver) = oneshot::channel();
        self.actors.send(self, actor_key, Envelope { request, deadline, is_retry, reply })?;
        let remaining = deadline.since(self.clock.now());
        match tokio::time::timeout(remaining, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                Err(if self.is_lost() { AttemptError::OutcomeUnknown } else { AttemptError::ActorLost })
            }
            Err(_) => Err(AttemptError::OutcomeUnknown),
        }
    }

    async fn route(&self, request: &CommandRequest) -> Result<ActorKey, ApiError> {
        Ok(match &request.command {
            Command::CreateUser { .. } => ActorKey::UserCreation,
            Command::ResetToken { user }
            | Command::DeleteUser { user, .. }
            | Command::SetRetention { subject: Subject::User(user), .. } => ActorKey::User(*user),
            Command::UpdateUser { .. } | Command::Presence { .. } => {
                ActorKey::User(request.requester.ok_or(ApiError::Unauthorized)?)
            }
            Command::OpenDirect { recipient } => {
                ActorKey::User(request.requester.ok_or(ApiError::Unauthorized)?.min(*recipient))
            }
            Command::CreateGuild { owner, .. } => {
                ActorKey::User(request.requester.or(*owner).ok_or(ApiError::UnknownUser)?)
            }
            Command::UpdateGuild { guild, .. }
            | Command::DeleteGuild { guild }
            | Command::SetRetention { subject: Subject::Guild(guild), .. }
            | Command::CreateChannel { guild, .. }
            | Command::ArrangeChannels { guild, .. }
            | Command::ArrangeRoles { guild, .. }
            | Command::CreateRole { guild, .. }
            | Command::UpdateRole { guild, .. }
            | Command::DeleteRole { guild, .. }
            | Command::AddMember { guild, .. }
            | Command::UpdateMember { guild, .. }
            | Command::SetMemberRole { guild, .. }
            | Command::RemoveMember { guild, .. }
            | Command::Ban { guild, .. }
            | Command::Unban { guild, .. } => ActorKey::Guild(*guild),
            Command::UpdateChannel { channel, .. }
            | Command::DeleteChannel { channel }
            | Command::SetOverwrite { channel, .. }
            | Command::DeleteOverwrite { channel, .. }
            | Command::CreateInvite { channel, .. }
            | Command::CreateMessage { channel, .. }
            | Command::UpdateMessage { channel, .. }
            | Command::DeleteMessage { channel, .. }
            | Command::DeleteMessages { channel, .. }
            | Command::Pin { channel, .. }
            | Command::AddReaction { channel, .. }
            | Command::RemoveReactions { channel, .. }
            | Command::Typing { channel } => match self.storage.channel_location(*channel).await? {
                Some(ChannelLocation::Guild(guild)) => ActorKey::Guild(guild),
                Some(ChannelLocation::Direct) => ActorKey::Direct(*channel),
                None => return Err(ApiError::UnknownChannel),
            },
            Command::DeleteInvite { code } | Command::UseInvite { code } => {
                let invite = self.storage.invite(code).await?.ok_or(ApiError::UnknownInvite)?;
                ActorKey::Guild(invite.guild_id)
            }
            // Sent straight to their actors, never routed.
            Command::SyncProfile(_) | Command::Purge(_) => return Err(ApiError::Internal),
        })
    }
}

/// Maps a rejected write to the caller's error.
pub(super) fn attempt_error(reason: RejectReason) -> AttemptError {
    match reason {
        RejectReason::Fenced { .. } => AttemptError::NotOwner,
        // The actor's state conflicts with the store; the actor reloads.
        RejectReason::Conflict { .. } => AttemptError::Retry,
        RejectReason::TooLarge => AttemptError::Rejected(ApiError::TooLarge),
        reason => AttemptError::Rejected(StorageError::from(reason).into()),
    }
}

pub(super) fn empty_response() -> CommandResponse {
    CommandResponse { body: serde_json::value::RawValue::NULL.to_owned(), at: None, replayed: false }
}

/// The time until `deadline`; `None` once it has passed.
pub(super) fn time_remaining(deadline: Mono, now: Mono) -> Option<Duration> {
    Some(deadline.since(now)).filter(|remaining| !remaining.is_zero())
}
