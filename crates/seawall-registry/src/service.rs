//! The registry's operations, independent of HTTP and storage.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::inflight::Full;
use seawall_policy::{Clock, Mono, Rng, Wall};
use tokio::sync::watch;

use crate::caller::Caller;
use crate::error::Result;
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::reserved::{TOKENS, below};
use crate::machine::transaction::{Operation, WriteOp};
use crate::machine::{Command, Machine, Registration, Reply, ServiceSpec, Status, Topic};
use crate::metrics::Metrics;
use crate::preservation::{self, Mode};
use crate::read_barriers::ReadBarriers;
use crate::result::{ReadQuery, ReadResult, collect};
use crate::servers::{Liveness, ServerInfo};
use crate::state::State;
use crate::storage::RaftLog;

mod adoption;
mod agent;
mod lock_delay;
mod locks;
mod rename;
mod reserved;
mod scope;
mod timers;

pub use crate::error::RegistryError;
pub(crate) use reserved::ReservedPut;

/// Jitter adds at most 1/16 to a wait, as in Consul.
const JITTER_DIVISOR: u32 = 16;
/// Checks allowed per allowed instance; most instances have one.
const CHECKS_PER_INSTANCE: usize = 4;
/// Memory overhead per key, in bytes. Without it, millions of empty values would not count against the limit.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// Capacity limits; a write beyond them is rejected with an error.
#[derive(Debug, Clone, Copy)]
pub struct CapacityLimits {
    /// Maximum instances, and also nodes. Checks may be `CHECKS_PER_INSTANCE` times this.
    pub instances_max: usize,
    /// Maximum bytes of keys and values, including per-key overhead.
    pub kv_bytes_max: u64,
}

/// What a [`Registry`] is to its process.
pub enum Role {
    /// A member of a Raft cluster, with the whole catalog.
    Server,
    /// The sole voter of a private log, with only the services and checks that were registered at this process.
    /// An agent copies them to the servers, and a gossip node to its peers.
    Local {
        /// The state that catalog reads use, if that is not the log's.
        catalog: Option<Arc<State>>,
    },
}

/// The registry service: validates operations and proposes them to the Raft log.
pub struct Registry {
    pub(crate) state: Arc<State>,
    /// What catalog reads see: `state`, except on a gossip node.
    pub(crate) catalog: Arc<State>,
    pub(crate) is_server: bool,
    /// An opened backup, which shows the catalog as it was: nothing is checked and nothing expires.
    pub(crate) is_isolated: bool,
    pub(crate) log: RaftLog,
    pub(crate) read_barriers: ReadBarriers,
    limits: CapacityLimits,
    /// Its mode is never `Auto`.
    pub(crate) preservation: preservation::Config,
    clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    /// The last term in which this node reset the leases as leader.
    pub(crate) lease_term: Mutex<u64>,
    pub(crate) rng: Mutex<Rng>,
    pub(crate) liveness: tokio::sync::Mutex<Liveness>,
    pub(crate) relay: crate::checks::Relay,
    lock_stripes: Box<lock_delay::Stripes>,
    /// Failpoint for the drill's negative control.
    ignores_lock_delay: bool,
    pub(crate) failpoints: seawall_net::host::Failpoints,
    /// Whether this server has caught up with a leader since it started.
    pub(crate) has_caught_up: AtomicBool,
    /// True while there has been no leader contact for longer than an election should take.
    pub(crate) leader_lost: watch::Sender<bool>,
    /// Unset if this process does not serve DNS.
    pub(crate) dns_address: OnceLock<SocketAddr>,
    /// Unset if the API may not reload this process.
    pub(crate) reloads: OnceLock<crate::reload::Sender>,
    pub me: ServerInfo,
    pub metrics: Metrics,
}

impl Registry {
    #[must_use]
    pub fn new(
        (state, log): (Arc<State>, RaftLog),
        role: Role,
        me: ServerInfo,
        limits: CapacityLimits,
        preservation: preservation::Config,
        host: &Host,
        metrics: Metrics,
    ) -> Arc<Registry> {
        let (clock, tasks) = (host.clock.clone(), host.tasks.clone());
        // Seeds session ids, which must differ across restarts and nodes.
        let seed = host.seed ^ clock.wall().0 as u64 ^ xxhash_rust::xxh3::xxh3_64(me.id.as_bytes());
        let rng = Mutex::new(Rng::new(seed));
        let preservation = match &role {
            Role::Server => preservation.or_mode(Mode::DelayDeregistration),
            Role::Local { catalog: Some(_) } => preservation.or_mode(Mode::Full),
            // No network lies between an agent and its services.
            Role::Local { catalog: None } => preservation::Config { mode: Mode::Off, ..preservation },
        };
        let (is_server, catalog) = match role {
            Role::Server => (true, None),
            Role::Local { catalog } => (false, catalog),
        };
        Arc::new(Registry {
            catalog: catalog.unwrap_or_else(|| state.clone()),
            is_server,
            is_isolated: host.node().is_isolated,
            state,
            log,
            read_barriers: ReadBarriers::default(),
            limits,
            preservation,
            clock,
            tasks,
            lease_term: Mutex::default(),
            rng,
            liveness: tokio::sync::Mutex::default(),
            relay: crate::checks::Relay::default(),
            lock_stripes: Box::new(std::array::from_fn(|_| tokio::sync::Mutex::default())),
            ignores_lock_delay: host.plants.has("no-lock-delay"),
            failpoints: host.plants.clone(),
            has_caught_up: AtomicBool::new(host.plants.has("empty-stale-reads")),
            leader_lost: watch::Sender::new(false),
            dns_address: OnceLock::new(),
            reloads: OnceLock::new(),
            me,
            metrics,
        })
    }

    pub async fn register(&self, mut registration: Registration) -> Result<()> {
        registration.node.name = self.canonical_node_name(registration.node.name);
        if self.is_registry_node(&self.state.machine(), &registration.node.name) {
            // Only the server itself may update its node.
            registration.skip_node_update = true;
            let is_own_service =
                registration.service.as_ref().is_some_and(|service| service.id == OWN_SERVICE);
            if is_own_service || registration.checks.iter().any(|check| check.id == OWN_CHECK) {
                return Err(RegistryError::Reserved);
            }
        }
        self.check_catalog_capacity(&registration)?;
        match self.propose(Command::Register(Box::new(registration))).await? {
            Reply::NoService(id) => Err(RegistryError::Invalid(format!("ServiceID {id:?} does not exist"))),
            _ => Ok(()),
        }
    }

    /// Deregisters a node, service or check. Succeeds if it does not exist.
    pub async fn deregister(&self, mut command: Command) -> Result<()> {
        let (node, is_reserved) = match &mut command {
            Command::DeregisterNode { node } => (node, true),
            Command::DeregisterService { node, id } => (node, id == OWN_SERVICE),
            Command::DeregisterCheck { node, id } => (node, id == OWN_CHECK),
            _ => return Err(RegistryError::Invalid("not a deregistration".to_owned())),
        };
        *node = self.canonical_node_name(std::mem::take(node));
        if is_reserved && self.is_registry_node(&self.state.machine(), node) {
            return Err(RegistryError::Reserved);
        }
        self.propose(command).await.map(drop)
    }

    /// The node's name as stored in the catalog, matched case-insensitively.
    fn canonical_node_name(&self, node: String) -> String {
        self.state.machine().node_ignoring_case(&node).map_or(node, |stored| stored.name.clone())
    }

    /// Whether the node is the shared one, or represents this server or another live one.
    fn is_registry_node(&self, machine: &Machine, node: &str) -> bool {
        let is_alive = || machine.check(node, OWN_CHECK).is_some_and(|check| check.status == Status::Passing);
        let scope = self.scope(machine, Caller::Local);
        node == scope.own
            || node == scope.shared
            || (machine.service(node, OWN_SERVICE).is_some() && is_alive())
    }

    /// Writes a key. Returns false if the `cas` index did not match.
    pub async fn put(&self, key: String, value: Vec<u8>, flags: u64, cas: Option<u64>) -> Result<bool> {
        self.check_kv_capacity([(key.as_str(), value.len())])?;
        Ok(self.propose(Command::Put { key, value, flags, cas }).await? == Reply::Done)
    }

    /// Deletes a key. Returns false if the `cas` index did not match.
    pub async fn delete(&self, key: String, cas: Option<u64>) -> Result<bool> {
        Ok(self.propose(Command::Delete { key, cas }).await? == Reply::Done)
    }

    pub async fn delete_tree(&self, prefix: String) -> Result<()> {
        if below(&prefix).next().is_none() {
            return self.propose(Command::DeleteTree { prefix }).await.map(drop);
        }
        self.transact(vec![Operation::Write(WriteOp::DeleteTree { prefix })]).await.map(drop)
    }

    /// The index of `topic`, and the latest index overall.
    #[must_use]
    pub fn index_of(&self, topic: &Topic) -> (u64, u64) {
        let machine = self.catalog.machine();
        (self.catalog.index_of(&machine, &machine.watched(topic)), machine.index())
    }

    #[must_use]
    pub fn index(&self) -> u64 {
        self.catalog.machine().index()
    }

    /// Evaluates a query; the index and the result come from the same state.
    #[must_use]
    pub fn evaluate(&self, read: &ReadQuery) -> (u64, ReadResult) {
        let (index, records) = {
            let machine = self.catalog.machine();
            if let ReadQuery::Key(key) = read
                && let Some(entry) = machine.key(key)
            {
                return (machine.index_of_entry(&entry), ReadResult::Entries(vec![(key.clone(), entry)]));
            }
            (self.catalog.index_of(&machine, &machine.watched(&read.topic())), collect(&machine, read))
        };
        // A filter can take long, and must not hold up writes.
        (index, read.refine(records, &|| self.own_node()))
    }

    /// Waits while `is_unchanged` holds, until `timeout` or shutdown. With `needs_leader` the wait also ends
    /// when the leader is lost.
    ///
    /// # Errors
    /// [`Full`] if the watcher limit is reached.
    pub async fn wait_while(
        &self,
        topic: &Topic,
        timeout: Duration,
        needs_leader: bool,
        is_unchanged: impl Fn() -> bool,
    ) -> Result<(), Full> {
        let count_rejection = |_: &Full| _ = self.metrics.watchers_rejected.inc();
        let watched = self.catalog.machine().watched(topic);
        let mut watcher = self.catalog.hub.subscribe(&watched).inspect_err(count_rejection)?;
        let mut timer = std::pin::pin!(self.tasks.sleep(timeout));
        let mut leader_lost = self.leader_lost.subscribe();
        while is_unchanged() {
            tokio::select! {
                () = async { drop(leader_lost.wait_for(|is_lost| *is_lost).await) }, if needs_leader => break,
                () = watcher.changed() => {}
                _ = &mut timer => break,
            }
        }
        Ok(())
    }

    /// Whether this server has no leader, or no recent contact with it.
    #[must_use]
    pub fn has_lost_leader(&self) -> bool {
        !self.has_leader() || *self.leader_lost.borrow()
    }

    #[must_use]
    pub fn now(&self) -> Mono {
        self.clock.now()
    }

    #[must_use]
    pub fn wall(&self) -> Wall {
        self.clock.wall()
    }

    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.tasks.is_stopping()
    }

    /// Adds up to 1/16 of jitter, so clients that arrived together do not return together.
    #[must_use]
    pub fn jittered(&self, wait: Duration) -> Duration {
        let mut rng = self.rng.lock();
        wait + (wait / JITTER_DIVISOR).mul_f64(rng.unit())
    }

    /// Rejects writes that exceed the KV size limit. A value no longer than the current one always fits.
    fn check_kv_capacity<'a>(&self, writes: impl IntoIterator<Item = (&'a str, usize)>) -> Result<()> {
        let (machine, max) = (self.state.machine(), self.limits.kv_bytes_max);
        let growth = |(key, len): (&str, usize)| match machine.key(key) {
            Some(old) => len.saturating_sub(old.value.len()) as u64,
            None => (key.len() + len) as u64 + KEY_OVERHEAD_BYTES,
        };
        // A client that fills the store must not keep its token from being revoked.
        let added: u64 = writes.into_iter().filter(|(key, _)| !key.starts_with(TOKENS)).map(growth).sum();
        let (keys, bytes) = machine.kv_size();
        if added > 0 && bytes + keys as u64 * KEY_OVERHEAD_BYTES + added > max {
            return Err(RegistryError::Full(format!(
                "KV store is full (limit: {max} bytes); delete some keys first"
            )));
        }
        Ok(())
    }

    /// Rejects a registration that exceeds a catalog limit. Existing records can always be updated.
    fn check_catalog_capacity(&self, registration: &Registration) -> Result<()> {
        let machine = self.state.machine();
        let node = &registration.node.name;
        let is_new = |service: &&ServiceSpec| machine.service(node, &service.id).is_none();
        let added = CatalogGrowth {
            nodes: usize::from(machine.node(node).is_none()),
            instances: registration.service.iter().filter(is_new).count(),
            checks: registration.checks.iter().filter(|c| machine.check(node, &c.id).is_none()).count(),
        };
        self.check_growth(&machine, &added)
    }

    fn check_growth(&self, machine: &Machine, added: &CatalogGrowth) -> Result<()> {
        let max = self.limits.instances_max;
        let limits = [
            ("nodes", machine.nodes_count(), added.nodes, max),
            ("instances", machine.instances_count(), added.instances, max),
            ("checks", machine.checks_count(), added.checks, max.saturating_mul(CHECKS_PER_INSTANCE)),
        ];
        match limits.into_iter().find(|(_, count, added, max)| *added > 0 && count + added > *max) {
            Some((kind, _, _, max)) => Err(capacity_error(kind, max)),
            None => Ok(()),
        }
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Reply> {
        let start = self.clock.now();
        let reply = self.log.propose(&command).await?;
        self.metrics.propose_seconds.observe(self.clock.now().since(start).as_secs_f64());
        Ok(reply)
    }
}

/// The records a change would add to the catalog.
#[derive(Default)]
struct CatalogGrowth {
    nodes: usize,
    instances: usize,
    checks: usize,
}

fn capacity_error(kind: &str, max: usize) -> RegistryError {
    RegistryError::Full(format!("the registry has reached its limit of {max} {kind}"))
}
