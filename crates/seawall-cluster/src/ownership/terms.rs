//! The loop that begins a term for each range that this process is to own, and ends the others. It runs beside the
//! renewals, so that a slow claim or a slow request cannot cost the lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::telemetry::Counter;
use seawall_store::{Epoch, Shard, ShardSet};
use tokio::time::{sleep, timeout};

use super::databases::{Databases, shards_of};
use super::view::Slot;
use super::{Hooks, Ownership, Range, Term, View};
use crate::lease::POLL_INTERVAL;

/// How long a hand-over waits for requests in flight. Later writes are fenced.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(1);
const IN_FLIGHT_POLL: Duration = Duration::from_millis(2);

pub(super) struct Terms {
    pub(super) system: &'static str,
    pub(super) ownership: Ownership,
    pub(super) set: ShardSet,
    pub(super) databases: Arc<Databases>,
    pub(super) hooks: Arc<dyn Hooks>,
    pub(super) begun: Counter,
    /// The failpoint `no-fencing`.
    pub(super) skips_fencing: bool,
}

/// A range whose term is being started.
struct Start {
    range: Range,
    database: usize,
    /// The shards that it cannot begin without: its own, and that of its lease.
    needed: BTreeSet<u32>,
    /// Of that lease, when the start began.
    losses: u64,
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
        let unwanted = self.active(|is_wanted, term| !is_wanted || term.has_ended() || term.is_closing());
        let drained = async {
            while unwanted.iter().filter(|term| !term.has_ended() && !term.close()).count() > 0 {
                sleep(IN_FLIGHT_POLL).await;
            }
        };
        drop(timeout(IN_FLIGHT_WAIT_MAX, drained).await);
        self.end(&unwanted);

        let starts = self.take_startable();
        let can_claim = starts.is_empty() || self.begin(&starts).await;
        self.ownership.0.health().cannot_claim = !can_claim;
        !self.ownership.view().ranges.iter().any(|state| state.is_wanted && matches!(state.slot, Slot::Idle))
    }

    /// Replaces the terms that began without a shard once it takes claims again. Adding the claim to a running term would
    /// skip [`Hooks::prepare`], and could undo a fence that was raised meanwhile. Never returns.
    pub(super) async fn keep_completing(&self) {
        let is_missed =
            |view: &View, shard: &Shard| view.terms().any(|term| !term.has_claimed(shard.index()));
        let mut views = self.ownership.subscribe();
        loop {
            drop(views.wait_for(|view| self.set.iter().any(|shard| is_missed(view, shard))).await);
            sleep(POLL_INTERVAL).await;

            let missed =
                Vec::from_iter(self.set.iter().filter(|shard| is_missed(&self.ownership.view(), shard)));
            let scopes = [self.system.to_owned()];
            let claims = join_all(missed.iter().map(|shard| self.claim_on(shard, &scopes))).await;
            for (shard, _) in missed.iter().zip(claims).filter(|(_, claim)| claim.is_some()) {
                let view = self.ownership.view();
                view.terms()
                    .filter(|term| !term.has_claimed(shard.index()))
                    .for_each(|term| _ = term.close());
                self.ownership.0.lease.terms_changed.notify_one();
            }
        }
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
        self.ownership.0.view.send_modify(|view| {
            terms.iter().for_each(|term| view.ranges[term.range().index()].slot = Slot::Idle);
        });
        self.ownership.refresh();
        tracing::info!(system = self.system, ranges = terms.len(), is_lost, "stopped serving ranges");
    }

    /// Marks the ranges that can begin now as starting.
    fn take_startable(&self) -> Vec<Start> {
        let lacks_database = self.ownership.lacks_database();
        let mut starts = Vec::new();
        // Under the view's lock, so that a range is either released or started.
        self.ownership.0.view.send_if_modified(|view| {
            // That member reaches the database, where it may change what a term must know, and is about to take over.
            if lacks_database && view.members.iter().any(|m| m.is_healthy && m.is_placed && !view.is_own(m)) {
                return false;
            }
            for (range, state) in Range::all().zip(&mut view.ranges) {
                if state.is_wanted
                    && matches!(state.slot, Slot::Idle)
                    && let Some(start) = self.start_of(range, state.database)
                {
                    state.slot = Slot::Starting;
                    starts.push(start);
                }
            }
            false
        });
        starts
    }

    /// `None` without the leases: a process that may have been removed would only fence the rightful owner.
    fn start_of(&self, range: Range, database: usize) -> Option<Start> {
        let mut needed = shards_of(&self.set, range);
        needed.insert(self.databases.all[database].shard);
        let losses = self.databases.all[database].lease.losses();
        needed.iter().all(|shard| self.databases.reaches(*shard)).then_some(Start {
            range,
            database,
            needed,
            losses,
        })
    }

    /// Returns false if no shard took the claims, or the system could not prepare.
    async fn begin(&self, starts: &[Start]) -> bool {
        let Some(terms) = self.claim(starts).await else {
            self.activate(starts, &[]);
            return false;
        };
        if !terms.is_empty() && !self.hooks.prepare(&terms).await {
            terms.iter().for_each(|term| term.end());
            self.hooks.ended(&terms, false);
            self.activate(starts, &[]);
            return false;
        }
        self.activate(starts, &terms);
        true
    }

    /// Fences the previous owners on every shard that responds, and returns the terms that have the shards they need.
    async fn claim(&self, starts: &[Start]) -> Option<Vec<Arc<Term>>> {
        let member = self.ownership.view().own.as_ref()?.number;
        let unshared = if self.skips_fencing { format!("/{member}") } else { String::new() };
        let mut scopes =
            Vec::from_iter(starts.iter().map(|start| format!("{}/{}{unshared}", self.system, start.range)));
        // The scope of a leader of a release without ranges.
        scopes.push(self.system.to_owned());
        let claims = join_all(self.set.iter().map(|shard| self.claim_on(shard, &scopes))).await;

        let mut terms = Vec::new();
        for (i, (start, scope)) in starts.iter().zip(scopes).enumerate() {
            if start.needed.iter().all(|shard| claims[*shard as usize].is_some()) {
                let epochs = claims.iter().map(|epochs| Some(epochs.as_ref()?[i])).collect();
                let database = &self.databases.all[start.database];
                terms.push(Arc::new(Term::new(start.range, member, scope, epochs, database)));
            }
        }
        claims.iter().any(Option::is_some).then_some(terms)
    }

    async fn claim_on(&self, shard: &Shard, scopes: &[String]) -> Option<Vec<Epoch>> {
        if !self.databases.reaches(shard.index()) {
            return None;
        }
        let warn = |error: &_| {
            tracing::warn!(system = self.system, shard = shard.index(), %error, "cannot claim ranges yet");
        };
        // A database that has just failed must not hold up the others' ranges until the claim's deadline.
        let lapsed = async {
            while self.databases.reaches(shard.index()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            claim = shard.claim_all(scopes) => claim.inspect_err(warn).ok(),
            () = lapsed, if self.databases.all.len() > 1 => None,
        }
    }

    /// Ends the starts. Those without a term become idle again.
    fn activate(&self, starts: &[Start], terms: &[Arc<Term>]) {
        self.ownership.0.view.send_modify(|view| {
            for start in starts {
                let term = terms.iter().find(|term| term.range() == start.range);
                if let Some(term) = term
                    && self.databases.all[start.database].lease.losses() != start.losses
                {
                    term.end();
                }
                view.ranges[start.range.index()].slot = term.cloned().map_or(Slot::Idle, Slot::Active);
            }
        });
        self.ownership.refresh();

        if !terms.is_empty() {
            self.begun.inc_by(terms.len() as u64);
            tracing::info!(system = self.system, ranges = terms.len(), "serving ranges");
        }
    }
}
