//! Client commands: each speaks HTTP to a running system and knows none of its insides. Only [`store`] works on the data
//! itself.

pub(crate) mod chat;
pub(crate) mod config;
pub(crate) mod drill;
pub(crate) mod feed;
pub(crate) mod generate;
pub(crate) mod graph;
mod http;
pub(crate) mod links;
pub(crate) mod load;
pub(crate) mod policy;
pub(crate) mod registry;
mod resend;
pub(crate) mod status;
pub(crate) mod store;
mod terminal;
