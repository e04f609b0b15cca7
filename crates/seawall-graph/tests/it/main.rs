//! Integration tests of the graph, with a real store and real sockets.

#![expect(clippy::unwrap_used, reason = "a failed unwrap shows where the test stopped")]

mod cascade;
mod cluster;
mod follower;
mod http;
mod leader;
mod leader_failures;
mod model;
mod model_concurrent;
mod model_sequential;
mod paging;
mod resp;
mod restarts;
mod schema_change;
mod storage;
mod storage_model;
mod support;
mod text;
mod transactions;
mod unique;
