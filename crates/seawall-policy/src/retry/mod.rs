//! Retries: backoff with jitter, retry budgets and hedging.
//!
//! ## Retry budget
//!
//! Retries multiply across layers. If the feed retries 3 times, the balancer twice and the discovery client 3
//! times, one request becomes 4 × 3 × 4 = 48 calls, just when the callee is failing. A per-request limit
//! cannot prevent that. So one [`Budget`] per callee limits retries to 20 % of the calls in the last 10 s,
//! plus 10 per second so that a quiet client can retry, plus 3. At 1,000 requests per second a dead callee
//! then sees 1,210 calls per second instead of 4,000. Hedged requests ([`hedge`]) use the same budget, since
//! they add the same load.
//!
//! ## Full jitter
//!
//! With jitter of only 10 % or ±20 %, a thousand clients that fail together also retry nearly together. A
//! delay drawn uniformly from zero to the full backoff spreads them evenly and halves the average wait. The
//! `…_low_jitter` and `…_no_jitter` presets use the narrower forms.
//!
//! ## What is not retried
//!
//! - Non-idempotent calls (`idempotent_only`) and failure classes that the policy does not list.
//! - Calls that cannot be retried before the deadline.
//! - Calls made while serving a request that is itself a retry ([`Attempt`]).
//! - An overload response ([`Outcome::Overloaded`](crate::Outcome::Overloaded)), on the same callee. Another
//!   callee may be tried, at double cost and after any `Retry-After`.
//!
//! The caller owns the loop: [`Policy::retries_below`] decides whether to retry at all,
//! [`Policy::next_after`] when, and [`Budget::withdraw`] whether the budget allows it. The caller also skips
//! backends that it has already tried.

mod attempt;
pub mod budget;
mod explain;
pub mod hedge;
mod policy;
mod presets;

pub use self::attempt::{Attempt, AttemptError, HEADER, amplification};
pub use self::budget::{Budget, BudgetPolicy, Core};
pub use self::policy::{ATTEMPTS_MAX, AttemptResult, Backoff, COST, Class, Jitter, Next, Policy, Reason};
pub use self::presets::{PRESETS, preset};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use self::policy::Tried;
