//! The DNS interface.

use std::sync::Arc;

use seawall_net::host::{Endpoint, Host};

use crate::lookup::Lookup;
use crate::{Config, StartError};

/// The configuration key of a server's or a gossip node's DNS port.
pub const REGISTRY_KEY: &str = "registry.dns.listen";

/// Serves DNS from `lookup` until `host` stops. `key` names the port in errors. Returns `None` if DNS is off.
pub fn start(
    _key: &'static str,
    _config: &Config,
    _lookup: Arc<dyn Lookup>,
    _host: &Host,
) -> Result<Option<Endpoint>, StartError> {
    Ok(None)
}
