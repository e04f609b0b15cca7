//! Chat service: guilds, channels and messages behind Discord's gateway and REST API, with sessions that
//! survive a crash.
//!
//! ```text
//!  REST (api) ── submit ──►  the guild's owner: one actor per guild ──► storage (commit) ──► change stream
//!                                               │ ephemeral (typing, presence)                     │
//!  gateway: session, view ◄── ring ◄── journal ◄┴───────────── subscribe (ordered feed) ◄──────────┘
//! ```
//!
//! ## Where to start reading
//!
//! Follow a message: [`api`] parses the request, [`owner`] validates it and [`storage`] commits it before the
//! response is sent. The [`gateway`] learns of it only from the change stream, and writes it to its journal
//! and its sessions.
//!
//! ## What is absent
//!
//! No voice. There is no leader: every process owns some guilds, serves every request, and forwards
//! commands for the other guilds to their owners.

pub mod api;
pub mod attachments;
pub mod audit;
pub mod bots;
pub mod command;
mod config;
pub mod degradation;
mod descriptor;
pub mod error;
pub mod event;
mod form;
pub mod gateway;
pub mod group;
pub mod id;
pub mod import;
mod markup;
pub mod metrics;
pub mod model;
mod notification_settings;
pub mod owner;
pub mod page;
mod patch;
pub mod permissions;
pub mod push;
mod rich;
pub mod search;
mod service;
pub mod slack;
mod stack;
pub mod state;
pub mod storage;
pub mod thread;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::middleware::{from_fn, from_fn_with_state};
use seawall_cluster::relay::{self, Relay};
use seawall_cluster::{Deps, Discovery, Registration, peers};
use seawall_net::host::{End, Endpoint, Fault, Running, Starting};
use seawall_net::listeners::Purpose;
use seawall_net::load;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};

use crate::degradation::Degradation;
use crate::gateway::ShedContext;
use crate::service::Service;
use crate::stack::UpgradeHandler;

pub use config::{Config, NAME};

/// Starts the system and returns once its socket accepts connections.
///
/// # Errors
/// The address cannot be bound, or the store or the journal cannot be opened.
pub fn start(config: Config, deps: Deps<Config>) -> Starting {
    Box::pin(start_system(config, deps))
}

async fn start_system(config: Config, deps: Deps<Config>) -> Result<Running, Fault> {
    let host = deps.host;
    // Every write needs a chat token; the admin routes check the `[exposure]` tokens themselves.
    let bound = host.listeners.tcp("chat.listen", config.listener.listen, Purpose::Proxy)?;
    let addr = host.node().advertised(bound.addr);
    let admission = config.listener.admission(&host);
    let degradation = Degradation::new(config.degradation.clone(), host.clock.now(), &host.metrics);
    let states = degradation.state();
    let shedding = ShedContext { admission: admission.clone(), degradation: degradation.clone() };
    let discovery = Discovery::start(deps.discovery, &host);
    let service = Service::open(&config, &host, deps.files, discovery, addr, shedding).await?;

    let discovery = service.discovery.clone();
    let states = discovery.gate(states);

    service.hub.watch_for_cut_off(service.owner.clone(), discovery.watch(NAME), addr, &host);
    load::watch(&admission, &host);
    let owner = service.owner.clone();
    let accounts = api::accounts::open(&service, &config, bound.addr, &host);
    // The URL is printed only at the first start, so a reopening skips its queries.
    let start_path = if relay::is_relaying(NAME) { "/".to_owned() } else { accounts.start_path().await };
    let account_routes = api::accounts::routes(accounts.clone(), service.storage.clone());
    let router = stack::router(&service, accounts, &config, addr, &host).merge(account_routes);
    let router = router.layer(from_fn_with_state(owner.clone(), owner::mark_stale));
    let router = router.layer(from_fn(stack::mark_refused_message));
    let (router, deadline) =
        seawall_media::with_upload_deadline(router, config.listener.deadline, api::files::is_upload, &host);
    let server = Server {
        exchange: Arc::new(UpgradeHandler::new(service.hub.clone(), addr, &host)),
        general: peers::restrict(router, "/-/owner/", &host),
        admission: admission.clone(),
        limits: Limits { deadline, connections_max: config.connections_max, ..Limits::default() },
        ops: Some(Ops::new(NAME, states.clone(), &host).with_check(move || owner.condition())),
    };
    degradation.start(&admission, &service.owner, &service.search, &host);
    let (relay, tasks) = (Relay::new(&service.storage.shards, &host), host.tasks.clone());
    host.tasks.critical("chat-http", async move {
        let drained = relay.serve(server, bound).await;
        tokio::join!(service.owner.release(), service.media.release());
        tasks.finish(End::Stopped(drained));
    });

    // Register last: clients must not be routed here before the socket accepts, and nothing above needs the
    // registry.
    discovery.register(Registration::new(NAME, addr, config.heartbeat_ttl));
    Ok(Running::new(vec![endpoint(addr, host.node().scheme(), &start_path)], states, &host.tasks))
}

fn endpoint(addr: SocketAddr, scheme: &str, path: &str) -> Endpoint {
    Endpoint { what: "chat", addr, try_it: format!("open {scheme}://{addr}{path} in a browser") }
}
