//! Continues after a disk error without giving up the state machine, which goes on serving reads.
//!
//! To Raft this is a crash and a restart. No write or sync is repeated: the core is discarded with everything that it
//! had not acknowledged, and a new one starts from what the log's recovery has made durable. The state machine can
//! stay because it holds only committed entries.

use seawall_policy::Mono;
use seawall_store::log::disk::Disk;

use crate::core::{Core, InitialState};

use super::snapshot_sender::SnapshotSender;
use super::{Outcome, Replica, Result, StateMachine};

impl<M: StateMachine, D: Disk> Replica<M, D> {
    /// Ends all requests after a [disk error](super::ReplicaError::is_disk_error). Until [`Replica::reopen`] succeeds,
    /// the replica must get no message or request, and must not run.
    pub fn suspend(&mut self, on_outcome: &mut impl FnMut(u64, Outcome<M::Reply>)) {
        self.is_suspended = true;
        self.pending.expire(Mono(u64::MAX));
        self.pending.report_outcomes(on_outcome);

        self.calls.clear();
        self.readers.clear();
        self.responses.clear();
        self.snapshot_sender = SnapshotSender::default();
        self.incoming_snapshot = None;
    }

    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Opens the storage again. The replica stays suspended after an error, and while a snapshot job is running.
    pub fn reopen(&mut self, now: Mono) -> Result<()> {
        if self.storage.is_snapshotting() {
            return Ok(());
        }
        self.storage.probe()?;

        let applied = self.storage.header(self.applied, self.core.members_at(self.applied.index));
        let in_memory = self.unsaved_snapshot.clone().or(applied);
        let (mut storage, mut recovered) = self.storage.reopen(self.settings.segment_bytes)?;

        // Entries that others have committed are applied before the local sync, so the disk may lack them.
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
        self.is_suspended = false;
        Ok(())
    }
}
