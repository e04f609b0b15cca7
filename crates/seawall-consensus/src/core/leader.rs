//! Log replication on the leader, with commit, CheckQuorum and leadership transfer.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;

use crate::entry::{Entry, LogId, NodeId};
use crate::message::{AppendEntriesResponse, AppendResult, Message, Rejection};

use super::progress::Progress;
use super::read_index::ReadIndexQueue;
use super::{Core, Role};

#[derive(Debug, Clone, Default)]
pub(super) struct LeaderState {
    pub(super) reads: ReadIndexQueue,
    /// Replication progress of the other voters.
    pub(super) voters: BTreeMap<NodeId, Progress>,
    /// The target and deadline of a leadership transfer in progress.
    transfer: Option<(NodeId, Mono)>,
}

/// A message to send. The driver fills in the entries or the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outgoing {
    /// Send an [`AppendEntries`](crate::message::AppendEntries).
    AppendEntries {
        to: NodeId,
        /// The entry before the first one to send.
        prev_log: LogId,
        /// The last index that may be included. If it is not after `prev_log`, send a heartbeat.
        limit: u64,
        leader_commit: u64,
        /// The ReadIndex round.
        read_round: u64,
        /// Whether the receiver is a learner, which gets only committed entries.
        is_learner: bool,
    },
    /// Send a snapshot: the receiver needs entries that were compacted.
    Snapshot { to: NodeId },
}

impl LeaderState {
    /// When the earliest heartbeat is due.
    pub(super) fn next_heartbeat(&self, now: Mono, heartbeat: Duration) -> Mono {
        self.voters.values().map(|voter| voter.next_heartbeat(heartbeat)).fold(now + heartbeat, Mono::min)
    }
}

impl Core {
    /// Appends a command to the log.
    ///
    /// # Errors
    /// [`Rejection::NoLeader`] if this node is not the leader or is transferring leadership.
    pub fn propose(&mut self, command: &[u8]) -> Result<LogId, Rejection> {
        let term = self.hard_state.term;
        if self.leader_state()?.transfer.is_some() {
            return Err(Rejection::NoLeader);
        }
        Ok(self.append(Entry::command(term, command)))
    }

    /// Starts a ReadIndex request. The result appears in [`Output::reads`](super::Output::reads) under
    /// `request_id`.
    ///
    /// # Errors
    /// [`Rejection::NoLeader`] if this node is not the leader.
    pub fn read_index(&mut self, request_id: u64) -> Result<(), Rejection> {
        self.leader_state()?.reads.push(request_id);
        Ok(())
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter. Proposals are rejected until the
    /// transfer completes or two election timeouts pass.
    ///
    /// # Errors
    /// [`Rejection::NoLeader`] if this node is not the leader, [`Rejection::UnknownMember`] if there is no
    /// such voter.
    pub fn transfer_leadership(&mut self, now: Mono, to: Option<NodeId>) -> Result<(), Rejection> {
        let deadline = now + self.timing.election * 2;
        let state = self.leader_state()?;
        // In an idle cluster, a voter that is down is as up to date as the others.
        let most_up_to_date = || {
            state
                .voters
                .iter()
                .max_by_key(|(_, voter)| (voter.match_index, voter.last_seen))
                .map(|(id, _)| *id)
        };
        let target = to
            .or_else(most_up_to_date)
            .filter(|id| state.voters.contains_key(id))
            .ok_or(Rejection::UnknownMember)?;
        state.transfer = Some((target, deadline));
        self.maybe_send_timeout_now();
        Ok(())
    }

    /// The next message to send. Call it until it returns `None`, and report each AppendEntries with
    /// [`Core::on_sent`].
    pub fn next_outgoing(&mut self, now: Mono) -> Option<Outgoing> {
        let heartbeat = self.timing.heartbeat;
        let (commit_index, last) = (self.commit_index, self.terms.last().index);
        let (voters, read_round) = match &mut self.role {
            Role::Leader(state) => (Some(&mut state.voters), state.reads.round()),
            _ => (None, 0),
        };
        let voters = voters.into_iter().flatten().map(|(id, voter)| (id, voter, last, read_round, false));
        let learners = self.learners.iter_mut().map(|(id, learner)| (id, learner, commit_index, 0, true));
        for (to, progress, limit, read_round, is_learner) in voters.chain(learners) {
            if !progress.should_send(now, limit, commit_index, read_round, heartbeat) {
                continue;
            }
            let prev_index = progress.next_index - 1;
            let prev_log = self.terms.term_at(prev_index).map(|term| LogId { term, index: prev_index });
            // A learner that is ahead of this node needs no snapshot.
            if prev_log.is_none()
                && progress.next_index <= self.terms.base().index
                && !progress.is_receiving_snapshot()
            {
                progress.start_snapshot(self.terms.base().index);
                return Some(Outgoing::Snapshot { to: *to });
            }
            let limit = if progress.may_send_entries(now, limit, heartbeat) { limit } else { 0 };
            // Index 0 matches every log, so a node that is receiving a snapshot gets a plain heartbeat.
            let prev_log = prev_log.filter(|_| !progress.is_receiving_snapshot()).unwrap_or_default();
            return Some(Outgoing::AppendEntries {
                to: *to,
                prev_log,
                limit,
                leader_commit: commit_index,
                read_round,
                is_learner,
            });
        }
        None
    }

    /// Records a sent AppendEntries. `last` is the index of its last entry, or of `prev_log` for a heartbeat.
    pub fn on_sent(&mut self, now: Mono, to: NodeId, last: u64, read_round: u64) {
        let commit_index = self.commit_index;
        if let Some(progress) = self.progress(to) {
            progress.on_sent(now, last, commit_index, read_round);
        }
    }

    /// Whether `to` is still waiting for a snapshot from this node.
    #[must_use]
    pub fn is_sending_snapshot(&self, to: NodeId) -> bool {
        let voter = match &self.role {
            Role::Leader(state) => state.voters.get(&to),
            _ => None,
        };
        voter.or_else(|| self.learners.get(&to)).is_some_and(Progress::is_receiving_snapshot)
    }

    /// Reports that the snapshot transfer to `to` succeeded or failed. Either way, probing resumes.
    pub fn on_snapshot_finished(&mut self, to: NodeId) {
        if let Some(progress) = self.progress(to) {
            progress.finish_snapshot();
        }
    }

    fn progress(&mut self, id: NodeId) -> Option<&mut Progress> {
        let voter = match &mut self.role {
            Role::Leader(state) => state.voters.get_mut(&id),
            _ => None,
        };
        voter.or_else(|| self.learners.get_mut(&id))
    }

    pub(super) fn on_append_entries_response(
        &mut self,
        now: Mono,
        from: NodeId,
        response: &AppendEntriesResponse,
    ) {
        let is_learner = self.learners.contains_key(&from);
        if !is_learner {
            self.observe_term(now, response.term);
            // A response from an earlier term says nothing about the current log, even if this node led that
            // term.
            if response.term < self.hard_state.term {
                return;
            }
        }
        let Some(node) = self.progress(from) else { return };
        if !is_learner {
            // A learner responds to any sender, so only its `Follow` messages keep it registered.
            node.last_seen = now;
        }
        node.acked_round = node.acked_round.max(response.read_round);
        match response.result {
            AppendResult::Matched(index) => {
                if node.on_match(index) {
                    self.advance_commit_index();
                    self.maybe_send_timeout_now();
                }
            }
            AppendResult::Conflict { rejected_index, hint } => {
                // A hint in the compacted part of the log cannot be compared. `next_outgoing` will send a
                // snapshot.
                let is_in_log = hint.index >= self.terms.base().index;
                let candidate = if is_in_log { self.terms.find_conflict_hint(hint) } else { hint };
                // A later term means the search stopped at the start of this log, so the logs diverge before
                // it.
                let common_index = if candidate.term > hint.term {
                    candidate.index.saturating_sub(1)
                } else {
                    candidate.index
                };
                if self
                    .progress(from)
                    .is_some_and(|progress| progress.on_conflict(rejected_index, common_index))
                {
                    tracing::warn!(
                        node = self.members().name_of(from),
                        from = common_index + 1,
                        to = rejected_index,
                        "registry node has lost entries that it had acknowledged; resending them"
                    );
                }
            }
        }
        self.confirm_reads();
    }

    /// Updates the set of tracked voters to match the current membership.
    pub(super) fn update_voters(&mut self, now: Mono) {
        let (last, me) = (self.terms.last().index, self.me);
        let Role::Leader(state) = &mut self.role else { return };
        let members = self.members.current();
        state.voters.retain(|id, _| members.contains(*id));
        for member in members.0.iter().filter(|member| member.id != me) {
            // A promoted learner keeps its progress.
            let learner = self.learners.remove(&member.id);
            state
                .voters
                .entry(member.id)
                .or_insert_with(|| learner.unwrap_or_else(|| Progress::new(last, now)));
        }
    }

    /// Commits the highest entry of the current term that a majority has synced, and everything before it. An
    /// entry of an earlier term never commits by counting replicas, because another leader could still
    /// replace it (Raft paper, 5.4.2).
    pub(super) fn advance_commit_index(&mut self) {
        let quorum_index = self.quorum_value(self.synced_index, |voter| voter.match_index);
        if quorum_index > self.commit_index && self.terms.term_at(quorum_index) == Some(self.hard_state.term)
        {
            self.commit_index = quorum_index;
            self.confirm_reads();
        }
    }

    /// The highest value that a majority of voters has reached; 0 if this node is not the leader.
    fn quorum_value(&self, own: u64, value_of: impl Fn(&Progress) -> u64) -> u64 {
        let Role::Leader(state) = &self.role else { return 0 };
        let members = self.members.current();
        let mut values: Vec<u64> =
            members
                .0
                .iter()
                .map(|member| {
                    if member.id == self.me { own } else { state.voters.get(&member.id).map_or(0, &value_of) }
                })
                .collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(members.quorum() - 1).copied().unwrap_or(0)
    }

    pub(super) fn confirm_reads(&mut self) {
        // A leader knows the true commit index only after it has committed an entry of its own term.
        if self.terms.term_at(self.commit_index) != Some(self.hard_state.term) {
            return;
        }
        loop {
            let commit_index = self.commit_index;
            let Role::Leader(state) = &mut self.role else { return };
            state.reads.start_round(commit_index);
            let current_round = state.reads.round();
            let confirmed = self.quorum_value(current_round, |voter| voter.acked_round);
            let Role::Leader(state) = &mut self.role else { return };
            let before = self.output.reads.len();
            self.output.reads.extend(state.reads.confirm(confirmed));
            if self.output.reads.len() == before {
                return;
            }
        }
    }

    pub(super) fn check_quorum(&mut self, now: Mono) {
        let timeout = self.timing.election * 2;
        let quorum_contact = self.quorum_value(now.0, |voter| voter.last_seen.0);
        if now >= Mono(quorum_contact) + timeout {
            tracing::warn!(
                term = self.hard_state.term,
                "stepping down as leader: no response from a majority"
            );
            return self.become_follower(now, None);
        }
        if let Role::Leader(state) = &mut self.role
            && state.transfer.is_some_and(|(_, deadline)| now >= deadline)
        {
            state.transfer = None;
        }
    }

    /// Sends TimeoutNow to the transfer target once its log is up to date.
    fn maybe_send_timeout_now(&mut self) {
        let (last, term) = (self.terms.last().index, self.hard_state.term);
        let Role::Leader(state) = &self.role else { return };
        let Some((target, _)) = state.transfer else { return };
        if state.voters.get(&target).is_some_and(|voter| voter.match_index == last) {
            self.output.after_sync.push((target, Message::TimeoutNow { term }));
        }
    }
}
