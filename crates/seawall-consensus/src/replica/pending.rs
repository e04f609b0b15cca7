//! Tracks pending requests from submission to outcome.
//!
//! A follower forwards requests to the leader, and holds them while there is none, as Consul's servers do.
//! Each request ends as succeeded, rejected or outcome unknown. A request is retried, until its timeout, only
//! when it certainly had no effect.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use seawall_policy::Mono;

use crate::entry::{LogId, NodeId};
use crate::message::{Message, Rejection, Request, Response};

/// How long a request may stay pending. Consul's `rpc_hold_timeout` is also 7 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum pending requests per node.
const PENDING_MAX: usize = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The command was committed; this is the reply of the local state machine.
    Applied(R),
    /// The local state machine now reflects everything that was committed before the read.
    ReadReady,
    CallReply(Bytes),
    /// The membership change was committed.
    MembershipChanged,
    /// The request had no effect.
    Rejected(Rejection),
    /// The request may or may not have taken effect.
    Unknown,
}

#[derive(Debug)]
struct PendingRequest {
    request: Request,
    /// If set, the request is valid only while this node is the leader in this term.
    term: Option<u64>,
    stage: Stage,
    deadline: Mono,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Not sent yet, or rejected and waiting for a retry.
    Queued,
    /// Sent to the leader, which may be this node.
    Sent(NodeId),
    /// Appended to the log, and possibly not committed.
    Proposed(LogId),
    /// A read waiting for its read index to be applied.
    Reading,
}

/// Reads that share one forwarded ReadIndex request.
#[derive(Debug)]
struct ReadBatch {
    request_id: u64,
    leader: NodeId,
    reads: Vec<u64>,
    /// When to assume that the request was lost. Reads are safe to repeat.
    retry_at: Mono,
}

/// The first request id used for read batches. Callers' ids are lower.
const READ_BATCH_ID_BASE: u64 = 1 << 63;

#[derive(Debug)]
pub(super) struct PendingRequests<R> {
    /// By request id, which is also the order of their deadlines.
    requests: BTreeMap<u64, PendingRequest>,
    /// To be sent as soon as there is a leader.
    queued: Vec<u64>,
    /// Rejected requests and when to retry them.
    retries: VecDeque<(Mono, u64)>,
    /// Request ids of proposals, by log index.
    proposals: BTreeMap<u64, u64>,
    /// Request ids of reads, by read index.
    reads: BTreeMap<u64, Vec<u64>>,
    /// Reads for the next batch, and the batch in flight.
    next_batch: Vec<u64>,
    read_batch: Option<ReadBatch>,
    last_batch_id: u64,
    term: u64,
    /// The number of requests that are bound to a term.
    term_bound: u64,
    outcomes: Vec<(u64, Outcome<R>)>,
}

impl<R> PendingRequests<R> {
    /// `seed` differs at each start, so a response to requests from before a restart matches no read batch.
    pub(super) fn new(seed: u64) -> PendingRequests<R> {
        PendingRequests {
            requests: BTreeMap::new(),
            queued: Vec::new(),
            retries: VecDeque::new(),
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            next_batch: Vec::new(),
            read_batch: None,
            last_batch_id: READ_BATCH_ID_BASE | seed >> 2,
            term: 0,
            term_bound: 0,
            outcomes: Vec::new(),
        }
    }

    /// Adds a request. With `term`, it is valid only while this node is the leader in that term.
    pub(super) fn insert(&mut self, now: Mono, id: u64, request: Request, term: Option<u64>) {
        debug_assert!(
            self.requests.last_key_value().is_none_or(|(last, _)| *last < id),
            "request ids must increase"
        );
        if self.requests.len() >= PENDING_MAX {
            return self.outcomes.push((id, Outcome::Rejected(Rejection::Busy)));
        }
        let deadline = now + REQUEST_TIMEOUT;
        self.requests.insert(id, PendingRequest { request, term, stage: Stage::Queued, deadline });
        self.term_bound += u64::from(term.is_some());
        self.queued.push(id);
    }

    /// Rejects queued term-bound requests once this node is no longer the leader in their term.
    pub(super) fn reject_stale_term_bound(&mut self, term: u64, is_leader: bool) {
        if self.term_bound == 0 {
            return;
        }
        let is_stale = |pending: &PendingRequest| {
            pending.stage == Stage::Queued
                && pending.term.is_some_and(|bound_term| !is_leader || bound_term != term)
        };
        for id in self.ids_where(is_stale) {
            self.finish(id, Outcome::Rejected(Rejection::NoLeader));
        }
    }

    /// Returns the requests that are ready to send, and marks them as sent to `leader`.
    pub(super) fn take_ready(&mut self, now: Mono, leader: NodeId) -> Vec<(u64, Request)> {
        while self.retries.front().is_some_and(|(retry_at, _)| now >= *retry_at) {
            self.queued.extend(self.retries.pop_front().map(|(_, id)| id));
        }
        let queued = std::mem::take(&mut self.queued);
        let mark_sent = |id: u64| {
            let pending = self.requests.get_mut(&id).filter(|pending| pending.stage == Stage::Queued)?;
            pending.stage = Stage::Sent(leader);
            Some((id, pending.request.clone()))
        };
        queued.into_iter().filter_map(mark_sent).collect()
    }

    pub(super) fn batch_read(&mut self, id: u64) {
        self.next_batch.push(id);
    }

    /// Returns one ReadIndex request for all queued reads, unless a batch is still in flight. An overdue one is repeated.
    pub(super) fn start_read_batch(&mut self, now: Mono, leader: NodeId, retry_at: Mono) -> Option<Message> {
        if let Some(overdue) = self.read_batch.take_if(|batch| now >= batch.retry_at) {
            // The response may only be slow, so the id stays. No read is added: the index may be older than it.
            if overdue.leader == leader {
                let request_id = overdue.request_id;
                self.read_batch = Some(ReadBatch { retry_at, ..overdue });
                return Some(Message::Request { request_id, request: Request::ReadIndex });
            }
            self.next_batch.extend(overdue.reads);
        }

        if self.read_batch.is_some() || self.next_batch.is_empty() {
            return None;
        }
        self.last_batch_id += 1;
        let (id, reads) = (self.last_batch_id, std::mem::take(&mut self.next_batch));
        self.read_batch = Some(ReadBatch { request_id: id, leader, reads, retry_at });
        Some(Message::Request { request_id: id, request: Request::ReadIndex })
    }

    /// Handles a response, if `from` is the node that the request was sent to.
    pub(super) fn on_response(
        &mut self,
        retry_at: Mono,
        from: NodeId,
        id: u64,
        response: Response,
        applied: u64,
    ) {
        if id >= READ_BATCH_ID_BASE {
            let is_match = |batch: &mut ReadBatch| batch.request_id == id && batch.leader == from;
            if let Some(batch) = self.read_batch.take_if(is_match) {
                for read_id in batch.reads {
                    self.handle_response(retry_at, read_id, response.clone(), applied);
                }
            }
        } else if self.requests.get(&id).is_some_and(|pending| pending.stage == Stage::Sent(from)) {
            self.handle_response(retry_at, id, response, applied);
        }
    }

    fn handle_response(&mut self, retry_at: Mono, id: u64, response: Response, applied: u64) {
        let Some(pending) = self.requests.get_mut(&id) else { return };
        match response {
            // A late response from an earlier leader; see `retry_lost_proposals`.
            Response::Proposed(log_id) if log_id.index > applied && log_id.term < self.term => {
                self.requeue(id)
            }
            Response::Proposed(log_id) | Response::MembershipProposed(log_id) if log_id.index > applied => {
                pending.stage = Stage::Proposed(log_id);
                self.proposals.insert(log_id.index, id);
            }
            // The entry was applied before its index was known, so its reply is lost.
            Response::Proposed(_) | Response::MembershipProposed(_) => self.finish(id, Outcome::Unknown),
            Response::ReadIndex(index) if index > applied => {
                pending.stage = Stage::Reading;
                self.reads.entry(index).or_default().push(id);
            }
            Response::ReadIndex(_) => self.finish(id, Outcome::ReadReady),
            Response::CallReply(body) => self.finish(id, Outcome::CallReply(body)),
            Response::Rejected(Rejection::NoLeader | Rejection::ChangeInProgress | Rejection::IsLeader) => {
                pending.stage = Stage::Queued;
                self.retries.push_back((retry_at, id));
            }
            Response::Rejected(rejection) => self.finish(id, Outcome::Rejected(rejection)),
        }
    }

    /// Reports that `log_id` was applied, with `reply` if it was a command.
    pub(super) fn on_applied(&mut self, log_id: LogId, reply: Option<R>) {
        if let Some(id) = self.proposals.remove(&log_id.index) {
            match self.requests.get(&id).map(|pending| pending.stage) {
                Some(Stage::Proposed(proposed)) if proposed == log_id => {
                    self.finish(id, reply.map_or(Outcome::MembershipChanged, Outcome::Applied));
                }
                _ => self.requeue(id),
            }
        }
        if log_id.term > self.term {
            self.term = log_id.term;
            self.retry_lost_proposals(log_id.term);
        }
        self.release_reads(log_id.index);
    }

    /// Reports that a snapshot replaced all entries up to `index`.
    pub(super) fn on_snapshot_installed(&mut self, index: u64) {
        while let Some(first) = self.proposals.first_entry().filter(|first| *first.key() <= index) {
            let id = first.remove();
            self.finish(id, Outcome::Unknown);
        }
        self.release_reads(index);
    }

    fn release_reads(&mut self, index: u64) {
        while let Some(first) = self.reads.first_entry().filter(|first| *first.key() <= index) {
            first.remove().into_iter().for_each(|id| self.finish(id, Outcome::ReadReady));
        }
    }

    /// Terms never decrease along a log, so unapplied proposals from before `term` can no longer commit. They
    /// had no effect and are safe to retry.
    fn retry_lost_proposals(&mut self, term: u64) {
        let is_lost = |id: &u64| matches!(self.requests.get(id), Some(PendingRequest { stage: Stage::Proposed(log_id), .. }) if log_id.term < term);
        let lost: Vec<_> =
            self.proposals.iter().filter(|(_, t)| is_lost(t)).map(|(index, t)| (*index, *t)).collect();
        for (index, id) in lost {
            self.proposals.remove(&index);
            self.requeue(id);
        }
    }

    fn ids_where(&self, matches: impl Fn(&PendingRequest) -> bool) -> Vec<u64> {
        self.requests.iter().filter(|(_, pending)| matches(pending)).map(|(id, _)| *id).collect()
    }

    fn requeue(&mut self, id: u64) {
        if let Some(pending) = self.requests.get_mut(&id) {
            pending.stage = Stage::Queued;
            self.queued.push(id);
        }
    }

    /// Handles a closed connection. Reads sent to `node` are retried; other requests have an unknown outcome.
    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.retry_reads(node);
        for id in self.ids_where(|pending| pending.stage == Stage::Sent(node)) {
            self.finish(id, Outcome::Unknown);
        }
    }

    /// Queues the reads that were sent to `node` again.
    pub(super) fn retry_reads(&mut self, node: NodeId) {
        if let Some(lost) = self.read_batch.take_if(|batch| batch.leader == node) {
            lost.reads.into_iter().for_each(|id| self.requeue(id));
        }
        let is_read = |pending: &PendingRequest| {
            pending.stage == Stage::Sent(node) && pending.request == Request::ReadIndex
        };
        self.ids_where(is_read).into_iter().for_each(|id| self.requeue(id));
    }

    /// Fails the requests whose deadline has passed.
    pub(super) fn expire(&mut self, now: Mono) {
        while let Some((&id, _)) = self.requests.first_key_value().filter(|(_, first)| now >= first.deadline)
        {
            self.abandon(id);
        }
    }

    pub(super) fn abandon_membership_changes(&mut self) {
        let is_change = |pending: &PendingRequest| {
            matches!(
                pending.request,
                Request::AddVoter(_) | Request::RemoveVoter(_) | Request::ReplaceVoter(_)
            )
        };
        self.ids_where(is_change).into_iter().for_each(|id| self.abandon(id));
    }

    /// Ends a request without waiting for its outcome.
    fn abandon(&mut self, id: u64) {
        let Some(pending) = self.requests.get(&id) else { return };
        let had_no_effect = pending.stage == Stage::Queued || pending.request == Request::ReadIndex;
        if let Stage::Proposed(log_id) = pending.stage {
            self.proposals.remove(&log_id.index);
        }
        self.finish(
            id,
            if had_no_effect { Outcome::Rejected(Rejection::NoLeader) } else { Outcome::Unknown },
        );
    }

    fn finish(&mut self, id: u64, outcome: Outcome<R>) {
        if let Some(pending) = self.requests.remove(&id) {
            self.term_bound -= u64::from(pending.term.is_some());
            self.outcomes.push((id, outcome));
        }
    }

    pub(super) fn report_outcomes(&mut self, on_outcome: &mut impl FnMut(u64, Outcome<R>)) {
        std::mem::take(&mut self.outcomes).into_iter().for_each(|(id, outcome)| on_outcome(id, outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(1);

    /// Adds a read at the time `id`, when the previous request is overdue. Returns the id of the request that is sent.
    fn read(pending: &mut PendingRequests<()>, id: u64) -> u64 {
        pending.insert(Mono(id), id, Request::ReadIndex, None);
        assert_eq!(pending.take_ready(Mono(id), LEADER).len(), 1);
        pending.batch_read(id);

        match pending.start_read_batch(Mono(id), LEADER, Mono(id + 1)) {
            Some(Message::Request { request_id, .. }) => request_id,
            _ => panic!("no request was sent"),
        }
    }

    fn respond(pending: &mut PendingRequests<()>, request_id: u64) -> Vec<(u64, Outcome<()>)> {
        pending.on_response(Mono(0), LEADER, request_id, Response::ReadIndex(0), 0);
        std::mem::take(&mut pending.outcomes)
    }

    #[test]
    fn slow_read_index_releases_only_the_reads_before_its_request() {
        let mut pending = PendingRequests::new(0);
        let first = read(&mut pending, 1);
        let repeated = read(&mut pending, 2);
        assert_eq!(respond(&mut pending, first), [(1, Outcome::ReadReady)]);

        let next = read(&mut pending, 3);
        assert!(respond(&mut pending, repeated).is_empty());
        assert_eq!(respond(&mut pending, next), [(2, Outcome::ReadReady), (3, Outcome::ReadReady)]);
    }
}
