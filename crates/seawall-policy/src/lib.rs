//! Reliability policies (circuit breaker, retry, rate limit, load shedding and more) as pure state machines.
//!
//! Nothing here does I/O, reads a clock, starts a thread or uses unseeded randomness: time and the RNG are
//! arguments, and decisions are return values. A week of outages can therefore be tested in milliseconds, and
//! a trace can be replayed. Start with [`breaker`], which shows the common structure: a single-threaded
//! `Core`, plus a thread-safe wrapper built on atomics where the decision is on the request path.
//!
//! | purpose | module |
//! |---|---|
//! | circuit breaker | [`breaker`] |
//! | retries, retry budgets, hedging | [`retry`] |
//! | deadline propagation | [`deadline`] |
//! | admission control | [`admission`], which combines [`inflight`], [`adaptive`], [`rate`] and [`shed`] |
//! | request priorities | [`priority`] |
//! | graceful degradation | [`degradation`], driven by [`signal`] and [`quantile`] |
//! | autoscaling | [`autoscale`] |
//! | health checks | [`probe`] |
//! | lease expiry | [`lease`] |
//! | key placement | [`placement`] |
//! | restart backoff | [`restart`] |
//! | cache expiry, hot-key detection | [`cache`], [`hottest`] |
//! | policy files and their validation | [`mod@file`] |
//! | replaying a trace against a policy | [`replay`] |
//!
//! `examples/` shows a breaker around a client, load shedding in axum, feature degradation, and a replay.

#![warn(missing_docs)]

pub mod adaptive;
pub mod admission;
mod alias;
pub mod autoscale;
pub mod breaker;
pub mod cache;
mod compat;
mod counter;
pub mod deadline;
pub mod degradation;
pub mod duration;
pub mod file;
mod heap;
pub mod hottest;
pub mod inflight;
pub mod lease;
pub mod outcome;
pub mod placement;
pub mod priority;
pub mod probe;
pub mod quantile;
pub mod rate;
pub mod replay;
pub mod restart;
pub mod retry;
pub mod rng;
pub mod shed;
pub mod signal;
pub mod size;
mod sync;
pub mod time;

pub use outcome::Outcome;
pub use rng::Rng;
pub use time::{Clock, Mono, Wall};

#[doc(hidden)]
#[deprecated = "use `degradation`"]
pub use self::degradation as ladder;
