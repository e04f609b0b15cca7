//! Log replication on followers and learners: handles AppendEntries and registers learners.

use std::time::Duration;

use seawall_policy::Mono;

use crate::entry::{LogId, NodeId};
use crate::message::{AppendEntries, AppendEntriesResponse, AppendResult, Message};

use super::progress::Progress;
use super::{Core, LEARNER_TIMEOUT_FACTOR, Role};

/// Maximum learners per node, because each one costs another copy of every entry. Further learners try other
/// nodes.
const LEARNERS_MAX: usize = 10;

impl Core {
    pub(super) fn on_append_entries(&mut self, now: Mono, from: NodeId, request: AppendEntries) {
        let (read_round, prev_index) = (request.read_round, request.prev_log.index);
        let response =
            |term, result| Message::AppendEntriesResponse(AppendEntriesResponse { term, read_round, result });
        if request.relay.is_none() {
            // Relayed entries raise no term, and a leader of an earlier one must not append to them.
            self.observe_term(now, self.terms.last().term);
        }
        match request.relay {
            // A voter normally ignores relayed entries. Without a leader it accepts them: it may have been
            // removed while it was offline, and would otherwise never find out.
            Some(_) if self.members.current().contains(self.me) => {
                if self.leader().is_none() {
                    let result = self.try_append(request);
                    self.output.after_sync.push((from, response(self.hard_state.term, result)));
                }
                return;
            }
            Some(relay) => {
                let age = Duration::from_millis(relay.last_contact_ms.into()).as_nanos() as u64;
                self.leader_contact = self.leader_contact.max(Some(Mono(now.0.saturating_sub(age))));
                self.role = Role::Follower { leader: relay.leader.filter(|_| self.has_leader_contact(now)) };
            }
            None if request.term < self.hard_state.term => {
                // Reject a stale leader. Do not echo its read round: rounds restart with each term, so if it
                // is re-elected before this arrives, the echo could confirm a newer read.
                let result = AppendResult::Conflict { rejected_index: prev_index, hint: LogId::default() };
                let rejection = AppendEntriesResponse { term: self.hard_state.term, read_round: 0, result };
                return self.output.after_sync.push((from, Message::AppendEntriesResponse(rejection)));
            }
            None => {
                self.observe_term(now, request.term);
                self.become_follower(now, Some(from));
                (self.last_heartbeat, self.leader_contact) = (Some(now), Some(now));
                self.reset_election_timer(now);
            }
        }
        let result = self.try_append(request);
        self.output.after_sync.push((from, response(self.hard_state.term, result)));
    }

    /// Runs the consistency check on `prev_log`, drops conflicting entries and appends the new ones.
    fn try_append(&mut self, request: AppendEntries) -> AppendResult {
        let AppendEntries { prev_log, entries, leader_commit, .. } = request;
        // Committed entries match in every log, even where a snapshot has replaced them.
        let known_match =
            if prev_log.index <= self.commit_index { self.commit_index } else { prev_log.index };
        if prev_log.index > self.commit_index && !self.terms.contains(prev_log) {
            return AppendResult::Conflict {
                rejected_index: prev_log.index,
                hint: self.terms.find_conflict_hint(prev_log),
            };
        }
        let last = prev_log.index + entries.len() as u64;
        for (index, entry) in (prev_log.index + 1..).zip(entries) {
            if index <= self.commit_index || self.terms.term_at(index) == Some(entry.term()) {
                continue;
            }
            if index <= self.terms.last().index {
                self.truncate_after(index - 1);
            }
            self.append(entry);
        }
        // Beyond `last` this log may hold entries that the leader never had.
        let match_index = last.max(known_match);
        self.commit_index = self.commit_index.max(leader_commit.min(match_index));
        AppendResult::Matched(match_index)
    }

    /// Registers or refreshes a learner that wants committed entries from this node.
    pub(super) fn on_follow(&mut self, now: Mono, from: NodeId, last_log: LogId) {
        let is_new = !self.learners.contains_key(&from);
        if self.members.current().contains(from) || (is_new && self.learners.len() >= LEARNERS_MAX) {
            return;
        }
        let last = self.terms.last().index;
        let learner =
            self.learners.entry(from).or_insert_with(|| Progress::new(last_log.index.min(last), now));
        learner.last_seen = now;
    }

    /// Whether a learner has had recent contact with the leader, directly or through relays.
    pub(super) fn has_leader_contact(&self, now: Mono) -> bool {
        self.leader_contact
            .is_some_and(|contact| now < contact + self.timing.election * LEARNER_TIMEOUT_FACTOR)
    }

    /// The number of learners that replicate from this node.
    #[must_use]
    pub fn learner_count(&self) -> usize {
        self.learners.len()
    }
}
