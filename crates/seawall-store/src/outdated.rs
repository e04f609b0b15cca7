//! Tells a process that its view of a shard set is no longer valid.
//!
//! Systems keep caches, cursors and leases for each shard. A few rare events invalidate all of them at once, and
//! all get the same treatment: the set stops serving, and the supervisor restarts the system on a newly opened
//! set. Restarting is already tested by every crash, whereas repairing each kind of state in place would not be.

use std::fmt;

use tokio::sync::watch;

use crate::types::Position;

/// Why a shard set must be opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outdated {
    /// A shard was split, merged back or moved to another database. No data was lost.
    Resharded,
    /// A shard no longer has commits that it once had, for example because a lagging standby was promoted.
    Diverged,
    /// The shard of a [read-only](crate::Files::read_only) set has a new primary, which may lack commits that this
    /// process has read.
    Promoted,
}

impl fmt::Display for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outdated::Resharded => "the shards have changed",
            Outdated::Diverged => "the database has lost commits",
            Outdated::Promoted => "the database has a new primary",
        })
    }
}

/// The shard that another was split from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parent {
    /// Its index. The lower half of its range keeps this index.
    pub index: u32,
    /// Its last position. Both halves continue from there, and have the earlier events of their keys.
    pub position: Position,
}

/// Shared by the shards of an open set. The first reason stays.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutdatedFlag(watch::Sender<Option<Outdated>>);

impl OutdatedFlag {
    pub(crate) fn raise(&self, reason: Outdated) {
        self.0.send_if_modified(|current| current.is_none() && current.replace(reason).is_none());
    }

    /// Whether anything is waiting for it.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.receiver_count() > 0
    }

    pub(crate) fn get(&self) -> Option<Outdated> {
        *self.0.borrow()
    }

    pub(crate) async fn wait(&self) -> Outdated {
        let mut receiver = self.0.subscribe();
        let raised = receiver.wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
        raised.expect("`self` holds the sender")
    }
}
