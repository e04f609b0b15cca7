//! The feed: post, follow, and a ranked home feed that degrades by design.
//!
//! ```text
//!  API, pages ─► service ─┬─ RESP ─► graph: people, posts, who follows whom
//!                         ├─ commit ─► queue ─► worker ─► feed cache, notices
//!                         └─► home feed: cache ─► (gather ─► ranker) ─► fill
//! ```
//!
//! ## Where to start reading
//!
//! The life of a post: [`api`] reads it, [`service`] writes it to the graph and into the queue ([`storage`]), the worker
//! ([`fanout`]) brings it to the feeds in the [`cache`]. The life of a home feed: [`home`] looks it up, has it made and
//! ranked ([`rank`]) where there is none, and fills it with what its posts are now.
//!
//! ## Roles
//!
//! API, worker, ranker and feed cache are roles of one process yet, and speak as if they were not: the ranker is called
//! over its socket, the worker hears only of what is in the queue, the cache is asked by messages that serialise, by the
//! ring that says whose reader is where. The graph is called like any other server.
//!
//! ## What is absent
//!
//! No media, no groups, no advertisements. No feed that cannot be lost: everything is in the graph.

pub mod api;
pub mod cache;
mod config;
pub mod degrade;
pub mod fanout;
pub mod graph;
pub mod home;
pub mod id;
mod lead;
pub mod metrics;
pub mod model;
mod page;
pub mod rank;
pub mod refusal;
pub mod service;
mod stack;
pub mod storage;
pub mod time;
mod vitals;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::election::{Election, Lease};
use seawall_cluster::{Deps, Discovery, Registration};
use seawall_net::admission::Admission;
use seawall_net::host::{Drained, End, Endpoint, Fault, Host, Running, Starting, State};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use tokio::sync::watch;

use crate::api::Api;
use crate::cache::{FeedCache, Lifetimes};
use crate::degrade::Ladder;
use crate::fanout::Worker;
use crate::graph::Graph;
use crate::home::rank::Ranker;
use crate::home::{Homes, rank as ranking};
use crate::lead::{Candidate, STANDBY};
use crate::metrics::Metrics;
use crate::rank::Model;
use crate::rank::server::Versioned;
use crate::service::Service;
use crate::storage::Storage;
use crate::vitals::Vitals;

pub use config::Config;

/// The name under which the registry and the configuration know this system.
pub const NAME: &str = "feed";

/// How often `/-/ready` looks at the ladder.
const SHOW: Duration = Duration::from_secs(1);

/// Starts the system; returns when its sockets accept.
///
/// # Errors
/// An address cannot be bound, or the store cannot be opened; the fault says what to do.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    // Every write carries a user's token anyway; operators' calls look at the exposure's tokens themselves.
    let bound = host.listeners.tcp("feed.listen", config.listen, Purpose::Proxy)?;
    let ranker_bound = host.listeners.tcp("feed.ranker_listen", config.ranker_listen, Purpose::Proxy)?;
    let (addr, ranker_addr) = (bound.addr, ranker_bound.addr);
    let storage = Storage::open(deps.files, config.shards, &host).await?;
    let discovery = Discovery::start(deps.discovery, &host);
    let metrics = Metrics::new(&host.metrics);

    let models = follow_models(&storage, &host).await;
    let ranker_server = Server {
        exchange: Arc::new(stack::Door),
        general: rank::server::router(models),
        admission: Admission::shedding(config.in_flight_max, config.shed.clone(), &host.metrics),
        limits: Limits { deadline: config.rank_timeout, ..Limits::default() },
        ops: None,
    };

    let clock = host.clock.clone();
    let ladder = Ladder::new(config.ladder.clone(), clock.now());
    let cache = FeedCache::new(
        cache::Options {
            budget: config.cache,
            lives: Lifetimes { fresh_for: config.fresh_for, stale_max: config.stale_max },
            active_within: config.active_within,
            lossy_above: config.lossy_follows,
        },
        clock.clone(),
    );
    let graph = Graph::new(&discovery, &host);
    let breaker = config.rank_breaker.clone();
    let ranker = Arc::new(Ranker::new(ranker_addr, breaker, config.rank_timeout, &discovery, &host));
    let homes = Homes::new(
        home::Parts {
            graph: graph.clone(),
            cache: cache.clone(),
            ranker: ranker.clone(),
            ladder: ladder.clone(),
            clock: clock.clone(),
            tasks: host.tasks.clone(),
            metrics: metrics.clone(),
        },
        home::Options { len: config.len, celebrity: config.celebrity_followers, pulls_max: config.pulls_max },
    );
    let service = Service::new(
        service::Parts {
            storage: storage.clone(),
            graph: graph.clone(),
            cache: cache.clone(),
            homes: homes.clone(),
            ladder: ladder.clone(),
            clock: clock.clone(),
            follow_rate: config.follow_rate.clone(),
            write_rate: config.write_rate.clone(),
        },
        host.seed,
    );

    let (serves_sender, serves) = watch::channel(false);
    let (drained, is_drained) = watch::channel(false);
    let candidate =
        Candidate { storage: storage.clone(), tasks: host.tasks.clone(), serves: serves_sender, is_drained };
    let mut election = Election::new(NAME, candidate, Lease::new(addr.to_string())?, &host);
    election.poll().await;
    let has_graph = graph.is_known();
    let state = show_state(serves.clone(), graph.is_known(), ladder.clone(), &host);
    host.tasks.vital("feed-lease", async move { election.run().await });

    let worker = Arc::new(Worker {
        storage: storage.clone(),
        graph,
        cache: cache.clone(),
        homes,
        metrics: metrics.clone(),
        clock,
        celebrity: config.celebrity_followers,
        drops: host.plants.has("drop-fanout"),
    });
    for shard in 0..config.shards {
        host.tasks.vital("feed-worker", work(worker.clone(), shard, serves.clone(), host.clone()));
    }
    let vitals = Vitals::new((ladder, ranker, cache, storage), metrics.clone(), has_graph, &discovery, &host);
    host.tasks.vital("feed-vitals", vitals.run(host.tasks.clone()));

    let admission = Admission::shedding(config.in_flight_max, config.shed.clone(), &host.metrics);
    load::watch(&admission, &host);
    let api = Arc::new(Api {
        service,
        state: state.clone(),
        operators: host.listeners.exposure().tokens.clone(),
        body_max: usize::try_from(config.body_max).unwrap_or(usize::MAX),
        tasks: host.tasks.clone(),
    });
    let server = Server {
        exchange: Arc::new(stack::Door),
        general: stack::router(&api, &config, metrics.request_queue_depth.clone(), &host),
        admission,
        limits: Limits { deadline: config.deadline, ..Limits::default() },
        ops: Some(Ops::new(NAME, state.clone(), &host)),
    };
    let serving = host.clone();
    host.tasks.vital("feed-serve", async move {
        let (on_api, on_ranker) =
            tokio::join!(server.serve(bound, &serving), ranker_server.serve(ranker_bound, &serving));
        // After the last answer, so that the next process need not wait.
        drained.send_replace(true);
        drained.closed().await;
        serving.tasks.finish(End::Stopped(Drained { left: on_api.left + on_ranker.left }));
    });

    // Last: nobody should be sent here before it serves, and nothing above needs the registry.
    let (mut first_ready, tasks) = (state.clone(), host.tasks.clone());
    host.tasks.vital("feed-register", async move {
        tokio::select! {
            _ = first_ready.wait_for(State::is_ready) => {
                discovery.register(registration(NAME, addr, &config));
                discovery.register(registration(ranking::SERVICE, ranker_addr, &config));
            }
            _ = tasks.stopping() => {}
        }
    });
    Ok(Running::new(vec![endpoint(addr)], state, &host.tasks))
}

/// Works on a queue while this process serves.
async fn work(worker: Arc<Worker>, shard: u32, mut serves: watch::Receiver<bool>, host: Host) {
    loop {
        tokio::select! {
            serving = serves.wait_for(|serves| *serves) => if serving.is_err() { return },
            _ = host.tasks.stopping() => return,
        }
        // Another process may have worked on the queue since: what it brought to its own feeds is missing in ours.
        worker.cache.members().for_each(cache::Member::clear);
        let mut lost = serves.clone();
        tokio::select! {
            () = worker.clone().run(shard, host.tasks.clone()) => return,
            _ = lost.wait_for(|serves| !*serves) => {}
        }
    }
}

/// The model in use, for as long as the system runs.
async fn follow_models(storage: &Storage, host: &Host) -> watch::Receiver<Arc<Versioned>> {
    let first = load_model(storage).await.unwrap_or_else(built_in);
    let (send, models) = watch::channel(first);
    let (storage, tasks) = (storage.clone(), host.tasks.clone());
    let mut changed = storage.changed(0);
    host.tasks.vital("feed-models", async move {
        loop {
            // A busy store changes all the time, a model hardly ever.
            if !tasks.sleep(SHOW).await {
                return;
            }
            if changed.has_changed().unwrap_or(true) {
                changed.borrow_and_update();
                if let Some(now) = load_model(&storage).await {
                    send.send_if_modified(|old| {
                        let is_new = **old != *now;
                        if is_new {
                            *old = now;
                        }
                        is_new
                    });
                }
            }
        }
    });
    models
}

fn built_in() -> Arc<Versioned> {
    Arc::new(Versioned { version: 0, model: Model::built_in() })
}

/// Nothing while the store cannot say which model is in use.
async fn load_model(storage: &Storage) -> Option<Arc<Versioned>> {
    let stored = match storage.models().await {
        Ok(stored) => stored,
        Err(trouble) => {
            tracing::warn!(%trouble, "models cannot be read; ranking goes on as before");
            return None;
        }
    };
    let Some(used) = stored.into_iter().find(|model| model.in_use) else { return Some(built_in()) };
    match Model::parse(used.text.as_bytes()) {
        Ok(model) => Some(Arc::new(Versioned { version: used.version, model })),
        Err(error) => {
            tracing::error!(version = used.version, %error, "the model in use cannot be read; the built-in one ranks");
            Some(built_in())
        }
    }
}

/// What `/-/ready` reads: standing by, or as the ladder says. Until a graph is found for the first time there is nothing
/// to serve; once it was there, its loss is a level of degradation.
fn show_state(
    mut serves: watch::Receiver<bool>,
    mut graph: watch::Receiver<bool>,
    ladder: Ladder,
    host: &Host,
) -> watch::Receiver<State> {
    let mut has_graph = *graph.borrow_and_update();
    let now = move |serves: bool, has_graph: bool| match (serves, has_graph) {
        (false, _) => STANDBY,
        (true, false) => State::Starting("looking for the graph"),
        (true, true) => ladder.state(),
    };
    let (send, state) = watch::channel(now(*serves.borrow_and_update(), has_graph));
    let tasks = host.tasks.clone();
    host.tasks.vital("feed-state", async move {
        loop {
            tokio::select! {
                _ = serves.changed() => {}
                _ = graph.changed() => {}
                is_over = tasks.sleep(SHOW) => if !is_over { return },
            }
            has_graph |= *graph.borrow_and_update();
            let state = now(*serves.borrow_and_update(), has_graph);
            send.send_if_modified(|old| {
                let is_new = *old != state;
                if is_new {
                    *old = state;
                }
                is_new
            });
        }
    });
    state
}

fn registration(service: &str, addr: SocketAddr, config: &Config) -> Registration {
    Registration {
        service: service.to_owned(),
        id: format!("{service}-{}-{}", addr.ip(), addr.port()),
        addr,
        tags: Vec::new(),
        meta: Default::default(),
        ttl: config.heartbeat_ttl,
    }
}

fn endpoint(addr: SocketAddr) -> Endpoint {
    Endpoint { what: "feed", addr, try_it: format!("open http://{addr}/ in a browser") }
}
