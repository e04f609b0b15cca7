//! Gossip mode: every node takes writes on its own, and the nodes converge on one catalog.
//!
//! ## Path of a registration
//!
//! `api` runs the request on the node's private, durable registry, where TTLs and active checks run as on a server.
//! `node` turns the result into a `claim`, and `exchange` sends the claim to the other nodes. Each node's `view` picks
//! the newest claim for every instance and applies it to the catalog that reads are served from. `members` decides how
//! long the claims of a silent node stay, and `mirror` lets self-preservation judge the leases of all nodes.
//!
//! ## Invariants
//!
//! - A node writes only its own claims. It changes another node's instance by making a newer claim.
//! - A node whose claim has lost removes the instance from its private registry, so it cannot come back.
//! - Nothing is served from the private registry but `/v1/agent`.

mod api;
pub(crate) mod claim;
mod config;
mod eureka;
mod exchange;
mod failure;
mod members;
mod mirror;
pub(crate) mod node;
pub(crate) mod restored;
pub(crate) mod scope;
mod start;
mod view;
mod writes;

pub(crate) use api::NO_AGENTS;
pub(crate) use config::unused_keys;
pub use config::{Config, Mode};
pub(crate) use start::{DIR, start};
