//! Judges the operators' probe writes.

use crate::regions::observation::Observation;
use crate::regions::record::{Operation, Record};
use crate::regions::topology::Database;

/// Passes once a write has been committed on the database's present primary during `operation`.
pub(super) fn write(
    seen: &Observation,
    record: &Record,
    operation: &Operation,
    database: &Database,
) -> Result<String, String> {
    let name = &database.name;
    let acting = seen.acting(database, record);
    let primary = seen.state(acting).filter(|state| state.is_open()).and_then(|state| state.primary());
    let (host, server) = primary.ok_or_else(|| format!("the database {name} has no primary"))?;

    // This operator may be cut off from the primary, and one of an earlier release makes no write.
    let sites = [seen.leading_region(acting), seen.site.as_str()];
    let mut probes = sites.into_iter().filter_map(|site| seen.reports.get(site)?.writes.get(name));
    match probes.find(|probe| probe.operation == operation.id).map(|probe| &probe.result) {
        Some(Ok(timeline)) if *timeline == server.timeline => Ok(format!("{host} has committed a write")),
        Some(Err(error)) => Err(format!("cannot write to the database {name}: {error}")),
        _ => Err(format!("{host} has not committed a write yet")),
    }
}
