//! The size and the redundancy of the live history tier.

use std::collections::BTreeMap;

use seawall_policy::Wall;

use super::api::Live;
use super::redundancy::{Finding, Status};
use super::units::Bytes;
use crate::health::history::{HistoryTier, PREFIX};
use crate::inventory::query;
use crate::tsdb::Tsdb;

impl Live {
    /// `views` are those of the chat processes. The worst counts, since each needs a quorum in its own datacenter.
    pub(super) fn add_history(&mut self, views: impl Iterator<Item = HistoryTier>) {
        let worst = views
            .filter(HistoryTier::is_used)
            .min_by_key(|tier| (!tier.is_unavailable, tier.survives_node_loss()));
        let Some(tier) = worst else { return };

        let counts =
            format!("{} of {} nodes up, replication factor {}", tier.nodes_up, tier.nodes, tier.replicas);
        let (status, detail) = if tier.is_unavailable || tier.replicas == 0 {
            (Status::Unknown, "chat cannot read the keyspace".to_owned())
        } else if tier.survives_node_loss() {
            (Status::Redundant, counts)
        } else {
            (Status::SinglePoint, counts)
        };
        self.redundancy.push(Finding {
            component: "history tier".to_owned(),
            status,
            required: "3 replicas".to_owned(),
            detail,
        });

        let size: String = Bytes(tier.bytes as f64).into();
        self.notes.push(format!(
            "the history tier holds {size}; its nodes' disks are unknown, so size it with [history] in a workload file"
        ));
    }
}

/// One for each chat process.
pub(super) fn views(tsdb: &Tsdb, now: Wall) -> impl Iterator<Item = HistoryTier> {
    let mut views = BTreeMap::<String, HistoryTier>::new();
    for gauge in ["nodes", "nodes_up", "replicas", "bytes", "unavailable"] {
        for sample in query(tsdb, &format!("{PREFIX}{gauge}"), now) {
            let instance = sample.labels.get("instance").unwrap_or_default().to_owned();
            views.entry(instance).or_default().record(gauge, sample.value as u64);
        }
    }
    views.into_values()
}
