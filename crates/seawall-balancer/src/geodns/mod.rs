//! GeoDNS: an authoritative DNS server that answers with the addresses of the nearest healthy region.
//!
//! ```text
//! configuration ─▶ zones, locations ─┐
//! pools' health checks ─▶ regions ───┼─▶ steering ─ Snapshot ─▶ responder ◀─ port ◀─ sockets
//! operators' drains ─────────────────┘   (plan)
//! ```
//!
//! Everything that depends on health is decided ahead of time and published as one immutable snapshot. A query
//! costs a hash lookup, a binary search and a copy of encoded records.

pub mod api;
mod challenges;
pub mod config;
mod database;
#[cfg(test)]
mod fuzz;
mod limiter;
mod locations;
mod metrics;
mod plan;
mod port;
mod query;
mod records;
mod regions;
mod responder;
mod response;
mod sockets;
mod steering;
#[cfg(test)]
mod tests;
mod zones;

use std::sync::Arc;

use self::config::GeoDns;
use self::locations::Locations;
pub(crate) use self::sockets::Sockets;
pub(crate) use self::steering::Steering;
use self::zones::Zones;

/// A `[balancer.geodns]` section with its files loaded.
pub(crate) struct Loaded {
    config: GeoDns,
    zones: Zones,
    locations: Arc<Locations>,
}

impl Loaded {
    /// Blocks. A database takes seconds to read, so the locations of `previous` are kept if they still apply. Pass
    /// it only if no file has changed.
    pub(crate) fn new(config: &GeoDns, previous: Option<&Loaded>) -> Result<Loaded, Vec<String>> {
        let locations = match previous.filter(|previous| previous.config.has_same_locations(config)) {
            Some(previous) => previous.locations.clone(),
            None => Arc::new(Locations::load(config).map_err(|problem| vec![problem])?),
        };
        Ok(Loaded { config: config.clone(), zones: Zones::build(config)?, locations })
    }
}
