//! The history tier: immutable segments of old chat messages on Cassandra or ScyllaDB.
//!
//! A [`Segment`] is written once, and an index in SQL says which segments are current. The keyspace therefore never has
//! to agree with SQL on an order of changes. After a split, a promotion that lost commits or a restore to any moment,
//! the index names exactly the history of that state. A mutable row per message would have to be rolled back in each
//! of these cases, and could not tell a lost message from a deleted one.
//!
//! ## Where to start reading
//!
//! [`Client`] reads and writes segments. `catalog` lists them for garbage collection, `holder` records whose they are,
//! `heartbeat` detects clones, `durability` checks the nodes' settings, and `connection` sets up the driver.
//! [`index`] is what backups know of the index.
//!
//! ## What is absent
//!
//! No knowledge of messages: a segment's body is bytes. No lightweight transactions, no table scans, and nothing that
//! only one of the two engines has, except for the tables of their settings.

mod catalog;
mod client;
mod config;
mod connection;
mod durability;
mod error;
mod heartbeat;
mod holder;
pub mod index;
mod segment;

pub use catalog::{CatalogCursor, CatalogEntry, CatalogPage, Unused};
pub use client::Client;
pub use config::Config;
pub use connection::NodeStatus;
pub use error::Error;
pub use heartbeat::{Claim, Heartbeat, Published};
pub use segment::{Segment, checksum};
