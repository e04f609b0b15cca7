//! The DNS interface: Consul's names for services, nodes and prepared queries, over UDP and TCP.
//!
//! ## Path of a query
//!
//! `port` receives it; `message` decodes it; `zone` parses the `name`, reads the catalog through a
//! [`Lookup`] and has `records` turn the result into records; `responder` puts as many as fit into the response.
//!
//! A name outside the domain is refused, unless there are `recursors` to ask.

mod config;
mod message;
mod metrics;
mod name;
mod port;
mod records;
mod recursors;
mod responder;
mod zone;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

pub use seawall_dns::ListenError;
use seawall_net::host::{Endpoint, Host, chain};

use crate::lookup::Lookup;
use crate::{Config, StartError};
pub use config::{DnsConfig, Listen};
use port::listen;
use recursors::Recursors;
use responder::Responder;
use zone::Zone;

/// The configuration key of a server's or a gossip node's DNS port.
pub const REGISTRY_KEY: &str = "registry.dns.listen";
/// With port 0 the kernel picks a port that is free for TCP, which it may not be for UDP.
const ANY_PORT_ATTEMPTS_MAX: u32 = 5;

/// Serves DNS from `lookup` until `host` stops. `key` names the port in errors. Returns `None` if DNS is off.
pub fn start(
    key: &'static str,
    config: &Config,
    lookup: Arc<dyn Lookup>,
    host: &Host,
) -> Result<Option<Endpoint>, StartError> {
    let Some(addr) = config.dns.listen.address(config.listen) else { return Ok(None) };
    let zone = Zone::new(config, lookup, host.clock.clone());
    let responder = Arc::new(Responder::new(zone, Recursors::new(&config.dns, &host.metrics), host));
    let mut result = listen(key, addr, &responder, host);
    for _ in 1..ANY_PORT_ATTEMPTS_MAX {
        if result.is_err() && addr.port() == 0 {
            result = listen(key, addr, &responder, host);
        }
    }
    let addr = match result {
        Ok(bound) => host.node().advertised(bound),
        Err(error) if config.dns.listen == Listen::Auto => {
            tracing::warn!(error = chain(&error), "not serving DNS");
            return Ok(None);
        }
        Err(error) => return Err(StartError::Dns(error)),
    };
    let ip = match addr.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let try_it = format!("dig @{ip} -p {} consul.service.{}", addr.port(), config.dns.domain());
    Ok(Some(Endpoint { what: "DNS", addr, try_it }))
}
