//! Makes a Patroni cluster a standby cluster, and lets one have a primary.

use serde_json::{Value, json};

use crate::regions::observation::Observation;
use crate::regions::patroni::{ClusterState, STANDBY, Write};
use crate::regions::topology::{Cluster, Database, Dcs};

const CLEANUP: &str = "archive_cleanup_command";
const NO_OP: &str = "true timeline";

/// Makes `cluster` follow `source`. Its primary, if it has one, stops as soon as it reads this.
pub(super) fn follow(
    seen: &Observation,
    database: &Database,
    cluster: &Cluster,
    source: &Cluster,
) -> Option<Write> {
    let (state, source_state) = (seen.state(cluster)?, seen.state(source));
    let mut changes = json!({});
    if !state.config.is_object() {
        // Only the home cluster would create an empty database. It needs a whole configuration instead.
        changes = source_state.filter(|_| *cluster == database.clusters[0])?.config.clone();
        changes.as_object_mut()?.extend([
            ("synchronous_mode".to_owned(), json!(cluster.synchronous_node_count() > 0)),
            ("synchronous_node_count".to_owned(), json!(cluster.synchronous_node_count().max(1))),
            ("synchronous_mode_strict".to_owned(), json!(cluster.is_strict())),
        ]);
    }
    // A standby takes the first host that accepts, and waits minutes for a silent one.
    let leader = source_state.and_then(|state| state.leader.as_deref());
    let mut hosts: Vec<_> = source.members.iter().map(|member| member.host.as_str()).collect();
    hosts.sort_by_key(|host| Some(*host) != leader);
    let mut standby = state.config[STANDBY].as_object().cloned().unwrap_or_default();
    standby.extend([("host".to_owned(), json!(hosts.join(","))), ("port".to_owned(), json!(database.port))]);
    standby.entry("create_replica_methods").or_insert_with(|| json!(["clone"]));
    // A replica checks whether it has diverged only when its recovery settings change. This one has no other effect.
    let is_free =
        standby.get(CLEANUP).and_then(Value::as_str).is_none_or(|command| command.starts_with(NO_OP));
    if let Some((_, primary)) = source_state.and_then(ClusterState::primary).filter(|_| is_free) {
        standby.insert(CLEANUP.to_owned(), json!(format!("{NO_OP} {}", primary.timeline)));
    }
    changes[STANDBY] = Value::Object(standby);
    state.configure(cluster, changes, if state.is_standby() { "follow the primary" } else { "fence" })
}

/// Fences every cluster other than `home`. Returns what is awaited until none of them can take writes.
pub(super) fn others(
    seen: &Observation,
    database: &Database,
    home: &Cluster,
    is_approved: bool,
    writes: &mut Vec<Write>,
) -> Result<(), String> {
    let mut result = Ok(());
    for cluster in database.clusters.iter().filter(|cluster| *cluster != home) {
        let scope = &cluster.scope;
        let Some(state) = seen.state(cluster) else {
            if !is_approved || cluster.dcs == Dcs::Global {
                result = Err(format!("the registry of {scope} cannot be read"));
            }
            continue;
        };
        let is_unbuilt_standby = !state.is_open() && *cluster != database.clusters[0];
        if !state.is_standby() && !is_unbuilt_standby {
            writes.extend(follow(seen, database, cluster, home));
            result = Err(format!("{scope} is not fenced yet"));
        } else if !state.is_demoted() {
            result = Err(format!("the leader of {scope} has neither stepped down nor lost its lease"));
        }
    }
    result
}

/// Lets `home` have a primary, once no other cluster can have one.
pub(super) fn open(
    seen: &Observation,
    database: &Database,
    home: &Cluster,
    is_approved: bool,
    writes: &mut Vec<Write>,
) -> Result<(), String> {
    let state = seen.state(home).ok_or_else(|| format!("the registry of {} cannot be read", home.scope))?;
    if state.is_standby() {
        others(seen, database, home, is_approved, writes)?;
        writes.extend(state.configure(home, json!({ STANDBY: null }), "promote"));
    }
    Ok(())
}
