//! Sharded SQL storage on SQLite or PostgreSQL, with group commit, epoch fencing and a change stream.
//!
//! A system describes a write as data (a [`Batch`] of prepared statements, never a closure), selects the
//! shard by its shard-key hash (`hk`), and gets one of three outcomes: [`WriteOutcome::Committed`],
//! [`WriteOutcome::Rejected`] or [`WriteOutcome::Unknown`]. A write is never acknowledged before it is
//! durable. [`Shard::commit`] and [`Shard::query`] report every failure as a [`StorageError`].
//!
//! ## Where to start reading
//!
//! [`Shard::write`] puts a batch on a bounded queue, and `writer` commits a group of batches in one
//! transaction: `sql::group` on SQLite, `sql::postgres` on PostgreSQL. `reader` serves reads, and `changes`
//! wakes change stream followers, which `selective` spares the events that they do not need. `files` opens each shard once
//! per process, and `shard_map` locates shards across several databases. [`moving`] moves or splits a live shard, and `layout`
//! finds the result. [`cache`] adds cache tiers for read-heavy workloads, and [`outbox`] delivers messages that commit with
//! a change. `regions` keeps reads in the process's region.
//!
//! ## What is absent
//!
//! No shared tokio runtime: the store uses standard threads (each drives the PostgreSQL connection that it
//! has checked out), and replies travel over channels that work on any runtime with timers, so a system can
//! restart while its shards stay open. Only [`cache`] and [`outbox`] run on the system's runtime and stop with it. No
//! clock or randomness except those in [`Options`] and the host. No automatic retry of writes: the caller
//! resolves an `Unknown` by writing again with the same idempotency key.

#![warn(missing_docs)]

#[doc(hidden)]
pub mod archive;
pub mod cache;
mod call;
mod changes;
#[doc(hidden)]
pub mod claim;
mod compat;
#[doc(hidden)]
pub mod credentials;
pub mod cursor;
mod error;
mod files;
mod headers;
mod history;
mod hold;
mod housekeeping;
#[doc(hidden)]
pub mod installation;
mod job;
mod job_state;
mod layout;
pub mod limits;
mod metrics;
pub mod moving;
mod options;
pub mod outbox;
mod outdated;
mod prefetch;
mod queue;
mod read_only;
mod read_request;
mod reader;
mod regions;
mod selective;
mod shard;
mod shard_core;
mod shard_map;
mod sql;
mod storage_error;
mod tail;
mod topology;
mod types;
#[doc(hidden)]
pub mod uploads;
mod value;
mod writer;

pub use call::{Committed, read_outcome};
pub use error::OpenError;
pub use files::{Files, ProbeError, ShardSet, adopt};
pub use history::Fork;
pub use metrics::Metrics;
pub use options::{Failpoints, Options};
pub use outdated::{Outdated, Parent};
pub use read_request::{ChangesError, ReadError};
pub use selective::{Change, ChangePage, NeedsBody, SelectiveReader};
pub use shard::{ClaimError, Shard};
pub use shard_map::{ShardMap, ShardMapStore};
pub use sql::postgres::{AppliedHold, HostSession, LagBound, RegionError, Server, ServerError, UrlError};
pub use sql::schema::Migration;
pub use storage_error::{ErrorClass, StorageError};
pub use topology::Topology;
pub use types::{
    Batch, Epoch, Event, Expect, Freshness, IdempotencyKey, Op, OwnerEpoch, Position, ReadResponse,
    RejectReason, Scope, Sql, WriteOutcome,
};
pub use value::{Mismatch, Row, Rows, Value};

/// The newest format of a shard's internal tables that this build reads.
pub const SHARD_FORMAT: u32 = sql::schema::FORMAT;

#[doc(inline)]
pub use seawall_log as log;
#[doc(inline)]
pub use seawall_objects as objects;
#[doc(inline)]
pub use seawall_outbox::ExpiryDelay;
pub use seawall_policy::placement::{hash::hk, spread::Spread};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    files::Plants,
    shard_map::Maps,
    types::{Fresh, Idem, Owned, Why, Written},
};
