//! Priority-based load shedding.
//!
//! An overloaded service that treats all requests alike fails all of them: each one queues behind the others,
//! and most responses arrive too late. The shedder drops the least important requests first:
//!
//! | load | P0 messages | P1 presence | P2 typing | P3 search | P4 analytics |
//! |---|---|---|---|---|---|
//! | below 70 % | admit | admit | admit | admit | admit |
//! | below 85 % | admit | admit | admit | admit | admit 50 % |
//! | below 95 % | admit | admit | delay 250 ms | reject | reject |
//! | 95 % and more | admit | admit 10 % | reject | reject | reject |
//!
//! This table is [`Policy::priority_default`]. The steps have no hysteresis or dwell time and follow the
//! instantaneous load. For slow, user-visible changes (disabling search with a banner), use
//! [degradation](crate::degradation).
//!
//! ## Load
//!
//! Load is the highest of three ratios, each 1.0 at capacity: requests in flight over their limit, queueing
//! time over 20 ms (WeChat's overload threshold, from years of production use), and CPU utilization. The
//! first is read on each request; the others are published periodically ([`Shedder::observe`]).
//!
//! ## Sampling or cohorts
//!
//! Shedding half of a class can mean every second request, or all requests of half the users. The first suits
//! analytics: every series gets thinner and none stops. It is wrong for interactive work: an action of five
//! requests that each pass with 50 % succeeds 3 % of the time, so nearly every user fails and retries.
//! [`Choose::Cohort`] hashes users into 128 cohorts (as Uber does, for steps of 0.8 %) and reshuffles them
//! hourly so that the same users are not always shed.
//!
//! ## Reconnects
//!
//! Reconnecting clients are never shed. But a failed gateway sends back 80,000 at once, so they are
//! rate-limited, and each rejected client gets its own retry time ([`Shedder::reconnect`]).

mod policy;
mod presets;
mod reconnect;
mod shedder;

pub use self::policy::{COHORTS, Choose, Delay, Policy, STEPS_MAX, Shares, Step};
pub use self::presets::{PRESETS, preset};
pub use self::shedder::{Core, Decision, Load, Shedder};
