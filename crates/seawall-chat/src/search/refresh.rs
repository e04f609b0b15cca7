//! Decides when applied changes are committed, which makes them searchable.
//!
//! A commit costs about 10 ms of CPU however few messages it has, and every process makes its own. So an index that is not
//! being searched commits rarely, and the next search waits for a commit, as with Elasticsearch's search-idle shards.

use std::sync::atomic::{AtomicU64, Ordering};

use seawall_policy::Mono;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::limits::{COMMIT_INTERVAL, COMMIT_WAIT_MAX, IDLE_AFTER, IDLE_COMMIT_INTERVAL};

/// Shared by the indexer and the searches.
pub(super) struct Refresh {
    searched_at: AtomicU64,
    /// When the oldest uncommitted change was applied.
    pending_since: watch::Sender<Option<Mono>>,
    /// Notified when a search waits for a commit.
    pub(super) is_awaited: Notify,
}

impl Refresh {
    pub(super) fn new(now: Mono) -> Refresh {
        Refresh {
            searched_at: now.0.into(),
            pending_since: watch::Sender::new(None),
            is_awaited: Notify::new(),
        }
    }

    pub(super) fn record_change(&self, now: Mono) {
        self.pending_since.send_modify(|since| *since = since.or(Some(now)));
    }

    /// No change is pending: they are searchable, or the index is closed.
    pub(super) fn clear(&self) {
        self.pending_since.send_replace(None);
    }

    /// When the pending changes must be committed, if there are any.
    pub(super) fn due_at(&self, now: Mono) -> Option<Mono> {
        let is_idle = now.since(Mono(self.searched_at.load(Ordering::Acquire))) >= IDLE_AFTER;
        let interval = if is_idle { IDLE_COMMIT_INTERVAL } else { COMMIT_INTERVAL };
        self.pending_since.borrow().map(|since| since + interval)
    }

    /// Waits up to [`COMMIT_WAIT_MAX`] for the commit of changes that are older than [`COMMIT_INTERVAL`].
    pub(super) async fn before_search(&self, now: Mono) {
        self.searched_at.fetch_max(now.0, Ordering::AcqRel);
        let is_current = |since: &Option<Mono>| since.is_none_or(|since| now < since + COMMIT_INTERVAL);
        let mut pending_since = self.pending_since.subscribe();
        if !is_current(&pending_since.borrow()) {
            self.is_awaited.notify_one();
            drop(timeout(COMMIT_WAIT_MAX, pending_since.wait_for(is_current)).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn idle_index_commits_late_unless_a_search_waits() {
        let (refresh, changed_at) = (Refresh::new(Mono(0)), Mono(0) + IDLE_AFTER);
        let now = changed_at + COMMIT_INTERVAL;
        refresh.record_change(changed_at);
        refresh.record_change(now);
        assert_eq!(refresh.due_at(now), Some(changed_at + IDLE_COMMIT_INTERVAL));

        let mut search = pin!(refresh.before_search(now));
        assert_eq!(search.as_mut().now_or_never(), None);
        assert_eq!(refresh.is_awaited.notified().now_or_never(), Some(()));
        assert_eq!(refresh.due_at(now), Some(now));

        refresh.clear();
        assert_eq!(refresh.due_at(now), None);
        refresh.record_change(now);
        assert_eq!(search.now_or_never(), Some(()), "it does not wait for newer changes");
    }
}
