//! Continues after a disk error without giving up the state machine, which goes on serving reads.
//!
//! To Raft this is a crash and a restart. No write or sync is repeated: the core is discarded with everything that it
//! had not acknowledged, and a new one starts from what the log's recovery has made durable. The state machine can
//! stay because it holds only committed entries.

use seawall_log::disk::Disk;
use seawall_policy::Mono;

use crate::core::{Core, InitialState};
use crate::message::Request;

use super::snapshot_sender::SnapshotSender;
use super::suspended::Suspension;
use super::{Outcome, Replica, Result, SnapshotHeader, StateMachine};

impl<M: StateMachine, D: Disk> Replica<M, D> {
    /// Call it after a [disk error](super::ReplicaError::is_disk_error). Until [`Replica::reopen`] succeeds, the replica
    /// only follows the leader in memory, and must get only requests that it [accepts](Replica::accepts).
    ///
    /// A leader or a sole voter ends its pending requests. Any other node keeps them until their deadline, and forwards
    /// those that it has not sent, except for membership changes.
    pub fn suspend(&mut self, now: Mono, on_outcome: &mut impl FnMut(u64, Outcome<M::Reply>)) {
        if self.is_suspended() {
            return;
        }

        let mut members = self.applied_members().clone();
        if let Some(unsaved) = &self.unsaved_snapshot {
            self.applied = unsaved.last;
            members = unsaved.members.clone();
            // A proposal that the snapshot covers must not be taken for lost, and be repeated.
            self.pending.on_snapshot_installed(self.applied.index);
        }
        self.suspension = Some(Suspension::new(now, members));
        if self.core.is_leader() || !self.accepts(now, &Request::ReadIndex) {
            self.pending.expire(Mono(u64::MAX));
        }
        // A repeated one could make this node a voter while it cannot vote.
        self.pending.abandon_membership_changes();
        self.pending.report_outcomes(on_outcome);

        self.calls.clear();
        self.readers.clear();
        self.responses.clear();
        self.snapshot_sender = SnapshotSender::default();
        self.incoming_snapshot = None;
    }

    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.suspension.is_some()
    }

    /// Opens the storage again. The replica stays suspended after an error, and while a snapshot job is running.
    pub fn reopen(&mut self, now: Mono) -> Result<()> {
        if self.storage.is_snapshotting() {
            return Ok(());
        }
        self.storage.probe()?;

        let cluster = self.unsaved_snapshot.as_ref().map(|unsaved| unsaved.cluster).or(self.cluster());
        let in_memory =
            cluster.map(|cluster| SnapshotHeader::new(cluster, self.applied, self.applied_members()));
        let (mut storage, mut recovered) = self.storage.reopen(self.settings.segment_bytes)?;

        // Entries that others have committed are applied without a local sync, so the disk may lack them.
        if let Some(state) = &in_memory
            && state.last.index > recovered.snapshot.index
            && !recovered.terms.contains(state.last)
        {
            storage.bootstrap(state.cluster, state.last, &state.members, self.machine.snapshot())?;
            (storage, recovered) = storage.reopen(self.settings.segment_bytes)?;
        }

        self.applied = in_memory.map_or(recovered.snapshot, |state| state.last);
        let initial = InitialState {
            hard_state: recovered.hard_state,
            terms: recovered.terms,
            members: recovered.members,
            commit_index: self.applied.index,
        };
        self.core = Core::new(storage.me(), self.settings.timing, initial, self.settings.seed ^ now.0, now);
        self.storage = storage;
        self.unsaved_snapshot = None;
        self.suspension = None;
        Ok(())
    }
}
