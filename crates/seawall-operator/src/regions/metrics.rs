//! The gauges behind the regions' alerts.

use seawall_net::telemetry::Scope;
use seawall_policy::Wall;

use super::record::Progress;
use super::status::{RegionState, Status};

/// How long a failed operation is reported, unless another follows it.
const FAILED_FOR_MS: i64 = 3_600_000;

pub(super) fn update(scope: &Scope, status: &Status, now: Wall) {
    for region in &status.regions {
        for (name, help, value) in [
            (
                "region_up",
                "1 while a host in the region responds to this operator",
                region.state == RegionState::Up,
            ),
            ("region_failed_over", "1 from a region's failover until its failback", region.failed_over),
            (
                "region_awaiting_approval",
                "1 while its failover needs approval",
                region.awaiting_approval.is_some(),
            ),
        ] {
            let gauges = scope.gauges::<[(&str, String); 1]>(name, help);
            gauges.get_or_create(&[("region", region.name.clone())]).set(value.into());
        }
    }
    let recent =
        status.operations.first().filter(|last| now.0.saturating_sub(last.advanced_at()) < FAILED_FOR_MS);
    let has_failed = recent.is_some_and(|last| last.state == Progress::Failed);
    scope
        .gauge("region_operation_failed", "1 for an hour if the last failover or failback failed")
        .set(has_failed.into());
    let is_able = status.error.is_none() && status.lease_holder.is_some();
    scope
        .gauge(
            "region_failover_available",
            "1 while the regions' registry works and an operator holds its lease",
        )
        .set(is_able.into());
}
