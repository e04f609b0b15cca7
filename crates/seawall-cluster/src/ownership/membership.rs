//! The loop that renews this process's lease in one database and makes its changes to that layout. There is no coordinator:
//! any member revokes an expired lease, and each decides only for itself whether it is on the ring.
//!
//! An idle member costs one transaction a second, which renews the lease and reads the layout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::access::Suspension;
use seawall_net::host::{Failpoints, Host, chain};
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_store::{ShardSet, StorageError};
use tokio::sync::watch;
use tokio::time::sleep;

use super::databases::{Databases, FIRST};
use super::expiry::Expiries;
use super::layout::Layout;
use super::merge::{Merge, Observed};
use super::table::{Snapshot, Table};
use super::term::OwnLease;
use super::terms::Terms;
use super::view::{RangeState, Slot};
use super::{Member, Ownership, Range, Resignation};
use crate::lease::{POLL_INTERVAL, RENEW, TTL, VALIDITY};

/// Minimum time between two polls that waiting requests or moving ranges cause.
const POLL_GAP: Duration = Duration::from_millis(20);
/// How long a member is unhealthy beside a healthy one before it gives up its ranges. An outage that all members share
/// begins and ends for them within a shorter time, so it moves nothing.
const STEP_DOWN_AFTER: Duration = Duration::from_millis(1_500);
/// A poll that takes this long was held, as during a switchover of the database.
const STALL_MIN: Duration = Duration::from_millis(500);
/// Writes per poll, in case other members keep changing the layout.
const WRITES_MAX: usize = 8;

pub(super) struct Membership {
    system: &'static str,
    ownership: Ownership,
    databases: Arc<Databases>,
    database: usize,
    table: Table,
    refreshes: watch::Receiver<()>,
    set: ShardSet,
    tasks: Tasks,
    /// This process as it would join.
    candidate: Member,
    expiries: Expiries,
    /// The holder that had this process's port before it. Known after the first read.
    predecessor: Option<Option<String>>,
    /// How long after the revocation of a lease its holder may still serve.
    takeover_delay: Duration,
    next_renewal: Mono,
    next_poll: Mono,
    /// When the last successful read began, and when it ended.
    last_read: (Mono, Mono),
    step_down_since: Option<Mono>,
    has_stalled: bool,
    /// The failpoint `no-fencing`.
    ignores_expiry: bool,
    failpoints: Failpoints,
}

impl Membership {
    pub(super) fn new(
        terms: &Terms,
        database: usize,
        table: Table,
        candidate: Member,
        host: &Host,
    ) -> Membership {
        let takeover_delay =
            if table.shard.is_local() { super::read_lease::TAKEOVER_DELAY } else { Duration::ZERO };
        Membership {
            system: terms.system,
            ownership: terms.ownership.clone(),
            databases: terms.databases.clone(),
            database,
            table,
            refreshes: terms.ownership.0.refresh.subscribe(),
            set: terms.set.clone(),
            tasks: host.tasks.clone(),
            candidate,
            expiries: Expiries::default(),
            predecessor: None,
            takeover_delay,
            next_renewal: Mono(0),
            next_poll: Mono(0),
            last_read: (Mono(0), Mono(0)),
            step_down_since: None,
            has_stalled: false,
            ignores_expiry: terms.skips_fencing,
            failpoints: host.plants.clone(),
        }
    }

    /// Never returns.
    pub(super) async fn run(&mut self) {
        let (mut commits, mut is_stopping) = (self.table.shard.changed(), false);
        loop {
            let pause = self.next_poll.since(self.now()).max(POLL_GAP);
            // A timer runs only once it is polled, so these wake nothing until there is a change.
            let refresh_gap = sleep(POLL_GAP);
            let commit_gap = sleep(POLL_INTERVAL);
            let woken = async {
                _ = self.refreshes.changed().await;
                refresh_gap.await;
            };
            // Any commit may be a change of the layout.
            let committed = async {
                let changed = commits.changed().await;
                commit_gap.await;
                changed
            };
            tokio::select! {
                _ = self.tasks.stopping(), if !is_stopping => is_stopping = true,
                () = woken => {}
                Ok(()) = committed => {}
                () = sleep(pause) => {}
            }
            self.refreshes.mark_unchanged();
            commits.mark_unchanged();
            self.poll().await;
        }
    }

    pub(super) async fn poll(&mut self) {
        let result = self.try_poll().await;
        let has_changed =
            set_contains(&mut self.ownership.0.health().failing_in, self.database, result.is_err());
        if let Err(error) = result {
            if has_changed {
                let shard = self.table.shard.index();
                tracing::warn!(
                    system = self.system,
                    shard,
                    error = chain(&error),
                    "cannot read or renew the lease"
                );
            }
            self.next_poll = self.now() + POLL_INTERVAL;
        }
        if self.ownership.has_resigned() && self.has_left_everywhere() {
            self.ownership.advance(Resignation::Done);
        }
    }

    /// A lease that could not be deleted expires.
    fn has_left_everywhere(&self) -> bool {
        let view = self.ownership.view();
        let health = self.ownership.0.health();
        let mut databases = view.observed.iter().enumerate();
        databases.all(|(database, observed)| observed.own.is_none() || health.failing_in.contains(&database))
    }

    async fn try_poll(&mut self) -> Result<(), StorageError> {
        let started_at = self.now();
        let renewed = match self.is_member() && started_at >= self.next_renewal {
            true => self.table.renew(&self.candidate.holder).await,
            false => Ok(None),
        };
        let (mut snapshot, renewal_error) = match renewed {
            Ok(Some(snapshot)) => {
                self.renewed(started_at);
                (snapshot, None)
            }
            result => (self.table.read().await.inspect_err(|_| self.has_stalled = true)?, result.err()),
        };
        // A busy shard delays every write a little, which the TTL allows for.
        self.has_stalled |= self.now().since(started_at) >= STALL_MIN || renewal_error.is_some();
        self.observe(&snapshot, started_at);
        renewal_error.map_or(Ok(()), Err)?;
        for _ in 0..WRITES_MAX {
            let sent_at = self.now();
            let Some(written) = self.write_next(&snapshot).await? else { break };
            snapshot = match written {
                Some(snapshot) => snapshot,
                None => self.table.read().await?,
            };
            self.observe(&snapshot, sent_at);
        }
        let routine = if self.is_member() { self.next_renewal } else { started_at + RENEW };
        let is_moving = Range::all().any(|range| snapshot.layout.is_moving(range));
        let soon = (is_moving || !self.expiries.are_all_alive()).then(|| self.now() + POLL_GAP * 5);
        self.next_poll =
            [soon, self.expiries.next(self.takeover_delay)].into_iter().flatten().fold(routine, Mono::min);
        Ok(())
    }

    /// The holder counts from before it sent the renewal.
    fn renewed(&mut self, sent_at: Mono) {
        self.next_renewal = sent_at + RENEW;
        self.lease().hold_until(if self.ignores_expiry { Mono(u64::MAX) } else { sent_at + VALIDITY });
    }

    /// Makes the next change that `seen` calls for, if any, and returns the result of the write.
    async fn write_next(&mut self, seen: &Snapshot) -> Result<Option<Option<Snapshot>>, StorageError> {
        let (has_resigned, own) = (self.ownership.has_resigned(), self.own_in(seen).cloned());
        if has_resigned && own.is_none() || self.ignores_expiry && own.is_none() && self.is_serving() {
            return Ok(None);
        }
        if self.failpoints.has("no-handover") && self.tasks.is_stopping() {
            return Ok(None);
        }
        let mut layout = seen.layout.clone();
        let expired = self.expiries.expired(self.last_read.1).filter(|_| !self.failpoints.has("no-takeover"));
        if let Some((leader, _)) = &seen.single_leader {
            if expired.is_none() && !self.is_predecessor(leader) {
                return Ok(None);
            }
            // As a member without a lease, it is given the takeover delay like any other.
            layout.join(leader.clone(), None);
        } else if let Some((holder, renewals)) = expired {
            tracing::warn!(system = self.system, holder, "revoking the expired lease of another process");
            return self.table.revoke(holder, renewals).await.map(Some);
        }
        let is_gone =
            |member: &&Member| self.expiries.is_revoked(&member.holder, self.takeover_delay, self.now());
        seen.layout.members.iter().filter(is_gone).for_each(|member| layout.remove(member.number));
        match own {
            Some(own) if has_resigned && !self.is_serving() => layout.remove(own.number),
            Some(own) if self.given_number().is_none_or(|number| number == own.number) => {
                self.update(own.number, &mut layout);
                self.release(own.number, &seen.layout, &mut layout);
            }
            _ => return self.join(seen, layout).await,
        }
        if layout == seen.layout {
            return Ok(None);
        }
        self.table.swap(seen, &layout, None).await.map(Some)
    }

    async fn join(
        &mut self,
        seen: &Snapshot,
        mut layout: Layout,
    ) -> Result<Option<Option<Snapshot>>, StorageError> {
        let is_earlier_self = |m: &&Member| m.holder == self.candidate.holder || self.is_predecessor(m);
        let replaced = layout.members.iter().find(is_earlier_self).map(|member| member.number);
        let Some(number) = self.given_number().or((self.database == FIRST).then_some(0)) else {
            return Ok(None);
        };
        let joiner = Member { number, ..self.describe(&layout) };
        let Some(number) = layout.join(joiner, replaced) else { return Ok(None) };
        let sent_at = self.now();
        let written = self.table.swap(seen, &layout, layout.member(number)).await?;
        if written.is_some() {
            self.renewed(sent_at);
        }
        Ok(Some(written))
    }

    /// The number that the first database gave this process, which it takes in the others.
    fn given_number(&self) -> Option<u32> {
        self.ownership.view().own.as_ref().map(|own| own.number).filter(|_| self.database != FIRST)
    }

    /// This process as it would join now. Its entry is rebuilt from this, because an older release drops what it does not
    /// know.
    fn describe(&self, layout: &Layout) -> Member {
        // The registry refuses a host that was removed from the cluster.
        let is_refused = self.ownership.0.tokens.suspension() == Some(Suspension::Refused);
        let is_unfit = is_refused || self.tasks.is_stopping() || self.ownership.lacks_database();
        let adopted_division = self.ownership.view().division;
        let homes = self.homes();

        let health = self.ownership.0.health();
        let is_slowest = health.is_lossy && layout.is_loss_exceptional(&self.candidate);
        Member {
            is_healthy: health.is_healthy && !is_unfit && !is_slowest,
            is_lossy: health.is_lossy,
            is_clock_outvoted: self.ownership.0.cluster_clock.is_outvoted(),
            proposed_division: self.databases.division,
            adopted_division,
            homes,
            ..self.candidate.clone()
        }
    }

    /// Updates this member's entry.
    fn update(&mut self, number: u32, layout: &mut Layout) {
        let was_placed = layout.member(number).is_some_and(|own| own.is_placed);
        let mut own = Member { number, ..self.describe(layout) };
        let last_renewal = |other| self.expiries.last_renewal(&layout.member(other)?.holder);
        own.unreachable = self.ownership.0.links.unreachable(last_renewal);
        own.is_healthy &= !layout.is_isolated(number);

        let has_successor = layout.members.iter().any(|m| m.number != number && m.is_placed && m.is_healthy);
        let should_step_down = !own.is_healthy && has_successor;
        self.step_down_since = should_step_down.then(|| self.step_down_since.unwrap_or(self.now()));
        let is_due = |since| self.tasks.is_stopping() || self.now().since(since) >= STEP_DOWN_AFTER;
        let steps_down = self.step_down_since.is_some_and(is_due);
        set_contains(&mut self.ownership.0.health().stepped_down_in, self.database, steps_down);

        own.is_placed = !own.is_follower_only && (own.is_healthy || was_placed && !steps_down);
        layout.update(own);
    }

    /// Releases the ranges that were `seen` to be moving, and so cannot begin, once they are no longer served.
    fn release(&self, number: u32, seen: &Layout, layout: &mut Layout) {
        let view = self.ownership.view();
        for (range, state) in Range::all().zip(&view.ranges) {
            if layout.owner(range) == number && seen.is_moving(range) && !self.serves(state) {
                layout.release(range);
            }
        }
    }

    /// The runs of ranges whose first hash is on a shard with its primary in this process's region.
    fn homes(&self) -> Vec<(usize, usize)> {
        let is_home =
            |range: &Range| self.candidate.region.is_some() && self.set.of(range.bounds().0).is_home();
        let indexes = Vec::from_iter(Range::all().filter(is_home).map(Range::index));
        indexes.chunk_by(|a, b| a + 1 == *b).map(|run| (run[0], run[run.len() - 1])).collect()
    }

    /// Publishes a snapshot that was requested at `asked_at`.
    fn observe(&mut self, snapshot: &Snapshot, asked_at: Mono) {
        let now = self.now();
        // After a pause, this process cannot tell whether the others were able to renew.
        let has_stalled = std::mem::take(&mut self.has_stalled) || asked_at.since(self.last_read.0) >= TTL;
        self.last_read = (asked_at, now);
        self.expiries.observe(snapshot, &self.candidate.holder, now, has_stalled);
        if has_stalled && self.table.shard.is_switching_over() {
            self.expiries.reset(now);
        }

        let leader = snapshot.single_leader.as_ref().map(|(leader, _)| leader);
        let members = || snapshot.layout.members.iter().chain(leader);
        // Only once: a process that starts later on the same port cannot do so while this one runs.
        let find_predecessor = || members().find(|m| self.candidate.replaces(m)).map(|m| m.holder.clone());
        self.predecessor = Some(self.predecessor.take().unwrap_or_else(find_predecessor));
        let own = self.own_in(snapshot).map(|own| own.number);
        if self.ignores_expiry && own.is_none() && self.is_serving() {
            return;
        }
        let members = Vec::from_iter(members().map(|member| Arc::new(self.candidate.view_of(member))));
        self.publish(Observed {
            layout: snapshot.layout.clone(),
            own: members.iter().find(|member| Some(member.number) == own).cloned(),
            members,
            is_isolated: own.is_some_and(|own| snapshot.layout.is_isolated(own)),
            current_until: asked_at + TTL,
        });

        // Only the first database lists the processes of every release.
        let mut health = self.ownership.0.health();
        let lists_all = self.database == FIRST || health.failing_in.contains(&FIRST);
        health.has_seen_peers |= lists_all && self.expiries.are_all_alive();
    }

    fn publish(&self, observed: Observed) {
        let merge = Merge {
            databases: &self.databases,
            database: self.database,
            holder: &self.candidate.holder,
            has_resigned: self.ownership.has_resigned(),
            is_clock_checked: self.check_clock(&observed.layout),
            now: self.now(),
        };
        let is_modified = self.ownership.0.view.send_if_modified(|view| {
            if view.observed[self.database].own.is_some() && observed.own.is_none() {
                self.lease().give_up();
                let lost =
                    view.terms().filter(|term| view.ranges[term.range().index()].database == self.database);
                lost.for_each(|term| term.end());
                if !merge.has_resigned {
                    tracing::warn!(system = self.system, "lease revoked by another process");
                }
            }
            view.observed[self.database] = Arc::new(observed);
            merge.apply(view)
        });
        if is_modified {
            self.lease().terms_changed.notify_one();
        }
    }

    /// Updates the cluster's time. Returns false while it is open whether this host's clock is wrong.
    fn check_clock(&self, layout: &Layout) -> bool {
        let clock = &self.ownership.0.cluster_clock;
        let ballot = self.expiries.ballot(&layout.members, &self.candidate.holder, clock.own_offset());
        if ballot.is_complete || !ballot.votes.is_empty() {
            clock.vote(&ballot.votes);
        }
        ballot.is_complete
    }

    fn lease(&self) -> &OwnLease {
        &self.databases.all[self.database].lease
    }

    fn is_member(&self) -> bool {
        self.ownership.view().observed[self.database].own.is_some()
    }

    /// This process in the layout, if it still has its lease.
    fn own_in<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Member> {
        let holder = &self.candidate.holder;
        snapshot.layout.members.iter().find(|m| m.holder == *holder && snapshot.leases.contains_key(holder))
    }

    fn is_predecessor(&self, member: &Member) -> bool {
        matches!(&self.predecessor, Some(Some(holder)) if *holder == member.holder)
    }

    fn is_serving(&self) -> bool {
        self.ownership.view().ranges.iter().any(|state| self.serves(state))
    }

    /// Whether the range is served, or about to be, under this database's lease.
    fn serves(&self, state: &RangeState) -> bool {
        state.database == self.database && (state.is_wanted || !matches!(state.slot, Slot::Idle))
    }

    fn now(&self) -> Mono {
        self.table.clock.now()
    }
}

/// Adds or removes `database`, and returns whether that changed the set.
fn set_contains(set: &mut BTreeSet<usize>, database: usize, is_contained: bool) -> bool {
    if is_contained { set.insert(database) } else { set.remove(&database) }
}
