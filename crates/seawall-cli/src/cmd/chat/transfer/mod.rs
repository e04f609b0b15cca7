//! `seawall chat import` and `seawall chat export`.
//!
//! An import reads its source twice. The first pass checks every file and builds the outline: the people, roles and
//! channels. The second sends the messages in batches, and keeps none of them. The server records what has arrived, so
//! the command has no state of its own.

mod accounts;
mod api;
mod archive;
mod discord;
mod discord_message;
mod export;
mod files;
mod import;
mod json;
mod messages;
mod outline;
mod report;
mod slack;
mod slack_message;
mod source;
mod structure;
mod threads;

pub(super) use self::api::Api;
pub(super) use self::export::{ExportArgs, export};
pub(super) use self::import::{ImportArgs, import};
