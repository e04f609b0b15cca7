//! Actor supervision: one task per guild, DM or user, each behind a bounded mailbox.
//!
//! A panic loses only that actor's in-memory state. Its mailbox survives, callers retry their in-flight
//! requests (with the same idempotency key, so nothing is applied twice), and the actor reloads from the
//! store.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use seawall_cluster::ownership::Range;
use seawall_net::tasks::panic_text;
use seawall_net::trace::{self, Scoped};
use seawall_policy::Mono;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::guild_actor::GuildActor;
use super::limits::{ACTOR_IDLE_TIMEOUT, ACTORS_MAX, MAILBOX_CAPACITY, RESTART_DELAY};
use super::term::OwnershipTerm;
use super::user_actor;
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::id::Id;
use crate::storage::{hk_direct, hk_guild, hk_user};

/// An actor. It runs on the owner of its key's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ActorKey {
    /// A guild and everything in it.
    Guild(Id),
    Direct(Id),
    /// A user. The older of two users handles opening their DM.
    User(Id),
    /// A username, by its shard-key hash. It serializes the claims of the name with the creation of its user, so that a
    /// claim in progress is not mistaken for an abandoned one.
    Name(i64),
    /// The clean-up jobs, which have no mailbox.
    Cleanup,
}

impl ActorKey {
    pub(super) fn hk(self) -> i64 {
        match self {
            ActorKey::Guild(guild) => hk_guild(guild),
            ActorKey::Direct(channel) => hk_direct(channel),
            ActorKey::User(user) => hk_user(user),
            ActorKey::Name(hk) => hk,
            ActorKey::Cleanup => Range::FIRST.bounds().0,
        }
    }

    pub(super) fn range(self) -> Range {
        Range::of(self.hk())
    }

    /// How long the actor lives without a request. Stateless actors exit sooner, since they cost nothing to
    /// start.
    fn idle_timeout(self) -> Duration {
        match self {
            ActorKey::Guild(_) | ActorKey::Direct(_) => ACTOR_IDLE_TIMEOUT,
            ActorKey::User(_) => ACTOR_IDLE_TIMEOUT / 60,
            // A name is rarely asked for twice, and an import creates many.
            ActorKey::Name(_) | ActorKey::Cleanup => Duration::ZERO,
        }
    }
}

/// Why one attempt at a command did not succeed.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum AttemptError {
    /// Final: a retry will not help.
    Rejected(ApiError),
    /// Not applied by this attempt; a retry may succeed.
    Retry,
    /// Possibly applied; a retry with the same key resolves it.
    OutcomeUnknown,
    /// The actor panicked, on this request or another. Possibly applied.
    ActorLost,
    /// Ownership has moved. Not applied by this attempt.
    NotOwner,
}

impl From<ApiError> for AttemptError {
    fn from(error: ApiError) -> AttemptError {
        AttemptError::Rejected(error)
    }
}

pub(super) type AttemptResult = Result<CommandResponse, AttemptError>;

/// A request in an actor's mailbox, with its reply channel.
pub(super) struct Envelope {
    pub(super) request: CommandRequest,
    /// When the caller stops waiting.
    pub(super) deadline: Mono,
    /// Whether an earlier attempt may have applied the request.
    pub(super) is_retry: bool,
    pub(super) reply: oneshot::Sender<AttemptResult>,
    /// The caller's trace, in which the actor serves the request.
    pub(super) trace: Option<trace::Context>,
}

impl Envelope {
    /// Sends the result, unless the caller has stopped waiting.
    pub(super) fn respond(self, result: AttemptResult) {
        drop(self.reply.send(result));
    }
}

#[derive(Default)]
pub(super) struct Actors(Mutex<HashMap<ActorKey, mpsc::Sender<Envelope>>>);

/// How an actor's run ended.
pub(super) enum Exit {
    /// The actor is no longer needed.
    Stop,
    /// The actor's state may be stale and must be reloaded.
    Reload,
}

impl Actors {
    /// Queues a request for an actor, starting the actor if needed.
    ///
    /// # Errors
    /// The mailbox is full, there are too many actors, or the term has ended.
    pub(super) fn send(
        &self,
        term: &Arc<OwnershipTerm>,
        actor_key: ActorKey,
        envelope: Envelope,
    ) -> Result<(), AttemptError> {
        if term.is_lost() {
            return Err(AttemptError::NotOwner);
        }
        let mut actors = self.lock();
        if let Some(sender) = actors.get(&actor_key) {
            match sender.try_send(envelope) {
                Ok(()) => return Ok(()),
                Err(mpsc::error::TrySendError::Full(_)) => return Err(ApiError::Overloaded.into()),
                // The actor has just exited because the term ended.
                Err(mpsc::error::TrySendError::Closed(_)) => return Err(AttemptError::NotOwner),
            }
        }
        if term.actor_count.load(Ordering::Relaxed) >= ACTORS_MAX {
            return Err(ApiError::Overloaded.into());
        }
        let (sender, mailbox) = mpsc::channel(MAILBOX_CAPACITY);
        if sender.try_send(envelope).is_err() {
            return Err(ApiError::Overloaded.into());
        }
        actors.insert(actor_key, sender);
        drop(actors);
        let term = term.clone();
        term.actor_count.fetch_add(1, Ordering::Relaxed);
        term.tasks.clone().critical("chat-actor", async move {
            supervise(&term, actor_key, mailbox).await;
            term.actor_count.fetch_sub(1, Ordering::Relaxed);
        });
        Ok(())
    }

    /// Removes an actor, unless a request has arrived in the meantime.
    fn remove_if_idle(&self, actor_key: ActorKey, mailbox: &mpsc::Receiver<Envelope>) -> bool {
        let mut actors = self.lock();
        let is_idle = mailbox.is_empty();
        if is_idle {
            actors.remove(&actor_key);
        }
        is_idle
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, HashMap<ActorKey, mpsc::Sender<Envelope>>> {
        self.0.lock()
    }
}

/// Runs an actor until it is idle or the term ends. The mailbox lives here, so that it survives a panic.
async fn supervise(term: &Arc<OwnershipTerm>, actor_key: ActorKey, mut mailbox: mpsc::Receiver<Envelope>) {
    let mut is_first = true;
    loop {
        if term.is_lost() {
            return;
        }
        let run = AssertUnwindSafe(Box::pin(run(term, actor_key, &mut mailbox, is_first))).catch_unwind();
        is_first = false;
        let exit = run.await.map_err(|panic| panic_text(&*panic));
        match exit {
            Ok(Exit::Stop) => {
                if term.actors.remove_if_idle(actor_key, &mailbox) {
                    return;
                }
            }
            Ok(Exit::Reload) => {}
            Err(panic) => {
                term.metrics.panics.inc();
                tracing::error!(?actor_key, panic, "actor panicked; restarting it");
                tokio::time::sleep(RESTART_DELAY).await;
            }
        }
    }
}

async fn run(
    term: &Arc<OwnershipTerm>,
    actor_key: ActorKey,
    mailbox: &mut mpsc::Receiver<Envelope>,
    is_first: bool,
) -> Exit {
    match actor_key {
        ActorKey::Guild(_) | ActorKey::Direct(_) => GuildActor::run(term, actor_key, mailbox, is_first).await,
        ActorKey::User(_) | ActorKey::Name(_) | ActorKey::Cleanup => {
            while let Some(envelope) = recv(term, actor_key, mailbox).await {
                Scoped::new(envelope.trace.clone(), user_actor::serve(term, envelope)).await;
            }
            Exit::Stop
        }
    }
}

/// Receives the next request; `None` on idle timeout or when the term ends.
pub(super) async fn recv(
    term: &OwnershipTerm,
    actor_key: ActorKey,
    mailbox: &mut mpsc::Receiver<Envelope>,
) -> Option<Envelope> {
    tokio::select! {
        envelope = mailbox.recv() => envelope,
        () = term.lost() => None,
        () = tokio::time::sleep(actor_key.idle_timeout()) => None,
    }
}
