//! Circuit breaker: stops calling a dependency that keeps failing, then probes it.
//!
//! ```text
//!            a trip rule is met                    first call after `open.for`
//! ┌────────┐ ──────────────────▶ ┌────────────────┐ ────────────────────▶ ┌───────────────┐
//! │ closed │                     │ open: all calls│                       │ half-open:    │
//! │ count  │                     │ are rejected   │ ◀──────────────────── │ `admit` probes│
//! └────────┘                     └────────────────┘  any probe fails      └───────────────┘
//!      ▲                                                                          │
//!      └──────────────────────────────────────────────────────────────────────────┘
//!                               `close_after` probes succeeded
//! ```
//!
//! ## Trip rules
//!
//! A failure *count* reacts at once under light traffic but trips too easily under heavy traffic: 5 failures
//! in 10 s is 0.05 % at 1,000 requests/s. A *ratio* (50 % of at least 20 requests) works at any rate above
//! its minimum volume and never trips below it, for example at one request per second with a 10 s window.
//! *Consecutive* failures are independent of the rate: at a healthy 1 % failure rate, 5 in a row occur once
//! in 10^10 calls. A policy can combine up to [`RULES_MAX`] rules.
//!
//! None of these detects a callee that succeeds slowly. At 100 calls/s, a latency of 20 ms keeps 2 callers
//! waiting and 2 s keeps 200, without a single failure. A *slow* rule therefore trips on the fraction of slow
//! calls. An *external* rule lets a health check or an operator hold the breaker open
//! ([`Breaker::external`]), so that callers need not fail to discover a known outage.
//!
//! Failures only count within the window, so that rare errors cannot add up over the lifetime of the process.
//!
//! ## What counts as a failure
//!
//! `count` lists the failure classes that count. Other failures and abandoned calls are ignored by every
//! rule, whatever their latency. A slow success is a success to all but the slow rules. A failure is only
//! slow if it reached the latency threshold, so a refused connection is not.
//!
//! All rules are evaluated on a failure, and slow rules also on a slow success. A fast success never trips
//! the breaker, even if it completes a rule's minimum volume; the next failure or slow call will.
//!
//! ## Half-open probes
//!
//! Reading a probe counter and then incrementing it would admit a thundering herd, because concurrent callers
//! all read zero. Instead, a probe slot is reserved under the lock and represented by a [`Permit`]. There are
//! `admit` slots in total, and only an ignored outcome such as
//! [`Outcome::Abandoned`](crate::Outcome::Abandoned) returns one. A permit also carries the *generation*
//! (incremented on each state change) in which it was issued, so the success of a call started before the
//! trip is not mistaken for recovery.
//!
//! With a slow rule, a slow probe counts as failed, as in resilience4j: a slow response must not close a
//! breaker that opened because of slowness.
//!
//! ## Hold the permit in a guard
//!
//! Async code can be cancelled at any await. Keep the permit in a value whose `Drop` reports `Abandoned`,
//! which returns the probe slot. (`Permit` has no `Drop` itself, since holding the breaker would cost a
//! reference count on every call.) A leaked permit costs only one open period: once all slots have been taken
//! for `open.for`, they expire and a new round of probes starts.
//!
//! ## Open period backoff
//!
//! With a constant 30 s, a callee that is down for an hour is probed 120 times, each time with a user's
//! request. Doubling up to four times the initial period cuts that to 32. The period grows when the breaker
//! trips again before it has been closed for as long as it was last open. [`Policy::fixed_open`] keeps it
//! constant.
//!
//! ## Limits
//!
//! The breaker never sleeps and has no clock of its own: every method takes `now`, or a closure that is
//! called only if the time is needed ([`Breaker::admit_by`]). Choosing a fallback response is up to the
//! caller's degradation policy.

mod classifier;
mod core;
mod explain;
mod policy;
mod presets;
mod shared;
mod trip;
mod window;

pub use self::core::{Core, Event, Permit, RetryAt, State, Transition};
pub use self::policy::{FAILURES_MAX, HalfOpen, Open, PRESETS, Policy, RULES_MAX, preset};
pub use self::shared::Breaker;
pub use self::trip::{OUTCOMES_MAX, Trip};
