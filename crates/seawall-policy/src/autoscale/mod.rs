//! Autoscaling: decides from a group's metrics how many instances it should have.
//!
//! A [`Policy`] scales by one of two kinds of rule, and may also give advice:
//!
//! | rule | behaviour |
//! |---|---|
//! | [`Target`] | keeps a metric at a value, by the algorithm of Kubernetes' HorizontalPodAutoscaler (`autoscaling/v2`) |
//! | [`Step`] | adds or removes a fixed number when a condition has held for a time, then cools down |
//! | [`AdviceRule`] | changes nothing; reports what an operator should do, such as splitting a shard |
//!
//! ```
//! use seawall_policy::Mono;
//! use seawall_policy::autoscale::{Core, Observation, Reading, preset};
//!
//! let mut core = Core::new(&preset("cpu-70").unwrap());
//! let observation = Observation::new(3).with("cpu", Reading::per_instance([0.9, 0.95, 1.0]));
//! let decision = core.step(Mono(0), &observation);
//! assert_eq!(decision.desired, 5);
//! // Once the driver has accepted the new count:
//! core.record_change(Mono(0), decision.current, decision.desired);
//! ```
//!
//! ## Guards
//!
//! Removing instances by mistake causes an outage; keeping them only costs money. So whatever the rules say,
//! the count never falls while the group is degraded, while a metric is missing for the group or for one
//! running instance, or while a scale-out condition is true. Kubernetes has only one of these guards: it
//! does not scale in while a whole metric is missing.
//!
//! A new [`Core`] knows nothing of the past and assumes the worst for scale-in: the stabilization window and
//! the scale-in cool-downs start at its first step. [`Core::resume`] tells it of earlier changes, so that a
//! new lease holder also keeps the scale-out cool-downs and the rate limits.
//!
//! ## Metrics
//!
//! This module measures nothing. Policies name metrics, [`Policy::metrics`] lists the names, and the caller
//! supplies a [`Reading`] for each. [`METRICS`] defines the names that the presets use. Shares are fractions
//! (0.7 for 70 %) and latencies are seconds. Report the latency and error share of an idle group as 0: a
//! missing value would prevent scale-in just when it is due.

mod behavior;
mod check;
mod core;
mod decision;
mod explain;
mod history;
mod observation;
mod policy;
mod presets;
mod rules;
mod target;

pub use self::core::{Core, STEP_MAX};
pub use self::decision::{Advice, Decision};
pub use self::observation::{METRICS, Observation, Reading};
pub use self::policy::{
    AdviceRule, Behavior, Forecast, INSTANCES_MAX, Policy, RULES_MAX, RateLimit, Select, Step, Target,
    TargetKind,
};
pub use self::presets::{PRESETS, preset};
