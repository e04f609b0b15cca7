//! The history tier as one chat process sees it.

/// Starts the name of each of its gauges.
pub const PREFIX: &str = "seawall_chat_history_";

/// The default means that the process has no tier. Counts are those of its datacenter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryTier {
    pub nodes: u64,
    pub nodes_up: u64,
    /// 0 until the keyspace exists.
    pub replicas: u64,
    pub bytes: u64,
    pub is_unavailable: bool,
    pub is_damaged: bool,
    pub is_stalled: bool,
}

impl HistoryTier {
    /// `gauge` is what follows [`PREFIX`].
    pub(crate) fn record(&mut self, gauge: &str, value: u64) {
        match gauge {
            "nodes" => self.nodes = value,
            "nodes_up" => self.nodes_up = value,
            "replicas" => self.replicas = value,
            "bytes" => self.bytes = value,
            "unavailable" => self.is_unavailable = value > 0,
            "damaged" => self.is_damaged = value > 0,
            "stalled" => self.is_stalled = value > 0,
            _ => {}
        }
    }

    pub fn is_used(&self) -> bool {
        *self != HistoryTier::default()
    }

    /// Whether every quorum outlives one more node. Racks are unknown, so all failed nodes may share a partition.
    pub fn survives_node_loss(&self) -> bool {
        let down = self.nodes.saturating_sub(self.nodes_up);
        self.replicas.min(self.nodes).saturating_sub(down) > self.replicas / 2 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundancy_follows_the_replicas_and_not_the_size_of_the_cluster() {
        for (nodes, nodes_up, replicas, survives) in [
            (3, 3, 3, true),
            (3, 2, 3, false),
            (9, 8, 3, false),
            (5, 4, 5, true),
            (2, 2, 3, false),
            (3, 3, 2, false),
            (3, 3, 0, false),
        ] {
            let tier = HistoryTier { nodes, nodes_up, replicas, ..HistoryTier::default() };
            assert_eq!(tier.survives_node_loss(), survives, "{tier:?}");
        }
    }
}
