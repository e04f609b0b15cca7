//! The `--without` flags that change a drill's own steps or clients.
//!
//! They make the drill fail, but do not show that it detects a fault of the product. So they are accepted, and are
//! not negative controls.

use super::Mechanism;

pub(super) const VARIANTS: &[(&str, Mechanism)] = &[
    ("registry-histories", Mechanism::Fsync),
    ("registry-disk-histories", Mechanism::Fsync),
    ("registry-node-lost", Mechanism::Spare),
    ("registry-minority-lost", Mechanism::Spare),
    ("registry-majority-lost", Mechanism::Recovery),
    ("registry-all-lost", Mechanism::Backup),
    ("shard-split", Mechanism::Handover),
    ("shard-split-postgres", Mechanism::Handover),
    ("restore-point-in-time", Mechanism::Recovery),
    ("restore-point-in-time-postgres", Mechanism::Recovery),
    ("balancer-reloads", Mechanism::Reload),
    ("balancer-bad-config", Mechanism::Validation),
    ("balancer-upgrade", Mechanism::Handover),
    ("balancer-config-store-down", Mechanism::Cache),
    ("host-power-loss", Mechanism::Retry),
    ("host-partition", Mechanism::Consistency),
    ("database-restart", Mechanism::Reconnect),
    ("rolling-restart", Mechanism::Retry),
    ("app-host-loss", Mechanism::Spare),
    ("chat-reconnect-storm", Mechanism::Shed),
    ("anycast-node-loss", Mechanism::Withdrawal),
    ("region-partition-two-sites", Mechanism::Fence),
    ("disaster-recovery", Mechanism::Recovery),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::tests::options;
    use crate::scenario::{Options, find};

    #[test]
    fn every_variant_is_accepted() {
        for (name, mechanism) in VARIANTS {
            find(name).unwrap().check(&Options { without: vec![*mechanism], ..options() }).unwrap();
        }
    }
}
