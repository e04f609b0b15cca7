//! Replication progress and flow control for one follower or learner.

use std::collections::VecDeque;
use std::time::Duration;

use seawall_policy::Mono;

/// Maximum unacknowledged AppendEntries per node. Each one batches all new entries, so a few saturate any
/// link; more would only have to be resent after a loss.
const IN_FLIGHT_MAX: usize = 32;

/// The sender's view of one follower or learner.
#[derive(Debug, Clone)]
pub struct Progress {
    /// The highest index that the node has acknowledged as durable.
    pub match_index: u64,
    pub next_index: u64,
    /// When the node was last known to be alive.
    pub last_seen: Mono,
    /// The highest ReadIndex round that it has acknowledged.
    pub acked_round: u64,
    state: ProgressState,
    in_flight: VecDeque<u64>,
    last_sent: Mono,
    round_sent: u64,
    commit_sent: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProgressState {
    /// The match point is unknown: send one message at a time until it is found.
    Probe { paused: bool },
    /// Pipeline entries as they are appended.
    Replicate,
    /// A snapshot ending at this index is being sent. Send only heartbeats meanwhile.
    Snapshot { last_included: u64 },
}

impl Progress {
    /// Starts probing a node at the entry after `last`.
    #[must_use]
    pub fn new(last: u64, now: Mono) -> Progress {
        Progress {
            match_index: 0,
            next_index: last + 1,
            last_seen: now,
            acked_round: 0,
            state: ProgressState::Probe { paused: false },
            in_flight: VecDeque::new(),
            last_sent: Mono::default(),
            round_sent: 0,
            commit_sent: 0,
        }
    }

    /// Whether to send now: a heartbeat, a new read round, entries up to `limit`, or a new commit index.
    #[must_use]
    pub fn should_send(
        &self,
        now: Mono,
        limit: u64,
        commit_index: u64,
        read_round: u64,
        heartbeat: Duration,
    ) -> bool {
        self.is_heartbeat_due(now, heartbeat)
            || read_round > self.round_sent
            || self.can_send_up_to(limit)
            || self.needs_commit_update(commit_index)
    }

    /// Whether the next message may include entries.
    #[must_use]
    pub fn may_send_entries(&self, now: Mono, limit: u64, heartbeat: Duration) -> bool {
        // A probe without a response for one heartbeat interval counts as lost and is resent with its
        // entries.
        let should_resend =
            matches!(self.state, ProgressState::Probe { .. }) && self.is_heartbeat_due(now, heartbeat);
        self.can_send_up_to(limit) || (should_resend && self.next_index <= limit)
    }

    fn is_heartbeat_due(&self, now: Mono, heartbeat: Duration) -> bool {
        now >= self.next_heartbeat(heartbeat)
    }

    /// When the next heartbeat is due.
    #[must_use]
    pub fn next_heartbeat(&self, heartbeat: Duration) -> Mono {
        self.last_sent + heartbeat
    }

    fn can_send_up_to(&self, limit: u64) -> bool {
        let has_capacity = match self.state {
            ProgressState::Probe { paused } => !paused,
            ProgressState::Replicate => self.in_flight.len() < IN_FLIGHT_MAX,
            ProgressState::Snapshot { .. } => false,
        };
        has_capacity && self.next_index <= limit
    }

    /// Under load the commit index travels with the next entries. Only an idle follower needs a separate
    /// message.
    fn needs_commit_update(&self, commit_index: u64) -> bool {
        self.state == ProgressState::Replicate && self.in_flight.is_empty() && self.commit_sent < commit_index
    }

    /// Records a sent message with entries up to `last`, or a heartbeat.
    pub fn on_sent(&mut self, now: Mono, last: u64, commit_index: u64, read_round: u64) {
        (self.last_sent, self.round_sent, self.commit_sent) = (now, read_round, commit_index);
        if last < self.next_index {
            return;
        }
        match &mut self.state {
            ProgressState::Probe { paused } => *paused = true,
            ProgressState::Replicate => {
                self.next_index = last + 1;
                self.in_flight.push_back(last);
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Records that the node's log matches up to `index`. Returns whether `match_index` advanced.
    pub fn on_match(&mut self, index: u64) -> bool {
        while self.in_flight.front().is_some_and(|last| *last <= index) {
            self.in_flight.pop_front();
        }
        let advanced = index > self.match_index;
        self.match_index = self.match_index.max(index);
        self.next_index = self.next_index.max(self.match_index + 1);
        match self.state {
            ProgressState::Snapshot { last_included } if self.match_index < last_included => {}
            ProgressState::Snapshot { .. } | ProgressState::Probe { .. } => {
                self.next_index = self.match_index + 1;
                self.in_flight.clear();
                self.state = ProgressState::Replicate;
            }
            ProgressState::Replicate => {}
        }
        advanced
    }

    /// Records that the node lacks `rejected_index` and may match at `hint`. Returns true if it had
    /// acknowledged that entry and has since lost it; the entry is then resent.
    pub fn on_conflict(&mut self, rejected_index: u64, hint: u64) -> bool {
        // Ignore stale rejections, including those of an earlier probe: each would resend everything.
        let is_probing = matches!(self.state, ProgressState::Probe { .. });
        if rejected_index < self.match_index
            || self.is_receiving_snapshot()
            || (is_probing && rejected_index + 1 != self.next_index)
        {
            return false;
        }
        // `match_index` goes back only if the node's disk lost data. The first such rejection may be stale,
        // so a probe has to confirm it.
        let lost_entries = is_probing && rejected_index == self.match_index && hint < rejected_index;
        if lost_entries {
            self.match_index = hint;
        }
        self.next_index = hint.max(self.match_index) + 1;
        self.in_flight.clear();
        self.state = ProgressState::Probe { paused: false };
        lost_entries
    }

    /// Enters snapshot mode, because the node needs entries that were compacted.
    pub fn start_snapshot(&mut self, last_included: u64) {
        self.in_flight.clear();
        self.state = ProgressState::Snapshot { last_included };
    }

    /// Whether the node is in snapshot mode.
    #[must_use]
    pub fn is_receiving_snapshot(&self) -> bool {
        matches!(self.state, ProgressState::Snapshot { .. })
    }

    /// Leaves snapshot mode and probes the node's log again.
    pub fn finish_snapshot(&mut self) {
        if self.is_receiving_snapshot() {
            self.state = ProgressState::Probe { paused: false };
        }
    }
}
