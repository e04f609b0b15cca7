//! Begins and ends this process's terms as ranges move.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use seawall_cluster::ownership::{Hooks, Range, Term};

use super::limits::OUTDATED_TERM_WAIT;
use super::term::OwnershipTerm;
use super::{Client, cleanup};

pub(super) struct Terms {
    pub(super) client: Client,
    active: RwLock<HashMap<Range, Arc<OwnershipTerm>>>,
}

impl Terms {
    pub(super) fn new(client: Client) -> Terms {
        Terms { client, active: RwLock::default() }
    }
}

impl Client {
    /// This process's term for a range.
    pub(super) fn term(&self, range: Range) -> Option<Arc<OwnershipTerm>> {
        self.0.terms.upgrade()?.active.read().get(&range).cloned()
    }
}

impl Hooks for Terms {
    fn prepare<'a>(&'a self, terms: &'a [Arc<Term>]) -> BoxFuture<'a, bool> {
        let shared = &self.client.0;
        // A report may have arrived just as an earlier term ended.
        shared.publisher.forget(terms);
        let mut active = self.active.write();
        if active.is_empty() {
            shared.metrics.terms.inc();
        }
        for term in terms {
            // A new history reuses the numbers that it lost.
            let worker = u64::from(term.member_number()).wrapping_add(shared.storage.topology().history());
            shared.id_generator().set_worker(worker);
            let state = Arc::new(OwnershipTerm::new(self.client.clone(), term.clone()));
            if term.range() == Range::FIRST && shared.runs_cleanup {
                cleanup::start(&state);
            }
            active.insert(term.range(), state);
        }
        std::future::ready(true).boxed()
    }

    fn ended(&self, terms: &[Arc<Term>], is_lost: bool) {
        let shared = &self.client.0;
        let mut active = self.active.write();
        let ended = Vec::from_iter(terms.iter().filter_map(|term| active.remove(&term.range())));
        drop(active);
        shared.publisher.forget(terms);
        shared.metrics.terms_lost.inc_by(is_lost.into());
        if shared.storage.shards.outdated().is_none() {
            return ended.iter().for_each(|term| term.lose());
        }
        // The terms can start no further write. Their actors still report the outcomes of those in progress.
        shared.tasks.critical("chat-term-end", async move {
            tokio::time::sleep(OUTDATED_TERM_WAIT).await;
            ended.iter().for_each(|term| term.lose());
        });
    }
}
