//! Integration tests of the balancer over real sockets, with backends that misbehave on demand.

#![expect(clippy::unwrap_used, reason = "tests")]

mod access_log;
mod acme;
mod admin;
mod admission;
mod backend;
mod bodies;
mod compress;
mod conformance;
mod failover;
mod fallback;
mod faulty_backends;
mod fixture;
mod forward;
mod gateways;
mod geodns;
mod health;
mod import;
mod l4;
mod live;
mod pool_rules;
mod protection;
mod route_access;
mod route_auth;
mod route_patterns;
mod route_rules;
mod script;
mod static_files;
mod streaming;
mod tls;
mod tunnels;
