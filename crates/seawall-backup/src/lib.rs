//! Backups.

pub mod capture;
pub mod config;
pub mod sink;
