//! Keeps the state machine of a suspended replica current, so that it still serves linearizable reads.
//!
//! The replica fetches committed entries from the leader and applies them in memory. It acknowledges nothing and does
//! not vote, so to Raft it is still down. Read indexes come from the leader, as for any follower. It takes no snapshot:
//! a replica that is behind the leader's log gets no response, and so has no leader.

use std::time::Duration;

use seawall_log::disk::Disk;
use seawall_policy::Mono;

use crate::entry::{Entry, LogId, Members, NodeId};
use crate::message::{AppendEntries, Message, Rejection, RelayInfo, Request, Response};
use crate::wire::{APPEND_BYTES_MAX, APPEND_ENTRIES_MAX};

use super::{Replica, Result, StateMachine, Transport};

/// In election timeouts: as long as a leader stays one without a majority.
const LEADER_TIMEOUT_FACTOR: u32 = 2;
/// The search for a leader backs off to this, because release 0.2.0 closes a connection on which it gets a fetch.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long new proposals are still forwarded, so that balancers can notice that the node is not ready.
///
/// After that they are rejected, so that clients with several addresses move to a node that is ready.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// Stands in for the core, which is frozen.
pub(super) struct Suspension {
    /// The voters as of the last applied entry.
    pub(super) members: Members,
    pub(super) leader: Option<NodeId>,
    pub(super) last_contact: Option<Mono>,
    /// The highest term in a response.
    term: u64,
    next_fetch: Mono,
    pause: Duration,
    drain_end: Mono,
}

impl Suspension {
    pub(super) fn new(now: Mono, members: Members) -> Suspension {
        Suspension {
            members,
            leader: None,
            last_contact: None,
            term: 0,
            next_fetch: Mono::default(),
            pause: Duration::ZERO,
            drain_end: now + DRAIN_TIME,
        }
    }
}

impl<M: StateMachine, D: Disk> Replica<M, D> {
    /// Whether `request` may be submitted.
    ///
    /// A suspended replica takes reads, and proposals while it drains, but only if another node can lead.
    #[must_use]
    pub fn accepts(&self, now: Mono, request: &Request) -> bool {
        let Some(suspension) = &self.suspension else { return true };
        let is_forwarded = match request {
            Request::ReadIndex => true,
            Request::Propose(_) => now < suspension.drain_end,
            _ => false,
        };
        is_forwarded && suspension.members.0.iter().any(|member| member.id != self.core.me())
    }

    /// The leader's side.
    pub(super) fn on_fetch(&mut self, from: NodeId, applied: LogId) -> Result<()> {
        if !self.is_active_leader() || self.core.terms().term_at(applied.index) != Some(applied.term) {
            return Ok(());
        }

        // Applied entries are in the storage, whereas a committed one may still be in the core's output.
        let count = self.applied.index.saturating_sub(applied.index).min(APPEND_ENTRIES_MAX as u64);
        let append = AppendEntries {
            term: self.core.term(),
            prev_log: applied,
            entries: self.storage.read(applied.index + 1, count as usize, APPEND_BYTES_MAX)?,
            leader_commit: self.applied.index,
            read_round: 0,
            relay: Some(RelayInfo { leader: Some(self.core.me()), last_contact_ms: 0 }),
        };
        self.responses.push((from, Message::AppendEntries(append)));
        Ok(())
    }

    pub(super) fn receive_suspended(&mut self, now: Mono, from: NodeId, message: Message) -> Result<()> {
        match message {
            // Only relayed entries are known to be committed.
            Message::AppendEntries(append)
                if append.relay.is_some_and(|relay| relay.leader == Some(from)) =>
            {
                self.on_fetched(now, from, &append)?;
            }
            Message::Response { request_id, response } => {
                if matches!(response, Response::ReadIndex(index) if index > self.applied.index) {
                    self.responses.push((from, Message::Fetch { applied: self.applied }));
                }
                self.on_response(now, from, request_id, response);
            }
            Message::Request { request_id, .. } => {
                let response = Response::Rejected(Rejection::NoLeader);
                self.responses.push((from, Message::Response { request_id, response }));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_fetched(&mut self, now: Mono, from: NodeId, append: &AppendEntries) -> Result<()> {
        let Some(suspension) = &mut self.suspension else { return Ok(()) };
        if append.prev_log != self.applied || append.term < suspension.term {
            return Ok(());
        }

        suspension.term = append.term;
        suspension.leader = Some(from);
        suspension.last_contact = Some(now);
        suspension.next_fetch = suspension.next_fetch.min(now + self.settings.timing.heartbeat);
        if let Some(members) = append.entries.iter().rev().find_map(Entry::as_members) {
            suspension.members = members;
        }

        self.apply_entries(&append.entries)?;
        if self.applied.index < append.leader_commit {
            self.responses.push((from, Message::Fetch { applied: self.applied }));
        }
        Ok(())
    }

    pub(super) fn run_suspended(&mut self, now: Mono, transport: &mut impl Transport) {
        let Some(suspension) = &mut self.suspension else { return };
        let timing = self.settings.timing;
        if suspension.last_contact.is_some_and(|at| now >= at + timing.election * LEADER_TIMEOUT_FACTOR) {
            suspension.leader = None;
        }

        if now >= suspension.next_fetch {
            suspension.pause = match suspension.leader {
                Some(_) => timing.heartbeat,
                None => (suspension.pause * 2).min(SEARCH_PAUSE_MAX).max(timing.heartbeat),
            };
            suspension.next_fetch = now + suspension.pause;

            let voters = suspension.members.0.iter().map(|member| member.id);
            let candidates = voters.filter(|id| suspension.leader.is_none() && *id != self.core.me());
            for to in candidates.chain(suspension.leader) {
                transport.send(to, Message::Fetch { applied: self.applied });
            }
        }

        self.detect_leader_change(now);
        self.dispatch_requests(now, transport);
        self.responses.drain(..).for_each(|(to, message)| _ = transport.send(to, message));
        self.pending.expire(now);
    }
}
