//! Rebuilds the routing table whenever the configuration or a service's instance list changes.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use seawall_cluster::{Discovery, Freshness, Snapshot};
use seawall_net::host::Host;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::config::Config;
use crate::exchange::Balancer;
use crate::table::{Table, TableBuilder};

/// Minimum time between rebuilds: restarting a service with 1,000 instances produces 1,000 changes.
const REBUILD_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How long start-up waits for the first discovery results. A registry on the same network responds within
/// milliseconds; without one, start-up continues.
const INITIAL_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(250);

/// Watches the inputs of the routing table and rebuilds it.
pub(crate) struct TableUpdater {
    discovery: Discovery,
    changes: watch::Receiver<Arc<Config>>,
    config: Arc<Config>,
    host: Host,
    builder: TableBuilder,
    services: BTreeMap<String, watch::Receiver<Snapshot>>,
}

impl TableUpdater {
    pub(crate) fn new(
        discovery: Discovery,
        changes: watch::Receiver<Arc<Config>>,
        config: Arc<Config>,
        host: &Host,
    ) -> TableUpdater {
        let (host, builder) = (host.clone(), TableBuilder::new().with_seed(host.seed));
        TableUpdater { discovery, changes, config, host, builder, services: BTreeMap::new() }
    }

    /// Builds the initial table. Waits briefly for discovery, so that clients queued on the socket during a
    /// restart are not rejected just because a healthy service has not been resolved yet.
    pub(crate) async fn initial_table(&mut self) -> Table {
        drop(self.build_table());
        let all_resolved = async {
            while self.services.values().any(|s| s.borrow().freshness == Freshness::Unknown) {
                any_changed(&mut self.services).await;
            }
        };
        drop(timeout(INITIAL_DISCOVERY_TIMEOUT, all_resolved).await);
        self.build_table()
    }

    /// Builds a table from the current configuration and instance lists.
    fn build_table(&mut self) -> Table {
        let service_names: Vec<&String> =
            self.config.route.iter().filter_map(|r| r.service.as_ref()).collect();
        self.services.retain(|name, _| service_names.contains(&name));
        for name in service_names {
            let receiver = self.services.entry(name.clone()).or_insert_with(|| self.discovery.watch(name));
            let snapshot = receiver.borrow_and_update();
            self.builder.update_service(name, &snapshot);
        }
        self.builder.build(&self.config, self.host.clock.now())
    }

    pub(crate) async fn run(mut self, balancer: Arc<Balancer>, table_changed: Arc<Notify>) {
        let tasks = self.host.tasks.clone();
        loop {
            tokio::select! {
                Ok(()) = self.changes.changed() => {
                    self.config = self.changes.borrow_and_update().clone();
                    tracing::info!(routes = self.config.route.len(), "routes replaced");
                }
                () = any_changed(&mut self.services) => {}
                _ = tasks.stopping() => return,
            }
            balancer.replace_table(self.build_table());
            table_changed.notify_one();
            if !tasks.sleep(REBUILD_INTERVAL_MIN).await {
                return;
            }
        }
    }
}

/// Waits until any service has a new instance list. A service whose watcher has ended keeps its last list.
async fn any_changed(services: &mut BTreeMap<String, watch::Receiver<Snapshot>>) {
    type Change<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;
    let mut pending: Vec<Change<'_>> =
        services.values_mut().map(|s| Box::pin(async { s.changed().await.is_ok() }) as Change<'_>).collect();
    poll_fn(|cx| {
        let mut changed = false;
        pending.retain_mut(|change| match change.as_mut().poll(cx) {
            Poll::Ready(has_changed) => {
                changed |= has_changed;
                false
            }
            Poll::Pending => true,
        });
        if changed { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
