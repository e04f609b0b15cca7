//! One process's ownership of one range, from its claim until the range moves or the lease is lost.
//!
//! Every check compares the lease with the clock. A timer is not enough: after SIGSTOP, a waiting request may run
//! before it.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use seawall_policy::{Clock, Mono};
use seawall_store::{Epoch, OwnerEpoch};
use tokio::sync::{Notify, watch};

use super::Range;
use super::databases::Database;

/// No claim returns it, so a write with it is fenced.
const UNCLAIMED: Epoch = Epoch(i64::MAX.unsigned_abs());
/// Added to the epochs of a database other than the first, so that they exceed those from before it decided its ranges.
const DIVIDED_EPOCHS: u64 = 1 << 32;

/// This process's lease in one database, which its terms for that database's ranges share.
pub(super) struct OwnLease {
    pub(super) clock: Arc<dyn Clock>,
    /// 0 while the process has none.
    until: AtomicU64,
    /// How often it was given up.
    losses: AtomicU64,
    /// Wakes the loop that begins and ends terms.
    pub(super) terms_changed: Arc<Notify>,
}

impl OwnLease {
    pub(super) fn new(clock: Arc<dyn Clock>) -> OwnLease {
        OwnLease { clock, until: AtomicU64::new(0), losses: AtomicU64::new(0), terms_changed: Arc::default() }
    }

    /// The lease for another database.
    pub(super) fn sibling(&self) -> OwnLease {
        OwnLease { terms_changed: self.terms_changed.clone(), ..OwnLease::new(self.clock.clone()) }
    }

    pub(super) fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.clock.coarse().0 < self.until.load(Ordering::Acquire)
    }

    pub(super) fn until(&self) -> Option<Mono> {
        Some(Mono(self.until.load(Ordering::Acquire))).filter(|until| until.0 != 0)
    }

    pub(super) fn hold_until(&self, until: Mono) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Like [`OwnLease::hold_until`], but does not bring back a lease that was given up.
    pub(super) fn extend(&self, until: Mono) {
        let extend = |held: u64| (held != 0).then_some(held.max(until.0));
        _ = self.until.try_update(Ordering::AcqRel, Ordering::Acquire, extend);
    }

    pub(super) fn give_up(&self) {
        self.until.store(0, Ordering::Release);
        self.losses.fetch_add(1, Ordering::AcqRel);
    }
}

/// A term. It outlasts a lease that could not be renewed: if no other process has revoked the lease by the time the
/// store returns, none has owned the range, and the term resumes with its caches.
pub struct Term {
    range: Range,
    member: u32,
    scope: String,
    /// One for each storage shard; `None` if it was away.
    epochs: Vec<Option<Epoch>>,
    /// The shard that stores the lease.
    lease_shard: u32,
    lease: Arc<OwnLease>,
    in_flight: AtomicUsize,
    is_closing: AtomicBool,
    has_ended: AtomicBool,
    ended: watch::Sender<bool>,
}

impl Term {
    pub(super) fn new(
        range: Range,
        member: u32,
        scope: String,
        epochs: Vec<Option<Epoch>>,
        database: &Database,
    ) -> Term {
        let (in_flight, is_closing, has_ended, ended) = Default::default();
        Term {
            range,
            member,
            scope,
            epochs,
            lease_shard: database.shard,
            lease: database.lease.clone(),
            in_flight,
            is_closing,
            has_ended,
            ended,
        }
    }

    /// The range.
    #[must_use]
    pub fn range(&self) -> Range {
        self.range
    }

    /// This process's [number](super::Member::number) during the term.
    #[must_use]
    pub fn member_number(&self) -> u32 {
        self.member
    }

    /// The term's epoch on the shard of its lease. It increases with every term of the range, within a history.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        let base = if self.lease_shard == 0 { 0 } else { DIVIDED_EPOCHS };
        Epoch(base + self.epochs[self.lease_shard as usize].unwrap_or_default().0)
    }

    /// Whether the term can write to `shard`. It begins without another range's shard that is away, and a new term
    /// replaces it once that is back.
    #[must_use]
    pub fn has_claimed(&self, shard: u32) -> bool {
        self.epochs.get(shard as usize).is_some_and(Option::is_some)
    }

    /// The fencing token for a write to any storage shard on behalf of this range.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn fence(&self, shard: u32) -> OwnerEpoch {
        OwnerEpoch { scope: self.scope.clone(), epoch: self.epochs[shard as usize].unwrap_or(UNCLAIMED) }
    }

    /// Whether no other process can own the range at this instant. Cheap enough for every cache hit.
    #[inline]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.lease.is_held() && !self.has_ended()
    }

    /// Whether the term is over for good.
    #[inline]
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Waits until the term is over.
    pub async fn ended(&self) {
        drop(self.ended.subscribe().wait_for(|has_ended| *has_ended).await);
    }

    /// Ends the term. Call it when a write is fenced. If this process still owns the range, a new term begins.
    pub fn end(&self) {
        if !self.has_ended.swap(true, Ordering::AcqRel) {
            self.ended.send_replace(true);
            self.lease.terms_changed.notify_one();
        }
    }

    /// Admits a request or a step of a background job, unless the lease has lapsed or the range is being handed over.
    #[must_use]
    pub fn admit(self: &Arc<Term>) -> Option<Permit> {
        // Counted first, so that a hand-over either sees the request or is seen by it.
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let permit = Permit(self.clone());
        (!self.is_closing.load(Ordering::SeqCst) && self.is_held()).then_some(permit)
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    /// Stops admitting, and returns whether all permits have been dropped.
    pub(super) fn close(&self) -> bool {
        self.is_closing.store(true, Ordering::SeqCst);
        self.in_flight.load(Ordering::SeqCst) == 0
    }
}

/// Permission to serve one request as the owner. A hand-over waits until it is dropped, for one second at most.
#[must_use = "hold it until the response is ready"]
pub struct Permit(Arc<Term>);

impl Deref for Permit {
    type Target = Arc<Term>;

    fn deref(&self) -> &Arc<Term> {
        &self.0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}
