//! A write in a shard's queue.

use seawall_policy::Mono;
use tokio::sync::oneshot;

use crate::job_state::JobState;
use crate::types::{Batch, Epoch, WriteOutcome};

/// A queued write and its reply channel.
pub(crate) struct Job {
    pub(crate) work: Work,
    /// The epoch of the handle that submitted it.
    pub(crate) epoch: Epoch,
    pub(crate) deadline: Mono,
    pub(crate) state: JobState,
    pub(crate) reply: oneshot::Sender<WriteOutcome>,
}

impl Job {
    /// The job's batch. Fences are removed before a group is formed.
    pub(crate) fn batch(&self) -> &Batch {
        let Work::Batch { batch, .. } = &self.work else { unreachable!("a group contains no fences") };
        batch
    }

    /// Marks the job as started. Returns false if the caller cancelled it, or left while the writer waited
    /// for the lock.
    pub(crate) fn begin(&self) -> bool {
        !self.reply.is_closed() && self.state.begin()
    }

    pub(crate) fn has_events(&self) -> bool {
        matches!(&self.work, Work::Batch { batch, .. } if !batch.tell.is_empty())
    }

    /// Whether the batch has an idempotency key, so that its client retries after an unknown outcome.
    pub(crate) fn has_key(&self) -> bool {
        matches!(&self.work, Work::Batch { batch, .. } if batch.key.is_some())
    }
}

pub(crate) enum Work {
    Batch { batch: Batch, kind: WriteKind },
    FenceShard(Epoch),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// Takes a position even without events.
    Announced,
    /// Does not, like a write to the internal tables.
    Unannounced,
}

impl Work {
    pub(crate) fn size(&self) -> usize {
        match self {
            Work::Batch { batch, .. } => batch.size(),
            Work::FenceShard(_) => 0,
        }
    }

    /// The number of positions it takes: one per event, so that a follower can resume between any two.
    pub(crate) fn positions(&self) -> u64 {
        match self {
            Work::Batch { batch, kind } => {
                (batch.tell.len() as u64).max(u64::from(*kind == WriteKind::Announced))
            }
            Work::FenceShard(_) => 0,
        }
    }
}
