//! Raft RPCs, and the client requests that followers forward to the leader.

use bytes::Bytes;

use crate::entry::{Entry, LogId, Member, NodeId};

/// A message between two nodes. Messages may be lost, delayed or reordered, and all but [`Message::Request`]
/// may be duplicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Replicates entries; a heartbeat if it has none.
    AppendEntries(AppendEntries),
    AppendEntriesResponse(AppendEntriesResponse),
    RequestVote(RequestVote),
    RequestVoteResponse(RequestVoteResponse),
    /// Leadership transfer: the receiver's log is up to date and it should start an election now.
    TimeoutNow {
        /// The term of the outgoing leader.
        term: u64,
    },
    /// One chunk of a snapshot, for a node that needs entries that were compacted.
    InstallSnapshot(InstallSnapshot),
    /// Acknowledges snapshot chunks.
    InstallSnapshotResponse {
        /// The last entry the snapshot covers.
        last_included: LogId,
        /// How many bytes of it the receiver has.
        received: u64,
    },
    /// Sent by a learner to any node that has the log, to receive its committed entries.
    Follow {
        last_log: LogId,
    },
    /// Sent by a node that cannot write its log. The leader relays one batch of the committed entries after `applied`.
    Fetch {
        applied: LogId,
    },
    /// A request forwarded to the leader.
    Request {
        /// Matches the response to this request.
        request_id: u64,
        request: Request,
    },
    /// The leader's response to a forwarded request.
    Response {
        request_id: u64,
        response: Response,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendEntries {
    pub term: u64,
    /// The entry immediately before `entries`.
    pub prev_log: LogId,
    /// In log order.
    pub entries: Vec<Entry>,
    pub leader_commit: u64,
    /// The ReadIndex round. The response echoes it, which confirms leadership for the reads in that round.
    pub read_round: u64,
    /// Set when the sender relays committed entries to a learner.
    pub relay: Option<RelayInfo>,
}

/// Leader information for a learner, which may have no direct contact with the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayInfo {
    pub leader: Option<NodeId>,
    /// Milliseconds since the sender's last contact with the leader.
    pub last_contact_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendEntriesResponse {
    pub term: u64,
    pub read_round: u64,
    pub result: AppendResult,
}

/// Whether a follower's log matches the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendResult {
    /// The logs match up to this index, which is durable on the follower.
    Matched(u64),
    /// The follower lacks the request's `prev_log` entry.
    Conflict {
        /// The index of `prev_log`.
        rejected_index: u64,
        /// The latest entry that may be in both logs.
        hint: LogId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoteKind {
    /// Changes no term, so a node rejoining after a partition cannot depose a healthy leader.
    PreVote,
    /// A binding vote.
    Vote,
    /// A binding vote after TimeoutNow. It overrides leader stickiness.
    Transfer,
}

/// The RequestVote RPC, also used for pre-votes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestVote {
    /// The term that the candidate wants to lead.
    pub term: u64,
    /// The candidate's last entry. Voters reject a log that is less up to date than their own.
    pub last_log: LogId,
    pub kind: VoteKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestVoteResponse {
    pub term: u64,
    pub requested_term: u64,
    pub kind: VoteKind,
    pub granted: bool,
}

/// The InstallSnapshot RPC: one chunk. The next chunk is sent after this one is acknowledged, which is fast
/// enough with 1 MiB chunks and cannot flood a slow receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstallSnapshot {
    /// The sender's term. Unlike in the paper, the receiver ignores it: a snapshot holds only committed
    /// state.
    pub term: u64,
    /// The last entry the snapshot covers.
    pub last_included: LogId,
    /// The position of this chunk in the snapshot.
    pub offset: u64,
    /// The size of the whole snapshot in bytes.
    pub total: u64,
    pub data: Bytes,
}

/// An operation that only the leader can perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Append this command to the log.
    Propose(Bytes),
    /// Return the index that a node must apply before it can serve a linearizable read.
    ReadIndex,
    /// An application request that the leader handles without the log.
    Call(Bytes),
    AddVoter(Member),
    RemoveVoter(NodeId),
    /// Remove this voter if it is unresponsive. The sender has taken over its address.
    ReplaceVoter(NodeId),
}

/// The leader's response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The command was appended with this id. It may not be committed yet.
    Proposed(LogId),
    /// The read may proceed once this index is applied.
    ReadIndex(u64),
    CallReply(Bytes),
    /// The membership change was appended with this id.
    MembershipProposed(LogId),
    /// The request had no effect.
    Rejected(Rejection),
}

/// Why a request was rejected. It had no effect, so it is safe to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// There is no leader, or the receiver is not the leader.
    #[error("no leader")]
    NoLeader,
    #[error("too many pending proposals")]
    Busy,
    #[error("another membership change is in progress")]
    ChangeInProgress,
    #[error("cannot remove the leader; transfer leadership first")]
    IsLeader,
    /// The node is not a voter.
    #[error("no such member")]
    UnknownMember,
    #[error("command exceeds the maximum entry size")]
    TooLarge,
    #[error("cannot replace the node at this address: it is still responding")]
    StillAlive,
    #[error("cannot remove this node: too many of the others are silent to form a quorum without it")]
    WouldLoseQuorum,
}
