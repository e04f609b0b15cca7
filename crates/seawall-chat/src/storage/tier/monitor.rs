//! Probes the tier and publishes its state as gauges, from which the health model, the alerts and `plan` work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use seawall_history::Error;
use seawall_net::host::Host;
use seawall_net::telemetry::Gauge;
use seawall_store::installation::Relation;

use super::{CLONED, Tier, TierError};
use crate::owner::HistoryJob;
use crate::storage::{Storage, StorageError};

const INTERVAL: Duration = Duration::from_secs(5);
/// The size needs a scan of the index, and so is read about every 10 minutes, and after a pass of the mover.
const PROBES_PER_SCAN: u32 = 120;

struct Monitor {
    storage: Arc<Storage>,
    nodes: Gauge,
    nodes_up: Gauge,
    replicas: Gauge,
    unavailable: Gauge,
    damaged: Gauge,
    stalled: Gauge,
    bytes: Gauge,
    /// The end of the last pass that `bytes` includes.
    measured_pass: Option<i64>,
}

impl Storage {
    /// Without the tier, the gauges stay 0 and nothing runs.
    pub(in crate::storage) fn monitor_tier(self: &Arc<Self>, host: &Host) {
        let metrics = &host.metrics;
        let monitor = Monitor {
            storage: self.clone(),
            nodes: metrics.gauge("history_nodes", "Nodes of the history tier in the local datacenter"),
            nodes_up: metrics
                .gauge("history_nodes_up", "Local nodes of the history tier that this process reaches"),
            replicas: metrics.gauge("history_replicas", "Local replication factor of the history keyspace"),
            unavailable: metrics
                .gauge("history_unavailable", "1 while a quorum read of the history tier fails"),
            damaged: metrics
                .gauge("history_damaged", "1 while the history keyspace is known to lack moved messages"),
            stalled: metrics
                .gauge("history_stalled", "1 while the history tier's mover or collector has an error"),
            bytes: metrics
                .gauge("history_bytes", "Size of the moved messages, before replication and compression"),
            measured_pass: None,
        };
        if !self.has_tier() || self.tier.extracted.is_some() {
            return;
        }

        let run: BoxFuture<'static, ()> = Box::pin(monitor.run());
        let tasks = host.tasks.clone();
        host.tasks.critical("chat-history-monitor", async move {
            tokio::select! {
                () = run => {}
                _ = tasks.stopping() => {}
            }
        });
    }
}

impl Monitor {
    async fn run(mut self) {
        for probe in (0..PROBES_PER_SCAN).cycle() {
            // SQL has alerts of its own.
            if let Err(error) = self.update(probe == 0).await {
                tracing::debug!(%error, "cannot read the state of the history tier");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn update(&mut self, scans: bool) -> Result<(), StorageError> {
        let storage = &self.storage;
        let Some(tier) = storage.tier() else {
            self.unavailable.set(i64::from(storage.has_segments().await?));
            return Ok(());
        };

        let probed = self.probe(tier).await;
        self.set_unavailable(probed.as_ref().err().filter(|error| matches!(error, TierError::Client(_))));

        let count = storage.forget_count().await?;
        if storage.tier.forget_count.send_if_modified(|known| std::mem::replace(known, count) != count) {
            // No event tells a cached page that its messages are gone.
            storage.hot.clear();
        }

        let mover = HistoryJob::Mover.progress(storage).await?;
        let collector = HistoryJob::Collector.progress(storage).await?;
        // After a restore, the mover may not meet its error for a day.
        let is_held_by_other = matches!(probed, Ok(Some(relation)) if relation != Relation::Same);
        let has_error = mover.error.is_some() || collector.error.is_some();
        self.stalled.set(i64::from(is_held_by_other || has_error || tier.has_clone.load(Ordering::Relaxed)));

        if scans || self.bytes.get() == 0 || self.measured_pass != mover.finished_at {
            self.bytes.set(storage.segment_totals().await?.bytes);
            self.measured_pass = mover.finished_at;
        }
        Ok(())
    }

    fn set_unavailable(&self, cause: Option<&TierError>) {
        let was_unavailable = self.unavailable.get() > 0;
        match cause {
            Some(error) if !was_unavailable => tracing::warn!(%error, "history tier unavailable"),
            None if was_unavailable => tracing::info!("history tier responds again"),
            _ => {}
        }
        self.unavailable.set(i64::from(cause.is_some()));
    }

    /// Returns how the keyspace's holder, if it has one, is related to this database.
    async fn probe(&self, tier: &Tier) -> Result<Option<Relation>, TierError> {
        tier.client.connect().await?;
        let local = &tier.config.datacenter;
        let mut nodes = tier.client.nodes();
        nodes.retain(|node| local.is_empty() || node.datacenter == *local);
        self.nodes.set(nodes.len() as i64);
        self.nodes_up.set(nodes.iter().filter(|node| node.is_up).count() as i64);
        if let Some(node) = nodes.first() {
            self.replicas.set(i64::from(tier.client.replicas(&node.datacenter).await?));
        }

        // In this order, since the mover claims the keyspace before the first segment.
        let has_segments = self.storage.has_segments().await?;
        let relation = tier.client.holder().await?.map(|holder| holder.relation_to(&tier.identity));
        let is_ours = relation.is_some_and(|relation| relation != Relation::Foreign);
        let is_damaged = (has_segments && !is_ours) || self.lacks_segment(tier).await?;
        self.damaged.set(i64::from(is_damaged));
        probe_clone(tier).await?;
        Ok(relation)
    }

    /// Whether the segment that a read last missed is still needed and still unreadable.
    async fn lacks_segment(&self, tier: &Tier) -> Result<bool, TierError> {
        let suspect = *tier.loader.damaged.lock();
        let Some(segment) = suspect else { return Ok(false) };
        if self.storage.is_segment_indexed(&segment).await? {
            match tier.client.get(&segment).await {
                Ok(_) => {}
                Err(Error::Missing(_) | Error::Corrupt(_) | Error::Malformed(_)) => return Ok(true),
                Err(error) => return Err(error.into()),
            }
        }
        tier.loader.damaged.lock().take_if(|last| *last == segment);
        // Only another pass clears the error of one that had to skip the segment.
        tier.wake_mover.notify_one();
        Ok(false)
    }
}

async fn probe_clone(tier: &Tier) -> Result<(), Error> {
    let has_clone = match tier.client.claim_of(&tier.identity).await? {
        Some(claim) => tier.client.has_clone(&claim).await?,
        None => false,
    };
    let had_clone = tier.has_clone.swap(has_clone, Ordering::Relaxed);
    if has_clone && !had_clone {
        tracing::warn!(error = CLONED, "history collector stopped");
    }
    Ok(())
}
