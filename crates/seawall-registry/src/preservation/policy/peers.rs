//! The leases that other gossip nodes track. They count in the same groups, so every node judges the whole cluster.
//!
//! Their node reports which of them are missing, and evicts them. No [`Decision`](super::Decision) names one.

use std::collections::HashMap;
use std::time::Duration;

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::{Key, Policy};
use crate::preservation::Group;
use crate::preservation::member::{Id, State, Tracker};

/// What a node reports about a lease that is not on time. Gossiped, so the names must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Missing {
    Late,
    Held,
    Evicted,
}

impl Policy {
    /// Waits `delay` longer for evidence, which is how long the peers' reports take. Returns true the first time.
    pub(crate) fn expect_peers(&mut self, delay: Duration) -> bool {
        self.peer_delay.replace(delay).is_none()
    }

    /// The report on this node's own leases.
    pub(crate) fn missing(&self) -> HashMap<Id, Missing> {
        let held = self.holds.values().flat_map(|hold| hold.held.keys().chain(hold.released.keys()));
        let evicted = self.evicted.iter();
        let report = |id: &Id| {
            let member = self.members.get(id).filter(|member| member.tracker == Tracker::Here)?;
            match member.state {
                State::OnTime => None,
                State::Late | State::Expired => Some((*id, Missing::Late)),
                State::Held(_) => Some((*id, Missing::Held)),
                State::Evicted => Some((*id, Missing::Evicted)),
            }
        };
        self.unexplained.iter().chain(held).chain(evicted).filter_map(report).collect()
    }

    /// Adds or updates a peer's lease. `None` means that it is on time.
    pub(crate) fn set_peer(&mut self, id: Id, groups: &[Group], missing: Option<Missing>, now: Mono) {
        self.add(id, groups, Duration::ZERO, Tracker::Peer, now);
        let Some(member) = self.members.get_mut(&id) else { return };
        member.tracker = Tracker::Peer;
        match (missing, member.state) {
            (None, _) => self.set_state(id, State::OnTime),
            (Some(Missing::Late), _) => self.set_late(id),
            (Some(Missing::Held), State::OnTime | State::Late) => self.set_expired(id, Key::default()),
            (Some(Missing::Held), _) => {}
            (Some(Missing::Evicted), _) => self.evict_peer(id, now),
        }
    }

    /// Takes over the decision on an expired lease, because its peer is silent. Ask [`Policy::holds`] for the result.
    pub(crate) fn orphan(&mut self, id: Id) {
        self.members.entry(id).and_modify(|member| member.tracker = Tracker::None);
    }

    /// Records a peer's eviction, which counts against the cap here too.
    pub(crate) fn evict_peer(&mut self, id: Id, now: Mono) {
        let is_news = |state, tracker| state != State::Evicted && tracker != Tracker::Here;
        let Some(member) = self.members.get(&id).filter(|it| is_news(it.state, it.tracker)) else { return };
        match member.state {
            State::Held(kind) => {
                let hold = self.holds.get_mut(&member.groups[usize::from(kind)]);
                hold.into_iter().for_each(|hold| hold.count_eviction(now));
            }
            _ => drop(self.unexplained.insert(id)),
        }
        self.evict(id, Key::default(), now);
    }

    /// Like [`Policy::remove`].
    pub(crate) fn remove_peer(&mut self, id: Id) {
        if self.members.get(&id).is_some_and(|it| it.tracker != Tracker::Here && it.state != State::Evicted) {
            self.forget(id);
        }
    }
}
