//! A non-blocking counting semaphore and its permits.

use std::sync::Arc;

use crate::sync::{AtomicU64, AtomicUsize, Ordering};

/// A concurrency limit. Clones share the same permits.
#[derive(Debug, Clone)]
pub struct Limit {
    shared: Arc<Shared>,
}

/// Field order matters: the words written on every call share one cache line. The `Arc` reference count,
/// which owned permits also write, is on the previous line, and the read-mostly fields are padded away.
#[derive(Debug)]
#[repr(C, align(64))]
struct Shared {
    in_flight: AtomicUsize,
    /// Unrelated to permits: see [`Limit::claim_spare`].
    spare: AtomicU64,
    /// Two cache lines, because x86 fetches them in pairs.
    _padding: [u64; 16],
    max: AtomicUsize,
    /// 1 if the last acquisition was rejected, else 0. Only a hint that selects the fast path.
    was_full: AtomicUsize,
    /// 1 once `spare` has been claimed, else 0.
    is_spare_claimed: AtomicUsize,
}

/// A permit that keeps its limit alive. Released on drop.
#[derive(Debug)]
#[must_use = "dropping the permit releases it"]
pub struct OwnedPermit {
    shared: Arc<Shared>,
}

/// A permit that borrows its limit, at half the cost of an [`OwnedPermit`]. Released on drop.
#[derive(Debug)]
#[must_use = "dropping the permit releases it"]
pub struct BorrowedPermit<'a> {
    shared: &'a Shared,
}

/// Exclusive handle to the spare atomic on a limit's cache line.
#[derive(Debug)]
pub(crate) struct SpareWord {
    shared: Arc<Shared>,
}

impl SpareWord {
    #[inline]
    pub(crate) fn word(&self) -> &AtomicU64 {
        &self.shared.spare
    }
}

/// All permits are in use. Respond immediately with 503 or equivalent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("concurrency limit of {max} reached")]
pub struct Full {
    /// The limit.
    pub max: usize,
}

impl Limit {
    /// Creates a limit with `max` permits; 0 rejects every call.
    #[must_use]
    pub fn new(max: usize) -> Limit {
        let [in_flight, max, was_full, is_spare_claimed] = [0, max, 0, 0].map(AtomicUsize::new);
        let spare = AtomicU64::new(0);
        Limit {
            shared: Arc::new(Shared { in_flight, spare, _padding: [0; 16], max, was_full, is_spare_claimed }),
        }
    }

    /// Acquires a permit that borrows this limit. Never blocks or allocates.
    #[inline]
    pub fn try_acquire(&self) -> Result<BorrowedPermit<'_>, Full> {
        self.shared.try_acquire()?;
        Ok(BorrowedPermit { shared: &self.shared })
    }

    /// Acquires an owned permit. Never blocks or allocates.
    #[inline]
    pub fn try_acquire_owned(&self) -> Result<OwnedPermit, Full> {
        self.shared.try_acquire()?;
        Ok(OwnedPermit { shared: Arc::clone(&self.shared) })
    }

    /// [`Limit::try_acquire`] without a guard, for callers that have their own.
    #[inline]
    pub(crate) fn acquire_raw(&self) -> Result<(), Full> {
        self.shared.try_acquire()
    }

    /// Releases a permit from [`Limit::acquire_raw`].
    #[inline]
    pub(crate) fn release(&self) {
        self.shared.release();
    }

    /// Claims a spare atomic on the same cache line as the in-flight count, for other state that is written
    /// on every admission, so that one fetch serves both. Returns `None` if it was ever claimed before.
    pub(crate) fn claim_spare(&self) -> Option<SpareWord> {
        let is_free = self.shared.is_spare_claimed.swap(1, Ordering::Relaxed) == 0;
        is_free.then(|| SpareWord { shared: Arc::clone(&self.shared) })
    }

    /// The fraction of permits in use; 1.0 means all.
    #[must_use]
    #[inline]
    pub fn ratio(&self) -> f64 {
        self.in_flight() as f64 / self.max().max(1) as f64
    }

    /// Changes the limit. Existing permits stay valid: after a reduction, calls are rejected until enough of
    /// them are released.
    pub fn set_max(&self, max: usize) {
        self.shared.max.store(max, Ordering::Relaxed);
    }

    /// Permits in use, which can exceed the limit after a reduction. May briefly include a call being
    /// rejected, but never misses a holder.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.load(Ordering::Relaxed)
    }

    /// The current limit.
    #[must_use]
    pub fn max(&self) -> usize {
        self.shared.max.load(Ordering::Relaxed)
    }
}

impl Shared {
    /// Increments, and undoes that if over the limit. Two adds are cheaper than a compare-and-swap loop; the
    /// only cost is a possible spurious rejection just as a permit is released. Relaxed, because the count
    /// guards no other memory.
    ///
    /// While saturated, load first: a rejection then costs three loads and does not contend with releases for
    /// the cache line. Otherwise skip the load, because another thread could take the line between the load
    /// and the add, forcing a second fetch (35 ns instead of 25 with two threads).
    #[inline]
    fn try_acquire(&self) -> Result<(), Full> {
        let max = self.max.load(Ordering::Relaxed);
        if self.was_full.load(Ordering::Relaxed) != 0 {
            if self.in_flight.load(Ordering::Relaxed) >= max {
                return Err(Full { max });
            }
            self.was_full.store(0, Ordering::Relaxed);
        }
        if self.in_flight.fetch_add(1, Ordering::Relaxed) < max {
            return Ok(());
        }
        self.release();
        self.was_full.store(1, Ordering::Relaxed);
        Err(Full { max })
    }

    #[inline]
    fn release(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for OwnedPermit {
    #[inline]
    fn drop(&mut self) {
        self.shared.release();
    }
}

impl Drop for BorrowedPermit<'_> {
    #[inline]
    fn drop(&mut self) {
        self.shared.release();
    }
}

#[doc(hidden)]
#[deprecated = "use `OwnedPermit`"]
pub type Place = OwnedPermit;

#[doc(hidden)]
#[deprecated = "use `BorrowedPermit`"]
pub type Inside<'a> = BorrowedPermit<'a>;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn zero_limit_rejects_every_call() {
        assert!(Limit::new(0).try_acquire_owned().is_err());
        assert!(Limit::new(0).try_acquire().is_err());
    }

    #[test]
    fn panic_releases_the_permit() {
        let limit = Limit::new(1);
        for owned in [true, false] {
            let clone = limit.clone();
            let result = std::panic::catch_unwind(move || {
                let _owned = owned.then(|| clone.try_acquire_owned().unwrap());
                let _borrowed = (!owned).then(|| clone.try_acquire().unwrap());
                std::panic::resume_unwind(Box::new("planned"));
            });
            assert!(result.is_err());
            assert_eq!(limit.in_flight(), 0);
        }
    }

    #[test]
    fn owned_and_borrowed_permits_share_one_limit() {
        let limit = Limit::new(2);
        let (owned, borrowed) = (limit.try_acquire_owned().unwrap(), limit.try_acquire().unwrap());
        assert_eq!(limit.in_flight(), 2);
        assert_eq!(
            (limit.try_acquire_owned().err(), limit.try_acquire().err()),
            (Some(Full { max: 2 }), Some(Full { max: 2 }))
        );
        drop(owned);
        assert!(limit.try_acquire().is_ok());
        drop(borrowed);
        assert_eq!(limit.in_flight(), 0);
    }

    #[test]
    fn spare_word_is_exclusive_and_shares_the_cache_line() {
        let limit = Limit::new(1);
        let spare = limit.clone().claim_spare().unwrap();
        assert!(limit.claim_spare().is_none());
        spare.word().store(u64::MAX, Ordering::Relaxed);
        let _borrowed = limit.try_acquire().unwrap();
        assert!(limit.try_acquire().is_err());
        assert_eq!((limit.in_flight(), spare.word().load(Ordering::Relaxed)), (1, u64::MAX));
        let [count, word] =
            [(&raw const limit.shared.in_flight).addr(), std::ptr::from_ref(spare.word()).addr()];
        assert_eq!(count / 64, word / 64, "one cache line");
    }

    #[test]
    fn owned_permit_outlives_its_limit_handle() {
        let limit = Limit::new(1);
        let clone = limit.clone();
        let permit = limit.try_acquire_owned().unwrap();
        drop(limit);
        assert!(clone.try_acquire().is_err());
        drop(permit);
        assert!(clone.try_acquire().is_ok());
    }
}
