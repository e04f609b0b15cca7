//! Hedged requests: if a response is slow, send a copy to another callee and use the first response.
//!
//! ## Hedging at the p95
//!
//! A page that calls 100 services waits for the slowest: if 1 % of calls take a second, 63 % of pages do.
//! Duplicating every call would help but double the load. Duplicating only calls slower than the p95 helps
//! nearly as much and costs 5 % (Dean and Barroso, *The Tail at Scale*, 2013). The p95 is measured, because a
//! configured delay goes stale when the callee changes.
//!
//! ## Budget
//!
//! A hedge adds the same load as a retry, so it draws on the same [`Budget`](super::Budget). This also keeps
//! hedging from amplifying an overload: when a callee slows down, nearly every call exceeds the last minute's
//! p95 and would be duplicated. Non-idempotent calls are not hedged (`idempotent_only`).
//!
//! ```text
//! sent = 1, send the call
//! loop: wait for a response, for at most hedge.wait(now, sent, idempotent)
//!       response: hedge.record(now, total latency), cancel the other copies, done
//!       none yet: if budget.withdraw(now, COST) { send a copy to another callee, sent += 1 }
//! ```
//!
//! ## What to record
//!
//! Record the total latency from the first send to the first response, or the full timeout if there was none.
//! A hedged call then still counts as slower than the delay, and the hedge rate stays at 1 in 20. Recording
//! only the winning copy's latency would replace slow samples with fast ones, lower the p95 and hedge more
//! calls: in a test with exponential latencies, that settles at 1 in 10.

mod core;
mod policy;
mod shared;

pub use self::core::Core;
pub use self::policy::{After, COPIES_MAX, ParseError, Policy};
pub use self::shared::Hedge;
