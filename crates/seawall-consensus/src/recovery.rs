//! Disaster recovery: starts a new cluster from one surviving node or from a backup.
//!
//! Both produce a single-node cluster with a *new cluster id*. Old members that come back are rejected and
//! must join as new nodes; otherwise two histories would claim the same log indexes.
//!
//! Both also skip far past the last surviving index. Clients remember the last index they saw, which may be
//! later than the surviving data. If the index went backwards, their blocking queries would never return.

use std::path::Path;

use seawall_log::disk::Disk;

use crate::entry::{LogId, Member, Members, NodeId};
use crate::replica::{
    RECEIVED_FILE, ReplicaError, Result, SNAPSHOT_FILE, SnapshotHeader, StateMachine, Storage, parse_snapshot,
};
use crate::restored::next_generation;

/// How far the index jumps on recovery: about an hour of writes at 250 per second.
pub const RECOVERY_INDEX_GAP: u64 = 1_000_000;
/// Maximum entries per read during replay.
const REPLAY_ENTRIES_MAX: usize = 4096;
/// Maximum bytes per read during replay.
const REPLAY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Describes the data that a recovery starts from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPoint {
    pub last: LogId,
    /// The voters as of that entry.
    pub members: Members,
}

/// Whether `dir` has no snapshot, which means that its node has neither a cluster nor a restored backup.
#[must_use]
pub fn is_empty(dir: &Path) -> bool {
    ![SNAPSHOT_FILE, RECEIVED_FILE].iter().any(|name| dir.join(name).exists())
}

/// A node that is not running, with its whole log applied. That may include entries that were never committed.
pub struct StoppedNode<M, D: Disk> {
    pub machine: M,
    storage: Storage<D>,
    header: SnapshotHeader,
}

impl<M: StateMachine, D: Disk> StoppedNode<M, D> {
    /// # Errors
    /// [`ReplicaError::NoState`] if the disk is empty.
    pub fn open(disk: D, mut machine: M, seed: u64) -> Result<Self> {
        let (storage, recovered) = Storage::open(disk, u64::MAX, seed)?;
        if let Some(header) = storage.load_restored(&mut machine)? {
            return Ok(StoppedNode { machine, storage, header });
        }

        let state = storage.state()?.ok_or(ReplicaError::NoState)?;
        let mut applied = recovered.snapshot.index;
        machine.restore(&state).map_err(ReplicaError::machine(applied))?;

        let last = recovered.terms.last();
        while applied < last.index {
            let entries = storage.read(applied + 1, REPLAY_ENTRIES_MAX, REPLAY_BYTES_MAX)?;
            let indexed = (applied + 1..).zip(&entries);
            let commands: Vec<_> =
                indexed.filter_map(|(index, entry)| Some((index, entry.as_command()?))).collect();
            machine.apply(&commands).map_err(ReplicaError::machine(applied + 1))?;
            applied += entries.len() as u64;
        }

        let members = recovered.members.last().map(|(_, members)| members.clone()).unwrap_or_default();
        let header = storage.header(last, &members).ok_or(ReplicaError::NoState)?;
        Ok(StoppedNode { machine, storage, header })
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.storage.me()
    }

    #[must_use]
    pub fn point(&self) -> RecoveryPoint {
        RecoveryPoint { last: self.header.last, members: self.header.members.clone() }
    }

    /// Turns the node into a single-node cluster, whose id derives from `random`.
    pub fn force_new_cluster(mut self, random: u64, identity: (&str, &str)) -> Result<M> {
        let cluster = next_generation(self.header.cluster, random);
        start_new_cluster(&mut self.storage, &mut self.machine, cluster, self.header.last, identity)?;
        Ok(self.machine)
    }

    /// Turns the node into a [`restored`](crate::restored) one. If it has peers, `id` must be new: the old one may
    /// have voted since the backup. `learners` are the addresses of the cluster's other nodes than its voters.
    pub fn mark_restored(self, id: NodeId, learners: Vec<String>) -> Result<()> {
        self.storage.replace_with_restored(id, self.header, learners, self.machine.snapshot())
    }
}

/// Creates a single-node cluster on the empty `disk` from a snapshot.
///
/// # Errors
/// [`ReplicaError::NotEmpty`] if the disk already has a cluster.
pub fn restore<M: StateMachine, D: Disk>(
    disk: D,
    mut machine: M,
    snapshot: &[u8],
    random: u64,
    identity: (&str, &str),
) -> Result<RecoveryPoint> {
    let (SnapshotHeader { cluster, last, members, .. }, state) = parse_snapshot("backup", snapshot)?;
    let (mut storage, _) = Storage::open(disk, u64::MAX, random)?;
    if storage.cluster().is_some() || storage.restored().is_some() {
        return Err(ReplicaError::NotEmpty);
    }
    machine.restore(state).map_err(ReplicaError::machine(last.index))?;
    start_new_cluster(&mut storage, &mut machine, next_generation(cluster, random), last, identity)?;
    Ok(RecoveryPoint { last, members })
}

/// Checks a snapshot by restoring it into `machine`. Also returns the serialized state that it contains.
pub fn verify<'a, M: StateMachine>(snapshot: &'a [u8], machine: &mut M) -> Result<(RecoveryPoint, &'a [u8])> {
    let (SnapshotHeader { last, members, .. }, state) = parse_snapshot("backup", snapshot)?;
    machine.restore(state).map_err(ReplicaError::machine(last.index))?;
    Ok((RecoveryPoint { last, members }, state))
}

/// Moves `machine` to where a new cluster continues data that ends with `last`.
pub(crate) fn skip_past(last: LogId, machine: &mut impl StateMachine) -> LogId {
    let index = last.index.max(machine.last_index()) + RECOVERY_INDEX_GAP;
    machine.skip_to(index);
    LogId { term: last.term, index }
}

fn start_new_cluster<M: StateMachine, D: Disk>(
    storage: &mut Storage<D>,
    machine: &mut M,
    cluster: u64,
    last: LogId,
    (name, address): (&str, &str),
) -> Result<()> {
    let first = skip_past(last, machine);
    let me = Member { id: storage.me(), name: name.to_owned(), address: address.to_owned() };
    storage.bootstrap(cluster, first, &Members(vec![me]), machine.snapshot())
}
