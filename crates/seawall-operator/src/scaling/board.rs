//! The latest results of the scaling tasks, for the API, the console and `/metrics`.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use seawall_net::telemetry::{Family, Gauge, Scope};

use super::{Advice, Decision, GroupStatus};

type ByGroup = Family<[(&'static str, String); 1], Gauge>;

pub(super) struct Board {
    state: Mutex<State>,
    actual: ByGroup,
    desired: ByGroup,
}

pub(super) struct State {
    /// With the decisions of an observed group, which are not in the registry.
    pub(super) groups: BTreeMap<String, (GroupStatus, Vec<Decision>)>,
    pub(super) advice: Vec<Advice>,
    /// The fullest shard's share of `shard_size_max`.
    pub(super) storage: Result<f64, String>,
}

impl Board {
    pub(super) fn new(metrics: &Scope, has_shard_size: bool) -> Board {
        let unknown = if has_shard_size { "not measured yet" } else { "set operator.scaling.shard_size_max" };
        let board = Board {
            state: Mutex::new(State {
                groups: BTreeMap::new(),
                advice: Vec::new(),
                storage: Err(unknown.into()),
            }),
            actual: metrics.gauges("scaling_instances", "Instances of a group; absent while unknown"),
            desired: metrics.gauges("scaling_desired_instances", "Instances that a group's policy calls for"),
        };
        // A reload may have removed a group.
        board.actual.clear();
        board.desired.clear();
        board
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn publish(&self, status: &GroupStatus, observed: &[Decision]) {
        let labels = [("group", status.name.clone())];
        for (gauges, count) in [(&self.actual, status.actual), (&self.desired, status.desired)] {
            match count {
                Some(count) => _ = gauges.get_or_create(&labels).set(count.into()),
                None => _ = gauges.remove(&labels),
            }
        }
        self.state().groups.insert(status.name.clone(), (status.clone(), observed.to_vec()));
    }
}
