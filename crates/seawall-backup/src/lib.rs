//! Backups, continuous archiving and point-in-time restore.
//!
//! ```text
//! data directory ──capture──► snapshot ────────────────────────────► snapshots/
//!                         └─► checkpoint every 500 ms ──► spool ──► archive/SERIES/
//!
//! restore = one snapshot + the following checkpoints of its series, up to a time
//! ```
//!
//! A *checkpoint* is a state of the whole data directory that is consistent across its files. A *series* is an
//! unbroken run of checkpoints, numbered from 0, which begins with a snapshot. Anything that could leave a hole,
//! such as a restart, begins a new series. A *segment* is an object that holds consecutive checkpoints.
//!
//! `capture` reads the directory, `format` encodes what it reads, and `repository` stores it. `catalog` is what a
//! repository holds; the choice of a restore point and `retention` are pure functions of it. `archiver` runs in
//! `seawall up`. Everything here blocks, and runs on its own threads.

mod archiver;
pub mod capture;
pub mod catalog;
pub mod config;
mod disk;
mod error;
pub mod finish;
mod format;
pub mod keys;
mod metrics;
mod ownership;
pub mod pgbackrest;
mod prune;
mod repository;
pub mod restore;
pub mod retention;
pub mod revocations;
mod runtime;
pub mod sink;
pub mod snapshot;
pub mod time;
pub mod uploads;
pub mod verify;
mod verify_schedule;

pub use archiver::{Archiver, Hooks};
pub use config::Config;
pub use error::{Blocked, Error};
pub use metrics::Metrics;
pub use ownership::check_user;
pub use prune::PruneReport;
pub use repository::Repository;

/// The subdirectory of a data directory that belongs to this crate.
pub const STATE_DIR: &str = "backup";

/// Receives the bytes done and the expected total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);
