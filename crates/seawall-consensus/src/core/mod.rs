//! The Raft algorithm as a pure state machine: it takes time, messages and requests, and returns what to
//! write and send.
//!
//! | Rule | Module |
//! |---|---|
//! | Leader election: one vote per term, only for an up-to-date log, after a pre-vote | `election` |
//! | Log replication: an entry of the leader's term commits once a majority has synced it | `leader`, `follower` |
//! | Membership: one voter is added or removed at a time, effective when appended | `membership` |
//! | ReadIndex: a read sees everything committed before it arrived, confirmed by a quorum | `read_index` |
//!
//! ## Contract with the driver
//!
//! The core reads no clock, does no I/O and uses only its own seeded RNG. It keeps the terms of entries, not
//! their bytes. Commits are durable only if the driver (`replica`) keeps this order:
//!
//! 1. Write [`Output::truncate_after`] and [`Output::entries`].
//! 2. Save [`Output::hard_state`] and sync.
//! 3. Call [`Core::on_synced`] and send [`Output::after_sync`].
//!
//! Messages from [`Core::next_outgoing`] may be sent before the sync: the leader counts its own log towards
//! the quorum only afterwards.
//!
//! ## Why not a library
//!
//! Seawall needs pre-vote, leadership transfer, batched ReadIndex, replication in parallel with the leader's
//! sync, and exact replay from a seed. No stable library has all five.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Rng};

use crate::entry::{Entry, LogId, Members, NodeId};
use crate::message::{Message, Rejection};

mod election;
mod follower;
mod leader;
mod membership;
pub mod progress;
mod read_index;
pub mod terms;
#[cfg(test)]
mod tests;

pub use leader::Outgoing;

use leader::LeaderState;
use membership::MembershipHistory;
use progress::Progress;
use terms::LogTerms;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// The minimum election timeout. Each node picks a random timeout between this and twice this.
    pub election: Duration,
}

impl Default for Timing {
    /// Elections time out after 150 to 300 ms, the paper's recommendation; three heartbeats fit in the
    /// minimum.
    fn default() -> Timing {
        Timing { heartbeat: Duration::from_millis(50), election: Duration::from_millis(150) }
    }
}

/// The state that must be on disk before a node responds: the paper's `currentTerm` and `votedFor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: u64,
    /// The candidate it voted for in that term.
    pub voted_for: Option<NodeId>,
}

/// The state that a node loads from disk at start-up.
#[derive(Debug, Clone)]
pub struct InitialState {
    /// Its term and vote.
    pub hard_state: HardState,
    pub terms: LogTerms,
    /// Memberships by the index of the entry that introduced them. The first is the snapshot's.
    pub members: Vec<(u64, Members)>,
    /// The last index in the snapshot, which is known to be committed.
    pub commit_index: u64,
}

#[derive(Debug, Clone)]
enum Role {
    /// Also the role of a learner.
    Follower {
        leader: Option<NodeId>,
    },
    /// Collects pre-votes or votes.
    Candidate(election::Tally),
    Leader(Box<LeaderState>),
}

/// Work for the driver. The module documentation gives the required order.
#[derive(Debug, Default)]
pub struct Output {
    /// Delete the entries after this index before appending.
    pub truncate_after: Option<u64>,
    pub entries: Vec<Entry>,
    /// The term and vote to save.
    pub hard_state: Option<HardState>,
    /// Messages to send only after everything above is durable.
    pub after_sync: Vec<(NodeId, Message)>,
    /// Read index by request id: apply up to it, then read. `None` means leadership was lost; retry.
    pub reads: Vec<(u64, Option<u64>)>,
}

/// The Raft state of one node.
#[derive(Debug)]
pub struct Core {
    me: NodeId,
    timing: Timing,
    rng: Rng,
    hard_state: HardState,
    terms: LogTerms,
    members: MembershipHistory,
    commit_index: u64,
    /// The last index that is durable on this node.
    synced_index: u64,
    role: Role,
    /// When the last AppendEntries came from the leader; `None` once its connection has closed.
    last_heartbeat: Option<Mono>,
    /// The last contact with the leader, direct or through a relaying node.
    leader_contact: Option<Mono>,
    election_deadline: Mono,
    learners: BTreeMap<NodeId, Progress>,
    output: Output,
}

impl Core {
    /// Creates a follower from the state on disk.
    #[must_use]
    pub fn new(me: NodeId, timing: Timing, initial: InitialState, seed: u64, now: Mono) -> Core {
        let mut core = Core {
            me,
            timing,
            rng: Rng::new(seed),
            hard_state: initial.hard_state,
            commit_index: initial.commit_index,
            synced_index: initial.terms.last().index,
            terms: initial.terms,
            members: MembershipHistory::new(initial.members),
            role: Role::Follower { leader: None },
            last_heartbeat: None,
            leader_contact: None,
            election_deadline: now,
            learners: BTreeMap::new(),
            output: Output::default(),
        };
        // A sole voter campaigns immediately.
        if core.members.current().0.iter().any(|member| member.id != me) {
            core.reset_election_timer(now);
        }
        core
    }

    pub fn receive(&mut self, now: Mono, from: NodeId, message: Message) {
        match message {
            Message::AppendEntries(request) => self.on_append_entries(now, from, request),
            Message::AppendEntriesResponse(response) => self.on_append_entries_response(now, from, &response),
            Message::RequestVote(request) => self.on_request_vote(now, from, &request),
            Message::RequestVoteResponse(response) => self.on_request_vote_response(now, from, &response),
            Message::TimeoutNow { term } => self.on_timeout_now(now, term),
            Message::Follow { last_log } => self.on_follow(now, from, last_log),
            // The driver handles snapshots, fetches and forwarded requests.
            Message::InstallSnapshot(_)
            | Message::InstallSnapshotResponse { .. }
            | Message::Fetch { .. }
            | Message::Request { .. }
            | Message::Response { .. } => {}
        }
    }

    /// Runs the timers. Call it at [`Core::next_deadline`] or shortly after.
    pub fn tick(&mut self, now: Mono) {
        let is_voter = self.members.current().contains(self.me);
        match &self.role {
            Role::Leader(_) => self.check_quorum(now),
            _ if is_voter && now >= self.election_deadline => {
                self.campaign(now, crate::message::VoteKind::PreVote)
            }
            // A learner never campaigns, so it must drop a silent leader here.
            _ if !is_voter && !self.has_leader_contact(now) => self.role = Role::Follower { leader: None },
            _ => {}
        }
        let (learner_timeout, members) =
            (self.timing.election * LEARNER_TIMEOUT_FACTOR, self.members.current());
        self.learners
            .retain(|id, learner| now < learner.last_seen + learner_timeout && !members.contains(*id));
    }

    /// When [`Core::tick`] should be called next.
    #[must_use]
    pub fn next_deadline(&self, now: Mono) -> Mono {
        match &self.role {
            Role::Leader(state) => state.next_heartbeat(now, self.timing.heartbeat),
            _ if self.members.current().contains(self.me) => self.election_deadline,
            _ => now + self.timing.election,
        }
    }

    /// Reports that the last [`Output`] is durable.
    pub fn on_synced(&mut self) {
        self.synced_index = self.terms.last().index;
        self.advance_commit_index();
    }

    /// Whether [`Core::take_output`] would return any work.
    #[must_use]
    pub fn has_output(&self) -> bool {
        let Output { truncate_after, entries, hard_state, after_sync, reads } = &self.output;
        truncate_after.is_some()
            || hard_state.is_some()
            || !(entries.is_empty() && after_sync.is_empty() && reads.is_empty())
    }

    /// Returns and clears the accumulated work.
    pub fn take_output(&mut self) -> Output {
        // Done here so that all reads of one iteration share a ReadIndex round.
        self.confirm_reads();
        std::mem::take(&mut self.output)
    }

    /// Reports that a durable snapshot covers the entries up to `index`, so the log may no longer have them.
    pub fn compact(&mut self, index: u64) {
        if let Some(term) = self.terms.term_at(index) {
            self.terms.compact(LogId { term, index });
            self.members.compact(index);
        }
    }

    /// Reports that a snapshot ending at `last_included` was installed and is durable.
    pub fn snapshot_installed(&mut self, last_included: LogId, members: Members) {
        self.terms.compact(last_included);
        if self.terms.last() == last_included {
            self.members = MembershipHistory::new(vec![(last_included.index, members)]);
        } else {
            self.members.compact(last_included.index);
        }
        self.commit_index = self.commit_index.max(last_included.index);
        self.synced_index = self.terms.last().index;
    }

    /// The highest index known to be committed.
    #[must_use]
    pub fn commit_index(&self) -> u64 {
        self.commit_index
    }

    #[must_use]
    pub fn term(&self) -> u64 {
        self.hard_state.term
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// The current voters.
    #[must_use]
    pub fn members(&self) -> &Members {
        self.members.current()
    }

    /// The voters as of the entry at `index`.
    #[must_use]
    pub fn members_at(&self, index: u64) -> &Members {
        self.members.at(index)
    }

    #[must_use]
    pub fn terms(&self) -> &LogTerms {
        &self.terms
    }

    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.me),
        }
    }

    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Time since the last direct or relayed contact with the leader; `None` if there has been none.
    #[must_use]
    pub fn last_contact(&self, now: Mono) -> Option<Duration> {
        if self.is_leader() {
            Some(Duration::ZERO)
        } else {
            self.leader_contact.map(|contact| now.since(contact))
        }
    }

    fn append(&mut self, entry: Entry) -> LogId {
        self.terms.push(entry.term());
        if let Some(members) = entry.as_members() {
            self.members.push(self.terms.last().index, members);
        }
        self.output.entries.push(entry);
        self.terms.last()
    }

    /// Discards the uncommitted entries after `index`.
    fn truncate_after(&mut self, index: u64) {
        assert!(index >= self.commit_index, "cannot truncate committed entry {}", index + 1);
        let pending_from = self.terms.last().index + 1 - self.output.entries.len() as u64;
        self.terms.truncate_after(index);
        self.members.truncate_after(index);
        self.synced_index = self.synced_index.min(index);
        let keep = (index + 1).saturating_sub(pending_from);
        self.output.entries.truncate(keep as usize);
        if index + 1 < pending_from {
            self.output.truncate_after =
                Some(self.output.truncate_after.map_or(index, |earlier| earlier.min(index)));
        }
    }

    /// If `term` is newer, adopts it and becomes a follower with no vote and no leader.
    fn observe_term(&mut self, now: Mono, term: u64) {
        if term > self.hard_state.term {
            self.hard_state = HardState { term, voted_for: None };
            self.output.hard_state = Some(self.hard_state);
            self.become_follower(now, None);
        }
    }

    fn become_follower(&mut self, now: Mono, leader: Option<NodeId>) {
        let previous = std::mem::replace(&mut self.role, Role::Follower { leader });
        if let Role::Leader(state) = previous {
            self.output.reads.extend(state.reads.fail_all());
            self.leader_contact = Some(now);
            self.reset_election_timer(now);
        }
    }

    fn reset_election_timer(&mut self, now: Mono) {
        let election = self.timing.election;
        let jitter = Duration::from_nanos(self.rng.below(election.as_nanos() as u64));
        self.election_deadline = now + election + jitter;
    }

    fn leader_state(&mut self) -> Result<&mut LeaderState, Rejection> {
        match &mut self.role {
            Role::Leader(state) => Ok(state),
            _ => Err(Rejection::NoLeader),
        }
    }
}

/// In election timeouts: how long a node keeps sending to a silent learner, and how long a learner remembers
/// a leader without contact.
const LEARNER_TIMEOUT_FACTOR: u32 = 20;
