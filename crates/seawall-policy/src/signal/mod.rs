//! Sliding-window estimators that provide signals for [`degradation`](crate::degradation) policies.
//!
//! | signal | value | unknown |
//! |---|---|---|
//! | [`Share`] | a ratio, such as errors or cache hits | below a minimum number of events in the window |
//! | [`Latency`] | a latency quantile, in seconds | below a minimum number of calls in the window |
//! | [`Rate`] | events per second | until a full window has passed |
//! | [`Spike`] | the rate as a multiple of the usual rate at this hour | until there are three days of history |
//!
//! ## Minimum sample sizes
//!
//! A ratio of few events is noise: 6 misses in the first 10 lookups after a restart are "below 50 %", and one
//! failure in a quiet second of 100 calls is already 1 %. Each estimator therefore returns `None` below its
//! minimum, which leaves the degradation level unchanged.
//!
//! ## Cost
//!
//! Nothing runs on the request path. Requests increment existing counters, and the loop that steps the policy
//! passes in the deltas. Memory is fixed at ten buckets per window, so a window is accurate to a tenth.

mod buckets;
mod latency;
mod presets;
mod rate;
mod share;
mod spike;

pub use self::latency::Latency;
pub use self::rate::Rate;
pub use self::share::Share;
pub use self::spike::{DAYS_KEPT, DAYS_MIN, HOURS, Hour, Spike};
