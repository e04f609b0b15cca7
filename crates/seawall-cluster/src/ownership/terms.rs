//! The loop that begins a term for each range that this process is to own, and ends the others. It runs beside the
//! renewals, so that a slow claim or a slow request cannot cost the lease.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::telemetry::Counter;
use seawall_store::ShardSet;
use tokio::time::{sleep, timeout};

use super::view::Slot;
use super::{Hooks, Ownership, Range, Term};
use crate::lease::POLL_INTERVAL;

/// How long a hand-over waits for requests in flight. Later writes are fenced.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(1);
const IN_FLIGHT_POLL: Duration = Duration::from_millis(2);

pub(super) struct Terms {
    pub(super) system: &'static str,
    pub(super) ownership: Ownership,
    pub(super) set: ShardSet,
    pub(super) hooks: Arc<dyn Hooks>,
    pub(super) begun: Counter,
    /// The failpoint `no-fencing`.
    pub(super) skips_fencing: bool,
}

impl Terms {
    /// Never returns.
    pub(super) async fn run(&self) {
        loop {
            if self.step().await {
                self.ownership.0.lease.terms_changed.notified().await;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns false if some terms could not begin.
    pub(super) async fn step(&self) -> bool {
        let unwanted = self.active(|is_wanted, term| !is_wanted || term.has_ended());
        let drained = async {
            while unwanted.iter().filter(|term| !term.has_ended() && !term.close()).count() > 0 {
                sleep(IN_FLIGHT_POLL).await;
            }
        };
        drop(timeout(IN_FLIGHT_WAIT_MAX, drained).await);
        self.end(&unwanted);
        let has_begun = self.begin().await;
        self.ownership.0.health().cannot_claim = !has_begun;
        has_begun
    }

    pub(super) fn end_all(&self) {
        self.end(&self.active(|_, _| true));
    }

    fn active(&self, filter: fn(bool, &Term) -> bool) -> Vec<Arc<Term>> {
        let view = self.ownership.0.view.borrow();
        let matching = view.ranges.iter().filter_map(|state| match &state.slot {
            Slot::Active(term) if filter(state.is_wanted, term) => Some(term.clone()),
            _ => None,
        });
        matching.collect()
    }

    fn end(&self, terms: &[Arc<Term>]) {
        if terms.is_empty() {
            return;
        }
        let is_lost = terms.iter().any(|term| term.has_ended());
        terms.iter().for_each(|term| term.end());
        self.hooks.ended(terms, is_lost);
        self.set_slots(terms.iter().map(|term| (term.range(), Slot::Idle)));
        tracing::info!(system = self.system, ranges = terms.len(), is_lost, "stopped serving ranges");
    }

    async fn begin(&self) -> bool {
        let (mut ranges, mut member) = (Vec::new(), 0);
        // Under the view's lock, so that a range is either released or started.
        self.ownership.0.view.send_if_modified(|view| {
            member = view.own.as_ref().map_or(0, |own| own.number);
            for (range, state) in Range::all().zip(&mut view.ranges) {
                if state.is_wanted && matches!(state.slot, Slot::Idle) {
                    state.slot = Slot::Starting;
                    ranges.push(range);
                }
            }
            false
        });
        if ranges.is_empty() {
            return true;
        }
        let Some(terms) = self.claim(&ranges, member).await else {
            self.set_slots(ranges.iter().map(|range| (*range, Slot::Idle)));
            return false;
        };
        let is_prepared = self.hooks.prepare(&terms).await;
        if !is_prepared {
            terms.iter().for_each(|term| term.end());
            self.hooks.ended(&terms, false);
            self.set_slots(ranges.iter().map(|range| (*range, Slot::Idle)));
            return false;
        }
        self.set_slots(terms.iter().map(|term| (term.range(), Slot::Active(term.clone()))));
        self.begun.inc_by(terms.len() as u64);
        tracing::info!(system = self.system, ranges = terms.len(), "serving ranges");
        true
    }

    /// Fences the previous owners on every shard.
    async fn claim(&self, ranges: &[Range], member: u32) -> Option<Vec<Arc<Term>>> {
        let lease = &self.ownership.0.lease;
        // A process that may have been removed would only fence the rightful owner.
        if !lease.is_held() {
            return None;
        }
        let unshared = if self.skips_fencing { format!("/{member}") } else { String::new() };
        let mut scopes =
            Vec::from_iter(ranges.iter().map(|range| format!("{}/{range}{unshared}", self.system)));
        // The scope of a leader of a release without ranges.
        scopes.push(self.system.to_owned());
        let claims = try_join_all(self.set.iter().map(|shard| shard.claim_all(&scopes))).await;
        let warn = |error: &_| tracing::warn!(system = self.system, %error, "cannot claim ranges yet");
        let claims = claims.inspect_err(warn).ok()?;
        let term = |(i, (range, scope)): (usize, (&Range, String))| {
            Arc::new(Term::new(
                *range,
                member,
                scope,
                claims.iter().map(|epochs| epochs[i]).collect(),
                lease.clone(),
            ))
        };
        Some(ranges.iter().zip(scopes).enumerate().map(term).collect())
    }

    fn set_slots(&self, slots: impl Iterator<Item = (Range, Slot)>) {
        self.ownership.0.view.send_modify(|view| {
            for (range, slot) in slots {
                // The lease was lost while the term was starting.
                if let Slot::Active(term) = &slot
                    && view.own.as_ref().is_none_or(|own| own.number != term.member_number())
                {
                    term.end();
                }
                view.ranges[range.index()].slot = slot;
            }
        });
        self.ownership.refresh();
    }
}
