//! A bounded log of recently changed keys, behind `GRAPH.CHANGES`. Clients with their own cache poll it
//! instead of revalidating each entry.
//!
//! A key is logged after the follower's cache has applied the change. A client that polls and then reads
//! therefore either sees the change or gets the key in its next poll.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use parking_lot::{Mutex, MutexGuard};

use crate::call::Key;
use crate::limits::CHANGE_LOG_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeCursor {
    /// Identifies the follower and this start of it. Fits a non-negative `i64`.
    pub incarnation: u64,
    /// The number of changes before this position.
    pub sequence: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentChanges {
    pub cursor: ChangeCursor,
    /// The changed keys, oldest first, with repeats. `None` if the log does not cover the cursor, so anything
    /// may have changed.
    pub keys: Option<Vec<Key>>,
}

/// The most recent changes.
#[derive(Debug)]
pub(super) struct ChangeLog {
    incarnation: u64,
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Window {
    /// The sequence number of the oldest key.
    first: u64,
    keys: VecDeque<Key>,
}

impl ChangeLog {
    pub(super) fn new() -> ChangeLog {
        ChangeLog { incarnation: RandomState::new().hash_one("change log") >> 1, window: Mutex::default() }
    }

    /// Logs a key whose change the cache has applied.
    pub(super) fn add(&self, key: Key) {
        let mut window = self.lock();
        if window.keys.len() == CHANGE_LOG_MAX {
            window.keys.pop_front();
            window.first += 1;
        }
        window.keys.push_back(key);
    }

    /// Invalidates every cursor, because anything may have changed.
    pub(super) fn reset(&self) {
        let mut window = self.lock();
        // Skip one number, so that even the newest cursor is out of range.
        window.first += window.keys.len() as u64 + 1;
        window.keys.clear();
    }

    pub(super) fn since(&self, from: Option<ChangeCursor>) -> RecentChanges {
        let window = self.lock();
        let cursor =
            ChangeCursor { incarnation: self.incarnation, sequence: window.first + window.keys.len() as u64 };
        let covered = from.filter(|from| {
            from.incarnation == self.incarnation && (window.first..=cursor.sequence).contains(&from.sequence)
        });
        let keys = covered
            .map(|from| window.keys.range((from.sequence - window.first) as usize..).copied().collect());
        RecentChanges { cursor, keys }
    }

    fn lock(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> Key {
        Key::Object(n.try_into().unwrap())
    }

    #[test]
    fn recent_cursor_gets_all_changes_and_old_none() {
        let log = ChangeLog::new();
        let start = log.since(None);
        assert_eq!(start.keys, None, "the first poll has no cursor");
        let since = |cursor: ChangeCursor| log.since(Some(cursor)).keys;
        assert_eq!(since(start.cursor), Some(vec![]));
        (1..=3).for_each(|n| log.add(key(n)));
        let later = log.since(Some(start.cursor));
        assert_eq!(later.keys, Some(vec![key(1), key(2), key(3)]));
        (0..CHANGE_LOG_MAX as u64).for_each(|n| log.add(key(n + 4)));
        assert_eq!(since(start.cursor), None, "the cursor is too old");
        assert_eq!(since(later.cursor).unwrap().len(), CHANGE_LOG_MAX);
        let last = log.since(None).cursor;
        log.reset();
        assert_eq!((since(last), since(log.since(None).cursor)), (None, Some(vec![])));
        assert_eq!(since(ChangeCursor { sequence: u64::MAX, ..last }), None);
        assert_eq!(
            ChangeLog::new().since(Some(log.since(None).cursor)).keys,
            None,
            "a different incarnation"
        );
    }
}
