//! A server's ACL state, shared by requests and background tasks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_cluster::tokens::PREFIX;
use seawall_consensus::Secret;
use seawall_net::access::{Token, Tokens};
use seawall_net::host::Host;
use seawall_net::telemetry::Gauge;

use super::jwt::KeySets;
use super::replication::{Primary, Progress};
use super::secrets::{KeySource, Keys};
use super::store::Store;
use super::{maintenance, replication};
use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::error::RegistryError;
use crate::machine::Topic;
use crate::servers::ACL_RULES_LEVEL;
use crate::service::Registry;

/// How long a write waits for this process to see its result.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(5);
const VISIBLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What `/v1/acl` needs beyond the replicated state.
pub struct Acls {
    pub(super) registry: Arc<Registry>,
    tokens: Arc<Tokens>,
    pub(super) key_source: KeySource,
    pub(super) key_sets: KeySets,
    /// Held while a change is planned and committed.
    pub(super) writes: tokio::sync::Mutex<()>,
    primary: Mutex<Option<Arc<dyn Primary>>>,
    pub(super) progress: Mutex<Progress>,
}

impl Acls {
    pub(crate) fn start(
        registry: &Arc<Registry>,
        cluster_key: Option<Secret>,
        data_dir: &Path,
        host: &Host,
    ) -> Arc<Acls> {
        let acls = Arc::new(Acls {
            registry: registry.clone(),
            tokens: host.node().tokens.clone(),
            key_source: KeySource::load(cluster_key, data_dir),
            key_sets: KeySets::new(host),
            writes: tokio::sync::Mutex::default(),
            primary: Mutex::default(),
            progress: Mutex::default(),
        });
        if !registry.is_isolated {
            let help =
                "Time for which this leader has not confirmed its copy of the primary datacenter's ACLs";
            let age = host.metrics.gauge("acl_replication_age_seconds", help);
            host.tasks.critical("registry acls", acls.clone().run(age));
        }
        acls
    }

    async fn run(self: Arc<Acls>, replication_age: Gauge) {
        tokio::select! {
            () = maintenance::run(&self) => {}
            () = replication::run(&self) => {}
            () = replication::report_age(&self, &replication_age) => {}
            _ = self.registry.tasks.stopping() => {}
        }
    }

    /// `None` if this datacenter is the primary, or there is none.
    pub(crate) fn set_primary(&self, primary: Option<Arc<dyn Primary>>) {
        *self.primary.lock() = primary;
    }

    pub(super) fn primary(&self) -> Option<Arc<dyn Primary>> {
        self.primary.lock().clone()
    }

    pub(super) fn store(&self) -> Store {
        let machine = self.registry.state.machine().clone();
        Store::new(machine, self.tokens.local().0, self.registry.wall())
    }

    /// The index of the last change to any record.
    pub(super) fn index(&self) -> u64 {
        self.registry.index_of(&Topic::Prefix(PREFIX.to_owned())).0
    }

    pub(super) fn keys(&self) -> Keys {
        self.key_source.keys(self.is_leader() && self.registry.cluster().members.0.len() == 1)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.registry.cluster().is_active_leader
    }

    pub(super) async fn check_writable(&self) -> Result<()> {
        if !self.tokens.local().1 {
            return Err(ApiError::bad_request(
                "This server ignores tokens in the registry; set exposure.shared_tokens = true on every host",
            ));
        }
        Ok(self.registry.require_feature("ACL tokens and policies").await?)
    }

    /// Whether a server knows only policies and tokens, as release 0.2.0 does.
    pub(super) async fn has_older_servers(&self) -> Result<bool> {
        match self.registry.require_level(ACL_RULES_LEVEL, "Roles").await {
            Err(error @ RegistryError::Raft(_)) => Err(error.into()),
            result => Ok(result.is_err()),
        }
    }

    /// Returns false if another change came first.
    pub(super) async fn commit(&self, store: &mut Store) -> Result<bool> {
        Ok(!store.has_changes() || self.registry.transact(store.transaction()).await?.is_ok())
    }

    /// Waits for the watch instead of updating `tokens` here, which a response already in flight would undo.
    pub(super) async fn wait_until_accepted(&self, changed: &[(Token, bool)]) {
        if !self
            .wait_until(|| changed.iter().all(|(token, is_valid)| self.has_arrived(token, *is_valid)))
            .await
        {
            tracing::warn!("changed tokens have not reached this process yet; check discovery.registry");
        }
    }

    fn has_arrived(&self, token: &Token, is_valid: bool) -> bool {
        let known = self.tokens.refresh(token).ok();
        if known.as_deref() == is_valid.then_some(token) || token.expired_at().is_some() {
            return true;
        }

        // A later change may have replaced this one before the watch reported it.
        let stored = self.store().token(&token.sha256).filter(|stored| !stored.revoked);
        is_valid && stored.as_ref() == known.as_deref()
    }

    /// Returns false after a timeout.
    pub(super) async fn wait_until(&self, is_done: impl Fn() -> bool) -> bool {
        let deadline = self.registry.now() + VISIBLE_TIMEOUT;
        while !is_done() {
            if self.registry.now() >= deadline || !self.registry.tasks.sleep(VISIBLE_POLL_INTERVAL).await {
                return false;
            }
        }
        true
    }
}
