//! Leader election, with pre-vote and leader stickiness.
//!
//! - Election restriction: a node votes only for a log at least as up to date as its own, so the winner has
//!   every committed entry.
//! - Pre-vote: a candidate checks that it could win before it increments its term, which would depose the
//!   leader.
//! - Leader stickiness: a node rejects vote requests for one election timeout after the last heartbeat, so a
//!   node rejoining after a partition cannot force an election.
//!
//! When the connection to the leader closes, a follower campaigns without waiting for its election timeout.
//! That is only a hint that the leader died; the rules above make a wrong guess harmless.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_policy::Mono;

use crate::entry::{Entry, NodeId};
use crate::message::{Message, RequestVote, RequestVoteResponse, VoteKind};

use super::{Core, HardState, Role};

/// The votes that this candidate has received.
#[derive(Debug, Clone)]
pub(super) struct Tally {
    kind: VoteKind,
    term: u64,
    granted_by: BTreeSet<NodeId>,
}

impl Core {
    /// Starts a pre-vote or an election.
    pub(super) fn campaign(&mut self, now: Mono, kind: VoteKind) {
        self.become_follower(now, None);
        self.reset_election_timer(now);
        // A former learner's log can contain terms that it never adopted.
        let term = self.hard_state.term.max(self.terms.last().term) + 1;
        if kind != VoteKind::PreVote {
            self.hard_state = HardState { term, voted_for: Some(self.me) };
            self.output.hard_state = Some(self.hard_state);
        }
        self.role = Role::Candidate(Tally { kind, term, granted_by: BTreeSet::from([self.me]) });
        let request = RequestVote { term, last_log: self.terms.last(), kind };
        for member in self.members.current().0.iter().filter(|member| member.id != self.me) {
            self.output.after_sync.push((member.id, Message::RequestVote(request.clone())));
        }
        self.count_votes(now);
    }

    pub(super) fn on_request_vote(&mut self, now: Mono, from: NodeId, request: &RequestVote) {
        let has_live_leader =
            self.is_leader() || self.last_heartbeat.is_some_and(|last| now < last + self.timing.election);
        let may_elect = request.kind == VoteKind::Transfer || !has_live_leader;
        let is_binding = request.kind != VoteKind::PreVote;
        if may_elect && is_binding {
            self.observe_term(now, request.term);
        }
        let can_vote = if is_binding {
            request.term == self.hard_state.term
                && self.hard_state.voted_for.is_none_or(|candidate| candidate == from)
        } else {
            request.term > self.hard_state.term
        };
        // Two simultaneous pre-candidates would grant each other's pre-vote and then split the real vote.
        // Break the tie: the more up-to-date log wins, then the higher id.
        let is_rival =
            !is_binding && matches!(&self.role, Role::Candidate(tally) if tally.kind == VoteKind::PreVote);
        let loses_tie = (request.last_log, from) > (self.terms.last(), self.me);
        let granted =
            may_elect && can_vote && request.last_log >= self.terms.last() && (loses_tie || !is_rival);
        if granted && is_binding {
            self.hard_state.voted_for = Some(from);
            self.output.hard_state = Some(self.hard_state);
            self.reset_election_timer(now);
        }
        if granted && !is_binding {
            // Give the candidate time to persist the vote on two nodes before competing with it.
            self.election_deadline = self.election_deadline.max(now + self.timing.election);
            if is_rival {
                self.role = Role::Follower { leader: None };
            }
        }
        let response = RequestVoteResponse {
            term: self.hard_state.term,
            requested_term: request.term,
            kind: request.kind,
            granted,
        };
        self.output.after_sync.push((from, Message::RequestVoteResponse(response)));
    }

    pub(super) fn on_request_vote_response(
        &mut self,
        now: Mono,
        from: NodeId,
        response: &RequestVoteResponse,
    ) {
        if !response.granted {
            return self.observe_term(now, response.term);
        }
        let Role::Candidate(tally) = &mut self.role else { return };
        if tally.term == response.requested_term && tally.kind == response.kind {
            tally.granted_by.insert(from);
            self.count_votes(now);
        }
    }

    fn count_votes(&mut self, now: Mono) {
        let Role::Candidate(tally) = &self.role else { return };
        let members = self.members.current();
        let granted = tally.granted_by.iter().filter(|id| members.contains(**id)).count();
        if granted < members.quorum() {
            return;
        }
        if tally.kind == VoteKind::PreVote {
            return self.campaign(now, VoteKind::Vote);
        }
        self.role = Role::Leader(Box::default());
        self.update_voters(now);
        self.append(Entry::noop(self.hard_state.term));
    }

    /// Reports a closed connection. If `node` is the leader, it has probably crashed, so campaign early.
    pub fn disconnected(&mut self, now: Mono, node: NodeId) {
        if self.leader() == Some(node) && node != self.me {
            self.last_heartbeat = None;
            // Jitter avoids a split vote.
            let jitter = Duration::from_nanos(self.rng.below(self.timing.heartbeat.as_nanos() as u64));
            self.election_deadline = self.election_deadline.min(now + jitter);
        }
    }

    pub(super) fn on_timeout_now(&mut self, now: Mono, term: u64) {
        if term == self.hard_state.term && self.members.current().contains(self.me) && !self.is_leader() {
            self.campaign(now, VoteKind::Transfer);
        }
    }
}
