//! The WebSocket gateway (Discord's protocol). Sessions survive both a disconnect and a restart of this
//! process.
//!
//! ```text
//! owner's event feed ─ sequencer ─ entries ─┬─ journal (written before anything is sent)
//!                         │ applied to      └─ ring ─ session cursor ─ connection ─ socket
//!                         ▼                             ▲
//!                      replica (guilds)              handler: client payloads
//! ```
//!
//! ## Where to start reading
//!
//! [`entry`] defines the log of dispatches and [`cursor`] decides which of them a session receives. [`hub`]
//! appends to the log, `sequencer` turns the event feed into entries, `flush` sends them and `handler` serves
//! one connection. A client gets a session through `identify`, `resume` or `adopt`.

pub mod acks;
mod adopt;
mod audience;
mod compress;
mod connection;
pub mod cursor;
pub mod entry;
#[cfg(test)]
mod fixture;
mod flush;
pub mod frame;
mod handler;
mod housekeeping;
pub mod hub;
mod identify;
pub mod journal;
mod members;
mod oversize;
mod payload;
mod presence;
mod ready;
mod replica;
mod resume;
pub mod ring;
mod sequencer;
mod session;
mod shedder;
#[cfg(test)]
mod tests;
pub mod view;
mod visibility;
mod wire;

use std::sync::Arc;

use seawall_net::host::Host;
use seawall_policy::Rng;
use seawall_store::Position;

pub use handler::ConnectParams;
pub use hub::{Hub, HubParts};
pub use replica::{Replica, SharedGuild};
pub use shedder::ShedContext;

/// Spawns the gateway's tasks: sequencer, presence reporter, housekeeping and drain.
pub fn start(hub: &Arc<Hub>, from: &[Position], host: &Host) {
    let feed = hub.owner.subscribe(hub.gateway.clone(), from.to_vec());
    host.tasks.critical("chat-sequencer", hub.clone().run_sequencer(feed));
    host.tasks.critical("chat-gateway-presences", hub.clone().run_presence_reporter(Rng::new(host.seed)));
    host.tasks.critical("chat-sessions", hub.clone().run_housekeeping());
    host.tasks.critical("chat-drain", hub.clone().drain());
}
