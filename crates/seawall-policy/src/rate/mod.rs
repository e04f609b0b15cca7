//! Rate limiting with the generic cell rate algorithm (GCRA), globally or per key.
//!
//! ## GCRA instead of a token bucket
//!
//! A token bucket stores a count and a refill time, which must change together and so need a lock or a refill
//! timer. GCRA stores one number, the *theoretical arrival time* (TAT): when the next request would be due if
//! all were evenly spaced. Each request advances it by one interval (50 ms at 20/s), and a request that would
//! push it more than `burst` intervals ahead of the clock is rejected. This behaves exactly like a bucket of
//! `burst` tokens but fits in one atomic word. A rejection is a load and a comparison, so floods cost almost
//! nothing.
//!
//! The interval is rounded up to whole nanoseconds, so at most `burst + rate × t` requests are admitted in
//! any time `t`. Rounding lowers the rate by up to 0.1 %, at the highest rate.
//!
//! ## Per-key limits in fixed memory
//!
//! [`Keyed`] limits each of an unknown number of keys (client addresses, tokens). A TAT in the past is
//! equivalent to no entry: the full burst is available. A fixed-size table can therefore evict idle keys
//! without a timer and without losing state. At 20/s with a burst of 40, a key is evictable after at most 2 s
//! of inactivity.
//!
//! ## Limits
//!
//! The limiter never waits: a rejection carries the retry time ([`Exhausted`]). Limits are per process, so
//! three processes with the same policy admit three times as much, unless they [debit](Keyed::debit) each other.

mod core;
mod keyed;
mod limiter;
mod notation;
mod policy;
mod presets;

pub use self::core::{Core, Exhausted, Quota};
pub use self::keyed::Keyed;
pub use self::limiter::Limiter;
pub use self::notation::{ParseError, Per, Rate};
pub use self::policy::{BURST_MAX, KEYS_MAX, Policy};
pub use self::presets::{PRESETS, preset};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use self::core::Left;
