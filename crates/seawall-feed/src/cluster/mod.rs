//! Spreads users over the feed's processes. The owner of a user's [range](range_of) serves their requests, caches their
//! feed and runs the jobs that they cause.
//!
//! | module | contents |
//! |---|---|
//! | `route` | sends each request to its owner |
//! | [`readers`] | updates cached feeds, in whichever process they are |
//! | `broadcast` | changes that every process must apply |
//!
//! No write is fenced: every job is idempotent, and a process that gains a range has no feeds for it and builds them from
//! the graph.

pub(crate) mod broadcast;
pub(crate) mod lanes;
pub(crate) mod peer_api;
pub mod readers;
pub(crate) mod route;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use seawall_cluster::ownership::{Hooks, Ownership, RANGES, Range, Term, View};
use seawall_policy::deadline::Deadline;

use crate::id::Id;
use crate::service::Service;
pub use crate::storage::range_of;

/// The prefix of the routes that only other feed processes may call.
pub(crate) const PEER_PATHS: &str = "/-/owner/";
const UPDATE_PATH: &str = "/-/owner/update";
const BROADCAST_PATH: &str = "/-/owner/broadcast";
pub(crate) const PAGES_PATH: &str = "/-/owner/pages";
pub(crate) const REPORT_PATH: &str = "/-/ownership";
/// How long a process that gains ranges waits for its graph follower, before it tries again.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether this process serves a user at this instant.
#[must_use]
pub fn is_local(ownership: &Ownership, user: Id) -> bool {
    ownership.view().term(range_of(user)).is_some_and(|term| term.is_held())
}

/// Waits until this process does, or no longer does, the work that only one process may do.
pub(crate) async fn until_first(ownership: &Ownership, is_first: bool) {
    let is_reached = |view: &View| view.term(Range::FIRST).is_some_and(|term| term.is_held()) == is_first;
    drop(ownership.subscribe().wait_for(is_reached).await);
}

/// Discards what is cached for the users of a range when it changes hands.
pub(crate) struct RangeHooks(pub(crate) Arc<Service>);

impl RangeHooks {
    fn forget(&self, terms: &[Arc<Term>]) {
        let mut is_affected = [false; RANGES];
        terms.iter().for_each(|term| is_affected[term.range().index()] = true);
        self.0.deps().home_feeds.forget_readers(&|reader| is_affected[range_of(reader).index()]);
    }
}

impl Hooks for RangeHooks {
    fn prepare<'a>(&'a self, terms: &'a [Arc<Term>]) -> BoxFuture<'a, bool> {
        let deps = self.0.deps();
        // A build that outlived an earlier term has missed deliveries, and a token may have been revoked elsewhere.
        self.forget(terms);
        self.0.forget_tokens();
        // The misses that follow are not a fault of the cache.
        deps.degradation.restart_grace(deps.clock.now());
        // Users must read what they wrote through the previous owner. A follower that is found later syncs by itself.
        let deadline = Deadline::after(deps.clock.now(), SYNC_TIMEOUT);
        async move { !deps.graph.is_connected() || deps.graph.sync(deadline).await.is_ok() }.boxed()
    }

    fn ended(&self, terms: &[Arc<Term>], _: bool) {
        self.forget(terms);
    }
}
