//! The GeoDNS regions that an operator has drained. Like backends' drains, they are kept apart from the
//! configuration, by name.

use std::collections::BTreeSet;

use http::StatusCode;
use seawall_net::problem::Problem;

use super::api::DrainRegion;
use crate::config::Config;

pub(super) const FILE: &str = "drained-regions.json";

pub(super) fn edit(
    drained: &mut BTreeSet<String>,
    request: &DrainRegion,
    config: &Config,
) -> Result<(), Problem> {
    let name = &request.region;
    if !request.drained && drained.remove(name) {
        return Ok(());
    }
    let regions = || config.geodns.iter().flat_map(|geodns| &geodns.region).map(|region| &region.name);
    if !regions().any(|region| region == name) {
        return Err(Problem::not_found(format!("no region {name}; see `seawall balancer geodns status`")));
    }
    if request.drained && regions().all(|region| region == name || drained.contains(region)) {
        let message = format!("{name} is the last region in service; undo another region's drain first");
        return Err(Problem::new(StatusCode::CONFLICT, "conflict", message));
    }
    drained.extend(request.drained.then(|| name.clone()));
    Ok(())
}
