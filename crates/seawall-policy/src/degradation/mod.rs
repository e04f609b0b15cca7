//! Graceful degradation: decides from load and health signals which features to reduce, and when to restore
//! them.
//!
//! ```text
//!           `enter` holds, `dwell` has passed since it was last left, no `grace`
//! ┌───────┐ ───────────────────────────────────────────────────────────────────▶ ┌──────────────────┐
//! │  off  │                                                                      │ active: `effects`│
//! └───────┘ ◀─────────────────────────────────────────────────────────────────── └──────────────────┘
//!           `exit` holds and `enter` does not, `dwell` has passed since it was entered
//! ```
//! Each [`Level`] has one such state machine. [`preset`] has policies for chat, the feed, the balancer and
//! the registry client.
//!
//! ## Levels are independent
//!
//! A level does not imply the ones below it: the feed's graph can fail (level 3) while ranking is fast (level
//! 1). The current level is the highest active one, and if two active levels set the same feature, the higher
//! one wins.
//!
//! ## Hysteresis
//!
//! A level entered and left at the same 100 ms flaps with noise, especially as degrading lowers the signal
//! that triggered it. Three things prevent this, and [`Policy::check`] requires the first:
//! - a gap between the two thresholds (100 ms and 60 ms);
//! - `for`: a clause must hold continuously for this time (10 s and 30 s);
//! - `dwell`: a level changes at most once in this time, *in either direction*.
//!
//! Applying the dwell time to re-entry is a trade-off: after a false recovery, protection returns up to one
//! dwell time late. That is acceptable because degradation is the slow part of overload control; the breaker,
//! bulkhead and shedder react within a second. In return, users never see a feature toggle more than once per
//! dwell time. For hard failures (no backend left) the presets use a dwell time of only 10 s.
//!
//! ## Missing data changes nothing
//!
//! A signal may have no value, because there are too few samples or a health checker is down. Its clauses
//! then hold neither for entry nor for exit, and their timers reset, so an active level stays active.
//! Likewise, a gap of more than [`STEP_MAX`] between two steps (a paused process) counts as only that much
//! observed time.
//!
//! ## Pins
//!
//! An operator may pin a level on or off, or pin the whole policy at a level; a level's own pin wins. Pins
//! apply at the next step and ignore dwell and grace. Conditions are still evaluated, so removing a pin puts
//! the level in the state it would have had without it.
//!
//! ## Usage
//!
//! This module measures nothing (see [`signal`](crate::signal)) and changes no feature itself. The caller
//! steps it about once a second, logs and exports each [`Transition`], and applies [`Core::effect`] to its
//! features. It is not on the request path.
//!
//! ```toml
//! [[degradation.feed.level]]
//! level = 1
//! name = "ranking degraded"
//! enter = "p95(ranking) > 100ms for 10s or breaker(ranking) != closed"
//! exit = "p95(ranking) < 60ms for 30s"
//! dwell = "30s"
//! effects = ["ranking=light", "candidates=half"]
//! ```

mod check;
pub mod condition;
mod core;
mod explain;
mod policy;
mod presets;
pub(crate) mod tracker;

pub use self::condition::Condition;
pub use self::core::{Core, LevelStatus, Pin, STEP_MAX, Transition, UnknownLevel};
pub use self::policy::{DWELL_MAX, DWELL_MIN, EFFECTS_MAX, LEVELS_MAX, Level, Policy};
pub use self::presets::{PRESETS, preset};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    self::core::{Standing, UnknownRung},
    self::policy::{RUNGS_MAX, Rung},
};
