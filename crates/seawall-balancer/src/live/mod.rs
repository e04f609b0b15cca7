//! Changes at run time: configurations from the file or from registry KV, and operators' drains and weights.
//!
//! ```text
//! file (SIGHUP) ──────────────┐
//! registry key ── kv ─────────┼─▶ controller ─▶ updater ─▶ routing table, listeners
//! admin API ───── operations ─┘       └─▶ disk: versions, last good document, overrides, audit log
//! ```
//!
//! One task applies all changes, one at a time. Requests never wait for it.

pub mod api;
pub(crate) mod audit;
mod controller;
pub(crate) mod directory;
mod document;
mod hidden;
mod kv;
mod operations;
mod overrides;
mod regions;
pub(crate) mod routes;
mod status;
mod versions;

pub(crate) use self::controller::Controller;
pub(crate) use self::directory::Directory;
pub use self::document::{NEEDS_RESTART, diff, render};
pub(crate) use self::operations::Operations;
pub(crate) use self::overrides::Overrides;
