//! Answers kept close: in this process, then on Redis for all processes, then the source itself.
//!
//! ```text
//! Cache::get      memory, and nothing else: one look-up, no waiting        near
//! Cache::fetch    memory missed: once for all who ask for the same         flight
//!                   what all processes share                               shared
//!                   the source, behind its user's own guard
//!                   what was known last, however old
//! Cache::follow   has both tiers forget what was changed                   follow
//! ```
//!
//! The tiers are those of the links document (S2): application 5 minutes, Redis 24 hours, and the source. Their times are
//! backstops. What keeps them true is the change stream of the store: each answer carries the position it was read at, and
//! no tier takes one in that is older than what it was told.
//!
//! ## What is absent
//!
//! No guard in front of the source: who asks it knows what it can bear, and passes a question that is guarded already.
//! Keys are text and values bytes; what they mean is the user's. A change of a value must be told in the change stream
//! with the key of its entry; only coming into being may go untold, and is then noticed when "there is nothing" has had
//! its time.

mod flight;
mod follow;
mod metrics;
mod near;
mod shared;

use std::fmt;
use std::fs;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::cache::Age;
use seawall_policy::hottest::Hottest;
use seawall_policy::{Clock, Mono};

use crate::files::ShardSet;
use crate::shard::Shard;
use crate::types::Position;
use flight::{Flight, Flights, Joined};
use follow::{Ear, Follower};
use metrics::Metrics;
use near::Near;
use shared::Shared;

pub use shared::Config as Redis;

/// Keys whose requests are counted: whatever has more than one in 64 of them is among these.
pub const HOTTEST_MAX: usize = 64;

/// Where an answer came from. Each has a share of all requests, and the shares add up to one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Tier {
    /// This process's memory.
    App,
    /// What all processes share.
    Redis,
    /// The database.
    Source,
}

impl EncodeLabelValue for Tier {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> fmt::Result {
        let label = match self {
            Tier::App => "app",
            Tier::Redis => "redis",
            Tier::Source => "source",
        };
        label.encode(encoder)
    }
}

/// What was found out about a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Its value, or that it has none.
    pub value: Option<Bytes>,
    /// Who said so.
    pub tier: Tier,
    /// The source could not be asked, and this is what was known last.
    pub is_stale: bool,
}

/// Whoever asked the source for others as well ended without an answer: a panic, or the system stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the question was given up")]
pub struct GivenUp;

/// The size of the tiers and their times.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Entries in memory.
    pub entries_max: usize,
    /// How long memory answers without asking.
    pub ttl: Duration,
    /// How long "there is nothing" is believed, which anybody can ask for in any number.
    pub absent_ttl: Duration,
    /// The shared tier.
    pub redis: Redis,
    /// Whose entries these are. Two installations on one Redis must not have the same.
    pub name: String,
}

/// Why a cache cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The address of Redis makes no sense.
    #[error("redis.url: {0}")]
    Url(&'static str),
    /// The file with its password cannot be read.
    #[error("redis.password_file: cannot read it")]
    Password(#[source] io::Error),
}

/// The tiers. `E` is what the source says when it has no answer.
pub struct Cache<E> {
    near: Near,
    shared: Option<Arc<Shared>>,
    flights: Flights<Result<Answer, E>>,
    hottest: Mutex<Hottest<Arc<str>>>,
    absent_ttl: Duration,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    metrics: Metrics,
}

impl<E: Clone + From<GivenUp> + Send + Sync + 'static> Cache<E> {
    /// Empty tiers in front of these shards. Reads a file where the configuration names one.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub fn open(settings: Settings, shards: &ShardSet, host: &Host) -> Result<Arc<Cache<E>>, CacheError> {
        let Settings { entries_max, ttl, absent_ttl, redis, name } = settings;
        let metrics = Metrics::new(&host.metrics);
        metrics.entries_max.set(entries_max as i64);
        let mut shared = None;
        if !redis.url.is_empty() {
            let password = password(&redis)?;
            // Another epoch is another database, whose positions may repeat those of the one before.
            let name = |shard: &Shard| format!("{name}:{}.{}", shard.index(), shard.epoch().0);
            let names = shards.iter().map(name).collect();
            let tier = Shared::new(&redis, password, names, host.clock.clone(), metrics.clone());
            let tier = Arc::new(tier.map_err(CacheError::Url)?);
            host.tasks.vital("cache-redis", tier.clone().keep_connected(host.tasks.clone()));
            shared = Some(tier);
        }
        Ok(Arc::new(Cache {
            near: Near::new(entries_max, shards.len(), ttl, absent_ttl, host.seed, metrics.evictions.clone()),
            shared,
            flights: Flights::new(),
            hottest: Mutex::new(Hottest::new(HOTTEST_MAX)),
            absent_ttl,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            metrics,
        }))
    }

    /// Has both tiers hear of changes of this shard after `from`, and forget what memory knows from before. `told` hears
    /// after each look whether news arrive.
    pub fn follow(
        self: &Arc<Cache<E>>,
        shard: &Shard,
        from: Position,
        told: impl Fn(bool) + Send + Sync + 'static,
    ) {
        // News from before will not reach us.
        self.forget_all(shard.index(), from);
        let mut ears = vec![Ear::Near(Box::new(told))];
        ears.extend(self.shared.clone().map(Ear::Shared));
        for ear in ears {
            let follower = Follower { cache: self.clone(), shard: shard.clone(), from, ear };
            self.tasks.vital("cache-follow", follower.run(self.tasks.clone()));
        }
    }

    /// What memory answers with at this moment. An ageing answer is as good; see [`Cache::renew`].
    #[inline]
    #[must_use]
    pub fn get(&self, key: &str, now: Mono) -> Option<(Option<Bytes>, Age)> {
        self.near.get(key, now)
    }

    /// Asks anew for an ageing entry, in the background and once for all who found it so.
    pub fn renew<A, F>(self: &Arc<Cache<E>>, shard: u32, key: &Arc<str>, ask: A)
    where
        A: FnOnce() -> F,
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        if self.near.is_to_renew(shard, key, self.clock.now())
            && let Joined::First(flight) = self.flights.join(key, self.near.floor(shard))
        {
            self.metrics.renewed.inc();
            self.take_off(flight, shard, key, true, ask());
        }
    }

    /// The answer of the nearest tier that has one, asked once for all who want it at the same time. `ask` asks the
    /// source; where it fails, the answer is what was known last. Without `is_told` (news do not arrive) nothing that was
    /// kept is believed as long as the source answers.
    ///
    /// # Errors
    /// What the source says, when no tier knows anything.
    pub async fn fetch<F>(
        self: &Arc<Cache<E>>,
        shard: u32,
        key: &Arc<str>,
        is_told: bool,
        ask: F,
    ) -> Result<Answer, E>
    where
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        let waiting = match self.flights.join(key, self.near.floor(shard)) {
            Joined::First(flight) => {
                let waiting = flight.waiting();
                self.take_off(flight, shard, key, is_told, ask);
                waiting
            }
            Joined::Waiting(waiting) => {
                self.metrics.joined.inc();
                waiting
            }
        };
        waiting.answer().await.unwrap_or_else(|| Err(GivenUp.into()))
    }

    /// Asks in a task of its own: whoever wanted to know may leave.
    fn take_off<F>(
        self: &Arc<Cache<E>>,
        flight: Flight<Result<Answer, E>>,
        shard: u32,
        key: &Arc<str>,
        is_told: bool,
        ask: F,
    ) where
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        let (cache, key) = (self.clone(), key.clone());
        self.tasks.connection("cache-fetch", async move {
            if let Some(answer) = cache.ask_shared(shard, &key, is_told).await {
                return flight.land(Ok(answer));
            }
            match ask.await {
                Ok((value, at)) => {
                    cache.remember(shard, &key, value.clone(), at);
                    flight.land(Ok(Answer { value: value.clone(), tier: Tier::Source, is_stale: false }));
                    // After those who wait: it is for others.
                    if let Some(shared) = &cache.shared {
                        shared.fill(shard, &key, value.as_ref(), at, cache.absent_ttl).await;
                    }
                }
                Err(error) => flight.land(cache.last(shard, &key).await.ok_or(error)),
            }
        });
    }

    async fn ask_shared(&self, shard: u32, key: &Arc<str>, is_told: bool) -> Option<Answer> {
        let shared = self.shared.as_ref().filter(|_| is_told)?;
        let (value, at) = shared.find(shard, key, self.near.floor(shard)).await?;
        // That there is nothing has its time there; kept here as well, it would be believed for twice as long.
        if value.is_some() {
            self.remember(shard, key, value.clone(), at);
        }
        Some(Answer { value, tier: Tier::Redis, is_stale: false })
    }

    /// Better than nothing.
    async fn last(&self, shard: u32, key: &str) -> Option<Answer> {
        // Told in any case: other processes may be waiting for what we were to find out.
        let shared = match &self.shared {
            Some(shared) => shared.give_up(shard, key, self.near.floor(shard)).await,
            None => None,
        };
        let app = self.near.last(key).map(|value| (value, Tier::App));
        let (value, tier) = app.or(shared.map(|value| (value, Tier::Redis)))?;
        Some(Answer { value: Some(value), tier, is_stale: true })
    }

    /// Remembers what was read at, or committed as, position `at` of the shard. False when something newer is known
    /// already, or may be.
    pub fn remember(&self, shard: u32, key: &Arc<str>, value: Option<Bytes>, at: Position) -> bool {
        self.near.remember(shard, key, value, at, self.clock.now())
    }
}

impl<E> Cache<E> {
    /// The key was changed at position `at`: this process forgets what it read before.
    pub fn forget(&self, shard: u32, key: &str, at: Position) {
        self.near.forget(shard, key, at);
        // Afterwards: a question begun in between would still believe a Redis that has not heard of the change, and whoever
        // asks once this has returned must not join it.
        self.flights.part(key, at);
    }

    fn forget_all(&self, shard: u32, at: Position) {
        self.near.forget_all(shard, at);
        self.flights.part_all();
    }

    /// The key was asked for. Meant for a sample of all requests: it takes a lock and may look at every count.
    pub fn note(&self, key: &str) {
        self.hottest().note(&key.into());
    }

    /// The keys that were asked for most of late, each with its share of what was noted; at most [`HOTTEST_MAX`].
    #[must_use]
    pub fn hot_keys(&self, max: usize) -> Vec<(Arc<str>, f64)> {
        self.hottest().top(max)
    }

    fn hottest(&self) -> MutexGuard<'_, Hottest<Arc<str>>> {
        self.hottest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest position of the shard that this process was told of: what the source says must not be from before.
    #[must_use]
    pub fn heard(&self, shard: u32) -> Position {
        self.near.floor(shard)
    }

    /// Entries in memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.near.len()
    }

    /// Whether memory is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn password(redis: &Redis) -> Result<Option<String>, CacheError> {
    if redis.password_file.as_os_str().is_empty() {
        return Ok(None);
    }
    let text = fs::read_to_string(&redis.password_file).map_err(CacheError::Password)?;
    Ok(Some(text.trim_end().to_owned()))
}
