//! Leader election by a lease row: the loop that acquires, renews and releases it.
//!
//! [`crate::lease`] decides when a lease has expired. Each system keeps the row in its own table and implements
//! [`Candidate`] to reach it and to react to changes of leadership. Requests consult [`Leadership`].
//!
//! A term outlasts a lease that could not be renewed. If the row is still this process's when the store returns, no
//! other process has led, and the term resumes with its caches.
//!
//! A leader that is not [eligible](Candidate::is_eligible) keeps serving, and offers the lease in the row. It releases
//! the lease only once an eligible standby has accepted, so an outage that affects every process changes nothing.
//!
//! An idle election costs one transaction a second: the leader's renewal, or a standby's read.

mod read_lease;
mod row;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Mono, Wall};
use seawall_store::Position;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub use self::row::Lease;
use self::row::Offer;
use crate::leadership::{Leadership, Role};
use crate::lease::{Core, POLL_INTERVAL, RENEW, Step, TTL, VALIDITY};

/// How long before the end of the shutdown grace period a leader that is still draining releases its lease; at most
/// a quarter of that period.
const RELEASE_MARGIN: Duration = Duration::from_millis(500);
/// Minimum time between two polls that a busy shard or waiting requests cause.
const POLL_GAP: Duration = Duration::from_millis(100);
/// How long a hand-over waits for requests in flight. Later writes are fenced.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a stopping or ineligible process leaves a free lease to others: longer than a standby's polling interval.
/// After that it takes the lease, because any leader is better than none.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(1_500);
/// How long a leader is ineligible before it offers the lease. By then a standby has noticed an outage that they share.
const OFFER_AFTER: Duration = Duration::from_millis(1_500);

/// A read of the row that takes this long was held, as during a switchover of the database.
const STALL_MIN: Duration = Duration::from_millis(500);

const UNREACHABLE: &str = "cannot reach the store";

/// A system's side of an election.
pub trait Candidate: Send + Sync {
    /// State that exists while this process leads.
    type Term: Send + Sync;
    /// A storage error.
    type Error: Debug + Send;

    /// Reads the lease row.
    fn read(&self) -> impl Future<Output = Result<Option<Lease>, Self::Error>> + Send;

    /// Notifies of commits to the row's shard, which include every change of holder.
    fn changes(&self) -> watch::Receiver<Position>;

    /// Writes `new` if the row still equals `seen`, and returns whether it did. A renewal should not appear in
    /// [`Candidate::changes`], or it wakes every reader of the change stream.
    fn swap(
        &self,
        new: &Lease,
        seen: Option<&Lease>,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Deletes the row if `holder` still holds it.
    fn delete(&self, holder: &str) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Whether the row is in a local file. If so, the leader keeps serving for as long as it can read the row.
    fn is_local(&self) -> bool {
        false
    }

    /// Whether this process could do the leader's work now. If not, it hands over to a standby that could.
    fn is_eligible(&self) -> bool {
        true
    }

    /// Completes when the row's shard set must be opened again. The term then ends at once and the row stays, so
    /// that no standby takes it before the next incarnation of this process does.
    fn outdated(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Fences the previous leader and starts a term. After `None`, the next poll tries again.
    fn begin_term(&self) -> impl Future<Output = Option<Self::Term>> + Send;

    /// Completes when the system finds out by itself, for example from a fenced write, that `term` is over.
    fn fenced(&self, _term: &Self::Term) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Stops acting as the leader. `is_lost` is false if the lease is about to be released voluntarily.
    fn end_term(&self, term: Self::Term, is_lost: bool);

    /// Reports on every poll that another process leads, or that none does and this one leaves it to others.
    fn follow(&self, _leader: Option<Lease>) {}
}

/// Competes for a lease on behalf of a [`Candidate`].
pub struct Election<C: Candidate> {
    system: &'static str,
    candidate: Arc<C>,
    leadership: Leadership,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    changes: watch::Receiver<Position>,
    core: Core,
    ours: Lease,
    row: RowState,
    term: Option<C::Term>,
    /// The other process's lease at the last poll.
    followed: Option<Lease>,
    /// Whether any process was seen to write the row. Until then, its holder may be long dead.
    has_seen_leader: bool,
    has_polled: bool,
    next_poll: Mono,
    /// Since when this process has been leaving a free lease to others.
    free_since: Option<Mono>,
    ineligible_since: Option<Mono>,
    /// The last holder offered the lease, so it is meant for an eligible process.
    was_offered: bool,
    /// The holder that this process replaced may still have a read lease.
    must_delay_term: bool,
    is_failing: bool,
    has_resigned: bool,
    /// The failpoint `no-fencing`.
    ignores_expiry: bool,
}

/// What this process knows of the stored row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowState {
    NotOurs,
    /// A write failed, and may still have been applied.
    MaybeOurs,
    /// It equals `Election::ours`.
    Ours,
}

impl<C: Candidate> Election<C> {
    /// Prepares to compete with the lease `ours`, and to report to `leadership`. `system` appears in log lines.
    pub fn new(
        system: &'static str,
        candidate: C,
        mut ours: Lease,
        leadership: Leadership,
        host: &Host,
    ) -> Self {
        if candidate.is_local() {
            ours.announce_read_leases();
        }
        Self {
            system,
            changes: candidate.changes(),
            candidate: Arc::new(candidate),
            leadership,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            core: Core::new(ours.holder.clone(), ours.address.clone()),
            ours,
            row: RowState::NotOurs,
            term: None,
            followed: None,
            // The previous incarnation saw one a moment ago, and a standby should stay ready.
            has_seen_leader: crate::relay::is_relaying(system),
            has_polled: false,
            next_poll: Mono(0),
            free_since: None,
            ineligible_since: None,
            was_offered: false,
            must_delay_term: false,
            is_failing: false,
            has_resigned: false,
            ignores_expiry: host.plants.has("no-fencing"),
        }
    }

    /// Competes until [`Leadership::resign`] is called or the shutdown grace period is nearly over. Then releases the
    /// lease and keeps tracking the leader. Returns only after [`Candidate::outdated`].
    pub async fn run(mut self) {
        let (tasks, leadership) = (self.tasks.clone(), self.leadership.clone());
        let (candidate, ours, clock) = (self.candidate.clone(), self.ours.clone(), self.clock.clone());
        let extending = async {
            if ours.uses_read_leases() {
                read_lease::keep_extending(&*candidate, &ours.holder, &leadership, &*clock).await;
            }
        };
        let grace_ends = async {
            let grace = tasks.stopping().await;
            sleep(grace - RELEASE_MARGIN.min(grace / 4)).await;
        };
        let competing = async {
            tokio::select! {
                () = self.keep_polling() => {}
                () = leadership.resignation_requested() => {}
                () = grace_ends => {}
            }
            self.has_resigned = true;
            self.release().await;
            leadership.finish_resignation();
            self.keep_polling().await;
        };
        tokio::select! {
            biased;
            () = candidate.outdated() => {}
            _ = async { tokio::join!(competing, extending, leadership.publish_expiries()) } => {}
        }
        self.end(false);
        leadership.retire();
        leadership.finish_resignation();
    }

    async fn keep_polling(&mut self) {
        let mut is_stopping = false;
        loop {
            let pause = self.next_poll.since(self.clock.now());
            let Self { candidate, term, leadership, changes, tasks, .. } = &mut *self;
            let fenced = async {
                match &*term {
                    Some(term) => candidate.fenced(term).await,
                    None => std::future::pending().await,
                }
            };
            let woken = async {
                sleep(POLL_GAP).await;
                tokio::select! {
                    () = leadership.refresh_requested() => {}
                    Ok(()) = changes.changed(), if term.is_none() => {}
                }
            };
            tokio::select! {
                () = fenced => self.lose(),
                _ = tasks.stopping(), if !is_stopping => {
                    is_stopping = true;
                    // A standby can take over while this process drains.
                    if self.term.is_some() && self.leadership.has_standby() {
                        self.hand_over().await;
                    }
                }
                () = woken => {}
                () = sleep(pause) => {}
            }
            self.poll().await;
        }
    }

    /// Renews the lease, or reads the row and takes the lease if it is free or expired. Call it before
    /// [`Election::run`] to know the leader at start-up.
    pub async fn poll(&mut self) {
        self.changes.mark_unchanged();
        self.ineligible_since =
            (!self.candidate.is_eligible()).then(|| self.ineligible_since.unwrap_or(self.clock.now()));
        let result = self.try_poll().await;
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let next_poll = result.unwrap_or_else(|error| {
            if self.term.is_some() && !was_failing {
                tracing::warn!(system = self.system, ?error, "cannot renew the lease");
            } else {
                tracing::debug!(system = self.system, ?error, "cannot read or write the lease");
            }
            None
        });
        self.next_poll = next_poll.unwrap_or_else(|| self.clock.now() + POLL_INTERVAL);
    }

    /// Returns when to poll next, or `None` for soon.
    async fn try_poll(&mut self) -> Result<Option<Mono>, C::Error> {
        if self.row == RowState::Ours
            && self.term.is_some()
            && let Some(next) = self.write(Some(self.ours.clone())).await?
        {
            return Ok(Some(next));
        }
        if self.ignores_expiry && self.term.is_some() {
            return Ok(None);
        }
        let asked_at = self.clock.now();
        let row = self.candidate.read().await.inspect_err(|_| self.leadership.set_problem(UNREACHABLE))?;
        let now = self.clock.now();
        if now.since(asked_at) >= STALL_MIN {
            self.core.restart_wait(now);
        }
        // Only once: a process that starts later on the same port cannot do so while this one runs.
        let is_first = !std::mem::replace(&mut self.has_polled, true);
        let is_replaced = is_first && row.as_ref().is_some_and(|row| self.ours.replaces(row));
        let step = self.core.observe(row.as_ref().map(Lease::row), now);
        if step != Step::Ours {
            self.row = RowState::NotOurs;
            self.lose();
        }
        match (step, row) {
            (Step::Follow, Some(row)) if !is_replaced => {
                let next_poll = self.follow(row.clone(), asked_at);
                self.accept_offer(&row).await.map(|()| next_poll)
            }
            (Step::Ours, Some(row)) if row.offer() == Offer::Accepted && self.offer(now) == Offer::Open => {
                tracing::warn!(system = self.system, "cannot serve; handing over to a standby that can");
                (self.was_offered, self.free_since) = (true, None);
                self.hand_over().await;
                Ok(None)
            }
            _ if self.leaves_to_others(now) => {
                self.candidate.follow(None);
                self.leadership.set_role(Role::Vacant, None);
                Ok(None)
            }
            // Renew only once the term has begun, so that the lease expires if it cannot.
            (Step::Ours, row) if self.term.is_none() => {
                self.begin().await;
                if self.term.is_some() { self.write(row).await } else { Ok(None) }
            }
            (Step::Ours, row) => self.write(row).await,
            (_, row) => {
                self.must_delay_term = !is_replaced && row.as_ref().is_some_and(Lease::uses_read_leases);
                self.write(row).await
            }
        }
    }

    fn offer(&self, now: Mono) -> Offer {
        let is_due = self.ineligible_since.is_some_and(|since| now.since(since) >= OFFER_AFTER);
        if is_due { Offer::Open } else { Offer::None }
    }

    async fn accept_offer(&self, row: &Lease) -> Result<(), C::Error> {
        let can_lead = self.ineligible_since.is_none() && !self.has_resigned && !self.tasks.is_stopping();
        if row.offer() == Offer::Open && self.has_seen_leader && can_lead {
            // The new time makes the holder's next renewal conflict, so that it reads the row.
            let mut accepted = Lease { renewed_at: Wall(row.renewed_at.0 + 1), ..row.clone() };
            accepted.set_offer(Offer::Accepted);
            self.candidate.swap(&accepted, Some(row)).await?;
        }
        Ok(())
    }

    fn leaves_to_others(&mut self, now: Mono) -> bool {
        let is_unwanted = self.was_offered && self.ineligible_since.is_some();
        let is_leaving = (self.tasks.is_stopping() || is_unwanted) && self.term.is_none();
        self.has_resigned || is_leaving && now.since(*self.free_since.get_or_insert(now)) < SUCCESSOR_WAIT
    }

    fn follow(&mut self, row: Lease, asked_at: Mono) -> Option<Mono> {
        let previous = self.followed.replace(row.clone());
        self.has_seen_leader |= previous.as_ref().is_some_and(|previous| *previous != row);
        let role = Role::Standby(row.addresses().into());
        if previous.is_none_or(|previous| previous.holder != row.holder) {
            tracing::info!(system = self.system, leader = row.addresses(), "another process holds the lease");
        }
        (self.was_offered, self.free_since) = (row.offer() != Offer::None, None);
        self.candidate.follow(Some(row));
        if !self.has_seen_leader {
            self.leadership.set_role(role, None);
            self.leadership
                .set_problem("waiting for another process to renew its lease, or for it to expire");
            return None;
        }
        self.leadership.set_role(role, Some(asked_at + TTL));
        self.leadership.set_problem(UNREACHABLE);
        self.core.expires_at().map(|expiry| expiry.min(asked_at + RENEW))
    }

    /// Replaces `seen` with a new lease of ours. Returns when to renew it, or `None` if this process does not lead.
    async fn write(&mut self, seen: Option<Lease>) -> Result<Option<Mono>, C::Error> {
        // The time must change even if the clock stands still, or other processes would not see the renewal.
        let stored = seen.as_ref().filter(|seen| seen.holder == self.ours.holder);
        let latest = self.ours.renewed_at.0.max(stored.map_or(i64::MIN, |stored| stored.renewed_at.0));
        self.ours.renewed_at = Wall(self.clock.wall().0.max(latest + 1));
        self.row = RowState::MaybeOurs;
        let sent_at = self.clock.now();
        self.ours.set_offer(self.offer(sent_at));
        let swapped = self.candidate.swap(&self.ours, seen.as_ref()).await;
        if !swapped.inspect_err(|_| self.leadership.set_problem("cannot write the lease to the store"))? {
            return Ok(None);
        }
        self.row = RowState::Ours;
        if self.term.is_none() {
            self.leadership.set_role(Role::Vacant, None);
            self.begin().await;
        } else if self.leadership.subscribe().borrow().role == Role::Lapsed {
            tracing::info!(system = self.system, "lease renewed after it had expired");
        }
        if self.term.is_none() {
            return Ok(None);
        }
        self.leadership.hold_until(if self.ignores_expiry { Mono(u64::MAX) } else { sent_at + VALIDITY });
        self.leadership.set_role(Role::Leader, Some(sent_at + VALIDITY));
        Ok(Some(sent_at + RENEW))
    }

    async fn begin(&mut self) {
        if self.must_delay_term {
            sleep(read_lease::TAKEOVER_DELAY).await;
            self.must_delay_term = false;
        }
        self.term = self.candidate.begin_term().await;
        self.was_offered = false;
        (self.followed, self.has_seen_leader) = (None, true);
        if self.term.is_none() {
            self.leadership.set_problem("cannot claim the shards in the store");
        }
    }

    fn lose(&mut self) {
        if self.term.is_some() {
            tracing::warn!(system = self.system, "lease lost to another process");
            self.end(true);
        }
    }

    fn end(&mut self, is_lost: bool) {
        let Some(term) = self.term.take() else { return };
        self.leadership.end_term();
        self.leadership.set_role(Role::Vacant, None);
        self.candidate.end_term(term, is_lost);
    }

    async fn hand_over(&mut self) {
        self.leadership.set_role(Role::Vacant, None);
        drop(timeout(IN_FLIGHT_WAIT_MAX, self.leadership.idle()).await);
        self.release().await;
    }

    async fn release(&mut self) {
        // End the term first: nothing of ours may follow the next leader's start.
        self.end(false);
        // A free lease is taken without a delay, so one that still needs it must expire instead.
        if self.row == RowState::NotOurs || self.must_delay_term {
            return;
        }
        self.row = RowState::MaybeOurs;
        match self.candidate.delete(&self.ours.holder).await {
            Ok(()) => {
                self.row = RowState::NotOurs;
                tracing::info!(system = self.system, "lease released");
            }
            Err(error) => {
                tracing::warn!(system = self.system, ?error, "cannot release the lease; it will expire")
            }
        }
    }
}
