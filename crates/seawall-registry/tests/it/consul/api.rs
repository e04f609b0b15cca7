//! Filters, and the endpoints that operators' tools use.

use super::assert_like_consul;
use crate::harness::registry;

#[tokio::test]
async fn filters_select_what_consuls_do() {
    let registry = registry().await;
    assert_like_consul("filter", "", registry.addr).await;
}

#[tokio::test]
async fn maintenance_events_and_autopilot_equal_consuls() {
    let registry = registry().await;
    assert_like_consul("api", "", registry.addr).await;
}
