//! Wraps the registry's state machine to check that all nodes reach the same state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use seawall_consensus::{Failpoint, SnapshotWriter, StateMachine};
use seawall_registry::machine::{Command, Reply};
use seawall_registry::state::State;
use seawall_registry::storage::{self, RaftStateMachine};

/// Commands between state comparisons. Hashing after every command would dominate the run time.
const COMPARE_INTERVAL: u64 = 16;

/// A bug to inject. Each stands for a class of bugs found in real systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// Acknowledge before syncing, so a crash loses an acknowledged write.
    AckBeforeSync,
    /// Serve stale state to a watcher that moves to another node.
    StaleWatch,
    /// Fail to wake a watcher on a change.
    MissedWakeup,
    /// Compact the log before the snapshot is on disk, so a crash leaves a gap.
    CompactBeforeSnapshot,
    /// Serve reads without confirming leadership, so a paused leader returns stale data.
    ReadWithoutQuorum,
    /// Let an older snapshot overwrite a newer one.
    InstallStaleSnapshot,
    /// Make the state machine nondeterministic.
    Nondeterminism,
}

impl Fault {
    /// The matching failpoint, if the bug is in the consensus crate.
    #[must_use]
    pub(crate) fn failpoint(self) -> Option<Failpoint> {
        match self {
            Fault::AckBeforeSync => Some(Failpoint::AckBeforeSync),
            Fault::CompactBeforeSnapshot => Some(Failpoint::CompactBeforeSnapshot),
            Fault::ReadWithoutQuorum => Some(Failpoint::ReadWithoutQuorum),
            Fault::InstallStaleSnapshot => Some(Failpoint::InstallStaleSnapshot),
            Fault::StaleWatch | Fault::MissedWakeup | Fault::Nondeterminism => None,
        }
    }
}

/// State fingerprints by log index, shared by all nodes.
#[derive(Clone, Default)]
pub(crate) struct Fingerprints(Arc<Mutex<BTreeMap<u64, u64>>>);

impl Fingerprints {
    /// Records a fingerprint. Returns false if another node had a different one at `index`.
    fn record(&self, index: u64, fingerprint: u64) -> bool {
        let mut fingerprints = self.0.lock();
        *fingerprints.entry(index).or_insert(fingerprint) == fingerprint
    }
}

/// One node's state machine, with the fingerprint check.
pub(crate) struct CheckedMachine {
    pub(crate) inner: RaftStateMachine,
    pub(crate) fingerprints: Fingerprints,
    /// A node-specific value to write into the state, for [`Fault::Nondeterminism`].
    pub(crate) divergent_value: Option<u64>,
}

impl CheckedMachine {
    pub(crate) fn state(&self) -> &Arc<State> {
        &self.inner.state
    }
}

impl StateMachine for CheckedMachine {
    type Reply = Reply;

    fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<Reply>, String> {
        let mut replies = Vec::with_capacity(commands.len());
        for (index, command) in commands {
            let divergent_command = self.divergent_value.filter(|_| index % 64 == 0).map(|value| {
                let value = value.to_le_bytes().to_vec();
                storage::encode(&Command::Put { key: "divergent".into(), value, flags: 0, cas: None })
            });
            let command = divergent_command.unwrap_or_else(|| command.clone());
            replies.extend(self.inner.apply(&[(*index, command)])?);
            let should_compare = index % COMPARE_INTERVAL == 0;
            if should_compare && !self.fingerprints.record(*index, self.state().machine().fingerprint()) {
                return Err(format!("state differs from another node's after command {index}"));
            }
        }
        Ok(replies)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.inner.snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.inner.restore(snapshot)
    }

    fn last_index(&self) -> u64 {
        self.inner.last_index()
    }

    fn skip_to(&mut self, index: u64) {
        self.inner.skip_to(index);
    }
}
