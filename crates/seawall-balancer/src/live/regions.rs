//! The GeoDNS regions that an operator has drained. Like backends' drains, they are kept apart from the
//! configuration, by name.

use std::collections::BTreeSet;

use http::StatusCode;
use seawall_net::problem::Problem;

use super::api::DrainRegion;
use crate::config::Config;

pub(super) const FILE: &str = "drained-regions.json";

/// `up` names the regions that pass their health checks.
pub(super) fn edit(
    drained: &mut BTreeSet<String>,
    request: &DrainRegion,
    config: &Config,
    up: &[String],
) -> Result<(), Problem> {
    let name = &request.region;
    if !request.drained && drained.remove(name) {
        return Ok(());
    }
    let regions = || config.geodns.iter().flat_map(|geodns| &geodns.region).map(|region| &region.name);
    if !regions().any(|region| region == name) {
        return Err(Problem::not_found(format!("no region {name}; see `seawall balancer geodns status`")));
    }
    let is_out = |region: &String| region == name || drained.contains(region);
    let is_last_up = up.contains(name) && !drained.contains(name) && up.iter().all(is_out);
    if request.drained && (is_last_up || regions().all(is_out)) {
        let message = format!("{name} is the last region in service; the others are drained or down");
        return Err(Problem::new(StatusCode::CONFLICT, "conflict", message));
    }
    drained.extend(request.drained.then(|| name.clone()));
    Ok(())
}
