//! The owner: the single writer of guild state. One process per data directory, one actor per guild.
//!
//! Other modules reach the owner only through [`Client`], with serializable messages.
//!
//! ## Where to start reading
//!
//! Follow a message: [`Client::submit`] finds the owner (`lease`), `term` routes to the guild's actor
//! (`actors`, `guild_actor`, `create_message`), [`decide::messages::create`] validates it, `writes` builds
//! the batch and `pipeline` tracks it to disk. Then `event_feed` reads it from the change stream and sends it
//! to subscribers, locally or through `remote`.
//!
//! ## Acknowledgements
//!
//! Acknowledged means durable: a command gets its response after its batch is on disk. An unknown outcome is
//! resolved by retrying with the same idempotency key until the caller's deadline.

mod actors;
mod cleanup;
mod create_message;
pub mod decide;
mod event_feed;
mod freshness;
mod guild_actor;
pub mod lease;
pub mod limits;
mod lookup_repair;
mod pipeline;
mod planning;
pub mod presences;
pub mod remote;
mod term;
mod user_actor;
mod writes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use seawall_cluster::election::Election;
use seawall_cluster::leadership::Leadership;
use seawall_net::client::Client as Http;
use seawall_net::host::{Fault, Host};
use seawall_policy::retry::{self, Backoff};
use seawall_policy::{Mono, Outcome, Rng};
use seawall_store::{Position, ShardSet};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::actors::{AttemptError, AttemptResult};
pub(crate) use self::cleanup::deletion_json;
use self::event_feed::EventFeed;
pub(crate) use self::event_feed::any as any_changed;
use self::freshness::Silence;
pub(crate) use self::freshness::mark_stale;
use self::lease::{Candidate, OwnerState, reachable};
use self::limits::{
    ACTOR_LOSSES_MAX, CONFLICTS_MAX, FEED_CAPACITY, FORMER_OWNER_WAIT, Limits, REQUEST_TIMEOUT_MAX,
    RETRY_DELAY,
};
pub(crate) use self::lookup_repair::repair_lookups;
use self::term::Metrics;
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::event::{Event, Presence};
use crate::storage::{Lease, SessionMove, Storage, TokenReset};

/// An item of the owner's event feed. `Owner` comes first. Then, per shard, every durable event after the
/// requested position follows in commit order without gaps, interleaved with ephemeral events.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedItem {
    /// The feed of an owner begins. A new owner knows no presences, so each gateway reports those of its
    /// sessions again.
    Owner {
        epoch: u64,
    },
    Durable {
        shard: u32,
        at: Position,
        event: Event,
    },
    /// Another gateway has taken over a session.
    #[serde(rename = "moved")]
    SessionMoved {
        shard: u32,
        at: Position,
        #[serde(rename = "moved")]
        session_move: SessionMove,
    },
    /// A user's token was reset; earlier tokens are revoked.
    #[serde(rename = "renewed")]
    TokenReset {
        shard: u32,
        at: Position,
        /// The user and the valid token's hash.
        #[serde(rename = "renewed")]
        reset: TokenReset,
    },
    /// A commit without an event, or with one that this build does not know. It only advances the position.
    #[serde(rename = "passed")]
    Progress {
        shard: u32,
        at: Position,
    },
    /// The requested changes are past retention and were deleted. The subscriber must discard its state for
    /// this shard; the feed continues after `resume_at`.
    #[serde(rename = "missed")]
    Gap {
        shard: u32,
        /// The position after which the feed continues.
        #[serde(rename = "now")]
        resume_at: Position,
    },
    /// An event that is not stored (typing).
    Ephemeral(Event),
    Presence(Presence),
}

impl FeedItem {
    /// The shard and position that a subscriber has reached after this item.
    #[must_use]
    pub fn position(&self) -> Option<(u32, Position)> {
        match self {
            FeedItem::Durable { shard, at, .. }
            | FeedItem::SessionMoved { shard, at, .. }
            | FeedItem::TokenReset { shard, at, .. }
            | FeedItem::Progress { shard, at }
            | FeedItem::Gap { shard, resume_at: at } => Some((*shard, *at)),
            FeedItem::Owner { .. } | FeedItem::Ephemeral(_) | FeedItem::Presence(_) => None,
        }
    }
}

/// A handle to the owner, whether local or remote.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    host: Host,
    http: Http,
    owner_state: watch::Receiver<OwnerState>,
    leadership: Leadership,
    silence: Silence,
    /// The shards that this process's positions refer to.
    shards: ShardSet,
}

/// Starts the lease task: it acquires the lease when free, runs actors while holding it, and otherwise tracks
/// the holder. `own_address` is where other processes reach [`remote::routes`]. Returns after the first lease
/// check, by which time the owner is usually known.
///
/// # Errors
/// The operating system provides no random bytes.
pub async fn start(
    storage: Arc<Storage>,
    limits: Limits,
    host: &Host,
    own_address: SocketAddr,
) -> Result<Client, Fault> {
    let key = seawall_net::random::hex_id()?;
    let ours = Lease { key: key.clone(), ..Lease::new(reachable(own_address).to_string())? };
    let (owner_state, state_rx) = watch::channel(OwnerState::NoOwner);
    let leadership = Leadership::new(host.clock.clone());
    let shards = storage.shards.clone();
    let candidate = Candidate {
        storage,
        host: host.clone(),
        limits,
        metrics: Metrics::new(&host.metrics),
        key,
        owner_state,
    };
    let mut election = Election::new(crate::NAME, candidate, ours, leadership.clone(), host);
    election.poll().await;
    host.tasks.critical("chat-lease", election.run());
    let silence = Silence::new(host.clock.clone());
    let http = Http::for_peers(host);
    let shared = Shared { host: host.clone(), http, owner_state: state_rx, leadership, silence, shards };
    Ok(Client(Arc::new(shared)))
}

impl Client {
    /// Executes a command. While the owner changes or an actor restarts, retries with the same key until the
    /// request's timeout.
    ///
    /// # Errors
    /// The command was not applied, except with [`ApiError::OutcomeUnknown`], where it may have been.
    pub async fn submit(&self, request: CommandRequest) -> Result<CommandResponse, ApiError> {
        let time_limit = Duration::from_millis(request.timeout_ms).min(REQUEST_TIMEOUT_MAX);
        let deadline = self.now() + time_limit;
        let mut is_outcome_unknown = false;
        let (mut attempts, mut actor_losses, mut conflicts) = (0, 0, 0);
        let mut rng = Rng::new(self.0.host.seed ^ u128::from_be_bytes(request.key) as u64);
        loop {
            let mut state_rx = self.0.owner_state.clone();
            state_rx.mark_unchanged();
            let owner_state = self.owner_state();
            let error = match self.submit_to(&owner_state, &request, is_outcome_unknown, deadline).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_owner_changing = error == AttemptError::NotOwner;
            match error {
                // These errors do not resolve an earlier attempt whose outcome is unknown.
                AttemptError::Rejected(ApiError::Overloaded | ApiError::Internal) if is_outcome_unknown => {
                    return Err(ApiError::OutcomeUnknown);
                }
                AttemptError::Rejected(error) => return Err(error),
                AttemptError::OutcomeUnknown => is_outcome_unknown = true,
                AttemptError::ActorLost => {
                    is_outcome_unknown = true;
                    actor_losses += 1;
                }
                AttemptError::Retry => conflicts += 1,
                AttemptError::NotOwner => {}
            }
            if actor_losses >= ACTOR_LOSSES_MAX {
                return Err(ApiError::OutcomeUnknown);
            }
            if conflicts >= CONFLICTS_MAX {
                tracing::error!(
                    "in-memory guild state still conflicts with the store after repeated reloads"
                );
                return Err(if is_outcome_unknown { ApiError::OutcomeUnknown } else { ApiError::Internal });
            }
            attempts += 1;
            // On an outdated set this incarnation never learns of another owner.
            let delay = retry_delay(attempts, deadline.since(self.now()), &mut rng);
            let Some(delay) = delay.filter(|_| self.0.shards.outdated().is_none()) else {
                return Err(if is_outcome_unknown { ApiError::OutcomeUnknown } else { ApiError::Overloaded });
            };
            if is_owner_changing {
                // Retry as soon as a new owner is known.
                drop(timeout(delay, state_rx.changed()).await);
            } else {
                tokio::time::sleep(delay).await;
            }
        }
    }

    async fn submit_to(
        &self,
        owner_state: &OwnerState,
        request: &CommandRequest,
        is_retry: bool,
        deadline: Mono,
    ) -> AttemptResult {
        match owner_state {
            OwnerState::NoOwner => Err(AttemptError::NotOwner),
            OwnerState::Local(term) => {
                let _permit = self.0.leadership.admit().ok_or(AttemptError::NotOwner)?;
                term.submit(request.clone(), deadline, is_retry).await
            }
            OwnerState::Remote(lease) => {
                let submit = remote::submit(&self.0.http, lease, request, is_retry, deadline, self.now());
                self.while_owner(lease, submit).await.unwrap_or(Err(AttemptError::OutcomeUnknown))
            }
        }
    }

    /// Runs a call to the holder of `lease`. Returns `None` if another process has become the owner and the call
    /// still has no response after [`FORMER_OWNER_WAIT`].
    async fn while_owner<T>(&self, lease: &Lease, call: impl Future<Output = T>) -> Option<T> {
        let mut state_rx = self.0.owner_state.clone();
        let abandoned = async {
            let is_replaced =
                |state: &OwnerState| !matches!(state, OwnerState::Remote(now) if now.holder == lease.holder);
            drop(state_rx.wait_for(is_replaced).await);
            tokio::time::sleep(FORMER_OWNER_WAIT).await;
        };
        tokio::select! {
            result = call => Some(result),
            () = abandoned => None,
        }
    }

    /// Subscribes to the event feed, after position `from[i]` in shard i. The presences of `gateway` expire
    /// once it unsubscribes. The subscription never ends: after a change of owner it resubscribes from its
    /// last position and yields [`FeedItem::Owner`] again.
    #[must_use]
    pub fn subscribe(&self, gateway: String, from: Vec<Position>) -> Subscription {
        let (sender, receiver) = mpsc::channel(FEED_CAPACITY);
        let client = self.clone();
        self.0
            .host
            .tasks
            .critical("chat-events", async move { client.run_subscription(gateway, from, sender).await });
        Subscription(receiver)
    }

    async fn run_subscription(
        self,
        gateway: String,
        mut from: Vec<Position>,
        sender: mpsc::Sender<FeedItem>,
    ) {
        let mut state_rx = self.0.owner_state.clone();
        loop {
            let owner_state = state_rx.borrow_and_update().clone();
            let silence = &self.0.silence;
            silence.begin();
            let result = match &owner_state {
                OwnerState::NoOwner => Ok(()),
                OwnerState::Local(term) => {
                    silence.end();
                    EventFeed::new(term, gateway.clone(), sender.clone(), &mut from).run().await
                }
                OwnerState::Remote(lease) => {
                    let subscriber = (gateway.as_str(), &self.0.shards.topology());
                    let listen =
                        remote::subscribe(&self.0.http, lease, subscriber, &mut from, &sender, silence);
                    tokio::select! {
                        result = listen => result,
                        _ = state_rx.changed() => continue,
                    }
                }
            };
            if result.is_err() || self.0.shards.outdated().is_some() {
                return;
            }
            tokio::select! {
                () = sender.closed() => return,
                _ = timeout(RETRY_DELAY, state_rx.changed()) => {}
            }
        }
    }

    /// Releases the lease, if held, so that another process need not wait for it to expire. Call it after the
    /// last connection has drained; it also happens automatically before the grace period ends.
    pub async fn release(&self) {
        self.0.leadership.resign().await;
    }

    #[must_use]
    pub fn is_owner(&self) -> bool {
        matches!(&*self.0.owner_state.borrow(), OwnerState::Local(_))
    }

    /// Waits until [`Client::is_owner`] equals `owner`.
    pub async fn wait_for_ownership(&self, owner: bool) {
        let mut owner_state = self.0.owner_state.clone();
        if owner_state
            .wait_for(|owner_state| matches!(owner_state, OwnerState::Local(_)) == owner)
            .await
            .is_err()
        {
            // The lease task has ended, so the runtime is shutting down.
            std::future::pending::<()>().await;
        }
    }

    /// Posts a request to a route of a remote owner. `None` if there is no remote owner or no valid response.
    pub(crate) async fn call_remote<A: Serialize, B: DeserializeOwned>(
        &self,
        path: &str,
        request: &A,
        timeout: Duration,
        bytes_max: usize,
    ) -> Option<B> {
        let OwnerState::Remote(lease) = self.owner_state() else { return None };
        self.while_owner(&lease, remote::call(&self.0.http, &lease, path, request, timeout, bytes_max))
            .await?
    }

    /// Authorizes an inter-process request: this process must be the owner, and the request must carry its
    /// key.
    pub(crate) fn authorize(&self, headers: &HeaderMap) -> Result<(), StatusCode> {
        let OwnerState::Local(term) = self.owner_state() else { return Err(StatusCode::CONFLICT) };
        if remote::has_key(headers, &term.key) { Ok(()) } else { Err(StatusCode::UNAUTHORIZED) }
    }

    /// Whether this process knows of any owner.
    #[must_use]
    pub fn has_owner(&self) -> bool {
        !matches!(&*self.0.owner_state.borrow(), OwnerState::NoOwner)
    }

    /// The owner to send a request to. A term whose lease has lapsed takes none.
    fn owner_state(&self) -> OwnerState {
        match self.0.owner_state.borrow().clone() {
            OwnerState::Local(_) if !self.0.leadership.is_held() => {
                self.0.leadership.refresh();
                OwnerState::NoOwner
            }
            state => state,
        }
    }

    fn now(&self) -> Mono {
        self.0.host.clock.now()
    }
}

/// The delay before the next attempt; `None` if it would pass the deadline. Starts at 20 ms and doubles up to
/// 160 ms, where it stays. Full jitter keeps the callers of a lost owner or actor from retrying together.
fn retry_delay(attempts: u32, remaining: Duration, rng: &mut Rng) -> Option<Duration> {
    const STEPS: u32 = 4;
    let policy = retry::Policy {
        attempts: STEPS + 1,
        backoff: Backoff { base: RETRY_DELAY, max: RETRY_DELAY * 8, ..Backoff::default() },
        within: Duration::MAX,
        ..retry::Policy::default()
    };
    match policy.next(attempts.clamp(1, STEPS), Outcome::Unreachable, true, Duration::ZERO, remaining, rng) {
        retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => Some(after),
        retry::Next::Stop(_) => None,
    }
}

pub struct Subscription(mpsc::Receiver<FeedItem>);

impl Subscription {
    /// Returns the next item. Cancel safe.
    pub async fn next(&mut self) -> FeedItem {
        match self.0.recv().await {
            Some(item) => item,
            // The feed task ends only with its runtime.
            None => std::future::pending().await,
        }
    }
}
