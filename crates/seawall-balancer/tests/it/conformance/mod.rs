//! Conformance with RFC 9110, 9112 and 9113, and interoperability with other implementations.
//!
//! The cases are tables in `cases/`; [`table`] explains their notation.

mod differential;
mod floods;
mod frames;
mod grpc;
mod http1;
mod http2;
mod interop;
mod logins;
mod origin;
pub(crate) mod peers;
mod slow;
mod table;
mod wire;

use std::fmt::Write;
use std::net::SocketAddr;

use crate::fixture::Fixture;

/// Starts a balancer with the top-level `keys`, and a route and pool for each host pattern and its backends.
fn balancer(keys: &str, protocol: &str, routes: &[(&str, &[SocketAddr])]) -> Fixture {
    let mut text =
        format!("backend_keepalive = '1m'\nconnect_timeout = '10s'\nprobe.kind = 'none'\n{keys}\n");
    for (index, (host, backends)) in routes.iter().enumerate() {
        let backends: Vec<String> = backends.iter().map(SocketAddr::to_string).collect();
        writeln!(text, "[[route]]\nhost = '{host}'\npool = 'p{index}'").unwrap();
        writeln!(text, "[pool.p{index}]\nprotocol = '{protocol}'\nbackends = {backends:?}").unwrap();
    }
    Fixture::from_toml(&text)
}

/// Starts a balancer that sends every request to one HTTP/1.1 backend.
fn balancer_for(backend: SocketAddr) -> Fixture {
    balancer("", "http1", &[("*", &[backend])])
}
