//! Concurrency limits and bulkheads.
//!
//! By Little's law, in flight = rate × latency. So 1,024 permits at 10 ms each allow 100,000 requests per
//! second. If the callee slows to 1 s they allow 1,000, and the rest are rejected immediately. There is no
//! queue, because queueing in front of a saturated callee adds latency and no capacity.
//!
//! A permit is released on drop, whether the call returned, failed, panicked or was cancelled.
//! [`BorrowedPermit`] borrows the limit and costs one add and one subtract. [`OwnedPermit`] can move between
//! tasks and threads, and costs twice as much because it also updates a reference count.
//!
//! ## Bulkheads
//!
//! A bulkhead gives each callee its own limits, so that a hung service holds only its own permits and none of
//! another's. A [`Bulkhead`] is two limits: one for calls in flight and one for connections.

mod limit;
mod policy;
mod presets;

pub(crate) use self::limit::SpareWord;
pub use self::limit::{BorrowedPermit, Full, Limit, OwnedPermit};
pub use self::policy::{Bulkhead, PERMITS_MAX, Policy};
pub use self::presets::{PRESETS, preset};

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    self::limit::{Inside, Place},
    self::policy::PLACES_MAX,
};
