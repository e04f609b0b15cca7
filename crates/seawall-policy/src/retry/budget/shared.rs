//! Thread-safe retry budget: a call and its retry cost two atomic adds.

use super::core::{Ledger, units};
use super::policy::BudgetPolicy;
use crate::Mono;
use crate::sync::{AtomicI64, AtomicU64, CachePadded, Mutex, Ordering, lock};

/// Retry and hedge budget shared by threads. See [`super`] for the algorithm.
#[derive(Debug)]
pub struct Budget {
    /// Written by every call.
    balance: CachePadded<AtomicI64>,
    /// End of the newest bucket, in clock nanoseconds. Stored after the rotation, so a thread that sees it
    /// adds to the new bucket.
    bucket_end: AtomicU64,
    /// End of the bucket in which a withdrawal was last rejected. While that bucket is the newest,
    /// withdrawals check the balance first, because refunds are expensive.
    rejected_bucket: AtomicU64,
    /// Balance units added per call.
    deposit_units: i64,
    ledger: Mutex<Ledger>,
}

impl Budget {
    /// Starts with the part of the allowance that does not depend on calls.
    #[must_use]
    pub fn new(policy: BudgetPolicy) -> Budget {
        let ledger = Ledger::new(&policy);
        Budget {
            balance: CachePadded(AtomicI64::new(policy.initial_balance())),
            bucket_end: AtomicU64::new(ledger.bucket_end()),
            rejected_bucket: AtomicU64::new(0),
            deposit_units: policy.deposit_units(),
            ledger: Mutex::new(ledger),
        }
    }

    /// Records a call's first attempt. Do not call it for retries, or they would fund further retries.
    #[inline]
    pub fn deposit(&self, now: Mono) {
        if now.0 >= self.bucket_end.load(Ordering::Acquire) {
            self.try_rotate(now);
        }
        self.balance.0.fetch_add(self.deposit_units, Ordering::Relaxed);
    }

    /// Spends `cost` on a retry or hedge. Returns false if the budget does not allow it.
    #[inline]
    pub fn withdraw(&self, now: Mono, cost: u32) -> bool {
        let mut bucket_end = self.bucket_end.load(Ordering::Acquire);
        if now.0 >= bucket_end {
            bucket_end = self.rotate(&mut lock(&self.ledger), now);
        }
        let cost = units(cost);
        if self.rejected_bucket.load(Ordering::Relaxed) == bucket_end
            && self.balance.0.load(Ordering::Relaxed) < cost
        {
            return false;
        }
        // Subtract first, then check: one atomic operation. Loading first would fetch a contended cache line
        // twice, and compare-and-swap would need a loop.
        if self.balance.0.fetch_sub(cost, Ordering::Relaxed) >= cost {
            return true;
        }
        self.refund(cost, bucket_end);
        false
    }

    /// Rotates an ended bucket without blocking. If the lock is held, its holder is either rotating or
    /// refunding, in which case the next call rotates.
    #[cold]
    fn try_rotate(&self, now: Mono) {
        if let Ok(mut ledger) = self.ledger.try_lock() {
            self.rotate(&mut ledger, now);
        }
    }

    #[cold]
    fn rotate(&self, ledger: &mut Ledger, now: Mono) -> u64 {
        ledger.rotate(now, |units| self.balance.0.fetch_sub(units, Ordering::Relaxed));
        self.bucket_end.store(ledger.bucket_end(), Ordering::Release);
        ledger.bucket_end()
    }

    /// Undoes a rejected withdrawal. If the bucket has since ended, the cost stays spent in that bucket.
    #[cold]
    fn refund(&self, cost: i64, bucket_end: u64) {
        let ledger = lock(&self.ledger);
        if ledger.bucket_end() == bucket_end {
            self.balance.0.fetch_add(cost, Ordering::Relaxed);
            self.rejected_bucket.store(bucket_end, Ordering::Relaxed);
        }
    }
}
