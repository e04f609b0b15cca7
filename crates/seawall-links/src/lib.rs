//! The link shortener: short codes that never repeat, redirects from memory, links that survive a kill.
//!
//! ## Where to start reading
//!
//! The life of a redirect: [`redirect`] asks memory and answers on the spot, or through [`service`], the other tiers of
//! [`seawall_store::cache`] and [`storage`] when it does not know. The life of a create: [`api`] parses, [`service`] checks the URL
//! ([`safety`]), takes a code ([`allocator`], [`codes`]) and writes one row ([`storage`]).
//!
//! Several processes share one set of files. They agree on codes through leased blocks, and on what was deleted
//! through the change stream, which the cache follows. What happens when one of these is lost is in [`degrade`].
//!
//! ## What is absent
//!
//! No name look-up of a target, no count of clicks, no lock between processes. The registry is told where we
//! are and never asked: links work the same without it.

pub mod allocator;
pub mod api;
pub mod codes;
mod config;
pub mod degrade;
pub mod guard;
mod import;
pub mod known;
pub mod metrics;
pub mod name;
pub mod redirect;
pub mod safety;
pub mod service;
mod stack;
pub mod storage;

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_cluster::{Deps, Discovery, Registration};
use seawall_net::admission::Admission;
use seawall_net::host::{End, Endpoint, Fault, Host, Running, Starting};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use seawall_policy::deadline::Deadline;
use seawall_store::cache::{Cache, Settings};
use seawall_store::{Files, ShardSet};
use siphasher::sip;

use crate::allocator::Allocator;
use crate::api::Api;
use crate::codes::Codes;
use crate::degrade::{Ladder, Loss};
use crate::known::UNKNOWN_TTL;
use crate::metrics::Metrics;
use crate::redirect::Redirects;
use crate::safety::Rules;
use crate::service::Service;
use crate::storage::{Storage, Trouble};

pub use config::Config;

/// The name under which the registry and the configuration know this system.
pub const NAME: &str = "links";

/// Starts the system; returns when its socket accepts.
///
/// # Errors
/// The address cannot be bound, or the store cannot be opened; the fault says what to do.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    let bound = host.listeners.tcp("links.listen", config.listen, Purpose::Api)?;
    let service = open(&config, &host, deps.files).await?;
    let state = service.ladder.state();

    let planted = host.plants.has("panic").then(|| host.tasks.clone());
    let api = Api {
        service: service.clone(),
        public_url: config.public_url.trim_end_matches('/').to_owned(),
        body_max: config.body_max,
    };
    let addr = bound.addr;
    let admission = Admission::shedding(config.in_flight_max, config.shed.clone(), &host.metrics);
    load::watch(&admission, &host);
    let redirects = Arc::new(Redirects::new(service.clone(), config.cdn_ttl, planted));
    let server = Server {
        exchange: redirects.clone(),
        general: stack::router(redirects, api, &config, &host),
        admission,
        limits: Limits { deadline: config.deadline, ..Limits::default() },
        ops: Some(Ops::new(NAME, state.clone(), &host)),
    };
    let serving = host.clone();
    host.tasks.vital("links-http", async move {
        let drained = server.serve(bound, &serving).await;
        serving.tasks.finish(End::Stopped(drained));
    });
    service.ladder.started();

    // Last: nobody should be sent here before the socket accepts, and nothing above needs the registry.
    Discovery::start(deps.discovery, &host).register(registration(&config, addr));
    Ok(Running::new(vec![endpoint(addr)], state, &host.tasks))
}

/// The system without its socket: opens the store, agrees on the secret, and follows the shards from where they
/// stand. What `start` serves.
///
/// # Errors
/// The store cannot be opened, read or written; the fault says what to do.
pub async fn open(config: &Config, host: &Host, files: Files) -> Result<Arc<Service>, Fault> {
    let (shards, spread) = (config.shards, config.spread);
    let opening =
        host.tasks.blocking(move || files.open_spread(storage::SET, spread, shards, storage::SCHEMA));
    let set = opening.await.map_err(|e| Fault::because("cannot open the links", e))?;
    let set: ShardSet = set.map_err(|e| Fault::because("cannot open the links", e))?;
    let fresh = seawall_net::random::bytes()?;

    let ladder = Ladder::new(shards);
    let metrics = Metrics::new(&host.metrics);
    let storage = Arc::new(Storage::new(set, config, &host.clock, &ladder, &metrics, &host.plants));
    let deadline = Deadline::after(host.clock.now(), config.deadline);
    let secret = storage.secret(fresh, deadline).await.map_err(|t| unreadable(&t))?;

    let cache = Cache::open(tiers(config, &secret), storage.shards(), host);
    let cache = cache.map_err(|e| Fault::because("cannot open the cache of links", e))?;
    for shard in storage.shards().iter() {
        let from = storage.position(shard.index()).await.map_err(|t| unreadable(&t))?;
        let (ladder, index) = (ladder.clone(), shard.index());
        cache.follow(shard, from, move |arrive| match arrive {
            true => ladder.regain(Loss::News, index),
            false => ladder.lose(Loss::News, index),
        });
    }

    let placed = storage.shards().clone();
    let own = config.domains.iter().cloned().chain(config.public_host()).collect::<Vec<_>>();
    Ok(Arc::new(Service {
        allocator: Allocator::new(Codes::new(&secret), shards, move |name| {
            placed.index_of(placed.hk(name.as_str().as_bytes()))
        }),
        rules: Rules::new(own.iter().map(String::as_str), config.url_len_max),
        storage,
        cache,
        ladder,
        metrics,
        clock: host.clock.clone(),
        block_size: config.block_size,
        secret,
    }))
}

/// The tiers in front of the store. Two installations that share a Redis have different secrets, and so different names.
fn tiers(config: &Config, secret: &[u8; 16]) -> Settings {
    let whose = sip::SipHasher24::new_with_key(secret).hash(b"redis");
    Settings {
        entries_max: config.cache_entries,
        ttl: config.cache_ttl,
        absent_ttl: UNKNOWN_TTL,
        redis: config.redis.clone(),
        name: format!("{NAME}-{whose:016x}"),
    }
}

fn unreadable(trouble: &Trouble) -> Fault {
    Fault::new(format!(
        "the links cannot be read or written ({trouble:?}); is the disk full or the file locked?"
    ))
}

fn registration(config: &Config, addr: SocketAddr) -> Registration {
    Registration {
        service: NAME.to_owned(),
        id: format!("{NAME}-{}-{}", addr.ip(), addr.port()),
        addr,
        tags: Vec::new(),
        meta: Default::default(),
        ttl: config.heartbeat_ttl,
    }
}

fn endpoint(addr: SocketAddr) -> Endpoint {
    Endpoint {
        what: "API and redirects",
        addr,
        try_it: format!("curl -d '{{\"url\":\"https://example.org/\"}}' http://{addr}/api/v1/links"),
    }
}
