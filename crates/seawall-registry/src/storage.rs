//! Connects the state machine to the Raft log, and encodes commands and snapshots.
//!
//! A caller submits a [`Command`] and gets the reply once a quorum has it on disk and this node has applied
//! it. Replication itself is in `seawall-consensus`.
//!
//! Commands and snapshots are a format version byte followed by MessagePack with field names. Fields can be
//! added as in JSON, but binary values avoid base64, which costs a third more space and CPU on every node.

use std::io::{BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use seawall_consensus::node::{IncomingCall, Pending};
use seawall_consensus::recovery::is_empty;
use seawall_consensus::{Node, NodeConfig, ReplicaError, RequestError, Secret, SnapshotWriter, StateMachine};
use seawall_net::host::Host;
use seawall_net::trace::{Kind, Span};
use seawall_store::Files;
use tokio::net::TcpListener;

use crate::compat::{self, LegacyError};
pub use crate::error::RaftError;
pub use crate::machine::format::encode;
use crate::machine::format::{FORMAT, decode};
use crate::machine::{Command, Machine, Reply};
use crate::metrics::Metrics;
use crate::state::State;

/// The Raft log's subdirectory in the data directory.
pub(crate) const RAFT_DIR: &str = "registry";

/// How many acknowledged writes the failpoints `ack-before-commit` and `ack-before-log` withhold from the log.
const WITHHELD_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    #[error(transparent)]
    Log(#[from] ReplicaError),
    #[error(transparent)]
    Legacy(#[from] LegacyError),
}

/// A handle to the Raft log. Cheap to clone.
#[derive(Clone)]
pub struct RaftLog {
    pub node: Node<Reply>,
    /// Failpoint: writes acknowledged but not yet submitted.
    withheld: Option<Arc<Mutex<Vec<Bytes>>>>,
    /// Otherwise the failpoint takes only the drills' keys, so that tokens and locks still work.
    withholds_all: bool,
}

/// A proposed command that is not yet applied.
#[must_use = "the command is not known to be durable until `applied` returns"]
pub struct Proposal(Option<Pending<Reply>>);

impl Proposal {
    /// Waits until the command is committed and applied on this node.
    ///
    /// # Errors
    /// Only [`RaftError::OutcomeUnknown`] leaves open whether it was applied.
    pub async fn applied(self) -> Result<Reply, RaftError> {
        match self.0 {
            Some(pending) => Ok(pending.applied().await?),
            None => Ok(Reply::Done),
        }
    }
}

impl RaftLog {
    /// Submits a command without waiting. While this node leads, commands are applied in submission order.
    ///
    /// # Errors
    /// [`RaftError::Busy`] or [`RaftError::ReadOnly`]; the command was not submitted.
    pub fn submit(&self, command: &Command) -> Result<Proposal, RaftError> {
        self.check_writable()?;
        let is_drill_key = || matches!(command, Command::Put { key, .. } if key.starts_with("drill"));
        let Some(withheld) = self.withheld.as_ref().filter(|_| self.withholds_all || is_drill_key()) else {
            return Ok(Proposal(Some(self.node.submit(encode(command)).map_err(RequestError::from)?)));
        };
        let mut withheld = withheld.lock();
        withheld.push(encode(command));
        if withheld.len() > WITHHELD_MAX {
            withheld.drain(..).for_each(|command| drop(self.node.submit(command)));
        }
        Ok(Proposal(None))
    }

    /// Submits a command that is valid only in this node's current term as leader, such as an expiry: a later
    /// leader may have received newer heartbeats.
    ///
    /// # Errors
    /// As [`RaftLog::submit`], or [`RaftError::NoLeader`] if this node is not the leader.
    pub fn submit_as_leader(&self, command: &Command) -> Result<Proposal, RaftError> {
        self.check_writable()?;
        let term = self.node.leader_term().ok_or(RaftError::NoLeader)?;
        let submitted = self.node.propose_in_term(encode(command), term);
        Ok(Proposal(Some(submitted.map_err(RequestError::from)?)))
    }

    /// One of several voters reports [`RaftError::NoLeader`] instead, on which clients move to another.
    fn check_writable(&self) -> Result<(), RaftError> {
        let status = self.node.status.borrow();
        if status.disk_error.is_some() && status.is_active_leader { Err(RaftError::ReadOnly) } else { Ok(()) }
    }

    /// Submits a command and waits until it is committed and applied on this node.
    pub async fn propose(&self, command: &Command) -> Result<Reply, RaftError> {
        let span = Span::start(Kind::Internal, "raft propose");
        async { self.submit(command)?.applied().await }.await.inspect_err(|_| span.fail("failed"))
    }
}

/// Where a Raft node keeps its log, and how it meets its peers.
pub struct RaftSetup {
    /// A subdirectory of the data directory.
    pub dir: &'static str,
    pub config: NodeConfig,
    pub listener: Option<TcpListener>,
    pub secret: Option<Secret>,
}

/// Starts the Raft node from the data directory. Requests forwarded by other nodes arrive on the returned
/// channel; dropping it stops the node.
pub async fn open(
    state: &Arc<State>,
    files: &Files,
    RaftSetup { dir, config: mut raft_config, listener, secret }: RaftSetup,
    host: &Host,
    metrics: &Metrics,
) -> Result<(RaftLog, tokio::sync::mpsc::Receiver<IncomingCall>), OpenError> {
    let is_server = dir == RAFT_DIR;
    let dir = files.data_dir().join(dir);
    if is_server
        && raft_config.wants_vote
        && is_empty(&dir)
        && let Some(machine) = compat::load(files, &host.tasks).await?
    {
        state.replace(machine);
        raft_config.force_bootstrap = true;
    }
    let machine = RaftStateMachine { state: state.clone(), metrics: metrics.clone() };
    let (node, incoming_calls) =
        seawall_consensus::node::start(&dir, machine, raft_config, listener, secret, host).await?;
    let withholds_all = host.plants.has("ack-before-commit");
    let withheld = (withholds_all || host.plants.has("ack-before-log")).then(Arc::default);
    Ok((RaftLog { node, withheld, withholds_all }, incoming_calls))
}

/// Adapts [`State`] to the Raft state machine trait.
pub struct RaftStateMachine {
    pub state: Arc<State>,
    pub metrics: Metrics,
}

impl StateMachine for RaftStateMachine {
    type Reply = Reply;

    fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<Reply>, String> {
        let decode_entry = |(index, bytes): &(u64, Bytes)| Ok((*index, decode::<Command>(bytes)?));
        let commands = commands.iter().map(decode_entry).collect::<Result<Vec<_>, String>>()?;
        self.metrics.record_batch(commands.len());
        let replies = self.state.apply(&commands);
        let unreadable = replies.iter().find_map(|reply| match reply {
            Reply::Unreadable(reason) => Some(reason.clone()),
            _ => None,
        });
        unreadable.map_or(Ok(replies), Err)
    }

    fn snapshot(&self) -> SnapshotWriter {
        snapshot_writer(self.state.machine().clone())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.state.replace(decode(snapshot)?);
        Ok(())
    }

    fn last_index(&self) -> u64 {
        self.state.machine().log_index()
    }

    fn is_removed(&self, address: &str) -> bool {
        self.state.machine().key(&crate::removed::server_key(address)).is_some()
    }

    fn skip_to(&mut self, index: u64) {
        let mut machine = self.state.machine().clone();
        machine.skip_to(index);
        self.state.replace(machine);
    }
}

pub(crate) fn snapshot_writer(machine: Machine) -> SnapshotWriter {
    Box::new(move |file| {
        let mut file = BufWriter::new(file);
        file.write_all(&[FORMAT])?;
        rmp_serde::encode::write_named(&mut file, &machine).map_err(std::io::Error::other)?;
        file.flush()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::format::FORMAT_JSON;

    #[test]
    fn decode_rejects_newer_format_and_garbage() {
        let decode_error = |bytes: &[u8]| decode::<Command>(bytes).unwrap_err();
        assert!(decode_error(&[FORMAT + 1, b'{', b'}']).contains("start the newer build"));
        assert_eq!(decode_error(&[]), "unknown format version");
        assert!(decode_error(&[FORMAT_JSON, b'{']).contains("EOF"));
        assert!(!decode_error(&[FORMAT, 0x81]).is_empty());
    }

    #[test]
    fn commands_round_trip_in_both_formats() {
        let command =
            Command::Put { key: "k".into(), value: vec![0, 255, b'"'], flags: u64::MAX, cas: Some(7) };
        assert_eq!(decode::<Command>(&encode(&command)).as_ref(), Ok(&command));
        let mut legacy = vec![FORMAT_JSON];
        serde_json::to_writer(&mut legacy, &command).unwrap();
        assert_eq!(decode::<Command>(&legacy), Ok(command));
    }
}
