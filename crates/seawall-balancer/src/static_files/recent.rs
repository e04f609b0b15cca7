//! Lets a worker's requests for one file share a search.
//!
//! All entries expire together, soon enough that a deployment needs no invalidation.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;

use super::open::Body;
use super::search::Asset;
use super::{Found, Query};

const WINDOW: Duration = Duration::from_millis(10);
/// At most 4 MiB of content.
const ENTRIES_MAX: usize = 256;
/// A large file stays open, so only this many of the first entries may be one.
const OPEN_FILES_MAX: usize = 8;

#[derive(Default)]
struct Recent {
    since: Mono,
    assets: HashMap<Query, Arc<Asset>>,
}

thread_local! {
    static RECENT: RefCell<Recent> = RefCell::default();
}

pub(super) fn get(query: &Query, now: Mono) -> Option<Arc<Asset>> {
    RECENT.with_borrow_mut(|recent| {
        if now >= recent.since + WINDOW {
            recent.since = now;
            recent.assets.clear();
        }
        recent.assets.get(query).cloned()
    })
}

/// Keeps the result of a search, unless it `started` before the current window.
pub(super) fn insert(query: Query, found: &Found, started: Mono) {
    let Found::File(asset) = found else { return };
    let entries_max = match asset.body {
        Body::Memory(_) => ENTRIES_MAX,
        Body::Disk { is_remote: false, .. } => OPEN_FILES_MAX,
        Body::Disk { is_remote: true, .. } => return,
    };

    RECENT.with_borrow_mut(|recent| {
        if started >= recent.since && recent.assets.len() < entries_max {
            recent.assets.insert(query, asset.clone());
        }
    });
}

/// Empties this worker's entries. Call it regularly, so that an idle worker holds no file open.
pub(crate) fn close_recent() {
    RECENT.with_borrow_mut(|recent| recent.assets.clear());
}
