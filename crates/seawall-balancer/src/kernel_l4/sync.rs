//! Keeps the kernel's tables equal to the configured services and their pools.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::telemetry::{Counter, Family, Gauge};
use seawall_policy::Mono;
use tokio::sync::watch;

use super::api::{Service, Status};
use super::ruleset::{Ruleset, table_name};
use super::{interfaces, nft, selection};
use crate::config::KernelL4;
use crate::exchange::Balancer;
use crate::live::{Directory, directory};
use crate::table::Table;

const TICK: Duration = Duration::from_millis(100);
/// While there are no services.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// How often a failure is retried, and the tables are looked for: reloading a firewall often flushes all rules.
const VERIFY_INTERVAL: Duration = Duration::from_secs(2);
/// How often unchanged rules are written again, which undoes any other edit.
const REWRITE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new service waits for its first health checks, so that a restart does not install a partial table.
const CHECKS_WAIT_MAX: Duration = Duration::from_secs(4);
/// The tables that this balancer has created, so that it can remove them after a restart.
const TABLES_FILE: &str = "kernel-l4.json";

/// What this process knows about one table.
struct Entry {
    status: Service,
    created: Mono,
    /// What was last written or tried, and when.
    written: Option<(KernelL4, Vec<(SocketAddr, u32)>)>,
    written_at: Mono,
    /// `None` after a failure.
    version: Option<u32>,
}

type Gauges = Family<[(&'static str, String); 1], Gauge>;

pub(super) struct Synchronizer {
    balancer: Arc<Balancer>,
    directory: Directory,
    host: Host,
    /// By table name.
    entries: BTreeMap<String, Entry>,
    status: watch::Sender<Status>,
    /// The last failure to record or remove tables, which is logged once.
    cleanup_error: Option<String>,
    in_sync: Gauges,
    backends: Gauges,
    updates: Counter,
    failures: Counter,
}

impl Synchronizer {
    pub(super) fn new(
        balancer: Arc<Balancer>,
        directory: Directory,
        host: &Host,
    ) -> (Synchronizer, watch::Receiver<Status>) {
        let services = balancer.table().config.kernel_l4.iter().map(waiting).collect();
        let ((status, receiver), metrics) = (watch::channel(Status { services }), &host.metrics);
        let synchronizer = Synchronizer {
            balancer,
            directory,
            host: host.clone(),
            entries: BTreeMap::new(),
            status,
            cleanup_error: None,
            in_sync: metrics.gauges("kernel_l4_in_sync", "1 if the kernel has the service's current rules"),
            backends: metrics.gauges("kernel_l4_backends", "Backends in the service's Maglev table"),
            updates: metrics.counter("kernel_l4_updates", "Changed or missing rules written to the kernel"),
            failures: metrics.counter("kernel_l4_failures", "Failed attempts to write rules"),
        };
        (synchronizer, receiver)
    }

    pub(super) async fn run(mut self) {
        let mut verify_at = Mono::default();
        loop {
            let (table, now) = (self.balancer.table(), self.host.clock.now());
            let names: BTreeSet<String> = table.config.kernel_l4.iter().map(table_name).collect();
            let verifies = now >= verify_at || !names.iter().eq(self.entries.keys());
            if verifies {
                verify_at = now + VERIFY_INTERVAL;
                self.entries.retain(|name, _| names.contains(name));
                let error = self.remove_other_tables(names).await.err();
                if let Some(error) = error.as_ref().filter(|_| error != self.cleanup_error) {
                    tracing::error!(error, "cannot record or remove kernel L4 tables");
                }
                self.cleanup_error = error;
            }
            let mut services = Vec::new();
            for service in &table.config.kernel_l4 {
                services.push(self.sync(service, &table, verifies).await);
            }
            self.publish(Status { services });
            let pause = if self.entries.is_empty() { seawall_net::tick::until_next(IDLE_TICK) } else { TICK };
            if !self.host.tasks.sleep(pause).await {
                return;
            }
        }
    }

    /// Removes the recorded tables that are not in `names`, and records `names` before they are created.
    async fn remove_other_tables(&self, names: BTreeSet<String>) -> Result<(), String> {
        let recorded: BTreeSet<String> = self.directory.read(|dir| directory::load(dir, TABLES_FILE)).await?;
        for table in recorded.difference(&names) {
            nft::delete(table).await?;
            tracing::info!(table, "kernel L4 table removed");
        }
        if recorded != names {
            self.directory.change(move |dir| directory::save(dir, TABLES_FILE, &names)).await?;
        }
        Ok(())
    }

    async fn sync(&mut self, service: &KernelL4, table: &Table, verifies: bool) -> Service {
        let now = self.host.clock.now();
        let new = || Entry {
            status: waiting(service),
            created: now,
            written: None,
            written_at: now,
            version: None,
        };
        let entry = self.entries.entry(table_name(service)).or_insert_with(new);
        let waits = entry.written.is_none() && now.since(entry.created) < CHECKS_WAIT_MAX;
        let selected =
            table.named_pool(&service.pool).and_then(|pool| selection::select(service, pool, waits));
        let Some(wanted) = selected.map(|backends| (service.clone(), backends)) else {
            return entry.status.clone();
        };
        let is_outdated = entry.written.as_ref() != Some(&wanted)
            || match entry.version {
                Some(version) => verifies && !nft::has_version(&entry.status.table, version).await,
                None => verifies,
            };
        // A successor may have taken over while earlier services were written.
        if !(is_outdated || now.since(entry.written_at) >= REWRITE_INTERVAL) || self.host.tasks.is_stopping()
        {
            return entry.status.clone();
        }
        if entry.written.as_ref() != Some(&wanted) {
            interfaces::warn_of_distant_backends(service, &wanted.1);
        }
        let ruleset = Ruleset::new(service, &wanted.1);
        let error = nft::apply(&ruleset.script).await.and_then(|()| nft::check_forwarding(service)).err();
        (entry.written, entry.written_at) = (Some(wanted), now);
        entry.version = error.is_none().then_some(ruleset.version);
        if error.is_some() {
            self.failures.inc();
            if error != entry.status.error {
                tracing::error!(%service, error, "cannot write the kernel L4 rules");
            }
        } else if is_outdated {
            self.updates.inc();
            tracing::info!(%service, backends = ruleset.shares.len(), "kernel L4 rules written");
            entry.status.fingerprint = Some(format!("{:016x}", ruleset.fingerprint));
            entry.status.backends = ruleset.shares;
        }
        entry.status.error = error;
        entry.status.clone()
    }

    fn publish(&self, status: Status) {
        if *self.status.borrow() == status {
            return;
        }
        self.in_sync.clear();
        self.backends.clear();
        for Service { name, fingerprint, backends, error, .. } in &status.services {
            let labels = [("service", name.clone())];
            self.in_sync.get_or_create(&labels).set((fingerprint.is_some() && error.is_none()).into());
            self.backends.get_or_create(&labels).set(backends.len().try_into().unwrap_or(i64::MAX));
        }
        self.status.send_replace(status);
    }
}

fn waiting(service: &KernelL4) -> Service {
    Service { name: service.to_string(), table: table_name(service), ..Service::default() }
}
