//! Link shortener: unique short codes, redirects served from an in-process cache, and links that survive a
//! crash.
//!
//! ## Where to start reading
//!
//! A redirect: [`redirect`] responds directly on a cache hit; on a miss it goes through [`service`] to the
//! other tiers of [`seawall_store::cache`] and then [`storage`]. A create: [`api`] parses the request, and
//! [`service`] validates the URL ([`safety`]), allocates a code ([`ids`], [`allocator`], [`codes`]) and writes one row
//! ([`storage`]).
//!
//! Several processes can share one store. Leased id blocks keep their codes distinct, and the change stream
//! invalidates their caches after a delete. [`degradation`] describes what happens when the stream or the store
//! fails.
//!
//! ## Invariants
//!
//! There are no DNS lookups of targets, no stored addresses of visitors and no locks between processes. The service
//! asks the registry only whether the other instances use the same store, so it works without one.
//! `hk` is the shard-key hash.

pub mod abuse;
pub mod allocator;
pub mod analytics;
pub mod api;
mod authenticator;
pub mod caller;
pub mod codes;
mod compat;
mod config;
pub mod degradation;
mod descriptor;
pub mod domains;
pub mod edge;
pub mod edit;
pub mod guard;
pub mod ids;
pub mod import;
pub mod keys;
pub mod link;
pub mod metrics;
pub mod name;
pub mod notifications;
mod pages;
pub mod password;
mod qr;
pub mod redirect;
pub mod resolution;
pub mod safety;
pub mod service;
mod stack;
pub mod storage;
mod summary;
pub mod visitor;

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use seawall_cluster::relay::Relay;
use seawall_cluster::{Deps, Discovery, Registration};
use seawall_net::host::{End, Endpoint, Fault, Host, Running, Starting};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::{Condition, Ops};
use seawall_net::server::Server;
use seawall_net::systems::LINKS;
use seawall_policy::deadline::Deadline;
use seawall_store::cache::{Cache, Settings};
use seawall_store::limits::IDLE_CONNECTIONS_KEPT;
use seawall_store::{Files, ShardSet};
use siphasher::sip;

use crate::allocator::Allocator;
use crate::degradation::{Capability, Degradation};
use crate::domains::Domains;
use crate::ids::IdSource;
use crate::metrics::Metrics;
use crate::password::Passwords;
use crate::redirect::Redirects;
use crate::safety::UrlRules;
use crate::service::{Cursors, Service};
use crate::storage::{Storage, StorageError};

pub use config::Config;
pub use stack::router;

/// This system's name in the registry and the configuration.
pub const NAME: &str = "links";

/// Starts the system and returns once its socket accepts connections.
///
/// # Errors
/// Fails if the address cannot be bound or the store cannot be opened; the error suggests a fix.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    let bound = host.listeners.tcp("links.listen", config.listener.listen, Purpose::Api)?;
    let service = open(&config, &host, deps.files).await?;
    // Before the port serves: after a restart, a balancer's probe is already waiting in the kernel's queue.
    service.degradation.mark_started();
    let addr = host.node().advertised(bound.addr);
    let discovery = Discovery::start(deps.discovery, &host);
    let (discovery, state) = discovery
        .for_store(config.service(), addr, service.storage.shards(), service.degradation.state())
        .await?;

    let panic_tasks = host.plants.has("panic").then(|| host.tasks.clone());
    let admission = config.listener.admission(&host);
    load::watch(&admission, &host);
    let redirects =
        Arc::new(Redirects::new(service.clone(), config.cdn_ttl, panic_tasks).with_fallbacks(&config));
    // All processes that share a local file lose it together, so there would be no better one.
    let (degradation, is_remote) = (service.degradation.clone(), !service.storage.shards().get(0).is_local());
    let cut_off = move || {
        let reason = "cannot reach the store; cached redirects are served and marked stale";
        (is_remote && degradation.is_cut_off()).then(|| Condition::NotReady(reason.to_owned()))
    };
    let server = Server {
        exchange: redirects.clone(),
        general: edge::restrict(router(redirects, &service, &config, &host), &config),
        admission,
        limits: config.listener.limits(),
        ops: Some(Ops::new(NAME, state.clone(), &host).with_check(cut_off)),
    };
    let relay =
        Relay::new(service.storage.shards(), &host).with_client_keys_on(|path| LINKS.accepts_key(path));
    let tasks = host.tasks.clone();
    if !config.redirect_only && !host.node().is_isolated {
        host.tasks.critical("links-abuse", abuse::sweep::run(service.clone(), host.tasks.clone()));
        host.tasks.critical("links-search", service.storage.clone().keep_indexing(host.tasks.clone()));
    }
    let served = service.clone();
    host.tasks.critical("links-http", async move {
        let drained = relay.serve(server, bound).await;
        if served.is_outdated() {
            served.degradation.retire();
        }
        served.analytics.stop(served.is_outdated()).await;
        tasks.finish(End::Stopped(drained));
    });

    // Register last: clients must not be sent here before the socket accepts, and nothing above needs the
    // registry.
    discovery.register(Registration::new(config.service(), addr, config.heartbeat_ttl));
    Ok(Running::new(vec![endpoint(&config, host.node().scheme(), addr)], state, &host.tasks))
}

/// Builds the service that `start` serves, without a socket: opens the store, loads or creates the secret,
/// and follows each shard's change stream from its current position.
///
/// # Errors
/// Fails if the store cannot be opened, read or written; the error suggests a fix.
pub async fn open(config: &Config, host: &Host, files: Files) -> Result<Arc<Service>, Fault> {
    let (shards, spread, analytics_files) = (config.shards, config.spread, files.clone());
    let files = config.link_files(&files);
    let opening =
        host.tasks.blocking(move || files.open_spread(storage::SET, spread, shards, storage::SCHEMA));
    let set = opening.await.map_err(|e| Fault::because("cannot open the links", e))?;
    let set: ShardSet = set.map_err(|e| Fault::because("cannot open the link store", e))?;
    let new_secret = seawall_net::random::bytes()?;

    let degradation = Degradation::new(set.len());
    let metrics = Metrics::new(&host.metrics);
    let storage = Arc::new(Storage::new(set, config, &host.clock, &degradation, &metrics, &host.plants));
    let deadline = Deadline::after(host.clock.now(), config.listener.deadline);
    let secret = storage.secret(new_secret, deadline).await.map_err(|e| storage_fault(&e))?;

    let cache = Cache::open(cache_settings(config, &secret), storage.shards(), host);
    let cache = cache.map_err(|e| Fault::because("cannot open the link cache", e))?;
    cache.observe_redis(degradation.redis_observer());
    let reads = stream::iter(0..storage.shards().len()).map(|shard| storage.position(shard));
    let positions: Vec<_> =
        reads.buffered(IDLE_CONNECTIONS_KEPT).try_collect().await.map_err(|e| storage_fault(&e))?;
    for (shard, from) in storage.shards().iter().zip(positions) {
        let (degradation, index) = (degradation.clone(), shard.index());
        cache.follow(shard, from, move |connected| match connected {
            true => degradation.mark_restored(Capability::ChangeStream, index),
            false => degradation.mark_lost(Capability::ChangeStream, index),
        });
    }

    edge::watch_lag(storage.shards(), &degradation, config, host);
    let shard_set = storage.shards().clone();
    let notifications = notifications::Notifications::start(config, &shard_set, host)?;
    let ids = IdSource::new(storage.clone(), config, host.clock.clone());
    let domains = Domains::new(config);
    let geo = visitor::Geo::open(&config.geo, host).await?;
    let parts = analytics::Parts {
        files: analytics_files,
        links: storage.shards().clone(),
        geo: geo.clone(),
        notifications: notifications.clone(),
        degradation: degradation.clone(),
    };
    Ok(Arc::new(Service {
        allocator: Allocator::new(ids.codes(&secret), ids.layout(), move |name| {
            shard_set.index_of(shard_set.hk(name.as_str().as_bytes()))
        }),
        rules: UrlRules::new(domains.all(), config.url_len_max),
        domains,
        cursors: Cursors::new(&secret),
        passwords: Passwords::new(host),
        summaries: summary::Summaries::new(host.tasks.clone()),
        geo,
        abuse: abuse::Abuse::open(&config.abuse, host).await?,
        analytics: analytics::Analytics::start(&edge::analytics(config, storage.shards()), parts, host)
            .await?,
        notifications,
        storage,
        cache,
        degradation,
        standby_lag_max: config.redirect_only.then_some(config.standby_lag_max),
        metrics,
        clock: host.clock.clone(),
        ids,
        secret,
    }))
}

/// Cache settings. The Redis namespace derives from the secret, so installations that share a Redis do not
/// collide, and from the entries' format: an earlier release caches a protected link as a plain URL.
fn cache_settings(config: &Config, secret: &[u8; 16]) -> Settings {
    let installation_id = sip::SipHasher24::new_with_key(secret).hash(b"redis, format 2");
    Settings {
        entries_max: config.cache_entries,
        ttl: config.cache_ttl,
        absent_ttl: config.not_found_ttl(),
        redis: config.redis.clone(),
        name: format!("{NAME}-{installation_id:016x}"),
    }
}

fn storage_fault(error: &StorageError) -> Fault {
    Fault::new(format!(
        "cannot read or write the link store ({error}); check for a full disk, a locked file or an overloaded database"
    ))
    .and_transient()
}

fn endpoint(config: &Config, scheme: &str, addr: SocketAddr) -> Endpoint {
    if config.redirect_only {
        return Endpoint { what: "redirects only", addr, try_it: format!("curl {scheme}://{addr}/-/ready") };
    }
    Endpoint {
        what: "API and redirects",
        addr,
        try_it: format!("curl -d '{{\"url\":\"https://example.org/\"}}' {scheme}://{addr}/api/v1/links"),
    }
}
