//! Retry budget: limits the retries and hedges of all callers of one callee.
//!
//! ```text
//! allowance per window = ratio × calls in the window + per_second × window + min_concurrency
//! ```
//!
//! ## One balance
//!
//! Only the difference between allowance and spending matters, so the budget stores one number, the
//! *balance*. It starts at `per_second × window + min_concurrency`, each call adds `ratio`, and a retry is
//! allowed if subtracting its cost leaves the balance non-negative. A call and its retry cost two atomic
//! adds; separate counts summed under a lock take twice as long.
//!
//! The unit is a millionth of a call, so ratios with up to six decimals are exact. Others are rounded down,
//! towards fewer retries, by at most one retry per million calls.
//!
//! ## Sliding window
//!
//! The window has ten buckets, as in the breaker. When a bucket ends, its *net* change to the balance is
//! stored. When it leaves the window, that change is reversed. So at any time
//!
//! ```text
//! balance = initial balance + nets of the buckets in the window
//!         = per_second × window + min_concurrency + ratio × calls - spent, over these buckets
//! ```
//!
//! and a non-negative balance means exactly that spending is within the allowance. Each net is the difference
//! between the balance readings at the bucket's two ends, so no update falls between buckets. After an idle
//! period longer than the window, all ten buckets expire and the balance returns to its initial value. The
//! balance can go negative without overspending, when calls expire before the retries they paid for; retries
//! then stop until those expire too.
//!
//! ## Concurrency
//!
//! The first thread to arrive after a bucket ends *rotates* it under a lock. A deposit does not wait for the
//! rotation and may land in either bucket. A withdrawal does wait, so that it cannot spend credit that has
//! just expired.
//!
//! A withdrawal subtracts first and refunds if the balance was too low. Until the refund, other withdrawals
//! may be rejected needlessly; two that together exceed the balance may both fail. If a rotation happened in
//! between, one bucket's net would be too low and the next one's too high, and the balance would be
//! overstated between their expiries. So a refund takes the lock and applies only if the bucket is still the
//! newest. Otherwise the cost counts as spent until that bucket expires. Every race thus results in fewer
//! retries, never more.
//!
//! This makes a rejection five times as expensive as a grant, and rejections come in bursts, because every
//! call to a dead callee requests a retry. So the first rejection in a bucket sets a flag, and until the
//! bucket ends, withdrawals check the balance first, which costs one load.

mod core;
mod policy;
mod shared;

pub use self::core::Core;
pub use self::policy::BudgetPolicy;
pub use self::shared::Budget;
