//! The load shedding preset.

use std::time::Duration;

use super::policy::{Choose, Delay, Policy, Shares, Step};
use crate::{alias, rate};

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &["priority-default"];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    (alias::resolve("shed", name) == "priority-default").then(Policy::priority_default)
}

impl Policy {
    /// Below 70 % load, admits everything. Below 85 %, drops half of P4. Below 95 %, drops P3 and P4 and
    /// delays P2 by 250 ms. Above that, drops P2 to P4 and 90 % of P1. P0 is never shed.
    ///
    /// Load is the highest of requests in flight over their limit, queueing time over 20 ms, and CPU
    /// utilization. [`Choose::Sample`] drops evenly spaced requests, whoever sent them.
    #[must_use]
    pub fn priority_default() -> Policy {
        let below = |below, drop, delay| Step { below: Some(below), drop, delay };
        let no_delay = Delay::default();
        let delay_p2 = Delay { p2: Duration::from_millis(250), ..no_delay };
        Policy {
            steps: vec![
                below(0.70, Shares::default(), no_delay),
                below(0.85, Shares { p4: 0.5, ..Shares::default() }, no_delay),
                below(0.95, Shares { p3: 1.0, p4: 1.0, ..Shares::default() }, delay_p2),
                Step { below: None, drop: Shares { p1: 0.9, p2: 1.0, p3: 1.0, p4: 1.0 }, delay: no_delay },
            ],
            choose: Choose::Sample,
            queue_wait_max: Duration::from_millis(20),
            reconnect: rate::Policy::reconnect(),
        }
    }
}
