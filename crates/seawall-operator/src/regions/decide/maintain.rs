//! What the lease holder keeps true between operations, for regions that return and for primaries that change hosts.

use serde_json::json;

use super::{fence, leads};
use crate::regions::observation::Observation;
use crate::regions::patroni::Write;
use crate::regions::record::{Progress, Record, StepName};
use crate::regions::topology::{Cluster, Database};

/// In Patroni's configuration, which ignores it: `synchronous_node_count` from before a switchover raised it.
pub(super) const SAVED_COUNT: &str = "seawall_synchronous_node_count";

pub(super) fn clusters(seen: &Observation, record: &Record, writes: &mut Vec<Write>) {
    for database in &seen.databases {
        let last = record.operations.first();
        let last = last.filter(|last| last.moves.iter().any(|change| change.database == database.name));
        let step = last.filter(|last| last.state == Progress::Running).and_then(|last| last.next_step());
        if matches!(step, Some(StepName::Fence | StepName::Promote)) {
            continue;
        }
        let acting = seen.acting(database, record);
        // An operation that failed or was replaced can leave every cluster fenced.
        if !record.operations.is_empty() && leads(seen, record) {
            let mut opening = Vec::new();
            if fence::open(seen, database, acting, false, &mut opening).is_ok() && !opening.is_empty() {
                writes.append(&mut opening);
                continue;
            }
        }
        if let Some(state) = seen.state(acting).filter(|state| state.config[SAVED_COUNT].is_u64()) {
            let changes = json!({ "synchronous_node_count": state.config[SAVED_COUNT], SAVED_COUNT: null });
            writes.extend(state.configure(acting, changes, "restore the number of synchronous standbys"));
        }
        for cluster in database.clusters.iter().filter(|cluster| *cluster != acting) {
            standby(seen, record, database, cluster, writes);
        }
    }
}

/// Keeps `cluster` a standby of the acting one.
fn standby(
    seen: &Observation,
    record: &Record,
    database: &Database,
    cluster: &Cluster,
    writes: &mut Vec<Write>,
) {
    let Some(state) = seen.state(cluster) else { return };
    let acting = seen.acting(database, record);
    if !state.is_standby() {
        // Without a record of a move, nothing says which of two primaries is the old one.
        if record.homes.contains_key(&database.name) {
            writes.extend(fence::follow(seen, database, cluster, acting));
        }
        return;
    }
    if seen.state(acting).is_none_or(|acting| acting.primary().is_none()) {
        return;
    }
    writes.extend(fence::follow(seen, database, cluster, acting));
    if state.leader.is_none() && !state.servers.is_empty() {
        // Patroni would wait for the members that it had before: for the synchronous ones, or for any with data.
        let is_empty = state.servers.values().all(|server| server.role == "uninitialized");
        let obsolete = if is_empty { &["sync", "status", "initialize"][..] } else { &["sync"] };
        let present = obsolete.iter().filter(|name| state.has(name));
        writes.extend(
            present.map(|name| state.write(cluster, name, None, "let a standby cluster start again")),
        );
    }
}
