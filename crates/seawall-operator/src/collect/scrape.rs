//! Scrapes targets into the series store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use http::Method;
use parking_lot::Mutex;

use super::{Health, Instance, ticks};
use crate::tsdb::{Labels, Writer};
use crate::{Context, metrics, peers};

/// The `job` label of Seawall's own instances.
pub(crate) const OWN_JOB: &str = "seawall";
/// Scrapes of one job at a time, and so also the responses in memory.
const CONCURRENT_MAX: usize = 32;
/// Different errors logged for one outage of a target. An error page may differ at every scrape.
const ERRORS_MAX: usize = 8;

/// A target's labels, and the request for its metrics.
pub(super) type Scrape<'a> = (Labels, BoxFuture<'a, Result<Bytes, String>>);

/// The targets of each job's last round. Kept over reloads, as their series are.
#[derive(Default)]
struct KnownTargets(Mutex<BTreeMap<String, BTreeSet<Labels>>>);

/// The scrapes of one job.
pub(super) struct Rounds {
    job: String,
    /// The errors that have been logged since each target last responded.
    failing: BTreeMap<Labels, BTreeSet<String>>,
}

impl Rounds {
    pub(super) fn new(job: &str) -> Rounds {
        Rounds { job: job.to_owned(), failing: BTreeMap::new() }
    }

    /// Records each scrape, and ends the series of the targets that are gone.
    pub(super) async fn run(&mut self, context: &Context, scrapes: Vec<Scrape<'_>>) {
        let Context { host, tsdb, .. } = context;
        let current: BTreeSet<Labels> = scrapes.iter().map(|(labels, _)| labels.clone()).collect();
        let mut recordings = Vec::new();
        for (labels, request) in scrapes {
            let record = async move {
                let (at, result) = (host.clock.wall(), request.await);
                let (error, target) = (result.as_ref().err().cloned(), labels.clone());
                let record = move |writer: &mut Writer<'_>| {
                    writer.record(&target, at, result.as_deref().ok().map(String::from_utf8_lossy).as_deref())
                };
                tsdb.write(&host.tasks, record).await;
                Some((labels, error?))
            };
            recordings.push(record.boxed());
        }
        let results: Vec<_> = stream::iter(recordings).buffer_unordered(CONCURRENT_MAX).collect().await;
        let mut was_failing = std::mem::take(&mut self.failing);
        for (target, error) in results.into_iter().flatten() {
            let mut logged = was_failing.remove(&target).unwrap_or_default();
            if !error.is_empty() && logged.len() < ERRORS_MAX && logged.insert(error.clone()) {
                tracing::warn!(%target, error, "cannot scrape");
            }
            self.failing.insert(target, logged);
        }

        let known = context.lifecycle.kept::<KnownTargets>();
        let previous = known.0.lock().insert(self.job.clone(), current.clone()).unwrap_or_default();
        end_series(context, &previous - &current).await;
    }
}

async fn end_series(context: &Context, targets: BTreeSet<Labels>) {
    if targets.is_empty() {
        return;
    }

    let at = context.host.clock.wall();
    let remove = move |writer: &mut Writer<'_>| {
        for target in &targets {
            writer.remove(target, at);
        }
    };
    context.tsdb.write(&context.host.tasks, remove).await;
}

/// Ends the series of the jobs that a reload has removed. Queries and alerts would see them for five more minutes.
async fn end_other_jobs(context: &Context, jobs: &[String]) {
    let mut gone = BTreeSet::new();
    context.lifecycle.kept::<KnownTargets>().0.lock().retain(|job, targets| {
        let is_configured = job == OWN_JOB || jobs.contains(job);
        if !is_configured {
            gone.append(targets);
        }
        is_configured
    });
    end_series(context, gone).await;
}

/// Scrapes the cluster's own instances until the system stops. `jobs` names the user's jobs.
pub(crate) async fn run(context: Context, jobs: Vec<String>, interval: Duration) {
    end_other_jobs(&context, &jobs).await;

    let (tasks, mut updates) = (&context.host.tasks, context.cluster.clone());
    let scraping = async {
        drop(updates.wait_for(|cluster| cluster.instances.iter().any(|i| i.health != Health::Unknown)).await);
        let mut ticks = ticks(interval);
        let mut rounds = Rounds::new(OWN_JOB);
        loop {
            ticks.tick().await;
            let cluster = updates.borrow().clone();
            metrics::update(&context.host.metrics, &cluster, context.tsdb.usage());
            let probed = cluster.instances.iter().filter(|instance| instance.health != Health::Unknown);
            rounds.run(&context, probed.map(|instance| scrape(&context, instance)).collect()).await;
        }
    };
    tokio::select! {
        _ = scraping => {}
        _ = tasks.stopping() => {}
    }
}

fn scrape<'a>(context: &'a Context, instance: &'a Instance) -> Scrape<'a> {
    let Instance { system, host, address, .. } = instance;
    let labels = Labels::new([("job", OWN_JOB), ("instance", address), ("system", system), ("host", host)]);
    let request = async move {
        // Waiting for a silent host would delay the others. The probe has logged the reason.
        if instance.health == Health::Down {
            return Err(String::new());
        }
        peers::success(context.peers.call(instance, Method::GET, "/metrics", Bytes::new()).await?)
    };
    let record = move |page: &Result<Bytes, String>| {
        context.health.record_metrics(instance, page.as_deref().ok(), context.host.clock.wall());
    };
    (labels, request.inspect(record).boxed())
}
