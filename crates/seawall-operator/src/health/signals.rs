//! The part of an instance's metrics that the health model uses. Unlike the facts, release 0.2.0 has these too.

use seawall_policy::Wall;

use super::history::{self, HistoryTier};
use super::services::Services;
use crate::backups::Backups;

#[derive(Debug, Clone, Default)]
pub struct Signals {
    pub backups: Vec<Backups>,
    /// Empty in release 0.2.0.
    pub services: Services,
    pub history: HistoryTier,
    pub is_file_store_blocked: bool,
    pub is_file_store_unreachable: bool,
    pub is_balancer_config_rejected: bool,
    pub are_writes_held: bool,
    /// Of the process's certificate and the balancer's, whichever is first.
    pub certificate_expiry: Option<Wall>,
}

impl Signals {
    /// From the text of `/metrics`.
    pub fn from_metrics(host: &str, page: &str, now: Wall) -> Signals {
        let mut signals = Signals::default();
        let mut backup_lines = String::new();
        let mut expiries = Vec::new();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            if series.starts_with("seawall_backup_") {
                backup_lines.extend([line, "\n"]);
            } else if series.starts_with("seawall_store_writes_held") {
                signals.are_writes_held |= value == "1";
            } else if series.starts_with("seawall_balancer_config_rejected") {
                signals.is_balancer_config_rejected |= value == "1";
            } else if let Some(gauge) = series.strip_prefix(history::PREFIX) {
                signals.history.record(gauge, value.parse().unwrap_or(0));
            } else if series.ends_with("_files_blocked") {
                signals.is_file_store_blocked |= value == "1";
            } else if series.ends_with("_files_unreachable") {
                signals.is_file_store_unreachable |= value == "1";
            } else if series.ends_with("_certificate_expiry_timestamp_seconds") {
                // A balancer without certificates reports 0.
                expiries.extend(value.parse::<i64>().ok().filter(|seconds| *seconds > 0));
            } else {
                signals.services.record(series, value);
            }
        }

        signals.certificate_expiry = expiries.iter().min().map(|seconds| Wall(seconds.saturating_mul(1000)));
        signals.backups = Backups::from_metrics(host, &backup_lines, now);
        signals
    }
}
