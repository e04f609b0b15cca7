//! `[balancer.spike]`: when traffic counts as a spike, and how clients are limited during one.

use seawall_policy::rate::{self, Per, Rate};
use serde::{Deserialize, Serialize};

use super::report::Report;

/// Clients that are limited individually during a spike, in 1 MiB.
const CLIENTS_MAX: u32 = 65_536;
const DIVISOR_MAX: u32 = 100;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Spike {
    /// The multiple of the usual request rate that starts a spike; 0 means never.
    pub threshold: f64,
    /// The share of `in_flight_max` in use from which the limits below reject requests.
    pub busy: f64,
    /// The limit per client on routes that have none of their own.
    pub rate: Rate,
    pub burst: u32,
    /// A route's own limit per client is divided by this.
    pub route_rate_divisor: u32,
}

impl Default for Spike {
    /// A browser that loads a heavy page every few seconds stays within the rate and the burst.
    fn default() -> Spike {
        Spike {
            threshold: 4.0,
            busy: 0.06,
            rate: Rate::new(50, Per::Second),
            burst: 500,
            route_rate_divisor: 2,
        }
    }
}

impl Spike {
    pub(crate) fn rate_policy(&self) -> rate::Policy {
        rate::Policy { rate: self.rate, burst: self.burst, keys_max: CLIENTS_MAX }
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        let Spike { threshold, busy, route_rate_divisor: divisor, .. } = *self;
        // A spike ends below half the threshold, which must be above the usual rate.
        report.require(
            threshold == 0.0 || (threshold > 2.0 && threshold.is_finite()),
            format_args!("spike.threshold: use more than 2, such as 4, or 0 for never; got {threshold}"),
        );
        report.require(
            (0.0..=1.0).contains(&busy),
            format_args!("spike.busy: use 0 (limit throughout a spike) to 1, such as 0.06; got {busy}"),
        );
        report.require(
            (1..=DIVISOR_MAX).contains(&divisor),
            format_args!("spike.route_rate_divisor: use 1 (unchanged) to {DIVISOR_MAX}; got {divisor}"),
        );
        report.policy("spike", self.rate_policy().check());
    }
}
