//! Finds the cluster's instances, probes them, and scrapes their metrics.
//!
//! Discovery, probes and scrapes are separate tasks. A dead host may take the registry's leader with it, and must
//! still be shown as down one probe interval plus [`TIMEOUT`] later. `seawall status` uses the same discovery, once.

pub(crate) mod catalog;
mod cluster;
pub(crate) mod external;
mod readiness;
pub(crate) mod scrape;
mod table;
mod targets;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use seawall_net::degradation;
use seawall_net::host::Host;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

use self::catalog::Watches;
pub use self::catalog::{Catalog, Registered, registers};
pub use self::cluster::{Cluster, Health, Instance, Member};
pub use self::external::Job as ScrapeJob;
pub use self::readiness::Readiness;
use self::table::{INSTANCES_MAX, Key, Table};
pub use self::targets::{Layout, Listener, Target};
use crate::Lifecycle;
use crate::config::Config;
use crate::peers::{Peers, TIMEOUT};

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// A probe that times out later than this after its timeout says only that this process was paused.
const PAUSE_MIN: Duration = Duration::from_secs(1);

pub struct Collector {
    host: Host,
    peers: Peers,
    state: Arc<Mutex<State>>,
    cluster: watch::Sender<Arc<Cluster>>,
}

#[derive(Default)]
struct State {
    table: Table,
    /// The last one that could be read: an unreachable registry does not mean that the instances are gone.
    catalog: Arc<Catalog>,
    members: Vec<Member>,
    error: Option<String>,
}

impl Collector {
    pub fn start(
        config: &Config,
        layout: Layout,
        host: &Host,
        peers: Peers,
        lifecycle: &Lifecycle,
    ) -> Arc<Collector> {
        let unread = State { error: Some("the registry has not been read yet".into()), ..State::default() };
        let state = lifecycle.kept_or(|| Mutex::new(unread));
        state.lock().table.resume(&config.systems);

        let cluster = watch::Sender::default();
        let collector = Arc::new(Collector { host: host.clone(), peers, state, cluster });
        collector.publish();
        host.tasks.critical("operator-discover", collector.clone().discover(layout, config.forget_after));
        host.tasks.critical("operator-probe", collector.clone().probe_all(config.probe_interval));
        collector
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<Cluster>> {
        self.cluster.subscribe()
    }

    /// Stops showing the instance at `address`. Returns false unless it is down and known only from memory.
    pub fn forget(&self, address: &str) -> bool {
        let count = self.state().table.forget(|instance, _| instance.address == address);
        self.publish();
        count > 0
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn publish(&self) {
        let state = self.state();
        let mut instances = state.table.instances();
        if state.members.is_empty() {
            instances.iter_mut().for_each(|instance| instance.is_passing = None);
        }
        let cluster = Cluster { instances, members: state.members.clone(), error: state.error.clone() };
        self.cluster.send_replace(Arc::new(cluster));
    }

    async fn discover(self: Arc<Self>, layout: Layout, forget_after: Duration) {
        let mut catalog = self.state().catalog.clone();
        self.list(&layout, &catalog).await;
        let mut watches = Watches::default();
        loop {
            let token = self.peers.token();
            let (mut read, next) =
                Catalog::read_after(&watches, &self.peers.client, &layout, token.as_ref()).await;
            watches = next;

            let (members, mut error) = (read.members.clone(), read.error.clone());
            if error.is_none() {
                read.instances.truncate(INSTANCES_MAX + 1);
                catalog = Arc::new(read);
                self.state().catalog = catalog.clone();
            }
            if !self.list(&layout, &catalog).await {
                error.get_or_insert(format!("there are more than {INSTANCES_MAX} instances"));
            }
            {
                let (mut state, now) = (self.state(), self.host.clock.now());
                state.table.forget(|_, seen_at| now.since(seen_at) >= forget_after);
                (state.members, state.error) = (members, error);
            }
            self.publish();
            tokio::select! {
                is_running = self.host.tasks.tick(DISCOVERY_INTERVAL) => if !is_running { return },
                never = watches.run() => match never {},
            }
        }
    }

    /// Returns false if not all instances fit.
    async fn list(&self, layout: &Layout, catalog: &Catalog) -> bool {
        let mut targets = layout.targets(&self.peers.client, Some(catalog)).await;
        // The system chose its port, and is found only if it registers.
        targets.retain(|target| target.port != 0);
        self.state().table.list(&targets, catalog, self.host.clock.now())
    }

    async fn probe_all(self: Arc<Self>, interval: Duration) {
        let (mut ticks, mut probes) = (ticks(interval), FuturesUnordered::new());
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    ticks.reset_after(seawall_net::tick::until_next(interval));
                    let due = self.state().table.start_probes();
                    probes.extend(due.into_iter().map(|(key, instance)| self.probe(key, instance)));
                    self.publish();
                }
                Some(()) = probes.next() => {}
                _ = self.host.tasks.stopping() => return,
            }
        }
    }

    async fn probe(&self, key: Key, before: Instance) {
        let (Some(addr), clock) = (before.addr, &self.host.clock) else { return };
        let (sent_at, token) = (clock.now(), self.peers.token().filter(|_| before.is_trusted));
        let result = Readiness::fetch(&self.peers.client, addr, token.as_ref()).await;
        let is_paused = clock.now().since(sent_at) > TIMEOUT + PAUSE_MIN;
        let result = Some(result).filter(|result| result.is_ok() || !is_paused);
        let ended = self.state().table.end_probe(&key, result, (clock.now(), clock.wall()));
        let Some((instance, reads_levels)) = ended else { return };
        if instance.health != before.health {
            log_change(&before, &instance);
            self.publish();
        }
        if reads_levels {
            let report = self.peers.get_json(&instance, degradation::PATH).await;
            let report = report.and_then(|json| serde_json::from_value(json).map_err(|e| e.to_string()));
            let has_changed = report.as_ref().ok() != instance.degradation.as_ref();
            self.state().table.set_degradation(&key, report);
            if has_changed {
                self.publish();
            }
        }
    }
}

fn log_change(before: &Instance, Instance { system, address, state, health, .. }: &Instance) {
    match (before.health, health) {
        (Health::Unknown | Health::Draining, _) => {}
        (_, Health::Down) => tracing::warn!(of = system, address, reason = state, "instance down"),
        (Health::Down, _) if before.last_seen.is_some() => {
            tracing::info!(of = system, address, "instance responds again");
        }
        _ => {}
    }
}

/// Ticks at once and then every `period`, without catching up after a pause.
fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
