//! Message retention and the erasure of deleted accounts: background jobs that run on the owner of the first range.
//!
//! ```text
//! requests ─► policy or deletion row ─► job: scan ─► Purge ─► the guild's or DM's actor ─► commit with events
//! ```
//!
//! Jobs only find what to delete. The actor deletes it, so its state stays current, and clients and the search index
//! learn of it from the usual events. Every step may be repeated, so a new owner continues from the saved progress.

mod clock_guard;
mod erasure;
mod expiry;
mod history;
mod leftovers;
mod plan;
mod requests;
mod retention;
mod sweep;

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::Op;

use self::clock_guard::ClockGuard;
pub(crate) use self::erasure::deletion_json;
pub(crate) use self::history::HistoryJob;
pub(super) use self::history::watch_for_tier;
pub(super) use self::requests::{delete_user, set_user_retention};
use super::Client;
use super::actors::{ActorKey, AttemptError};
use super::limits::{REQUEST_TIMEOUT_MAX, WRITE_TIMEOUT};
use super::term::OwnershipTerm;
use crate::command::{Command, CommandRequest, Purge};
use crate::error::ApiError;
use crate::id::Id;
use crate::storage::{ChannelLocation, StorageError};

/// How often a job without work looks for some. A request that adds work wakes it at once.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after the first failure. It doubles up to [`IDLE_INTERVAL`].
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// After working this long, a job pauses for as long as it worked, which leaves the store at least half idle.
const WORK_SLICE: Duration = Duration::from_millis(20);
/// Further pause per deleted item: at most 2,000 a second, because connected clients receive each deletion.
const ITEM_PAUSE: Duration = Duration::from_micros(500);
/// Messages or reactions deleted per commit: Discord's limit for MESSAGE_DELETE_BULK.
const PURGE_MAX: usize = 100;

type JobResult<T = ()> = Result<T, AttemptError>;

impl From<StorageError> for AttemptError {
    fn from(error: StorageError) -> AttemptError {
        AttemptError::Rejected(error.into())
    }
}

/// Separate tasks, so that a long scan of one kind does not delay the others.
#[derive(Debug, Clone, Copy)]
enum JobKind {
    Erasure,
    GuildRetention,
    AccountRetention,
    Expiry,
    Leftovers,
}

/// Starts the jobs, which end with the term.
pub(super) fn start(term: &Arc<OwnershipTerm>) {
    history::start(term);
    for kind in [
        JobKind::Erasure,
        JobKind::GuildRetention,
        JobKind::AccountRetention,
        JobKind::Expiry,
        JobKind::Leftovers,
    ] {
        let job = Job { term: term.clone(), working_since: term.clock.now() };
        let term = term.clone();
        term.tasks.clone().critical("chat-cleanup", async move {
            tokio::select! {
                () = term.lost() => {}
                _ = term.tasks.stopping() => {}
                () = job.run(kind) => {}
            }
        });
    }
}

/// Whether a command may add work for a job.
pub(super) fn adds_work(command: &Command) -> bool {
    matches!(command, Command::DeleteUser { .. } | Command::SetRetention { .. })
}

/// Tells the jobs that there is work. If that fails, they find it within [`IDLE_INTERVAL`].
pub(super) fn wake(client: &Client) {
    let request = CommandRequest {
        requester: None,
        command: Command::WakeCleanup,
        key: [0; 16],
        timeout_ms: 0,
        reason: None,
    };
    let (caller, deadline) = (client.clone(), client.0.clock.now() + WRITE_TIMEOUT);
    client.0.tasks.critical("chat-cleanup-wake", async move {
        drop(caller.submit_to(ActorKey::Cleanup, &request, deadline).await);
    });
}

struct Job {
    term: Arc<OwnershipTerm>,
    /// The end of the last pause.
    working_since: Mono,
}

impl Job {
    async fn run(mut self, kind: JobKind) {
        let (mut wake, mut backoff) = (self.term.cleanup_wake.subscribe(), BACKOFF_MIN);
        let idle = if matches!(kind, JobKind::Leftovers) { leftovers::CHECK_INTERVAL } else { IDLE_INTERVAL };
        let mut guard = ClockGuard::new(self.term.clock.wall(), self.term.clock.now());
        loop {
            wake.mark_unchanged();
            self.working_since = self.term.clock.now();
            let had_work = match kind {
                JobKind::Erasure => erasure::run(&mut self).await,
                JobKind::Expiry => expiry::run(&mut self, &mut guard).await,
                JobKind::Leftovers => leftovers::run(&mut self).await,
                JobKind::GuildRetention => retention::run_guilds(&mut self, &mut guard).await,
                JobKind::AccountRetention => retention::run_accounts(&mut self, &mut guard).await,
            };
            match had_work {
                Ok(true) => backoff = BACKOFF_MIN,
                Ok(false) => drop(tokio::time::timeout(idle, wake.changed()).await),
                Err(error) => {
                    tracing::warn!(job = ?kind, ?error, "clean-up interrupted; it will continue after a delay");
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(IDLE_INTERVAL);
                }
            }
        }
    }

    /// Call it after each step, with the number of items that the step deleted.
    async fn throttle(&mut self, items: usize) {
        let worked = self.term.clock.now().since(self.working_since);
        if worked >= WORK_SLICE || items > 0 {
            tokio::time::sleep(worked.min(WRITE_TIMEOUT).max(ITEM_PAUSE * items as u32)).await;
            self.working_since = self.term.clock.now();
        }
    }

    /// Sends a purge to an actor. Returns whether it changed anything; `None` if its guild or channel is gone.
    async fn purge(&mut self, actor_key: ActorKey, purge: Purge) -> JobResult<Option<bool>> {
        let items = match &purge {
            Purge::Messages { ids, .. } => ids.len(),
            Purge::Reactions { keys, .. } => keys.len(),
            Purge::Mentions { .. } | Purge::IdleThread(_) | Purge::User(_) | Purge::Recipient(_) => 1,
        };
        let (command, key) = (Command::Purge(purge), self.term.random()?);
        let request = CommandRequest { requester: None, command, key, timeout_ms: 0, reason: None };
        let deadline = self.term.clock.now() + REQUEST_TIMEOUT_MAX;
        // The actor's write is fenced with its own term, not with this one.
        if !self.term.is_held() {
            return Err(AttemptError::NotOwner);
        }
        let result = match self.term.client.submit_to(actor_key, &request, deadline).await {
            Ok(response) => Some(response.at.is_some()),
            Err(ApiError::UnknownChannel) => None,
            Err(error) => return Err(error.into()),
        };
        self.throttle(items).await;
        Ok(result)
    }

    /// Sends a purge of rows that were found in a channel. If the channel is gone, deletes all its rows instead,
    /// since a crash may have interrupted that, and returns false.
    async fn purge_in(&mut self, location: ChannelLocation, channel: Id, purge: Purge) -> JobResult<bool> {
        let actor_key = location.guild().map_or(ActorKey::Direct(channel), ActorKey::Guild);
        let exists = self.purge(actor_key, purge).await?.is_some();
        if !exists {
            self.empty_channel(location, channel).await?;
        }
        Ok(exists)
    }

    /// Deletes the messages and reactions of a deleted channel.
    async fn empty_channel(&mut self, location: ChannelLocation, channel: Id) -> JobResult {
        while !self.term.storage.sweep_channel(location, channel).await? {
            self.throttle(0).await;
        }
        Ok(())
    }

    /// Writes one idempotent statement, fenced.
    async fn write(&self, hk: i64, op: Op) -> JobResult {
        self.term.write_lookup(hk, op, self.term.clock.now() + WRITE_TIMEOUT).await.map(drop)
    }
}
