//! Keeps the operator's observation current, and exports its findings as a metric.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Wall;
use seawall_store::Server;
use tokio::time::sleep;

use super::facts::Reader;
use super::signals::Signals;
use super::{Assessment, Level, Observation, assess, checks, database};
use crate::collect::{Cluster, Instance};
use crate::{Context, Lifecycle};

/// Scrape intervals between two surveys of the databases. Each costs every server a login.
const SURVEY_INTERVALS: u32 = 3;

type Labels = [(&'static str, &'static str); 2];

pub struct Monitor {
    ignore: Vec<String>,
    /// Without the cluster and the time, which change faster.
    latest: Arc<Mutex<Observation>>,
}

impl Monitor {
    pub(crate) fn new(ignore: &[String], lifecycle: &Lifecycle) -> Arc<Monitor> {
        Arc::new(Monitor { ignore: ignore.to_vec(), latest: lifecycle.kept() })
    }

    pub(crate) fn observation(&self, cluster: Arc<Cluster>, now: Wall) -> Observation {
        Observation { cluster, now, ..self.latest().clone() }
    }

    pub(crate) fn assess(&self, seen: &Observation) -> Assessment {
        assess(seen, &self.ignore)
    }

    /// `page` is `None` if the scrape failed.
    pub(crate) fn record_metrics(&self, instance: &Instance, page: Option<&[u8]>, now: Wall) {
        match page.map(|page| Signals::from_metrics(&instance.host, &String::from_utf8_lossy(page), now)) {
            Some(signals) => self.latest().signals.insert(instance.address.clone(), signals),
            None => self.latest().signals.remove(&instance.address),
        };
    }

    fn latest(&self) -> MutexGuard<'_, Observation> {
        self.latest.lock()
    }
}

/// Runs until the system stops.
pub(crate) async fn run(context: Context, databases: Vec<Server>, interval: Duration) {
    tokio::select! {
        () = watch_hosts(&context, interval) => {}
        () = watch_databases(&context, &databases, SURVEY_INTERVALS * interval) => {}
        _ = context.host.tasks.stopping() => {}
    }
}

async fn watch_databases(context: &Context, databases: &[Server], interval: Duration) {
    loop {
        let surveyed = database::survey(databases, &*context.host.clock).await;
        context.health.latest().databases = surveyed;
        sleep(interval).await;
    }
}

async fn watch_hosts(context: &Context, interval: Duration) {
    let Context { host, peers, health, .. } = context;
    let gauges =
        host.metrics.gauges::<Labels>("findings", "Findings of the health checks, by code and level");
    // The metrics outlive a reload.
    gauges.clear();
    // A metric without any series would not be exported.
    let first = [("code", checks::HOST_UNKNOWN.code), ("level", Level::Unknown.as_str())];
    let mut counts = BTreeMap::<Labels, i64>::from([(first, 0)]);
    let mut updates = context.cluster.clone();
    drop(
        updates.wait_for(|cluster| cluster.instances.iter().any(|own| own.is_up() || own.has_failed())).await,
    );

    loop {
        let cluster = updates.borrow().clone();
        let token = peers.token();
        let reader = Reader { client: &peers.client, token: token.as_ref(), clock: &*host.clock };
        let facts = reader.read(&cluster.instances).await;
        health.latest().facts = facts;
        health.latest().signals.retain(|address, _| cluster.instance(address).is_some());

        counts.values_mut().for_each(|count| *count = 0);
        for finding in health.assess(&health.observation(cluster, host.clock.wall())).findings {
            *counts.entry([("code", finding.check.code), ("level", finding.level.as_str())]).or_default() +=
                1;
        }
        for (labels, count) in &counts {
            gauges.get_or_create(labels).set(*count);
        }
        sleep(interval).await;
    }
}
