//! The workloads and their targets.

use std::fmt;

use clap::ValueEnum;

use crate::bench::targets::{BalancerTargets, Target};

/// A workload of the balancer benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Small HTTP/1.1 requests on keep-alive connections.
    Http1,
    /// The same over TLS.
    Tls,
    /// Responses of 1 MiB.
    Large,
    /// Small HTTP/2 requests over TLS, to an HTTP/1.1 backend.
    Http2,
    /// WebSocket messages to an echo server.
    Websocket,
    /// Small requests through a TCP listener.
    Tcp,
    /// Responses of 1 MiB through a TCP listener.
    TcpLarge,
    /// A full TLS handshake for each request.
    Handshake,
    /// Memory per idle connection.
    Idle,
    /// Seawall with 10,000 routes against Seawall with 10.
    Routes,
    /// A file of 4 KiB.
    Static,
    /// A file of 1 MiB.
    StaticLarge,
    /// A backend's response of 32 KiB, compressed with gzip.
    Gzip,
}

impl Workload {
    /// `None` for the workload that measures memory.
    pub(super) fn cpu_target(self, targets: &BalancerTargets) -> Option<&Target> {
        Some(match self {
            Workload::Http1 => &targets.http1,
            Workload::Tls => &targets.tls,
            Workload::Large => &targets.large,
            Workload::Http2 => &targets.http2,
            Workload::Websocket => &targets.websocket,
            Workload::Tcp => &targets.tcp,
            Workload::TcpLarge => &targets.tcp_large,
            Workload::Handshake => &targets.handshake,
            Workload::Routes => &targets.routes,
            Workload::Static => &targets.static_small,
            Workload::StaticLarge => &targets.static_large,
            Workload::Gzip => &targets.gzip,
            Workload::Idle => return None,
        })
    }

    pub(super) fn description(self, targets: &BalancerTargets) -> &str {
        self.cpu_target(targets).map_or(&targets.idle.description, |target| &target.description)
    }

    /// Rounds are longer where their ends would weigh too much: 64 handshakes, or 64 unfinished costly responses.
    pub(super) fn has_long_rounds(self) -> bool {
        self.is_bulk() || matches!(self, Workload::Tls | Workload::StaticLarge | Workload::Gzip)
    }

    pub(super) fn is_bulk(self) -> bool {
        matches!(self, Workload::Large | Workload::TcpLarge)
    }
}

/// The name that `--only` takes.
impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.pad(value.get_name()))
    }
}
