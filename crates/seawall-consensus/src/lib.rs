//! Raft consensus: replicates a log of commands to a majority of nodes and applies it to a [`StateMachine`].
//!
//! Names follow the Raft paper ("In Search of an Understandable Consensus Algorithm") and Ongaro's
//! dissertation ("Consensus: Bridging Theory and Practice"), so the code can be checked against them.
//!
//! ## Extensions to basic Raft
//!
//! - Elections: pre-vote, leader stickiness, CheckQuorum and leadership transfer (TimeoutNow).
//! - Replication: batching, pipelining, and sending in parallel with the leader's own fsync.
//! - Linearizable reads with ReadIndex; concurrent reads share one heartbeat round.
//! - Single-server membership changes, and learners that replicate from any node.
//! - Log compaction, with InstallSnapshot in chunks.
//!
//! ## Code map
//!
//! [`core`] is the algorithm, without I/O. [`Replica`] adds storage and the state machine, and is what the
//! simulator runs. [`node`] adds a thread, a data directory and [`peers`] connections. [`entry`] and
//! [`message`] hold the shared types.
//!
//! ## Not included
//!
//! Lease reads, which depend on clocks. Retries of a command whose outcome is unknown: the caller gets
//! [`RequestError::OutcomeUnknown`], so no command is applied twice.

pub mod bootstrap;
pub mod core;
pub mod entry;
mod failpoint;
pub mod gossip;
pub mod message;
pub mod node;
pub mod peers;
pub mod recovery;
mod replica;
pub mod restored;
pub mod wire;

pub use core::Timing;
pub use failpoint::Failpoint;
pub use node::{IncomingCall, Node, NodeConfig, RequestError, Status};
pub use peers::Secret;
pub use replica::{
    Call, Caller, Outcome, Replica, ReplicaError, SNAPSHOT_BYTES_MAX, SavedSnapshot, Settings,
    SnapshotWriter, StateMachine, Transport,
};
