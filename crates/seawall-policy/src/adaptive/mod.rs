//! Adaptive concurrency limit, for callees of unknown capacity.
//!
//! ## Goal
//!
//! A callee that handles 40 concurrent calls of 10 ms each serves 4,000 per second. With 400 in flight it
//! still serves 4,000 per second, but each takes 100 ms. The right limit is that knee: a lower one wastes
//! capacity, and a higher one only fills the queue. As long as latency equals the callee's unloaded latency
//! (the *baseline*), nothing is queueing.
//!
//! ## Update rule, once per window (500 ms)
//!
//! | observation | new limit |
//! |---|---|
//! | latency up to `tolerance` × baseline, and the limit was reached | limit + √limit |
//! | latency above that | limit × (tolerance × baseline / latency), at least half |
//! | a fraction of calls timed out or reported overload | reduced by that fraction, to at least half |
//!
//! The first two are smoothed. √limit is Envoy's headroom: larger limits grow in larger but still modest
//! steps. It is added only while there is no queueing. Envoy's gradient controller always adds it, and so
//! settles at limit − √limit = tolerance × knee, which with its tolerance of 1.25 is 37 % above a knee of 100
//! and 53 % above a knee of 20. This limit settles near tolerance × knee. A limit that is never reached does
//! not grow, since the higher value would be untested until the first burst.
//!
//! ## Measuring the baseline
//!
//! The baseline cannot be observed passively, because under constant load every window has some queueing. A
//! long-term average (Netflix's Gradient2) follows a standing queue, so the limit drifts upwards. The minimum
//! latency (Vegas) is that of a cache hit. So, as in Envoy, it is measured by lowering the limit for one
//! window every `probe_every`. The probe halves the limit where Envoy drops it to 3: half of a limit near the
//! knee is enough to drain the queue, and costs half the permits in one window out of sixty.
//!
//! A limit that has halved on its own counts as a probe too, and shows whether the callee is saturated or
//! just slower. If latency fell with the limit, queueing was the cause and the baseline is kept. Otherwise
//! the new latency becomes the baseline and the limit grows again, so a callee that slows from 10 ms to 20 ms
//! regains its permits within seconds.
//!
//! ## Limits
//!
//! Failures unrelated to load (an error, a refused connection) are left to the [breaker](crate::breaker).
//! When several callers share a callee, each backs off from the others' queueing, but their probes are not
//! synchronized, so each baseline includes the others' load. If the capacity is known, use a fixed
//! [`Limit`](crate::inflight::Limit). Small capacities are estimated less precisely (13 or 14 for 10),
//! because √limit is then a large step.

mod core;
mod policy;
mod shared;
mod stats;

pub use self::core::{Core, Sample};
pub use self::policy::{Policy, SAMPLES_MAX};
pub use self::shared::Adaptive;
