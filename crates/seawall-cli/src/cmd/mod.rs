//! Client subcommands. They use the systems' HTTP APIs and do not depend on their internals. Only [`store`]
//! accesses stored data directly.

#[cfg(feature = "operator")]
pub(crate) mod alerts;
#[cfg(feature = "operator")]
pub(crate) mod apps;
mod backoff;
pub(crate) mod backup;
pub(crate) mod balancer;
#[cfg(feature = "chat")]
pub(crate) mod chat;
#[cfg(feature = "operator")]
pub(crate) mod cluster;
pub(crate) mod config;
mod confirm;
#[cfg(feature = "drills")]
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
#[cfg(feature = "drills")]
pub(crate) mod load;
#[cfg(feature = "operator")]
pub(crate) mod logs;
#[cfg(feature = "operator")]
mod peers;
#[cfg(feature = "operator")]
pub(crate) mod plan;
pub(crate) mod policy;
#[cfg(feature = "operator")]
pub(crate) mod region;
pub(crate) mod registry;
#[cfg(feature = "operator")]
pub(crate) mod scale;
#[cfg(feature = "operator")]
pub(crate) mod status;
#[cfg(feature = "operator")]
pub(crate) mod store;
mod terminal;
mod time;
pub(crate) mod token;
