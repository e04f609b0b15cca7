//! Receives InstallSnapshot chunks and installs the completed snapshot.

use seawall_log::disk::Disk;

use crate::entry::{LogId, NodeId};
use crate::failpoint::Failpoint;
use crate::message::{AppendEntriesResponse, AppendResult, InstallSnapshot, Message};

use super::storage::{ReplicaError, Result, parse_snapshot};
use super::{Replica, StateMachine};

/// Maximum snapshot size: 100,000 service instances at 10 KiB each, ten times their usual size.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

pub(super) struct IncomingSnapshot {
    from: NodeId,
    last_included: LogId,
    total: u64,
    bytes: Vec<u8>,
}

impl<M: StateMachine, D: Disk> Replica<M, D> {
    pub(super) fn on_install_snapshot(&mut self, from: NodeId, chunk: InstallSnapshot) {
        // A cluster without a leader may have lost its majority, and the backup may then be needed.
        if self.restored().is_some() && self.core.leader().is_none() {
            return;
        }
        let InstallSnapshot { last_included, offset, total, data: bytes, .. } = chunk;
        let is_stale = last_included.index <= self.applied.index
            && self.settings.failpoint != Some(Failpoint::InstallStaleSnapshot);
        if total > SNAPSHOT_BYTES_MAX {
            // Do not respond, so that the sender retries only rarely.
            return tracing::error!(%from, bytes = total, max = SNAPSHOT_BYTES_MAX, "received snapshot exceeds the maximum size");
        }
        let received = if is_stale {
            // Acknowledge the whole snapshot, so that the sender stops.
            total
        } else {
            let is_same =
                |other: &IncomingSnapshot| (other.from, other.last_included) == (from, last_included);
            if offset == 0 && !self.incoming_snapshot.as_ref().is_some_and(is_same) {
                self.incoming_snapshot =
                    Some(IncomingSnapshot { from, last_included, total, bytes: Vec::new() });
            }
            match &mut self.incoming_snapshot {
                Some(incoming) if is_same(incoming) => {
                    if incoming.bytes.len() as u64 == offset && offset + bytes.len() as u64 <= total {
                        incoming.bytes.extend_from_slice(&bytes);
                    }
                    incoming.bytes.len() as u64
                }
                _ => 0,
            }
        };
        self.responses.push((from, Message::InstallSnapshotResponse { last_included, received }));
    }

    /// Installs the snapshot once it is complete. Call it only when no log write is in progress.
    pub(super) fn maybe_install_snapshot(&mut self) -> Result<()> {
        // Drop a snapshot that the log has overtaken.
        let applied = self.applied.index;
        if self.settings.failpoint.is_none() {
            self.incoming_snapshot.take_if(|incoming| incoming.last_included.index <= applied);
        }
        let Some(snapshot) =
            self.incoming_snapshot.take_if(|incoming| incoming.bytes.len() as u64 == incoming.total)
        else {
            return Ok(());
        };
        let (header, state) = match parse_snapshot("received snapshot", &snapshot.bytes) {
            Ok(parsed) => parsed,
            Err(error) => {
                // The sender's disk is at fault, so this node keeps running.
                tracing::warn!(%error, from = %snapshot.from, "discarding an invalid snapshot from a peer");
                return Ok(());
            }
        };
        let is_other_cluster = self.cluster().is_some_and(|ours| ours != header.cluster);
        if is_other_cluster || header.last != snapshot.last_included {
            return Ok(());
        }
        let (last_included, members) = (header.last, header.members.clone());
        let restore =
            |machine: &mut M| machine.restore(state).map_err(ReplicaError::machine(last_included.index));
        if last_included.index <= self.applied.index {
            // Another snapshot, or the log, got here first.
            let has_failpoint = self.settings.failpoint == Some(Failpoint::InstallStaleSnapshot);
            return if has_failpoint { restore(&mut self.machine) } else { Ok(()) };
        }
        // Restore in memory first: if this build cannot read the snapshot, its own state on disk stays
        // intact.
        restore(&mut self.machine)?;
        self.unsaved_snapshot = Some(header.clone());
        self.storage.install(header, &snapshot.bytes)?;
        self.unsaved_snapshot = None;
        self.applied = last_included;
        self.core.snapshot_installed(last_included, members);
        self.pending.on_snapshot_installed(last_included.index);
        tracing::info!(
            index = last_included.index,
            bytes = snapshot.total,
            "installed a snapshot from a peer"
        );
        let result = AppendResult::Matched(last_included.index);
        let response = AppendEntriesResponse { term: self.core.term(), read_round: 0, result };
        self.responses.push((snapshot.from, Message::AppendEntriesResponse(response)));
        Ok(())
    }
}
