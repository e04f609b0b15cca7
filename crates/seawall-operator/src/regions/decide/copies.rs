//! Chooses between the two regions' copies of the record where there is no global registry.
//!
//! Each region can record operations while the other is away. Their number then says nothing: an approval has made
//! its region the home, whatever the other has recorded.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::regions::observation::Observation;
use crate::regions::patroni::ClusterState;
use crate::regions::record::{Mode, OPERATIONS_MAX, Operation, Record};

const UNDECIDED: &str = "failovers of both regions were approved; \
    run Patroni only in the one whose data you keep, until the other is fenced";

/// Whether `theirs` replaces this region's copy. Both regions come to the same choice, or to the same error.
pub(in crate::regions) fn adopts(
    seen: &Observation,
    clusters: &BTreeMap<String, ClusterState>,
    own: &Record,
    theirs: &Record,
) -> Result<bool, String> {
    let by_recency = theirs.recency().cmp(&own.recency());
    let order = match (may_have_approval(theirs, own), may_have_approval(own, theirs)) {
        (true, true) => {
            let their_activity = activity(seen, clusters, false);
            let own_activity = activity(seen, clusters, true);
            if their_activity == own_activity && own_activity != Activity::Fenced {
                return Err(UNDECIDED.to_owned());
            }
            their_activity.cmp(&own_activity)
        }
        (in_theirs, in_own) => in_theirs.cmp(&in_own),
    };
    Ok(order.then(by_recency) == Ordering::Greater)
}

/// Whether `record` has an approval since the last operation that `other` has too, or may have dropped one.
fn may_have_approval(record: &Record, other: &Record) -> bool {
    let is_new = |operation: &&Operation| !other.operations.iter().any(|known| known.is_same(operation));
    let new: Vec<_> = record.operations.iter().take_while(is_new).collect();
    new.len() == OPERATIONS_MAX || new.iter().any(|operation| operation.mode == Mode::Approved)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    Fenced,
    Open,
    Primary,
}

/// The most that any cluster does in this operator's region, or in the other.
fn activity(seen: &Observation, clusters: &BTreeMap<String, ClusterState>, is_own: bool) -> Activity {
    let all = seen.databases.iter().flat_map(|database| &database.clusters);
    let in_region = all.filter(|cluster| cluster.regions.contains(&seen.site) == is_own);
    let open = in_region.filter_map(|cluster| clusters.get(&cluster.scope)).filter(|state| state.is_open());
    let activities =
        open.map(|state| if state.primary().is_some() { Activity::Primary } else { Activity::Open });
    activities.max().unwrap_or(Activity::Fenced)
}
