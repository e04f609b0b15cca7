//! Federation: one Raft cluster per datacenter, joined by their HTTP APIs and by no consensus.
//!
//! Each server keeps a `link` to every other datacenter, over which it follows that datacenter's `summary` of
//! services. `api` takes the requests that concern other datacenters: `forward` passes on those with `?dc=`, and
//! `fallback` serves health look-ups with `?fallback`. DNS and prepared queries read through `lookup`.
//!
//! ## Whose rights apply
//!
//! A client's request carries the client's token, and the other datacenter judges it. The federation token is used
//! only for reads that the server makes itself: summaries, ACL replication, DNS and the failover of prepared queries.

mod api;
mod config;
mod fallback;
mod forward;
mod link;
mod lookup;
mod primary;
mod summary;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use seawall_net::host::Host;
use tokio::sync::watch;

use crate::api::options::ParseOptions;
use crate::api::{Acls, Api, Primary};
use crate::lookup::Lookup;
use crate::machine::Status;
use crate::service::Registry;
use crate::{Config, StartError};
pub use config::FederationConfig;
use link::{Link, LinkMetrics};
use summary::Tally;

/// How often the configuration and the token file are compared with what is in use.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// One datacenter's share of `in_flight_max`, so that a silent one leaves room for local requests.
const IN_FLIGHT_DIVISOR: usize = 4;

pub(crate) struct Federation {
    registry: Arc<Registry>,
    /// The API without this delegate.
    local: Arc<Api>,
    acls: Arc<Acls>,
    host: Host,
    peers: RwLock<Arc<Peers>>,
    /// Signals a change to the links, their order, their state or their summaries.
    changed: watch::Sender<()>,
    /// Counted from the first request for it.
    tally: OnceLock<watch::Receiver<Tally>>,
    in_flight_max: usize,
    /// The worst status that DNS answers with.
    dns_worst: Status,
    metrics: LinkMetrics,
}

/// The configuration in use.
#[derive(Default)]
struct Peers {
    config: FederationConfig,
    token: Option<String>,
    links: Vec<Arc<Link>>,
}

impl Federation {
    /// Follows the datacenters in `config`, and later those in `updates`.
    pub(crate) fn start(
        registry: &Arc<Registry>,
        acls: Arc<Acls>,
        config: &Config,
        updates: watch::Receiver<Arc<Config>>,
        host: &Host,
    ) -> Result<Arc<Federation>, StartError> {
        let token = config.federation.read_token().map_err(StartError::FederationToken)?;
        let options = ParseOptions {
            datacenter: config.datacenter.clone(),
            kv_value_max: config.kv_value_max as usize,
        };
        let federation = Arc::new(Federation {
            registry: registry.clone(),
            local: Api::new(registry.clone(), options, None),
            acls,
            host: host.clone(),
            peers: RwLock::default(),
            changed: watch::Sender::new(()),
            tally: OnceLock::new(),
            in_flight_max: config.in_flight_max.div_ceil(IN_FLIGHT_DIVISOR),
            dns_worst: if config.dns.only_passing { Status::Passing } else { Status::Warning },
            metrics: LinkMetrics::new(&host.metrics, &config.datacenter),
        });
        federation.apply(config.federation.clone(), token);
        host.tasks.critical("registry federation", federation.clone().reload(updates));
        Ok(federation)
    }

    /// The catalog as DNS reads it.
    pub(crate) fn for_dns(self: &Arc<Self>) -> Arc<dyn Lookup> {
        Arc::new(lookup::DnsLookup(self.clone()))
    }

    async fn reload(self: Arc<Self>, mut updates: watch::Receiver<Arc<Config>>) {
        let mut last_error = None;
        while self.host.tasks.tick(RELOAD_INTERVAL).await {
            let current = self.peers();
            let config = match updates.borrow_and_update() {
                update if update.has_changed() => update.federation.clone(),
                _ => current.config.clone(),
            };
            let to_read = config.clone();
            let Ok(token) = self.host.tasks.blocking(move || to_read.read_token()).await else { continue };
            let error = token.clone().err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::error!(error, "federation token rejected, keeping the last valid one");
            }
            last_error = error;
            let token = token.unwrap_or_else(|_| current.token.clone());
            if (&config, &token) != (&current.config, &current.token) {
                self.apply(config, token);
            }
        }
    }

    /// A link whose servers are unchanged keeps its connections and its summary.
    fn apply(&self, config: FederationConfig, token: Option<String>) {
        let previous = self.peers();
        let link = |(name, servers): (&String, &Vec<String>)| {
            let existing = previous.links.iter().find(|link| (&link.name, &link.servers) == (name, servers));
            existing.cloned().unwrap_or_else(|| Link::start(name, servers, token.as_deref(), self))
        };
        let others = config.datacenters.iter().filter(|(name, _)| *name != self.name());
        let links: Vec<Arc<Link>> = others.map(link).collect();
        for link in &previous.links {
            match links.iter().any(|kept| Arc::ptr_eq(kept, link)) {
                true => link.set_token(token.as_deref()),
                false => link.stop(),
            }
        }

        let primary = links.iter().find(|link| link.name == config.primary_datacenter);
        self.acls.set_primary(primary.cloned().map(|link| link as Arc<dyn Primary>));
        *self.peers.write() = Arc::new(Peers { config, token, links });
        self.changed.send_replace(());
    }

    fn name(&self) -> &str {
        &self.registry.me.datacenter
    }

    fn peers(&self) -> Arc<Peers> {
        self.peers.read().clone()
    }

    fn link(&self, name: &str) -> Option<Arc<Link>> {
        self.peers().links.iter().find(|link| link.name.eq_ignore_ascii_case(name)).cloned()
    }

    /// The links by round trip, and then by name. Those without a current summary come last.
    fn nearest_first(&self) -> Vec<Arc<Link>> {
        let mut links = self.peers().links.clone();
        links.sort_by_cached_key(|link| link.distance());
        links
    }
}
