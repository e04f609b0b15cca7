//! Delivers the messages of a transactional outbox, at least once and in no fixed order. It knows no database:
//! `seawall_store::outbox` supplies each shard's [`Table`], and what it re-exports is stable. Log targets have that path.
//!
//! ## Where to start reading
//!
//! `worker` runs for each shard. It wakes on a commit, leases the rows that are due, and starts an attempt for each.
//! Any number of processes can do so at once; the rows of one that dies are due again when their leases end.
//! `throttle` keeps a concurrency limit and a breaker for each destination, so one that is down or slow delays no other.
//! `cleanup` enforces the limits in [`Options`]. Nothing reads a shard that has no messages and no commits.

#![warn(missing_docs)]

mod address;
mod cleanup;
mod endpoint;
mod expiry;
mod message;
mod metrics;
mod options;
mod receiver;
mod relay;
mod signature;
mod state;
mod table;
mod throttle;
mod worker;

pub use address::is_private_address;
pub use endpoint::Endpoint;
pub use expiry::ExpiryDelay;
pub use message::{Attempt, Backlog, Failure, Message, Sender};
pub use options::Options;
pub use receiver::{Receiver, http_url};
pub use relay::Relay;
pub use signature::{SigningKeys, read_secret};
pub use table::{Counts, Leased, Table};
