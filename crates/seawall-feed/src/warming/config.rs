//! The `[feed.warming]` section of the configuration file.

use serde::{Deserialize, Serialize};

/// The `[feed.warming]` section.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The hour at which scheduled warming starts, in UTC.
    pub off_peak_start: u32,
    /// How long it may take; 0 turns it off.
    pub off_peak_hours: u32,
    /// Whether to warm feeds before the hours in which their readers usually visit.
    pub predictive: bool,
    /// Maximum feeds that each process warms per second, by schedule and prediction together.
    pub per_second: u32,
}

impl Default for Config {
    fn default() -> Config {
        Config { off_peak_start: 3, off_peak_hours: 2, predictive: true, per_second: 20 }
    }
}

impl Config {
    /// Returns every configuration error, each with a fix.
    pub(crate) fn check(&self) -> Vec<String> {
        let checks = [
            (self.off_peak_start < 24, "off_peak_start: use an hour from 0 to 23, in UTC"),
            (self.off_peak_hours <= 24, "off_peak_hours: use 1 to 24, or 0 to turn scheduled warming off"),
            ((1..=1_000).contains(&self.per_second), "per_second: use 1 to 1000"),
        ];
        checks.into_iter().filter(|(is_valid, _)| !is_valid).map(|(_, advice)| advice.to_owned()).collect()
    }

    /// Whether scheduled or predictive warming is on. Otherwise no activity is recorded.
    pub(super) fn is_on(&self) -> bool {
        self.predictive || self.off_peak_hours > 0
    }
}
