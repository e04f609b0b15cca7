//! Remembers which nodes each filtered event is for.

use quick_cache::sync::Cache;

/// Remembered deliveries: every kept event for 256 nodes, or fewer filtered events for more nodes.
const DELIVERIES_MAX: usize = 65_536;

/// Whether a filtered event is for a node, by the hash of both. A watch takes the last event that it saw as its
/// position, and handles all events again if that one is gone. So the decision must outlast the node's services.
pub(super) struct Deliveries(pub(super) Cache<u64, bool>);

impl Default for Deliveries {
    fn default() -> Deliveries {
        Deliveries(Cache::new(DELIVERIES_MAX))
    }
}
