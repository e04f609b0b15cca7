//! Keeps the snapshot that queries are answered from in step with the configuration, the regions' health and the
//! operators' drains.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, MutexGuard};
use seawall_net::host::Host;
use seawall_policy::Mono;
use tokio::sync::Notify;

use super::Loaded;
use super::challenges::Challenges;
use super::config::GeoDns;
use super::limiter::Limiter;
use super::locations::{RegionSet, set_of};
use super::metrics::{Metrics, region_label};
use super::plan::{self, Choice, History};
use super::regions::RegionState;
use super::responder::{Snapshot, Target};
use crate::backend::Health;
use crate::exchange::Balancer;
use crate::pool::{Pool, PoolId};
use crate::table::Table;

/// The longest delay between a health check's result and the answers that follow from it.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Of an answer that is given before a region's first check, and so may be wrong.
const UNCHECKED_TTL: u32 = 1;

pub(crate) struct Steering {
    balancer: Arc<Balancer>,
    host: Host,
    /// `None` while GeoDNS is not configured.
    pub(super) snapshot: ArcSwapOption<Snapshot>,
    state: Mutex<State>,
    configured: Notify,
}

#[derive(Default)]
pub(super) struct State {
    pub drained: BTreeSet<String>,
    pub file_errors: Vec<String>,
    challenges: Arc<Challenges>,
    /// By name. A reload keeps a region's state.
    pub regions: HashMap<String, RegionState>,
    /// By the nearest regions, and then by address family.
    histories: HashMap<RegionSet, [History; 2]>,
    /// When the present list of regions was configured.
    configured_at: Mono,
}

impl Steering {
    pub(crate) fn start(balancer: Arc<Balancer>, host: &Host) -> Arc<Steering> {
        let (snapshot, state, configured) = Default::default();
        let steering = Arc::new(Steering { balancer, host: host.clone(), snapshot, state, configured });
        let (own, tasks) = (steering.clone(), host.tasks.clone());
        host.tasks.critical("balancer-geodns", async move {
            while tasks.sleep(REFRESH_INTERVAL).await {
                own.refresh();
                if own.snapshot.load().is_none() {
                    tokio::select! {
                        () = own.configured.notified() => {}
                        _ = tasks.stopping() => {}
                    }
                }
            }
        });
        steering
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Takes effect before it returns.
    pub(crate) fn set_drained(&self, regions: BTreeSet<String>) {
        self.state().drained = regions;
        self.refresh();
    }

    /// Replaces the TXT records of ACME challenges, given by name and value. Takes effect before it returns.
    pub(crate) fn set_challenges(&self, records: &[(String, String)]) {
        self.state().challenges = Arc::new(Challenges::new(records));
        self.refresh();
    }

    pub(crate) fn set_file_errors(&self, errors: Vec<String>) {
        self.state().file_errors = errors;
    }

    /// Publishes a snapshot for the current routing table.
    pub(crate) fn refresh(&self) {
        let mut state = self.state();
        let (table, previous, now) =
            (self.balancer.table(), self.snapshot.load_full(), self.host.clock.now());
        if !region_names(table.geodns.as_ref()).eq(region_names(previous.as_ref().map(|old| &old.loaded))) {
            // Sets of regions go by position.
            (state.histories, state.configured_at) = (HashMap::new(), now);
            state.regions.retain(|name, _| region_names(table.geodns.as_ref()).any(|own| own == name));
            previous.iter().for_each(|previous| previous.metrics.clear_gauges());
            self.configured.notify_one();
        }
        let next =
            table.geodns.as_ref().map(|loaded| self.next(&mut state, &table, loaded, previous.as_deref()));
        self.snapshot.store(next.map(Arc::new));
    }

    fn next(
        &self,
        state: &mut State,
        table: &Table,
        loaded: &Arc<Loaded>,
        old: Option<&Snapshot>,
    ) -> Snapshot {
        let (config, now) = (&loaded.config, self.host.clock.now());
        let metrics =
            old.map_or_else(|| Arc::new(Metrics::new(&self.host.metrics)), |old| old.metrics.clone());
        let detection = state.observe(config, table);
        let choices = state.choose(loaded, detection, now);
        let unhealthy = choices.iter().filter(|families| families.iter().any(|choice| !choice.is_healthy));
        metrics.unhealthy_locations.set(unhealthy.count() as i64);
        let target = |name: &str| {
            let (region, label) = (&state.regions[name], region_label(name));
            metrics.region_up.get_or_create(&label).set((region.health == Health::Up).into());
            metrics.region_drained.get_or_create(&label).set(state.drained.contains(name).into());
            let answers = metrics.region_answers.get_or_create(&label).clone();
            Target { addresses: region.addresses.clone(), answers }
        };
        let regions = region_names(Some(loaded)).map(target).collect();
        // A check that this machine has no route for never completes.
        let is_starting = now.since(state.configured_at) < detection
            && state.regions.values().any(|region| region.health == Health::Unchecked);
        let ttl = loaded.zones.geo_ttl.min(if is_starting { UNCHECKED_TTL } else { u32::MAX });
        let limiter = match old.filter(|old| old.limiter.config == config.rate_limit) {
            Some(old) => old.limiter.clone(),
            None => Arc::new(Limiter::new(&config.rate_limit, self.host.seed)),
        };
        let challenges = state.challenges.clone();
        Snapshot { loaded: loaded.clone(), regions, choices, ttl, challenges, limiter, metrics }
    }
}

fn region_names(loaded: Option<&Arc<Loaded>>) -> impl Iterator<Item = &str> {
    loaded.into_iter().flat_map(|loaded| &loaded.config.region).map(|region| region.name.as_str())
}

impl State {
    /// Updates every region. Returns the longest time that their checks take to detect a failure.
    fn observe(&mut self, config: &GeoDns, table: &Table) -> Duration {
        let mut detection = Duration::ZERO;
        for region in &config.region {
            let is_own = |pool: &&Arc<Pool>| matches!(&pool.id, PoolId::Named(name) if *name == region.pool);
            let pool = table.pools.iter().find(is_own);
            if let Some(probe) = pool.map(|pool| &pool.settings.probe) {
                detection =
                    detection.max(probe.interval.saturating_mul(probe.fall).saturating_add(probe.timeout));
            }
            let previous = self.regions.get(&region.name);
            let next = RegionState::observe(region, pool.map_or(&[], |pool| &pool.members), previous);
            let (name, up, total) = (&region.name, next.backends_up, next.backends);
            match next.health {
                health if previous.is_some_and(|previous| previous.health == health) => {}
                Health::Up => tracing::info!(region = name, up, total, "region is up"),
                Health::Down => tracing::warn!(region = name, up, total, "region is down"),
                Health::Unchecked => {}
            }
            self.regions.insert(region.name.clone(), next);
        }
        detection
    }

    fn choose(&mut self, loaded: &Loaded, detection: Duration, now: Mono) -> Vec<[Choice; 2]> {
        let regions = || loaded.config.region.iter().map(|region| &region.name).enumerate();
        let select = |holds: &dyn Fn(&String) -> bool| {
            set_of(regions().filter(|(_, name)| holds(name)).map(|(i, _)| i))
        };
        let allowed = select(&|name| self.regions[name].has_addresses() && !self.drained.contains(name));
        let up = [0, 1].map(|family| select(&|name| self.regions[name].is_up[family]));
        let previous = std::mem::take(&mut self.histories);
        let choose = |nearest: &RegionSet| {
            let histories =
                self.histories.entry(*nearest).or_insert(previous.get(nearest).copied().unwrap_or_default());
            [0, 1].map(|family| {
                let health = plan::Health { up: up[family], allowed, detection };
                histories[family].choose(&loaded.config, *nearest, health, now)
            })
        };
        loaded.locations.nearest.iter().map(choose).collect()
    }
}
