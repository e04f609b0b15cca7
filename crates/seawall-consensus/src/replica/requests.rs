//! Forwards requests to the leader, and executes them on the leader.

use bytes::Bytes;
use seawall_log::disk::Disk;
use seawall_policy::Mono;

use crate::entry::{ENTRY_HEADER_BYTES, NodeId};
use crate::failpoint::Failpoint;
use crate::message::{Message, Rejection, Request, Response};
use crate::wire::ENTRY_MAX;

use super::{Call, Caller, Replica, StateMachine, Transport};

impl<M: StateMachine, D: Disk> Replica<M, D> {
    /// Submits a request; [`Replica::run_once`] reports its outcome. Request ids must increase and stay below
    /// 2^63.
    pub fn submit(&mut self, now: Mono, request_id: u64, request: Request) {
        self.pending.insert(now, request_id, request, None);
    }

    /// Proposes a command only if this node is the leader in `term`. It is never forwarded, because it
    /// depends on state that only that leader had.
    pub fn propose_in_term(&mut self, now: Mono, request_id: u64, command: Bytes, term: u64) {
        self.pending.insert(now, request_id, Request::Propose(command), Some(term));
    }

    pub fn reply_to_call(&mut self, now: Mono, caller: Caller, body: Bytes) {
        self.respond(now, caller, Response::CallReply(body));
    }

    /// Executes local requests if this node is the leader, and forwards them otherwise.
    pub(super) fn dispatch_requests(&mut self, now: Mono, transport: &mut impl Transport) {
        let (leader, me, term) = (self.leader(), self.core.me(), self.core.term());
        self.pending.reject_stale_term_bound(term, leader == Some(me));
        let Some(leader) = leader else { return };
        for (request_id, request) in self.pending.take_ready(now, leader) {
            if leader == me {
                self.serve(now, Caller::Local(request_id), request);
            } else if request == Request::ReadIndex {
                self.pending.batch_read(request_id);
            } else if !transport.send(leader, Message::Request { request_id, request }) {
                self.on_response(now, leader, request_id, Response::Rejected(Rejection::NoLeader));
            }
        }
        let retry_at = now + self.settings.timing.heartbeat * 2;
        if leader != me
            && let Some(message) = self.pending.start_read_batch(now, leader, retry_at)
        {
            transport.send(leader, message);
        }
    }

    /// Executes a request as the leader.
    pub(super) fn serve(&mut self, now: Mono, caller: Caller, request: Request) {
        let result = match request {
            Request::Propose(command) if command.len() > ENTRY_MAX - ENTRY_HEADER_BYTES => {
                Err(Rejection::TooLarge)
            }
            Request::Propose(command) => self.core.propose(&command).map(Response::Proposed),
            Request::AddVoter(member) => self.core.add_voter(now, member).map(Response::MembershipProposed),
            Request::RemoveVoter(id) => self.core.remove_voter(now, id).map(Response::MembershipProposed),
            Request::ReplaceVoter(id) => self.core.replace_voter(now, id).map(Response::MembershipProposed),
            Request::Call(_) if !self.is_active_leader() => Err(Rejection::NoLeader),
            Request::Call(body) => return self.calls.push(Call { caller, body }),
            Request::ReadIndex if self.settings.failpoint == Some(Failpoint::ReadWithoutQuorum) => {
                Ok(Response::ReadIndex(self.core.commit_index()))
            }
            Request::ReadIndex => {
                self.last_read_id += 1;
                match self.core.read_index(self.last_read_id) {
                    Ok(()) => {
                        self.readers.insert(self.last_read_id, caller);
                        return;
                    }
                    Err(rejection) => Err(rejection),
                }
            }
        };
        self.respond(now, caller, result.unwrap_or_else(Response::Rejected));
    }

    /// Sends read indexes to the callers that requested them.
    pub(super) fn respond_to_reads(&mut self, now: Mono, reads: Vec<(u64, Option<u64>)>) {
        for (request_id, index) in reads {
            if let Some(caller) = self.readers.remove(&request_id) {
                let response = index.map_or(Response::Rejected(Rejection::NoLeader), Response::ReadIndex);
                self.respond(now, caller, response);
            }
        }
    }

    pub(super) fn on_response(&mut self, now: Mono, from: NodeId, request_id: u64, response: Response) {
        let retry_at = now + self.settings.timing.heartbeat;
        self.pending.on_response(retry_at, from, request_id, response, self.applied.index);
    }

    fn respond(&mut self, now: Mono, caller: Caller, response: Response) {
        match caller {
            Caller::Local(request_id) => self.on_response(now, self.core.me(), request_id, response),
            Caller::Remote(node, request_id) => {
                self.responses.push((node, Message::Response { request_id, response }))
            }
        }
    }
}
