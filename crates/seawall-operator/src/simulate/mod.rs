//! Runs autoscaling policies on a traffic trace, for `seawall scale simulate`.
//!
//! The decisions come from the same [`Core`](seawall_policy::autoscale::Core) that the operator uses. Load is
//! a fluid: it spreads evenly over the running instances, and what exceeds their capacity is counted and
//! dropped, not queued or retried.

mod chart;
mod fleet;
mod model;
mod prometheus;
mod read;
mod resample;
mod run;
#[cfg(test)]
mod tests;
mod trace;

pub use self::chart::chart;
pub use self::model::Model;
pub use self::read::{Column, read};
pub use self::run::{Outcome, fixed, simulate};
pub use self::trace::{Gap, Jump, Trace};

/// The simulation's resolution in seconds. It divides the autoscaler's interval of 15 s.
const TICK: usize = 5;

/// A duration in ticks, rounded up.
fn ticks(duration: std::time::Duration) -> usize {
    (duration.as_secs_f64() / TICK as f64).ceil() as usize
}
