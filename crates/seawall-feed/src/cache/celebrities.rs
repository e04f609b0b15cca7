//! The authors whose posts were announced instead of fanned out. A feed that was built while such an author had fewer
//! followers learns from this set that it must pull their posts.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;

use super::feed::CachedFeed;
use crate::id::Id;

/// A full set starts again. Each author returns to it with their next post.
const CELEBRITIES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct AnnouncedCelebrities {
    users: RwLock<HashSet<Id>>,
    /// Increases with each new member, so that most pages take no lock.
    version: AtomicU64,
}

impl AnnouncedCelebrities {
    pub(super) fn add(&self, user: Id) {
        let mut users = self.users.write();
        if users.len() >= CELEBRITIES_MAX {
            users.clear();
        }
        if users.insert(user) {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    pub(super) fn update(&self, feed: &mut CachedFeed) {
        let version = self.version.load(Ordering::Acquire);
        if feed.celebrities_version != version {
            feed.add_celebrities(&self.users.read());
            feed.celebrities_version = version;
        }
    }
}
