//! An ownership term: the state that exists only while this process owns a range.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use seawall_cluster::ownership::Term;
use seawall_net::telemetry::{Counter, Gauge, Scope};
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, OwnerEpoch, RejectReason, WriteOutcome};
use tokio::sync::{oneshot, watch};

use super::actors::{ActorKey, Actors, AttemptError, AttemptResult, Envelope};
use super::limits::{RETRY_DELAY, WRITE_TIMEOUT};
use super::writes::{self, WriteTarget};
use super::{Client, Shared, cleanup};
use crate::command::{Command, CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::id::{Id, IdGenerator};
use crate::storage::{ChannelLocation, Committed, StorageError};

#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) panics: Counter,
    pub(super) terms: Counter,
    pub(super) terms_lost: Counter,
    pub(super) actors: Gauge,
    commands: Counter,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        Metrics {
            panics: scope.counter("owner_actor_panics", "Actors restarted after a panic"),
            terms: scope
                .alias("owner_terms", "owner_reigns")
                .counter("owner_terms", "Times this process gained its first range"),
            terms_lost: scope
                .alias("owner_terms_lost", "owner_reigns_lost")
                .counter("owner_terms_lost", "Times this process lost ranges without handing them over"),
            actors: scope.gauge("owner_actors", "Guilds, direct messages and users with an actor"),
            commands: scope.counter("owner_commands", "Commands that this process executed as their owner"),
        }
    }
}

impl Shared {
    pub(super) fn id_generator(&self) -> MutexGuard<'_, IdGenerator> {
        self.id_generator.lock()
    }
}

/// The actors of one range during one term. All their writes, to any shard, are fenced with that term.
pub(super) struct OwnershipTerm {
    pub(super) client: Client,
    pub(super) actors: Actors,
    pub(super) started_at: Mono,
    term: Arc<Term>,
    lost: watch::Sender<bool>,
}

impl Deref for OwnershipTerm {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.client.0
    }
}

impl OwnershipTerm {
    pub(super) fn new(client: Client, term: Arc<Term>) -> OwnershipTerm {
        let started_at = client.0.clock.now();
        OwnershipTerm { client, actors: Actors::default(), started_at, term, lost: watch::Sender::new(false) }
    }

    /// Ends the term. Every actor exits and drops its queued requests.
    pub(super) fn lose(&self) {
        self.term.end();
        self.lost.send_if_modified(|lost| !std::mem::replace(lost, true));
    }

    /// Whether no other process can own the range at this instant.
    pub(super) fn is_held(&self) -> bool {
        self.term.is_held()
    }

    pub(super) fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Waits until the term ends.
    pub(super) async fn lost(&self) {
        let mut lost = self.lost.subscribe();
        drop(lost.wait_for(|lost| *lost).await);
    }

    /// A new id, for an object that is not ordered by it.
    pub(super) fn next_id(&self) -> Id {
        self.next_id_after(Id(0))
    }

    pub(super) fn next_id_after(&self, previous: Id) -> Id {
        self.id_generator().next_after(previous, self.clock.wall())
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
        self.term.fence(self.storage.shard_of(hk))
    }

    pub(super) fn target(&self, actor_key: ActorKey) -> WriteTarget {
        let (location, subject_id) = match actor_key {
            ActorKey::Guild(guild) => (ChannelLocation::Guild(guild), guild),
            ActorKey::Direct(id) | ActorKey::User(id) => (ChannelLocation::Direct, id),
            ActorKey::Name(_) | ActorKey::Cleanup => (ChannelLocation::Direct, Id(0)),
        };
        let hk = actor_key.hk();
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
                range = %self.term.range(),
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

    /// Executes a command whose actor is in this term's range.
    pub(super) async fn execute(
        self: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        request: CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        self.metrics.commands.inc();
        match request.command {
            Command::Presence { gateway, session, status, activities } => {
                let user = request.requester.ok_or(ApiError::Unauthorized)?;
                self.publisher.presences().set(
                    user,
                    &gateway,
                    &session,
                    &status,
                    activities,
                    self.clock.now(),
                );
                self.publisher.presence_reported.notify_one();
                Ok(empty_response())
            }
            Command::WakeCleanup => {
                self.cleanup_wake.send_replace(());
                Ok(empty_response())
            }
            _ => {
                if self.storage.has_tier() {
                    let prepare = super::moved::prepare_command(&self.storage, actor_key, &request.command);
                    let prepared = tokio::time::timeout(deadline.since(self.clock.now()), prepare).await;
                    prepared.unwrap_or(Err(StorageError::Timeout))?;
                }

                let adds_work = cleanup::adds_work(&request.command);
                let result = self.call_actor(actor_key, request, deadline, is_retry).await;
                if adds_work && !matches!(result, Err(AttemptError::Rejected(_))) {
                    cleanup::wake(&self.client);
                }
                result
            }
        }
    }

    /// Queues a request and waits for its result.
    async fn call_actor(
        self: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        request: CommandRequest,
        deadline: Mono,
        is_retry: bool,
    ) -> AttemptResult {
        let (reply, receiver) = oneshot::channel();
        self.actors.send(
            self,
            actor_key,
            Envelope { request, deadline, is_retry, reply, trace: seawall_net::trace::current() },
        )?;
        let remaining = deadline.since(self.clock.now());
        match tokio::time::timeout(remaining, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                Err(if self.is_lost() { AttemptError::OutcomeUnknown } else { AttemptError::ActorLost })
            }
            Err(_) => Err(AttemptError::OutcomeUnknown),
        }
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
