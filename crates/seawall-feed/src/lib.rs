//! Social feed service: posts, follows, and a ranked home feed that degrades gracefully.
//!
//! ```text
//!  API, pages ─► service ─┬─ RESP ─► graph: users, posts, follows
//!                         ├─ commit ─► queue ─► worker ─► feed cache, notifications
//!                         └─► home feed: cache ─► (candidates ─► ranker) ─► hydrate
//! ```
//!
//! ## Where to start reading
//!
//! Write path: [`api`] parses a post, [`service`] writes it to the graph and the job queue ([`storage`]), and
//! the worker ([`fanout`]) delivers it to the feeds in the [`cache`]. Read path: [`home`] looks up a feed,
//! builds and ranks it ([`rank`]) on a miss, and hydrates its entries with the current content of each post.
//!
//! ## Roles
//!
//! Every process serves the users of its own hash ranges ([`cluster`]): their requests, cached feeds and jobs. The ranker
//! is called over its socket, the worker gets work only from the queue, and the graph is called like any other server.
//!
//! ## What is absent
//!
//! There are no videos, groups or advertisements. No feed is durable: each can be rebuilt from the graph.

mod accounts;
pub mod api;
mod avatars;
pub mod cache;
pub mod cluster;
mod config;
pub mod degradation;
mod descriptor;
mod erasure;
pub mod error;
mod export;
pub mod fanout;
pub mod graph;
mod health;
pub mod home;
pub mod id;
pub mod metrics;
pub mod model;
mod notification_batch;
mod page;
mod pending_locks;
mod people_index;
mod pictures;
pub mod rank;
pub mod report;
mod roles;
pub mod service;
mod stack;
pub mod storage;
mod text;
pub mod time;
pub mod user_flags;
mod visibility;
pub mod warming;

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::{Ownership, Settings};
use seawall_cluster::relay::{self, Relay};
use seawall_cluster::{Deps, Discovery, Registration, peers};
use seawall_net::host::{Drained, End, Endpoint, Fault, Host, Running, Starting, State};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::{Condition, Ops};
use seawall_net::server::{Limits, Server};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::Api;
use crate::cache::{FeedCache, Ttls};
use crate::cluster::lanes::Lanes;
use crate::cluster::readers::Readers;
use crate::cluster::{RangeHooks, broadcast};
use crate::degradation::Degradation;
use crate::fanout::Worker;
use crate::graph::Graph;
use crate::health::HealthMonitor;
use crate::home::rank::RankerClient;
use crate::home::{HomeFeeds, rank as ranking};
use crate::metrics::Metrics;
use crate::rank::Model;
use crate::rank::server::VersionedModel;
use crate::service::Service;
use crate::storage::{OWNERSHIP, Storage};

pub use config::{Config, Role};

/// The name of this system in the registry and the configuration.
pub const NAME: &str = "feed";

/// How often the readiness state and the active ranking model are refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long connections stay in the kernel's queue after the store was reopened, while the graph is found again.
const GRAPH_WAIT_MAX: Duration = Duration::from_secs(2);

/// Starts the system and returns once its sockets accept connections.
///
/// # Errors
/// An address cannot be bound or the store cannot be opened. The fault includes the fix.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    // Other processes read the times that this one stores.
    let ownership = Ownership::new(&deps.host)?;
    let host = Host { clock: ownership.clock(), ..deps.host };

    // Writes are authenticated by user tokens, and the operator endpoints check the `[exposure]` tokens
    // themselves.
    let bound = host.listeners.tcp("feed.listen", config.listener.listen, Purpose::Proxy)?;
    let bind_ranker = || host.listeners.tcp("feed.ranker_listen", config.ranker_listen, Purpose::Proxy);
    let ranker_bound = (config.role != Role::Api).then(bind_ranker).transpose()?;
    let addr = host.node().advertised(bound.addr);
    let ranker_addr = ranker_bound.as_ref().map(|bound| host.node().advertised(bound.addr));
    let installation = deps.files.installation().cloned();
    let storage = Storage::open(deps.files.clone(), config.shards, &host).await?;
    let discovery = Discovery::start(deps.discovery, &host).within(installation.as_ref());
    let metrics = Metrics::new(&host.metrics);
    let relay = Relay::new(&storage.shards, &host);

    let models = watch_models(&storage, &host).await;
    let ranker_server = Server {
        exchange: Arc::new(stack::PortHandler),
        general: peers::restrict(rank::server::router(models.clone()), "/", &host),
        admission: config.listener.admission(&host),
        limits: Limits { deadline: config.rank_timeout, ..Limits::default() },
        ops: None,
    };
    let serving_ranker = roles::serve_ranker(relay.clone(), ranker_server, ranker_bound, &host);
    if let (Role::Ranker, Some(ranker_addr)) = (config.role, ranker_addr) {
        let ranker = (serving_ranker, ranker_addr);
        return roles::start_ranker_only(ranker, bound, &storage, &discovery, &config, &host).await;
    }

    let clock = host.clock.clone();
    let degradation = Degradation::new(config.degradation.clone(), clock.now());
    let cache = FeedCache::new(
        cache::Options {
            budget: config.cache,
            ttls: Ttls { fresh_for: config.fresh_for, stale_max: config.stale_max },
            active_within: config.active_within,
            lossy_above: config.lossy_follows,
        },
        clock.clone(),
    );
    // Before the graph's first sync, which then has the locks that another process has just written.
    let checking = async { Ok(pending_locks::may_exist(&storage).await) };
    let (discovery, has_pending_locks) =
        tokio::try_join!(discovery.join(NAME, addr, &storage.shards), checking)?;
    let identity = storage.shards.identity().cloned();
    let trust = identity.zip(installation).map(|(feed, installation)| graph::Trust {
        feed,
        installation,
        discovery: discovery.clone(),
    });
    let graph = Graph::new(&discovery, trust, &host);
    if has_pending_locks {
        pending_locks::start(storage.clone(), graph.clone(), &host);
    }
    let breaker = config.rank_breaker.clone();
    let ranker = RankerClient::new(ranker_addr, breaker, config.rank_timeout, &discovery, &host);
    let ranker = Arc::new(ranker.with_heavy(models, degradation.clone()));
    let media = pictures::open(&config, &deps.files, &storage, &ownership, &host)?;
    let outbox = pictures::start_outbox(&media, &storage, &host)?;
    let flags = Arc::new(user_flags::UserFlags::default());
    let home_feeds = HomeFeeds::new(
        home::HomeDeps {
            flags: flags.clone(),
            media: media.clone(),
            graph: graph.clone(),
            cache: cache.clone(),
            ranker: ranker.clone(),
            degradation: degradation.clone(),
            clock: clock.clone(),
            tasks: host.tasks.clone(),
            metrics: metrics.clone(),
            ledger: warming::Ledger::new(&config.warming, &host.metrics),
        },
        home::Options {
            len: config.len,
            celebrity_threshold: config.celebrity_followers,
            builds_max: config.pulls_max,
        },
    );
    let readers = Readers::new(
        ownership.clone(),
        cache.clone(),
        home_feeds.clone(),
        metrics.clone(),
        host.tasks.clone(),
    );
    let service = Service::new(
        service::ServiceDeps {
            flags: flags.clone(),
            outbox,
            media: media.clone(),
            storage: storage.clone(),
            graph: graph.clone(),
            ownership: ownership.clone(),
            cache: cache.clone(),
            readers: readers.clone(),
            home_feeds: home_feeds.clone(),
            degradation: degradation.clone(),
            clock: clock.clone(),
            follow_rate: config.follow_rate.clone(),
            write_rate: config.write_rate.clone(),
            keeps_comments: host.plants.has("keep-comments"),
        },
        host.seed,
    );

    if relay::is_relaying(NAME) {
        drop(timeout(GRAPH_WAIT_MAX, graph.has_been_usable().wait_for(|is_found| *is_found)).await);
    }
    ownership.set_healthy(graph.is_connected());
    let settings =
        Settings::new(NAME, &storage.shards, OWNERSHIP, addr.to_string()).follower_only(config.follower_only);
    ownership.start(settings, Arc::new(RangeHooks(service.clone())), &host).await?;
    // After joining, so that every later change is broadcast to this process.
    flags.start(storage.clone(), &host).await?;
    host.tasks.critical("feed-pins", broadcast::adopt_pins(service.clone(), host.tasks.clone()));
    let state = publish_state(ownership.clone(), graph.clone(), degradation.clone(), &host);
    let state = discovery.gate(state);

    let worker = Arc::new(Worker {
        storage: storage.clone(),
        graph: graph.clone(),
        ownership: ownership.clone(),
        readers,
        home_feeds: home_feeds.clone(),
        metrics: metrics.clone(),
        clock,
        celebrity_threshold: config.celebrity_followers,
        drop_fanout: host.plants.has("drop-fanout"),
    });
    for shard in 0..storage.shards() {
        host.tasks.critical("feed-worker", worker.clone().run(shard));
    }
    notification_batch::start(worker, &host);
    pictures::start_cleanup(&service);
    people_index::start(service.clone(), &host);
    if !host.node().is_isolated {
        erasure::start(service.clone(), config.listener.deadline, &host);
    }
    let monitored = (degradation, ranker, cache, storage);
    let monitor =
        HealthMonitor::new(monitored, home_feeds, metrics.clone(), graph.clone(), &discovery, &host);
    host.tasks.critical("feed-vitals", monitor.run(host.tasks.clone()));

    let admission = config.listener.admission(&host);
    load::watch(&admission, &host);
    warming::start(config.warming, service.clone(), admission.clone(), &host);
    let accounts = accounts::open(&service, config.sign_up, bound.addr, &host);
    let is_sign_up_open = config.sign_up == seawall_accounts::SignUp::Open && accounts.has_passwords();
    // The URL is printed only at the first start, so a reopening skips its queries.
    let start_path = if relay::is_relaying(NAME) { "/".to_owned() } else { accounts.start_path().await };
    let api = Arc::new(Api {
        accounts,
        is_sign_up_open,
        service,
        is_private: config.private,
        exports: export::Slots::default(),
        has_found_graph: graph.has_been_usable(),
        body_max: usize::try_from(config.body_max).unwrap_or(usize::MAX),
        tasks: host.tasks.clone(),
        depth: metrics.request_queue_depth.clone(),
        page_lanes: Lanes::new(cluster::PAGES_PATH, ownership.clone(), host.tasks.clone()),
    });
    let checked = ownership.clone();
    let router = stack::router(&api, &config, &host);
    let (general, deadline) =
        seawall_media::with_upload_deadline(router, config.listener.deadline, pictures::is_upload, &host);
    let server = Server {
        exchange: Arc::new(stack::PortHandler),
        general,
        admission,
        limits: Limits { deadline, ..config.listener.limits() },
        ops: Some(Ops::new(NAME, state.clone(), &host).with_check(move || condition(&checked, &graph))),
    };
    let (api_relay, tasks) = (relay.with_generated_keys(accepts_key), host.tasks.clone());
    host.tasks.critical("feed-serve", async move {
        let (api_drain, ranker_drain) = tokio::join!(api_relay.serve(server, bound), serving_ranker);
        // Without another member to hand over to, the ranges were kept until now.
        tokio::join!(ownership.resign(), media.release());
        tasks.finish(End::Stopped(Drained { left: api_drain.left + ranker_drain.left }));
    });

    // Register last: clients must not be routed here before we are ready, and nothing above needs the
    // registry.
    let (mut first_ready, tasks) = (state.clone(), host.tasks.clone());
    host.tasks.critical("feed-register", async move {
        tokio::select! {
            _ = first_ready.wait_for(State::is_ready) => {
                discovery.register(Registration::new(NAME, addr, config.heartbeat_ttl));
                if let Some(ranker_addr) = ranker_addr {
                    discovery.register(Registration::new(ranking::SERVICE, ranker_addr, config.heartbeat_ttl));
                }
            }
            _ = tasks.stopping() => {}
        }
    });
    let try_it = format!("open {}://{addr}{start_path} in a browser", host.node().scheme());
    let endpoint = Endpoint { what: "feed", addr, try_it };
    Ok(Running::new(vec![endpoint], state, &host.tasks))
}

/// Whether a write to `path` may be repeated with the same idempotency key.
fn accepts_key(path: &str) -> bool {
    seawall_net::systems::FEED.accepts_key(path)
}

/// Watches the active ranking model until the system stops.
async fn watch_models(storage: &Storage, host: &Host) -> watch::Receiver<Arc<VersionedModel>> {
    let initial = load_model(storage).await.unwrap_or_else(built_in);
    let (sender, models) = watch::channel(initial);
    let (storage, tasks) = (storage.clone(), host.tasks.clone());
    let mut changed = storage.changed(0);
    // The first load may have failed, or missed a commit.
    changed.mark_changed();
    host.tasks.critical("feed-models", async move {
        // Poll at an interval: a busy store changes constantly, the model rarely.
        while tasks.tick(REFRESH_INTERVAL).await {
            if changed.has_changed().unwrap_or(true) {
                changed.borrow_and_update();
                match load_model(&storage).await {
                    Some(latest) => send_if_changed(&sender, latest),
                    None => changed.mark_changed(),
                }
            }
        }
    });
    models
}

fn built_in() -> Arc<VersionedModel> {
    Arc::new(VersionedModel { version: 0, model: Model::built_in() })
}

/// Loads the active model, or returns `None` if the store cannot be read.
async fn load_model(storage: &Storage) -> Option<Arc<VersionedModel>> {
    let stored = match storage.active_model().await {
        Ok(stored) => stored,
        Err(error) => {
            tracing::warn!(%error, "cannot read ranking models; keeping the current model");
            return None;
        }
    };
    let Some(active) = stored else { return Some(built_in()) };
    match Model::parse(active.text.as_bytes()) {
        Ok(model) => Some(Arc::new(VersionedModel { version: active.version, model })),
        Err(error) => {
            tracing::error!(version = active.version, %error, "cannot parse the active model; using the built-in model");
            Some(built_in())
        }
    }
}

/// Why this process is not ready, if it is not.
fn condition(ownership: &Ownership, graph: &Graph) -> Option<Condition> {
    let cannot_use_graph = |problem| Condition::NotReady(format!("cannot use the graph: {problem}"));
    ownership.condition().or_else(|| graph.problem().map(cannot_use_graph))
}

/// Publishes the state of the graph, else of the lease, else of the degradation policy. A process that cannot reach the
/// graph offers its ranges to those that can.
fn publish_state(
    ownership: Ownership,
    graph: Graph,
    degradation: Degradation,
    host: &Host,
) -> watch::Receiver<State> {
    let (mut views, mut graph_changes) = (ownership.subscribe(), graph.subscribe());
    let current_state = move || {
        ownership.set_healthy(graph.is_connected());
        let problem = graph.problem().map(|_| "waiting for the graph").or_else(|| ownership.problem());
        problem.map_or_else(|| degradation.state(), State::Starting)
    };
    let (sender, state) = watch::channel(current_state());
    let tasks = host.tasks.clone();
    host.tasks.critical("feed-state", async move {
        loop {
            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = graph_changes.changed() => {}
                is_running = tasks.tick(REFRESH_INTERVAL) => if !is_running { return },
            }
            send_if_changed(&sender, current_state());
        }
    });
    state
}

/// Wakes the receivers only if the value differs from the current one.
fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}
