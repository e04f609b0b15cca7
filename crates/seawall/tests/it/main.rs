//! End-to-end tests of the `seawall` binary, run as an operator or a client would use it.

#![expect(clippy::unwrap_used, reason = "a failed unwrap reports where the test stopped")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

mod access;
mod alerts;
mod bad_input;
mod balancer_changes;
mod balancer_drills;
mod balancer_hosts;
mod balancer_up;
mod chat_cli;
mod chat_crash;
mod chat_page;
mod chat_server;
mod cluster_init;
mod cluster_status;
mod compat;
mod configuration;
mod connection_urls;
mod consul_clients;
mod crash;
mod deployment;
mod discord_clients;
mod discovery;
mod discovery_hosts;
mod feed;
mod feed_changes;
mod feed_cli;
mod feed_crash;
mod feed_delivery;
mod feed_page;
mod feed_train;
mod generated_files;
mod graph_cli;
mod graph_clients;
mod graph_crash;
mod harness;
mod imports;
mod lifecycle;
mod links_tiers;
mod load;
mod node;
mod panic;
mod policy;
mod policy_placement;
mod policy_replay;
mod postgres;
mod python;
mod real_input;
mod real_peers;
mod registry_cli;
mod remote_cli;
mod scopes;
mod store_move;
mod upgrade;
mod webdriver;
