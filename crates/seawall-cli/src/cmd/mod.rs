//! Client subcommands. They use the systems' HTTP APIs and do not depend on their internals. Only [`store`]
//! accesses stored data directly.

pub(crate) mod alerts;
pub(crate) mod apps;
mod backoff;
pub(crate) mod backup;
pub(crate) mod balancer;
#[cfg(feature = "chat")]
pub(crate) mod chat;
pub(crate) mod cluster;
pub(crate) mod config;
mod confirm;
pub(crate) mod drill;
#[cfg(feature = "feed")]
pub(crate) mod feed;
pub(crate) mod files;
pub(crate) mod generate;
#[cfg(feature = "graph")]
pub(crate) mod graph;
pub(crate) mod history;
mod http;
pub(crate) mod installation;
#[cfg(feature = "links")]
pub(crate) mod links;
pub(crate) mod load;
pub(crate) mod logs;
mod peers;
pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod region;
pub(crate) mod registry;
pub(crate) mod scale;
pub(crate) mod status;
pub(crate) mod store;
mod terminal;
mod time;
pub(crate) mod token;
