//! Keeping bytes: shards of SQL with group commit, epochs and a change stream.
//!
//! A system describes a write as data (a [`Batch`] of prepared statements, never a closure), names the
//! shard by a hash key, and gets one of three answers: [`Written::Committed`], [`Written::Rejected`] or
//! [`Written::Unknown`]. There is no fourth, and no acknowledgement before the disk has it.
//!
//! ## Where to start reading
//!
//! [`Shard::write`] puts a batch on a bounded queue; `writer` takes a group of them through one
//! transaction; `sql::group` is that transaction on SQLite, `sql::postgres` on a server; `reader` answers reads;
//! `changes` wakes whoever follows the change stream; `files` opens the files, once per process, and `shard_map` finds
//! the databases where there are several, and [`moving`] takes a shard to another one while it is used. [`cache`] keeps answers closer than that, for whoever reads far more than he
//! writes.
//!
//! ## What is absent
//!
//! No tokio runtime that anybody shares: threads are the standard library's (one that speaks to a server drives its own
//! connection), and answers travel through channels that work on any runtime with timers, so a system may end and start again while
//! its files stay open. Only the [`cache`] runs on the system's own, and ends with it. No clock and no
//! randomness but the ones in [`Options`] and the host. No retry of a caller's write: an `Unknown` is settled by the
//! caller writing again with the same key.

pub mod cache;
mod changes;
mod error;
mod files;
mod housekeeping;
pub mod limits;
pub mod log;
mod metrics;
pub mod moving;
mod queue;
mod reader;
mod shard;
mod shard_map;
mod sql;
mod turn;
mod types;
mod value;
mod writer;

pub use changes::ChangesError;
pub use error::OpenError;
pub use files::{Files, Migration, Options, Plants, ShardSet};
pub use metrics::Metrics;
pub use reader::ReadError;
pub use shard::{ClaimError, Shard};
pub use shard_map::{Maps, ShardMap};
pub use sql::postgres::{Server, ServerError, UrlError};
pub use types::{
    Batch, Epoch, Event, Expect, Fresh, Freshness, Idem, Op, Owned, Position, Scope, Sql, Why, Written,
};
pub use value::{Mismatch, Row, Rows, Value};

pub use seawall_policy::placement::{hash::hk, spread::Spread};
