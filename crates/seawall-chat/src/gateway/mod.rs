//! The WebSocket gateway (Discord's protocol). Sessions survive both a disconnect and a restart of this
//! process.
//!
//! ```text
//! event feed ───────── sequencer ─ entries ─┬─ journal (written before anything is sent)
//!                         │ applied to      └─ ring ─ session cursor ─ connection ─ socket
//!                         ▼                             ▲
//!                      replica (guilds)              handler: client payloads
//! ```
//!
//! ## Where to start reading
//!
//! [`entry`] defines the log's entries and [`cursor`] decides which of them a session receives. The parts
//! below each own one job, and use only those in lower rows:
//!
//! | modules | job |
//! |---|---|
//! | `hub` | builds the parts and starts their tasks |
//! | `handler`, `sequencer`, `housekeeping`, `drain`, `cut_off` | a connection, the event feed, timeouts, shutdown, partitions |
//! | `identify` (with `catch_up`), `resume` (with `adopt`), `members` | a client's requests |
//! | `sessions`, `view_loader`, `flush` | attach and end sessions, load their guilds, send their dispatches |
//! | `log`, `reporter` | order and journal the entries; report presences to their owners |
//! | `index`, `dirty`, `presence`, `replica`, `shedder`, `env` | state without tasks |

pub mod acks;
mod adopt;
mod audience;
mod backlog;
mod catch_up;
mod committer;
mod compress;
mod connected;
mod connection;
pub mod cursor;
mod cut_off;
mod dirty;
mod drain;
pub mod entry;
mod env;
#[cfg(test)]
mod fixture;
mod flush;
pub mod frame;
mod gap;
mod handler;
mod housekeeping;
mod hub;
mod identify;
mod index;
mod interrupted;
pub mod journal;
mod journal_cache;
mod log;
mod members;
mod needs;
mod oversize;
mod pacer;
mod park;
mod payload;
mod presence;
mod ready;
mod replay;
mod replica;
mod reporter;
mod resume;
pub mod ring;
mod sequencer;
mod session;
pub(crate) mod session_admin;
mod sessions;
mod shedder;
#[cfg(test)]
mod tests;
mod topic;
mod url;
pub mod view;
mod view_loader;
mod visibility;
mod wire;

pub use crate::config::HandshakeRates;
pub(crate) use connected::Connected;
pub use handler::ConnectParams;
pub use hub::{Hub, HubParts};
pub use replica::{Replica, SharedGuild};
pub use shedder::ShedContext;
