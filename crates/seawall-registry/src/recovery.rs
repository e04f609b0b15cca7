//! Offline recovery: verifying a backup, bootstrapping a cluster from one, and forcing a new cluster after
//! quorum loss.
//!
//! `seawall-consensus` does the work; this module supplies the state machine and summarizes its contents.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use bytes::Bytes;
use seawall_consensus::entry::{Entry, NodeId};
use seawall_consensus::recovery::{self, RecoveryPoint, StoppedNode};
pub use seawall_consensus::{ReplicaError, SNAPSHOT_BYTES_MAX};
use seawall_consensus::{SnapshotWriter, StateMachine};
use seawall_log::disk::Directory;
use serde::Serialize;

use crate::api::ACL_KEY_DIR;
pub use crate::backup::archive::{ArchiveError, unpack};
use crate::config::Config;
use crate::machine::format::decode;
use crate::machine::{Command, Machine, Reply};
use crate::servers::server_records;
use crate::storage::{RAFT_DIR, snapshot_writer};
use crate::{agent, gossip, restored};

/// The subdirectories of the data directory in which a server, a gossip node and an agent keep their state.
pub const DIRECTORIES: [&str; 4] = [RAFT_DIR, ACL_KEY_DIR, gossip::DIR, agent::DIR];

/// The highest index accepted from a backup: JSON numbers are exact up to here, and it leaves room to grow.
const INDEX_MAX: u64 = 1 << 53;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackupSummary {
    /// Index of the last change; for a new cluster, the index it continues from.
    pub index: u64,
    /// The voters' names and addresses.
    pub voters: Vec<(String, String)>,
    pub nodes: usize,
    pub instances: usize,
    pub checks: usize,
    pub keys: usize,
    pub sessions: usize,
}

impl BackupSummary {
    fn new(machine: &Machine, point: &RecoveryPoint) -> BackupSummary {
        BackupSummary {
            index: machine.index(),
            voters: point.members.0.iter().map(|m| (m.name.clone(), m.address.clone())).collect(),
            nodes: machine.nodes_count(),
            instances: machine.instances_count(),
            checks: machine.checks_count(),
            keys: machine.kv_size().0,
            sessions: machine.sessions_count(),
        }
    }
}

/// Verifies that a backup is complete and in a format this build supports.
pub fn verify(backup: &[u8]) -> Result<BackupSummary, ReplicaError> {
    parse_backup(backup).map(|(summary, _)| summary)
}

/// Like [`verify`], and also returns the encoded state.
pub(crate) fn parse_backup(backup: &[u8]) -> Result<(BackupSummary, &[u8]), ReplicaError> {
    let mut offline = OfflineMachine::default();
    let (point, state) = recovery::verify(backup, &mut offline)?;
    let (index, last) = (offline.0.index(), point.last.index);
    if index.max(last) > INDEX_MAX {
        let reason = "the index is implausibly large".to_owned();
        return Err(ReplicaError::StateMachine { index: last, reason });
    }
    Ok((BackupSummary::new(&offline.0, &point), state))
}

/// Bootstraps a single-node cluster from a backup. The directory `data` must not contain a registry yet.
/// Nothing is written unless the backup is valid.
pub fn restore(data: &Path, backup: &[u8], config: &Config) -> Result<BackupSummary, ReplicaError> {
    let summary = verify(backup)?;
    let (name, address) = config.member_identity(config.cluster.listen);
    let machine = OfflineMachine::default();
    recovery::restore(open_dir(&data.join(RAFT_DIR))?, machine, backup, random_id(data), (&name, &address))?;
    Ok(summary)
}

/// Turns the registry in `data` into a new single-node cluster with everything in its log. Use it when the
/// quorum is permanently lost. The summary describes the cluster before the change.
///
/// # Errors
/// A running node is using `data`, it holds no registry state, or it cannot be read or written.
pub fn force_new_cluster(data: &Path, config: &Config) -> Result<BackupSummary, ReplicaError> {
    let node = open_node(&data.join(RAFT_DIR))?.ok_or(ReplicaError::NoState)?;
    let point = node.point();

    let (name, address) = config.member_identity(config.cluster.listen);
    let offline = node.force_new_cluster(random_id(data), (&name, &address))?;
    Ok(BackupSummary::new(&offline.0, &point))
}

/// Prepares the registry in a data directory that is being restored from a backup. A server then asks its peers
/// before it serves that state. Returns `None` if the directory has no server's state.
pub fn finish_restore(data: &Path) -> Result<Option<BackupSummary>, ReplicaError> {
    if let Some(node) = open_node(&data.join(agent::LOG_DIR))? {
        mark_restored(node, NodeId(random_id(data)))?;
    }
    let cache = data.join(agent::CACHE_FILE);
    if cache.exists() {
        std::fs::remove_file(&cache).map_err(|source| ReplicaError::DataDir { path: cache, source })?;
    }

    // It keeps its id, or the claims of its former self would compete with its own.
    if let Some(mut node) = open_node(&data.join(gossip::DIR))? {
        let id = node.id();
        node.machine.execute(&[gossip::restored::mark()]);
        mark_restored(node, id)?;
    }

    let server = open_node(&data.join(RAFT_DIR))?;
    server.map(|node| mark_restored(node, NodeId(random_id(data)))).transpose()
}

/// After [`finish_restore`], deletes the server's keys under `prefix`, except those with the rest of their name in `kept`.
pub fn delete_restored_keys(data: &Path, prefix: &str, kept: &[&str]) -> Result<(), ReplicaError> {
    let Some(mut node) = open_node(&data.join(RAFT_DIR))? else { return Ok(()) };
    let keys = node.machine.0.keys(prefix).filter(|(key, _)| !kept.contains(&&key[prefix.len()..]));
    let commands: Vec<_> = keys.map(|(key, _)| Command::Delete { key: key.to_string(), cas: None }).collect();
    node.machine.execute(&commands);

    let id = node.id();
    mark_restored(node, id).map(drop)
}

/// After [`finish_restore`], revokes the tokens that the stopped server in the data directory `later` has revoked.
pub fn repeat_revocations(data: &Path, later: &Path) -> Result<(), ReplicaError> {
    let Some(later) = open_node(&later.join(RAFT_DIR))? else { return Ok(()) };
    let Some(mut node) = open_node(&data.join(RAFT_DIR))? else { return Ok(()) };
    let commands = node.machine.0.revocations_in(&later.machine.0);
    if commands.is_empty() {
        return Ok(());
    }
    node.machine.execute(&commands);

    let id = node.id();
    mark_restored(node, id).map(drop)
}

/// The key that a record of the Raft log writes, if it is the write of a single key.
#[must_use]
pub fn key_written_by(record: Vec<u8>) -> Option<String> {
    match decode(&Entry::decode(record.into()).ok()?.as_command()?).ok()? {
        Command::Put { key, .. } | Command::Acquire { key, .. } => Some(key),
        _ => None,
    }
}

fn mark_restored(mut node: OfflineNode, id: NodeId) -> Result<BackupSummary, ReplicaError> {
    let mut commands = restored::change_server_id(&node.machine.0, &node.id().to_string(), &id.to_string());
    commands.extend(restored::remove_own_instances(&node.machine.0));
    node.machine.execute(&commands);

    let summary = BackupSummary::new(&node.machine.0, &node.point());
    let servers = server_records(&node.machine.0).into_iter().map(|record| record.server.peer_address);
    let learners = servers.filter(|address| summary.voters.iter().all(|(_, voter)| voter != address));
    node.mark_restored(id, learners.collect())?;
    Ok(summary)
}

/// `None` if `dir` has no state.
fn open_node(dir: &Path) -> Result<Option<OfflineNode>, ReplicaError> {
    if recovery::is_empty(dir) {
        return Ok(None);
    }
    StoppedNode::open(open_dir(dir)?, OfflineMachine::default(), random_id(dir)).map(Some)
}

fn open_dir(dir: &Path) -> Result<Directory, ReplicaError> {
    Directory::open(dir).map_err(|source| ReplicaError::DataDir { path: dir.to_owned(), source })
}

/// An id for a cluster or a node, from the same source as hash table keys. It must be unique.
fn random_id(data: &Path) -> u64 {
    RandomState::new().hash_one(data) | 1
}

type OfflineNode = StoppedNode<OfflineMachine, Directory>;

/// A state machine without watchers or leases.
#[derive(Default)]
struct OfflineMachine(Machine);

impl OfflineMachine {
    /// Applies commands that are in no log.
    fn execute(&mut self, commands: &[Command]) {
        for command in commands {
            self.0.apply(self.0.log_index() + 1, command);
        }
    }
}

impl StateMachine for OfflineMachine {
    type Reply = Reply;

    fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<Reply>, String> {
        let apply =
            |(index, command): &(u64, Bytes)| match self.0.apply(*index, &decode::<Command>(command)?).0 {
                Reply::Unreadable(reason) => Err(reason),
                reply => Ok(reply),
            };
        commands.iter().map(apply).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        snapshot_writer(self.0.clone())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0 = decode(snapshot)?;
        Ok(())
    }

    fn last_index(&self) -> u64 {
        self.0.log_index()
    }

    fn skip_to(&mut self, index: u64) {
        self.0.skip_to(index);
    }
}
