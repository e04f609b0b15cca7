//! Lets a worker's requests for one small file share a read.
//!
//! All entries expire together, soon enough that a deployment needs no invalidation. Large files are not kept, so an
//! idle balancer holds no file open.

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
    RECENT.with_borrow_mut(|recent| {
        if matches!(asset.body, Body::Memory(_))
            && started >= recent.since
            && recent.assets.len() < ENTRIES_MAX
        {
            recent.assets.insert(query, asset.clone());
        }
    });
}
