//! Single-threaded retry budget and its per-bucket ledger.

use super::policy::{BudgetPolicy, UNITS_PER_CALL};
use crate::Mono;

/// Buckets per window.
const BUCKETS: u64 = 10;

/// Each bucket's net change to the balance. The owner stores the balance itself: an integer in [`Core`], an
/// atomic in [`Budget`](super::Budget).
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Ledger {
    /// Net change of each finished bucket; bucket `i` is at `i % BUCKETS`. The newest bucket's entry is zero.
    nets: [i64; BUCKETS as usize],
    /// The balance when the newest bucket started.
    opening_balance: i64,
    /// Number of the newest bucket, counted from clock zero.
    newest: u64,
    bucket_ns: u64,
}

impl Ledger {
    pub(super) fn new(policy: &BudgetPolicy) -> Ledger {
        Ledger {
            nets: [0; BUCKETS as usize],
            opening_balance: policy.initial_balance(),
            newest: 0,
            // The window is at most an hour, so the cast is safe.
            bucket_ns: policy.window().as_nanos() as u64 / BUCKETS,
        }
    }

    /// Advances to the bucket containing `now` and reverses the nets of expired buckets. `fetch_sub`
    /// subtracts from the balance and returns its previous value. Does nothing if the clock appears to go
    /// backwards.
    pub(super) fn rotate(&mut self, now: Mono, mut fetch_sub: impl FnMut(i64) -> i64) {
        let bucket = now.0 / self.bucket_ns;
        if bucket <= self.newest {
            return;
        }
        // After an idle period longer than the window, the bucket being closed expires too.
        let all_expire = bucket - self.newest >= BUCKETS;
        let end = if all_expire { self.newest + BUCKETS } else { bucket + 1 };
        let mut expired = 0;
        for newer in self.newest + 1..end {
            expired += std::mem::take(&mut self.nets[slot(newer)]);
        }
        // One atomic subtraction both reads this bucket's closing balance and opens the next.
        let closing_balance = fetch_sub(expired);
        let net = closing_balance - self.opening_balance;
        self.opening_balance = closing_balance - expired;
        if all_expire {
            fetch_sub(net);
            self.opening_balance -= net;
        } else {
            self.nets[slot(self.newest)] = net;
        }
        self.newest = bucket;
    }

    /// When the newest bucket ends, in clock nanoseconds. Also serves as the bucket's identity.
    pub(super) fn bucket_end(&self) -> u64 {
        (self.newest + 1).saturating_mul(self.bucket_ns)
    }
}

/// A bucket's ring index, shared with the bucket that expires when it starts.
fn slot(bucket: u64) -> usize {
    (bucket % BUCKETS) as usize
}

/// Converts `cost` retries to balance units.
pub(super) fn units(cost: u32) -> i64 {
    i64::from(cost) * UNITS_PER_CALL
}

/// Single-threaded retry budget. [`Budget`](super::Budget) does the same arithmetic on an atomic.
#[derive(Debug, Clone, PartialEq)]
pub struct Core {
    balance: i64,
    /// Balance units added per call.
    deposit_units: i64,
    ledger: Ledger,
}

impl Core {
    /// Starts with the initial balance.
    #[must_use]
    pub fn new(policy: BudgetPolicy) -> Core {
        Core {
            balance: policy.initial_balance(),
            deposit_units: policy.deposit_units(),
            ledger: Ledger::new(&policy),
        }
    }

    /// Records a call's first attempt.
    pub fn deposit(&mut self, now: Mono) {
        self.rotate(now);
        self.balance += self.deposit_units;
    }

    /// Spends `cost` on a retry or hedge. Returns false if the budget does not allow it.
    pub fn withdraw(&mut self, now: Mono, cost: u32) -> bool {
        self.rotate(now);
        let allowed = self.balance >= units(cost);
        if allowed {
            self.balance -= units(cost);
        }
        allowed
    }

    fn rotate(&mut self, now: Mono) {
        let balance = &mut self.balance;
        self.ledger.rotate(now, |units| {
            *balance -= units;
            *balance + units
        });
    }
}
