//! Decides which regions GeoDNS leaves out.

use std::collections::BTreeSet;

use super::assess;
use crate::regions::observation::Observation;
use crate::regions::record::{Drain, Kind, NO_OPERATION, Operation, Record};

/// Drains a lost region that is not failed over yet, for as long as it is silent. The others serve reads meanwhile.
pub(super) fn follow_losses(seen: &Observation, record: &mut Record) {
    let names = || seen.topology.regions.iter().map(|region| region.name.as_str());
    for region in names() {
        if !record.is_drained(region) {
            let has_other = names().any(|other| seen.is_reachable(other) && !record.is_drained(other));
            if has_other && assess::is_confirmed_lost(seen, region) {
                set(seen, record, region, true, NO_OPERATION);
            }
        } else if !record.is_failed_over(region) && seen.is_reachable(region) {
            set(seen, record, region, false, NO_OPERATION);
        }
    }
}

/// Sends the clients where `operation` takes them.
pub(super) fn follow_operation(seen: &Observation, record: &mut Record, operation: &Operation) {
    let undrained = destinations(seen, record, operation).into_iter().map(|region| (region, false));
    let drained = (operation.kind == Kind::Failover).then_some((operation.region.as_str(), true));
    for (region, is_drained) in undrained.chain(drained) {
        if record.is_failed_over(region) != is_drained {
            set(seen, record, region, is_drained, operation.id);
        }
    }
}

/// The regions that get the traffic.
pub(super) fn destinations<'a>(
    seen: &'a Observation,
    record: &Record,
    operation: &'a Operation,
) -> BTreeSet<&'a str> {
    if operation.kind == Kind::Failback {
        return [operation.region.as_str()].into();
    }
    if !operation.moves.is_empty() {
        return operation.moves.iter().map(|change| change.to.as_str()).collect();
    }
    let names = seen.topology.regions.iter().map(|region| region.name.as_str());
    let reachable = names.filter(|name| *name != operation.region && seen.is_reachable(name));
    reachable.min_by_key(|name| record.is_failed_over(name)).into_iter().collect()
}

pub(super) fn note_applied(seen: &Observation, record: &mut Record) {
    let servers = seen.topology.name_servers();
    for (region, drain) in &mut record.drains {
        let is_pending = |host: &&String| {
            servers.iter().any(|server| server.host == **host)
                && !seen.applied.contains(&drain.receipt(host, region))
        };
        drain.pending = drain.pending.iter().filter(is_pending).cloned().collect();
    }
}

fn set(seen: &Observation, record: &mut Record, region: &str, is_drained: bool, operation: u64) {
    let pending = seen.topology.name_servers().into_iter().map(|server| server.host).collect();
    record.drains.insert(region.to_owned(), Drain { is_drained, operation, pending });
}
