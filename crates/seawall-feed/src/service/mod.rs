//! The service layer: the operations that users can perform. It contains no HTTP or SQL, and reaches the
//! graph only through [`Graph`].
//!
//! A write goes to the graph first, then its follow-up jobs are enqueued, and only then is it acknowledged.
//! Retrying with the same idempotency key completes a request that was interrupted between the two. A post
//! that reached only the graph still appears when a feed is next built.

mod avatars;
mod comments;
mod credentials;
mod deactivation;
mod deletion;
mod details;
mod hidden;
mod locks;
mod mentions;
mod moderation;
mod mutes;
mod paging;
mod people;
mod posts;
mod reports;
mod search;
mod users;
mod visibility;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use seawall_cluster::ownership::Ownership;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use seawall_policy::rate::{self, Keyed};
use seawall_policy::{Clock, Mono, Rng};
use seawall_store::outbox::Outbox;
use tokio::sync::Notify;

use crate::cache::FeedCache;
use crate::cluster::readers::Readers;
use crate::degradation::Degradation;
use crate::error::{FeedError, after_write};
use crate::graph::{Graph, Object, RequestKey, objects};
use crate::home::{FeedQuery, HomeFeeds};
use crate::id::Id;
use crate::model::{Author, Explanation, FeedPage};
use crate::storage::{Job, Priority, Storage, token_user};
use crate::time::unix_seconds;
use crate::user_flags::UserFlags;

pub(crate) use credentials::new_token;
pub(crate) use details::ShareDetails;
pub(crate) use locks::{REQUESTED, REQUESTED_BY};
pub(crate) use moderation::Moderator;
pub(crate) use mutes::MUTES_MAX;
pub use paging::ListCursor;
pub use posts::{NewPost, TEXT_MAX, URL_MAX};
pub(crate) use reports::Reported;
pub(crate) use search::index_words;
pub(crate) use users::block_writes;
pub use users::{HANDLE_LEN, NAME_MAX, NewAccount, check_handle};

/// How long a token lookup is cached. A process that misses a revocation accepts the token for this long.
const TOKEN_TTL: Duration = Duration::from_secs(10);
/// Capacity of the token cache, at about 150 bytes per token.
const TOKENS_MAX: usize = 65_536;
/// Suggested retry delay while degradation disables writes.
const READ_ONLY_RETRY_AFTER: Duration = Duration::from_secs(10);
/// A feed warming job is dropped if it has not started within this time after login.
const WARM_DEADLINE: Duration = Duration::from_secs(1);
pub const PAGE_SIZE_MAX: usize = 100;
pub const PAGE_SIZE: usize = 20;

pub struct ServiceDeps {
    /// Accounts, jobs, notifications and models.
    pub storage: Storage,
    pub graph: Graph,
    pub media: Arc<seawall_media::Media>,
    /// Delivers purges to the CDNs.
    pub outbox: Outbox,
    pub flags: Arc<UserFlags>,
    pub ownership: Ownership,
    /// The feeds of this process's users. `readers` reaches those of all users.
    pub cache: Arc<FeedCache>,
    pub readers: Arc<Readers>,
    pub home_feeds: Arc<HomeFeeds>,
    pub degradation: Degradation,
    pub clock: Arc<dyn Clock>,
    /// Rate limit on follows and blocks per user.
    pub follow_rate: rate::Policy,
    /// Rate limit on writes per user.
    pub write_rate: rate::Policy,
    /// The failpoint `keep-comments`.
    pub keeps_comments: bool,
}

/// The feed's operations, shared by the API and the web pages.
pub struct Service {
    deps: ServiceDeps,
    tokens: Cache<String, (Option<Id>, Mono, u64)>,
    /// Incremented on revocation, which invalidates all cached token lookups.
    token_generation: AtomicU64,
    /// See [`Service::require_upgraded`].
    is_upgraded: AtomicBool,
    follow_limiter: Keyed,
    write_limiter: Keyed,
    rng: Mutex<Rng>,
    /// Wakes the erasure job.
    pub(crate) deletion_queued: Notify,
}

impl Service {
    #[must_use]
    pub fn new(deps: ServiceDeps, seed: u64) -> Arc<Service> {
        Arc::new(Service {
            tokens: Cache::new(TOKENS_MAX),
            token_generation: AtomicU64::new(0),
            is_upgraded: AtomicBool::new(false),
            follow_limiter: Keyed::new(&deps.follow_rate, seed),
            write_limiter: Keyed::new(&deps.write_rate, seed ^ 1),
            rng: Mutex::new(Rng::new(seed)),
            deletion_queued: Notify::new(),
            deps,
        })
    }

    /// Returns the dependencies, for the operator endpoints.
    #[must_use]
    pub fn deps(&self) -> &ServiceDeps {
        &self.deps
    }

    /// Returns the user that owns a token, unless that user is suspended.
    pub async fn authenticate(&self, token: &str) -> Result<Id, FeedError> {
        let user = self.token_owner(token).await?;
        if self.is_suspended(user) { Err(FeedError::Suspended) } else { Ok(user) }
    }

    /// Also returns a suspended user, who may still export their data and delete their account.
    pub(crate) async fn token_owner(&self, token: &str) -> Result<Id, FeedError> {
        // Reject malformed tokens before caching: they can be as long as a request body.
        if token_user(token).is_none() {
            return Err(FeedError::Unauthenticated);
        }
        let now = self.deps.clock.now();
        let generation = self.token_generation.load(Ordering::Acquire);
        if let Some((user, until, cached_generation)) = self.tokens.get(token)
            && now < until
            && cached_generation == generation
        {
            return user.ok_or(FeedError::Unauthenticated);
        }
        let user = self.deps.storage.verify_token(token).await?;
        self.tokens.insert(token.to_owned(), (user, now + TOKEN_TTL, generation));
        user.ok_or(FeedError::Unauthenticated)
    }

    /// Invalidates all cached token lookups.
    pub(crate) fn forget_tokens(&self) {
        self.token_generation.fetch_add(1, Ordering::AcqRel);
    }

    pub async fn home(&self, reader: Id, query: FeedQuery, deadline: Deadline) -> FeedPage {
        self.deps.home_feeds.page(reader, query, deadline).await
    }

    /// Explains why a post is in the caller's feed.
    ///
    /// # Errors
    /// [`FeedError::PostNotFound`] if it is not in the feed.
    pub async fn explain(&self, reader: Id, post: Id, deadline: Deadline) -> Result<Explanation, FeedError> {
        self.deps.home_feeds.explain(reader, post, deadline).await?.ok_or(FeedError::PostNotFound(post))
    }

    /// Enqueues a build of the feed of a user that just logged in.
    /// If that fails, the feed is built on the first read.
    pub async fn warm(&self, reader: Id, deadline: Deadline) {
        let timeout_ms = i64::try_from(WARM_DEADLINE.as_millis()).unwrap_or(i64::MAX);
        let job = Job::Warm { reader, until_ms: self.deps.clock.wall().0 + timeout_ms };
        if let Err(error) = self.deps.storage.enqueue(&[(Priority::Login, job)], None, deadline).await {
            tracing::debug!(user = %reader, error = %FeedError::from(error), "cannot enqueue feed warming");
        }
    }

    /// Checks that writes are enabled and that the user is within the write rate limit.
    pub(crate) fn check_write(&self, user: Id) -> Result<(), FeedError> {
        if self.deps.degradation.effects().read_only {
            return Err(FeedError::ReadOnly { retry_after: READ_ONLY_RETRY_AFTER });
        }
        // Before the graph is written, so that no post is left without its job.
        if self.deps.storage.shards.of(crate::storage::hk_user(user)).holds_writes() {
            return Err(FeedError::Held { retry_after: READ_ONLY_RETRY_AFTER });
        }
        self.check_rate(&self.write_limiter, user)
    }

    fn check_rate(&self, limiter: &Keyed, user: Id) -> Result<(), FeedError> {
        let now = self.deps.clock.now();
        let key = seawall_policy::placement::hash::of(&user.get().to_le_bytes());
        limiter
            .check(key, now)
            .map_err(|exhausted| FeedError::RateLimited { retry_after: exhausted.retry_at.since(now) })
    }

    fn idempotency_key(&self, user: Option<Id>, kind: &str, client_key: Option<&[u8]>) -> RequestKey {
        client_key.map_or_else(|| self.random_key(), |key| RequestKey::from_client(user, kind, key))
    }

    fn random_key(&self) -> RequestKey {
        let mut rng = self.rng.lock();
        RequestKey::from_parts(rng.next_u64(), rng.next_u64())
    }

    /// Current time in Unix seconds.
    pub(crate) fn now(&self) -> u32 {
        unix_seconds(self.deps.clock.wall())
    }

    async fn object(&self, id: Id, deadline: Deadline) -> Result<Option<Object>, FeedError> {
        Ok(self.objects(&[id], deadline).await?.pop().flatten())
    }

    pub(crate) async fn objects(
        &self,
        ids: &[Id],
        deadline: Deadline,
    ) -> Result<Vec<Option<Object>>, FeedError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = Pipeline::new();
        pipeline.command(1 + ids.len()).arg("OBJ.MGET").numbers(ids.iter().map(|id| id.get()));
        objects(&mut self.deps.graph.read(&pipeline, deadline).await?.values())
    }

    /// Looks up the names and public avatars of users, in input order.
    pub(crate) async fn authors(
        &self,
        ids: &[Id],
        deadline: Deadline,
    ) -> Result<Vec<Option<Author>>, FeedError> {
        self.authors_for(None, ids, deadline).await
    }
}
