//! Decides which expired leases to evict and which to hold. It reads no clock: every method takes `now`.
//!
//! ## The ratio
//!
//! Eureka divides the renewals of the last minute by the number expected. That reacts a minute after a 10 s TTL has
//! expired, and one client that renews ten times a second outweighs a hundred silent ones. Here each lease counts
//! once, and is missing from the moment it is late by its own observed interval. A group's ratio is the share that
//! is not missing. An evicted lease stays missing for one window; a deregistered one leaves at once.
//!
//! ## Which group is preserved
//!
//! A silent zone also lowers the ratio of every service in it, and the global one. Preserving those too would keep
//! dead instances everywhere. So only the group that explains the loss best is preserved: the one with the largest
//! product of missing leases and missing share. The others are then judged without its leases.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{Hash, Hasher};
use std::ops::Bound;
use std::time::Duration;

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::hold::Hold;
use super::member::{Id, Member, State, Tracker};
use super::{Config, Group, Kind};

mod peers;

pub(crate) use peers::Missing;

/// For this many windows after the registry's own fault, a lease that has not been heard from is not evicted.
const OWN_FAULT_WINDOWS: u32 = 2;

/// A lease's node and id.
pub type Key = (String, String);

#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// Keep this expired lease, marked stale. An `Evict` follows unless it is renewed or removed.
    Hold(Key),
    Evict(Key),
    Entered {
        group: Group,
        ratio: f64,
    },
    Exited {
        group: Group,
        ratio: f64,
        reason: Exit,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Recovered,
    HoldMax,
    Operator,
}

impl Exit {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Exit::Recovered => "recovered",
            Exit::HoldMax => "hold_max",
            Exit::Operator => "operator",
        }
    }
}

/// A group that is preserved, or whose released leases are still being evicted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct GroupStatus {
    #[serde(flatten)]
    pub group: Group,
    pub preserved: bool,
    pub ratio: f64,
    pub leases: usize,
    pub held: usize,
    /// Waiting for the eviction cap.
    pub evicting: usize,
    /// Until the maximum hold ends.
    pub seconds_left: u64,
}

#[derive(Debug)]
struct Counts {
    group: Group,
    size: usize,
    missing: usize,
}

/// The self-preservation policy. A renewal takes constant time, and no method but `own_fault` visits every lease.
#[derive(Debug)]
pub struct Policy {
    config: Config,
    seed: u64,
    members: HashMap<Id, Member>,
    groups: HashMap<Id, Counts>,
    timers: BTreeSet<(Mono, Id)>,
    /// Missing leases that no group has held.
    unexplained: BTreeSet<Id>,
    /// A peer's lease has an empty key, here and in the holds.
    undecided: BTreeMap<Id, Key>,
    evicted: BTreeSet<Id>,
    peer_delay: Option<Duration>,
    holds: BTreeMap<Id, Hold>,
    own_fault_at: Mono,
    /// The last lease that `sample` returned.
    sampled: Id,
    decisions: Vec<Decision>,
}

/// Inputs.
impl Policy {
    /// `seed` determines the order of evictions. The mode in `config` is left to the caller.
    #[must_use]
    pub fn new(config: Config, seed: u64) -> Policy {
        Policy {
            config,
            seed,
            members: HashMap::new(),
            groups: HashMap::new(),
            timers: BTreeSet::new(),
            unexplained: BTreeSet::new(),
            undecided: BTreeMap::new(),
            evicted: BTreeSet::new(),
            peer_delay: None,
            holds: BTreeMap::new(),
            own_fault_at: Mono(0),
            sampled: 0,
            decisions: Vec::new(),
        }
    }

    /// Adds a lease or restarts it. It belongs to the global group and to `groups`, at most one of each kind.
    pub fn insert(&mut self, key: &Key, groups: &[Group], ttl: Duration, now: Mono) {
        let id = self.id(key);
        self.add(id, groups, ttl, Tracker::Here, now);
        self.hear(id, now);
    }

    fn add(&mut self, id: Id, groups: &[Group], ttl: Duration, tracker: Tracker, now: Mono) {
        let global = Group::new(Kind::Global, "");
        let mut by_kind = [None; 4];
        for group in groups.iter().chain([&global]) {
            by_kind[group.kind as usize] = Some(group);
        }
        let member =
            Member::new(by_kind.map(|group| group.map_or(0, |group| self.id(group))), ttl, tracker, now);
        if !self.members.get(&id).is_some_and(|old| old.is_same_lease(&member)) {
            self.forget(id);
            for (group_id, group) in member.group_ids().zip(by_kind.into_iter().flatten()) {
                let empty = || Counts { group: group.clone(), size: 0, missing: 0 };
                self.groups.entry(group_id).or_insert_with(empty).size += 1;
            }
            self.timers.insert((member.timer, id));
            self.members.insert(id, member);
        }
    }

    /// Records a heartbeat, which also ends a hold. An unknown lease is ignored.
    pub fn renew(&mut self, key: &Key, now: Mono) {
        let id = self.id(key);
        let Some(member) = self.members.get_mut(&id) else { return };
        member.observe_renewal(now);
        self.hear(id, now);
    }

    /// Removes a lease that is no longer expected to renew. An evicted one still counts until its window ends.
    pub fn remove(&mut self, key: &Key) {
        let id = self.id(key);
        if self.members.get(&id).is_some_and(|member| member.state != State::Evicted) {
            self.forget(id);
        }
    }

    /// Reports that a lease's TTL has run out. [`Policy::poll`] then decides; an unknown lease is evicted.
    pub fn expire(&mut self, key: &Key) {
        let id = self.id(key);
        match self.members.get(&id).map(|member| member.state) {
            Some(State::OnTime | State::Late) => self.set_expired(id, key.clone()),
            Some(State::Expired | State::Held(_)) => {}
            Some(State::Evicted) | None => self.decisions.push(Decision::Evict(key.clone())),
        }
    }

    /// Reports that the registry itself may have missed renewals: it has started, become leader or been paused.
    pub fn own_fault(&mut self, now: Mono) {
        self.own_fault_at = now;
        let is_own = |member: &Member| member.tracker == Tracker::Here;
        let late = self.members.iter().filter(|(_, member)| is_own(member) && member.state == State::Late);
        for id in late.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.hear(id, now);
        }
        self.members.values_mut().filter(|member| is_own(member)).for_each(|member| member.inherit(now));
    }

    /// The next held leases to probe, at most `count`. Repeated calls visit all of them.
    pub fn sample(&mut self, count: usize) -> Vec<Key> {
        let after = (Bound::Excluded(self.sampled), Bound::Unbounded);
        let sets = self.holds.values().map(|hold| &hold.held).chain([&self.undecided]);
        let is_own =
            |(id, _): &(&Id, &Key)| self.members.get(id).is_some_and(|it| it.tracker == Tracker::Here);
        let mut next: Vec<_> = sets.flat_map(|set| set.range(after).filter(is_own).take(count)).collect();
        next.sort_unstable();
        next.truncate(count);
        self.sampled = next.last().filter(|_| next.len() == count).map_or(0, |(id, _)| **id);
        next.into_iter().map(|(_, key)| key.clone()).collect()
    }

    /// Reports that probes found a held instance dead. It is evicted as the cap allows.
    pub fn confirm_dead(&mut self, key: &Key) {
        let id = self.id(key);
        let Some(member) = self.members.get_mut(&id) else { return };
        member.is_inherited = false;
        if let State::Held(kind) = member.state
            && let Some(hold) = self.holds.get_mut(&member.groups[usize::from(kind)])
        {
            hold.released.extend(hold.held.remove_entry(&id));
        }
    }

    /// Ends every preservation, at an operator's request. The held leases are evicted as the cap allows.
    pub fn release(&mut self) {
        for (id, hold) in self.holds.iter_mut().filter(|(_, hold)| hold.since.is_some()) {
            hold.end();
            let (group, ratio) = (hold.group.clone(), ratio(self.groups.get(id)));
            self.decisions.push(Decision::Exited { group, ratio, reason: Exit::Operator });
        }
        for id in self.undecided.keys() {
            self.members.entry(*id).and_modify(|member| member.is_inherited = false);
        }
    }
}

/// Outputs.
impl Policy {
    /// Returns what is due. Call it several times a second, after reporting that moment's expiries.
    pub fn poll(&mut self, now: Mono) -> Vec<Decision> {
        self.run_timers(now);
        self.decide(now);
        let mut evicted = Vec::new();
        for (id, hold) in &mut self.holds {
            let ratio = ratio(self.groups.get(id));
            if let Some(reason) = hold.exit(&self.config, ratio, now) {
                hold.end();
                self.decisions.push(Decision::Exited { group: hold.group.clone(), ratio, reason });
            }
            evicted.extend(std::iter::from_fn(|| hold.next_eviction(&self.config, now)));
        }
        for (id, key) in evicted {
            self.evict(id, key, now);
        }
        self.holds.retain(|_, hold| !hold.is_finished());
        std::mem::take(&mut self.decisions)
    }

    /// Whether a lease has expired and must not be evicted yet.
    #[must_use]
    pub fn is_holding(&self, key: &Key) -> bool {
        self.holds(self.id(key))
    }

    pub(crate) fn holds(&self, id: Id) -> bool {
        self.members.get(&id).is_some_and(|m| matches!(m.state, State::Expired | State::Held(_)))
    }

    /// The number of leases for which [`Policy::is_holding`] is true.
    #[must_use]
    pub fn held_count(&self) -> usize {
        self.undecided.len()
            + self.holds.values().map(|hold| hold.held.len() + hold.released.len()).sum::<usize>()
    }

    /// The share of all leases that is renewed on time.
    #[must_use]
    pub fn global_ratio(&self) -> f64 {
        ratio(self.groups.get(&self.id(&Group::new(Kind::Global, ""))))
    }

    #[must_use]
    pub fn status(&self, now: Mono) -> Vec<GroupStatus> {
        let left = |since| self.config.hold_max.saturating_sub(now.since(since)).as_secs();
        let status = |(id, hold): (&Id, &Hold)| GroupStatus {
            group: hold.group.clone(),
            preserved: hold.since.is_some(),
            ratio: ratio(self.groups.get(id)),
            leases: self.groups.get(id).map_or(0, |counts| counts.size),
            held: hold.held.len(),
            evicting: hold.released.len(),
            seconds_left: hold.since.map_or(0, left),
        };
        self.holds.iter().map(status).filter(|status| status.preserved || status.evicting > 0).collect()
    }
}

/// Decisions.
impl Policy {
    fn decide(&mut self, now: Mono) {
        let is_large = self.members.len() >= self.config.instances_min as usize;
        let is_recent_fault = now.since(self.own_fault_at) / OWN_FAULT_WINDOWS < self.config.window;
        let delay = self.peer_delay.unwrap_or_default();
        let is_ready =
            |it: &Member| !is_large || it.tracker != Tracker::Here || it.evidence_at() + delay <= now;
        let ids: Vec<Id> = self.undecided.keys().copied().collect();
        // One group per poll bounds the work. The next poll may find another, so this one evicts nothing.
        let has_entered =
            ids.iter().filter_map(|id| self.members.get(id)).any(is_ready) && self.enter_best_group(now);
        for id in ids {
            let holder = self.members.get(&id).and_then(|member| self.holder(member));
            let (Some(member), Some(key)) = (self.members.get_mut(&id), self.undecided.get(&id)) else {
                continue;
            };
            let is_spared =
                member.tracker == Tracker::Peer || (member.is_inherited && is_recent_fault && is_large);
            if holder.is_none() && is_ready(member) && !is_spared && !has_entered {
                let key = key.clone();
                self.evict(id, key, now);
                continue;
            }
            if member.tracker == Tracker::Here && !std::mem::replace(&mut member.is_marked, true) {
                self.decisions.push(Decision::Hold(key.clone()));
            }
            if let Some(kind) = holder
                && let Some(hold) = self.holds.get_mut(&member.groups[usize::from(kind)])
            {
                member.state = State::Held(kind);
                hold.held.extend(self.undecided.remove_entry(&id));
                self.unexplained.remove(&id);
            }
        }
    }

    /// The kind of the widest preserved group that a lease is in.
    fn holder(&self, member: &Member) -> Option<u8> {
        let is_preserved = |id| self.holds.get(id).is_some_and(|hold| hold.since.is_some());
        (0..).zip(&member.groups).find(|(_, id)| is_preserved(*id)).map(|(kind, _)| kind)
    }

    /// Preserves the group that best explains the missing leases outside preserved groups, if one is below the threshold.
    fn enter_best_group(&mut self, now: Mono) -> bool {
        let mut missing = HashMap::<Id, usize>::new();
        let members = self.unexplained.iter().filter_map(|id| self.members.get(id));
        for id in members.filter(|member| self.holder(member).is_none()).flat_map(Member::group_ids) {
            *missing.entry(id).or_default() += 1;
        }
        let candidates = missing.into_iter().filter_map(|(id, missing)| {
            let Counts { group, size, .. } = self.groups.get(&id)?;
            let is_loss = *size >= self.config.instances_min as usize
                && ((size - missing) as f64 / *size as f64) < self.config.threshold;
            let score = missing as f64 * missing as f64 / *size as f64;
            // The bits of positive floats sort as the floats do.
            is_loss.then_some((score.to_bits(), group.kind, id))
        });
        let Some((id, counts)) = candidates.max().and_then(|(.., id)| self.groups.get_key_value(&id)) else {
            return false;
        };
        self.holds.entry(*id).or_insert_with(|| Hold::new(counts.group.clone())).start(counts.size, now);
        self.decisions.push(Decision::Entered { group: counts.group.clone(), ratio: ratio(Some(counts)) });
        true
    }

    fn evict(&mut self, id: Id, key: Key, now: Mono) {
        self.set_state(id, State::Evicted);
        self.set_timer(id, now + self.config.window);
        self.evicted.insert(id);
        if self.members.get(&id).is_some_and(|member| member.tracker == Tracker::Here) {
            self.decisions.push(Decision::Evict(key));
        }
    }

    fn run_timers(&mut self, now: Mono) {
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            match self.members.get(&id).map(|member| (member.state, member.tracker, member.late_at())) {
                Some((State::OnTime, Tracker::Here, late_at)) if late_at > now => self.set_timer(id, late_at),
                Some((State::OnTime, Tracker::Here, _)) => self.set_late(id),
                Some((State::Evicted, ..)) => self.forget(id),
                _ => {}
            }
        }
    }
}

/// Bookkeeping.
impl Policy {
    /// The same in every build, because gossip nodes exchange the ids of leases.
    pub(crate) fn id(&self, value: &impl Hash) -> Id {
        let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
        (self.seed, value).hash(&mut hasher);
        hasher.finish().max(1)
    }

    fn hear(&mut self, id: Id, now: Mono) {
        let Some(member) = self.members.get_mut(&id) else { return };
        (member.heard_at, member.is_inherited, member.is_marked) = (now, false, false);
        let late_at = member.late_at();
        // A timer that is too early is moved when it fires, once for many renewals.
        if member.state != State::OnTime || late_at < member.timer {
            self.set_state(id, State::OnTime);
            self.set_timer(id, late_at);
        }
    }

    fn set_late(&mut self, id: Id) {
        self.set_state(id, State::Late);
        self.unexplained.insert(id);
    }

    fn set_expired(&mut self, id: Id, key: Key) {
        self.set_state(id, State::Expired);
        self.unexplained.insert(id);
        self.undecided.insert(id, key);
    }

    fn set_timer(&mut self, id: Id, at: Mono) {
        let Some(member) = self.members.get_mut(&id) else { return };
        self.timers.remove(&(std::mem::replace(&mut member.timer, at), id));
        self.timers.insert((at, id));
    }

    /// Takes a lease out of the sets of its old state, and updates its groups' counts.
    fn set_state(&mut self, id: Id, state: State) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let old = std::mem::replace(&mut member.state, state);
        self.undecided.remove(&id);
        self.evicted.remove(&id);
        if let State::Held(kind) = old
            && let Some(hold) = self.holds.get_mut(&member.groups[usize::from(kind)])
        {
            hold.held.remove(&id);
            hold.released.remove(&id);
        }
        if state == State::OnTime {
            self.unexplained.remove(&id);
        }
        let (was_missing, is_missing) =
            (usize::from(old != State::OnTime), usize::from(state != State::OnTime));
        for group in member.group_ids() {
            self.groups
                .entry(group)
                .and_modify(|counts| counts.missing = counts.missing + is_missing - was_missing);
        }
    }

    fn forget(&mut self, id: Id) {
        self.set_state(id, State::OnTime);
        let Some(member) = self.members.remove(&id) else { return };
        self.timers.remove(&(member.timer, id));
        for group in member.group_ids() {
            match self.groups.get_mut(&group) {
                Some(counts) if counts.size > 1 => counts.size -= 1,
                _ => drop(self.groups.remove(&group)),
            }
        }
    }
}

/// The share of a group's leases that is not missing.
fn ratio(counts: Option<&Counts>) -> f64 {
    counts.map_or(1.0, |counts| (counts.size - counts.missing) as f64 / counts.size as f64)
}
