//! The graph's side of range ownership: what a leader does when it gains and loses ranges.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use seawall_cluster::ownership::{Hooks, RANGES, Range, Settings, Term};
use seawall_net::host::{Fault, Host, chain};
use seawall_net::tick;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_store::limits::POLL_VALID_FOR;

use super::Leader;
use super::upgrade::TRANSACTIONS;
use crate::call::GraphError;
use crate::limits::INTENT_AGE;
use crate::storage::OWNERSHIP;

/// How often the ownership is read without a notification. A brief problem, as after a pause, can end without one.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Leader {
    /// Takes a share of the ranges or, if `is_follower_only`, only watches who owns them.
    pub(crate) async fn join(
        self: &Arc<Leader>,
        address: String,
        is_follower_only: bool,
        host: &Host,
    ) -> Result<(), Fault> {
        let settings =
            Settings::new(crate::NAME, &self.storage.set, OWNERSHIP, address).with_capability(TRANSACTIONS);
        let starting = self.ownership.start(settings, self.clone(), host);
        if is_follower_only {
            // A process that has resigned before it starts never takes a lease.
            futures_util::future::join(self.ownership.resign(), starting).await.1?;
        } else {
            starting.await?;
        }
        let (leader, mut views) = (self.clone(), self.ownership.subscribe());
        leader.publish_view();
        host.tasks.critical("graph-role", async move {
            loop {
                tokio::select! {
                    Ok(()) = views.changed() => {}
                    () = tick::next(RECHECK_INTERVAL) => {}
                }
                leader.publish_view();
            }
        });
        Ok(())
    }

    fn publish_view(&self) {
        let has_single_leader =
            self.ownership.view().members().iter().any(|member| member.is_single_leader());
        self.has_single_leader.store(has_single_leader, Ordering::Relaxed);
        self.metrics.is_leader.set(self.is_leader().into());
        self.degradation.set_ownership_problem(self.ownership.problem());
    }

    pub(super) fn is_leader(&self) -> bool {
        self.ranges.load(Ordering::Acquire) > 0 && self.ownership.is_held_anywhere()
    }

    pub(super) fn leads_all(&self) -> bool {
        self.ranges.load(Ordering::Acquire) == RANGES && self.ownership.is_held()
    }

    /// Whether every write that a read of the change stream at `read_at` may have missed came from this process's
    /// follower.
    pub(super) fn is_only_writer_since(&self, read_at: Mono) -> bool {
        self.storage.skips_fencing
            || self.leads_all() && read_at > Mono(self.last_shared.load(Ordering::Acquire)) + POLL_VALID_FOR
    }

    /// Records that another process may have written until now.
    pub(super) fn note_other_writer(&self) {
        self.last_shared.fetch_max(self.clock.now().0, Ordering::AcqRel);
    }

    /// A revoked lease and a schema change both fence every range, so the next terms are claimed together.
    pub(super) fn end_terms(&self) {
        self.ownership.view().terms().for_each(|term| term.end());
    }

    async fn prepare_ranges(&self, terms: &[Arc<Term>]) -> Result<(), GraphError> {
        let is_claimed = |shard| terms.iter().all(|term| term.has_claimed(shard));
        // The schema cannot change while its shard is away for all processes, and new terms begin when it is back.
        if is_claimed(0) || self.ownership.is_held() {
            self.await_schema().await?;
        }
        let mut by_range = [None; RANGES];
        terms.iter().for_each(|term| by_range[term.range().index()] = Some(&**term));
        let term_of = |hk| by_range[Range::of(hk).index()];
        let merged = self
            .storage
            .merged_intents(is_claimed)
            .await
            .map_err(|error| GraphError::Internal(chain(&error)))?;
        let deadline = Deadline::after(self.clock.now(), INTENT_AGE);
        let mut repairs = Vec::new();
        for intent in &merged {
            repairs
                .extend(term_of(intent.pair().hk()).map(|term| self.storage.repair(term, intent, deadline)));
        }
        // Concurrently, so that they share commits. Each is of another pair.
        try_join_all(repairs).await.map_err(|error| GraphError::Internal(chain(&error)))?;
        // The change stream may not have delivered the previous leader's last writes yet.
        self.cache.invalidate_where(|key| term_of(key.id().hk()).is_some());
        Ok(())
    }
}

impl Hooks for Leader {
    fn prepare<'a>(&'a self, terms: &'a [Arc<Term>]) -> BoxFuture<'a, bool> {
        async {
            let prepared = self.prepare_ranges(terms).await;
            self.note_other_writer();
            // Also after a failure, because `ended` follows.
            let before = self.ranges.fetch_add(terms.len(), Ordering::AcqRel);
            match &prepared {
                Ok(()) => {
                    self.metrics.terms.inc_by((before == 0).into());
                    self.has_new_ranges.store(true, Ordering::Release);
                }
                Err(error) => tracing::warn!(%error, "cannot lead the new ranges yet"),
            }
            prepared.is_ok()
        }
        .boxed()
    }

    fn ended(&self, terms: &[Arc<Term>], _: bool) {
        self.ranges.fetch_sub(terms.len(), Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use seawall_store::{Failpoints, Files, Options};
    use seawall_testkit::wait::eventually;

    use crate::config::Config;
    use crate::metrics::Metrics;

    #[tokio::test]
    async fn problem_that_ends_without_a_notification_does_not_keep_the_graph_unready() {
        let (dir, host) = (tempfile::tempdir().unwrap(), seawall_testkit::host("graph"));
        let files = Files::new(Options {
            data: dir.path().to_owned(),
            clock: host.clock.clone(),
            seed: 1,
            plants: Failpoints::default(),
        });
        let (config, metrics) = (Config::default(), Metrics::new(&host.metrics));
        let (_leader, degradation) =
            crate::open_leader(&config, &host, files, "nowhere".to_owned(), &metrics).await.unwrap();

        // The start's last changes of the view can hide the fault in the first round.
        for _ in 0..3 {
            degradation.set_ownership_problem(Some("cannot renew the lease in the store"));
            eventually("the graph is ready", async || degradation.state().borrow().is_ready()).await;
        }
    }
}
