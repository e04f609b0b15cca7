//! Service discovery: a Raft-replicated catalog of services and health checks, with a KV store and sessions.
//!
//! Implements Consul's HTTP API and DNS, so existing clients, templates and load balancers work unchanged.
//!
//! ## Path of a registration
//!
//! `api` parses the request; `service` turns it into a command; `storage` commits the command to the Raft log
//! and applies it to the state `machine`; `state` updates TTL deadlines (`leases`) and wakes blocking queries
//! (`watch`); `api` responds, sharing one encoded response among identical queries.
//!
//! Start reading at [`machine`].
//!
//! ## Three kinds of process
//!
//! A server has the whole catalog. An [`agent`] and a gossip node run the same code on a private log with only their own
//! registrations ([`start::local`]). Raft and the gossip protocol are in `seawall-consensus`.

mod addresses;
pub mod agent;
pub mod api;
mod backup;
mod boolean;
pub mod caller;
pub mod changes;
pub mod checks;
mod cluster;
mod compat;
pub mod config;
pub mod decode;
mod descriptor;
pub mod dns;
mod error;
mod eureka;
pub mod federation;
pub mod filter;
pub mod gossip;
pub mod hcl;
mod ids;
pub mod leases;
pub mod lookup;
pub mod machine;
pub mod metrics;
pub mod preservation;
mod queries;
mod read_barriers;
pub mod recovery;
pub mod reload;
pub mod removed;
mod restored;
pub mod result;
pub mod servers;
pub mod service;
pub mod stack;
pub mod start;
pub mod state;
pub mod storage;
mod topic_indexes;
pub mod watch;

use seawall_cluster::Deps;
use seawall_net::host::Starting;
use seawall_net::listeners::BindError;

use crate::error::RegistryError;
pub use config::Config;
pub use seawall_consensus::Secret;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Storage(#[from] storage::OpenError),
    #[error(transparent)]
    Dns(dns::ListenError),
    /// The cluster key file is missing, unreadable or too short.
    #[error("registry.cluster.key_file: {0}")]
    Key(String),
    #[error("registry.federation.token_file: {0}")]
    FederationToken(String),
    /// Gossip mode cannot start, or the data directory belongs to the other mode.
    #[error("{0}")]
    Gossip(String),
    /// A single-node cluster could not catch up with its own log.
    #[error("cannot catch up with the registry's own log: {0:?}")]
    CatchUp(RegistryError),
}

/// Starts the registry; returns once it accepts connections.
pub fn start(config: Config, deps: Deps<Config>) -> Starting<StartError> {
    start_with_reloads(config, deps, None)
}

/// Like [`start()`]. A server passes `consul reload` on to `reloads`, and refuses it without them.
pub fn start_with_reloads(
    mut config: Config,
    mut deps: Deps<Config>,
    reloads: Option<reload::Sender>,
) -> Starting<StartError> {
    if deps.host.node().is_isolated {
        config.cluster.join.clear();
        config.federation = Default::default();
        config.backup = Default::default();
        // No reload may bring them back.
        deps.config = tokio::sync::watch::channel(config.clone().into()).1;
    }
    gossip::start(config, deps, reloads)
}
