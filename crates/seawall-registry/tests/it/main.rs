//! Integration tests that drive the registry over real sockets.

#![expect(clippy::unwrap_used, reason = "tests")]

mod acl;
mod active_checks;
mod agent;
mod backup;
mod bad_input;
mod blocking;
mod checks;
mod client_habits;
mod cluster;
mod consul;
mod consul_cli;
mod disks;
mod dns;
mod durable;
mod eureka;
mod federation;
mod fuzz;
mod gossip;
mod harness;
mod kv;
mod learners;
mod local;
mod locks;
mod nodes;
mod preservation;
mod queries;
mod removed;
mod reserved;
mod response_format;
mod restored;
mod servers;
mod text;
mod tokens;
mod tools;
mod transactions;
