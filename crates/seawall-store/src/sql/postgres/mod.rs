//! The PostgreSQL engine, with the same tables, statements and results as SQLite.
//!
//! A shard is a schema `<set>_<index>` in one database. `server` finds the primary, `session` is a connection
//! with a deadline on every wait, `write`, `one_trip` and `group` commit batches, and `read` serves reads. All shards of a
//! `database` share its `pool` of connections, and its `monitor` reports other processes' commits.
//! `hk` is the shard-key hash.

mod backend_key;
mod budget;
mod bulk;
mod control;
mod database;
mod driver;
mod failure;
mod fast_poll;
mod group;
pub(crate) mod history;
mod location;
mod maintenance;
mod monitor;
mod move_source;
mod move_target;
pub(crate) mod neighbours;
mod one_trip;
mod poll_pace;
mod pool;
mod read;
mod remote;
pub(crate) mod replica;
mod schema;
mod server;
mod session;
mod spare;
mod standby;
mod trace;
mod transaction;
mod values;
mod write;

pub(crate) use bulk::BulkConnection;
pub(crate) use control::{control, schemas};
pub(crate) use database::Databases;
pub(crate) use location::SchemaLocation;
pub(crate) use monitor::Watch;
pub(crate) use move_source::PostgresSource;
pub(crate) use move_target::{PostgresTarget, drop_copy, finish_switchover, open_moved};
pub(crate) use read::ReadConnection;
pub(crate) use remote::RemotePools;
pub(crate) use schema::{Epochs, is_colocated, is_unused, open_shard, shards};
pub(crate) use server::Lag;
pub use server::{AppliedHold, HostSession, LagBound, RegionError, Server, ServerError, UrlError};
pub(crate) use spare::SharedLogin;
pub(crate) use standby::StandbyConnection;
pub(crate) use write::WriteConnection;
