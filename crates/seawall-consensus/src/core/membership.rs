//! Single-server membership changes.
//!
//! Voters are added or removed one at a time, and a change takes effect when it is appended, not when it
//! commits. Any majority of the old voters then overlaps any majority of the new, so two majorities can never
//! disagree (Ongaro's dissertation, 4.1). Truncating the log can undo a change, so earlier memberships are
//! kept.

use seawall_policy::Mono;

use crate::entry::{Entry, LogId, Member, Members, NodeId};
use crate::message::Rejection;

use super::Core;

/// Memberships by the index at which each takes effect. Never empty.
#[derive(Debug, Clone)]
pub(super) struct MembershipHistory(Vec<(u64, Members)>);

impl MembershipHistory {
    pub(super) fn new(mut memberships: Vec<(u64, Members)>) -> MembershipHistory {
        if memberships.is_empty() {
            memberships.push((0, Members::default()));
        }
        MembershipHistory(memberships)
    }

    pub(super) fn current(&self) -> &Members {
        &self.0[self.0.len() - 1].1
    }

    pub(super) fn at(&self, index: u64) -> &Members {
        let after = self.0.partition_point(|(from, _)| *from <= index);
        &self.0[after.saturating_sub(1)].1
    }

    fn last_change_index(&self) -> u64 {
        self.0[self.0.len() - 1].0
    }

    pub(super) fn push(&mut self, index: u64, members: Members) {
        self.0.push((index, members));
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        let keep = self.0.partition_point(|(from, _)| *from <= index).max(1);
        self.0.truncate(keep);
    }

    pub(super) fn compact(&mut self, index: u64) {
        let after = self.0.partition_point(|(from, _)| *from <= index);
        self.0.drain(..after.saturating_sub(1));
    }
}

impl Core {
    /// Adds a voter, or updates its name and address. The change is complete when the returned entry commits.
    ///
    /// # Errors
    /// See [`Rejection`]. [`Rejection::ChangeInProgress`] also if another voter has the same address: the new
    /// node has not caught up enough to see that it must call [`Core::replace_voter`] first, and keeping the
    /// dead voter would lower fault tolerance.
    pub fn add_voter(&mut self, now: Mono, member: Member) -> Result<LogId, Rejection> {
        let current = self.members.current();
        // Existing voters are exempt: two that swapped addresses update them one at a time.
        if !current.contains(member.id) && current.0.iter().any(|other| other.address == member.address) {
            return Err(Rejection::ChangeInProgress);
        }
        let members = current.with(member);
        self.propose_membership(now, members)
    }

    /// Removes a voter. The leader must transfer leadership before it is removed, so that the cluster does
    /// not wait for an election timeout.
    ///
    /// # Errors
    /// See [`Rejection`]. [`Rejection::WouldLoseQuorum`] if too few of the remaining voters are responding.
    pub fn remove_voter(&mut self, now: Mono, id: NodeId) -> Result<LogId, Rejection> {
        if id == self.me {
            return Err(if self.is_leader() { Rejection::IsLeader } else { Rejection::NoLeader });
        }
        if !self.members.current().contains(id) {
            return Err(Rejection::UnknownMember);
        }
        let members = self.members.current().without(id);
        let (me, timeout) = (self.me, self.timing.election * 2);
        let voters = &self.leader_state()?.voters;
        // Require a response to this leader: a new leader initializes every `last_seen` to now.
        let is_responsive = |id: NodeId| {
            voters.get(&id).is_some_and(|voter| voter.match_index > 0 && now < voter.last_seen + timeout)
        };
        let responsive =
            members.0.iter().filter(|member| member.id == me || is_responsive(member.id)).count();
        if responsive < members.quorum() {
            return Err(Rejection::WouldLoseQuorum);
        }
        self.propose_membership(now, members)
    }

    /// Removes the voter `id`, whose address a new node has taken over. If `id` still responds, two nodes
    /// were configured with the same address, and the working one must keep its vote.
    ///
    /// # Errors
    /// See [`Rejection`]. [`Rejection::StillAlive`] until `id` has been silent for two election timeouts.
    pub fn replace_voter(&mut self, now: Mono, id: NodeId) -> Result<LogId, Rejection> {
        let (timeout, me) = (self.timing.election * 2, self.me);
        let voters = &self.leader_state()?.voters;
        let is_alive = id == me || voters.get(&id).is_some_and(|voter| now < voter.last_seen + timeout);
        if is_alive {
            tracing::warn!(
                node = self.members().name_of(id),
                "not replacing a voter that is still responding; another node has the same address"
            );
            return Err(Rejection::StillAlive);
        }
        self.remove_voter(now, id)
    }

    fn propose_membership(&mut self, now: Mono, members: Members) -> Result<LogId, Rejection> {
        let (term, commit_index) = (self.hard_state.term, self.commit_index);
        let last_change_index = self.members.last_change_index();
        let has_committed_in_term = self.terms.term_at(commit_index) == Some(term);
        self.leader_state()?;
        // Until it commits an entry of its own term, a leader may be unaware of an earlier leader's change,
        // and two changes could overlap (Ongaro on raft-dev, July 2015).
        if last_change_index > commit_index || !has_committed_in_term {
            return Err(Rejection::ChangeInProgress);
        }
        let log_id = self.append(Entry::members(term, &members));
        self.update_voters(now);
        Ok(log_id)
    }
}
