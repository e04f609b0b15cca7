//! The registry's operations, without HTTP and without SQL.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::inflight::Full;
use seawall_policy::{Clock, Mono, Rng, Wall};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::leases::{REAP_EVERY, TICK};
use crate::machine::{Command, Machine, Registration, Reply, ServiceSpec, Status, Topic};
use crate::metrics::Metrics;
use crate::read::{Read, View, look};
use crate::servers::{Liveness, Server};
use crate::state::State;
use crate::storage::{Log, Refused};

mod agent;
mod lock_delay;
mod locks;

pub use locks::Transacted;

/// The name and id under which the registry lists itself.
pub const OWN_SERVICE: &str = "consul";
/// The check of the registry's own node; clients that guard a session name it.
pub const OWN_CHECK: &str = "serfHealth";
/// A wait grows by at most its sixteenth (Consul's jitter).
const JITTER: u32 = 16;
/// Checks there may be for each instance there may be; most have one.
const CHECKS_PER_INSTANCE: usize = 4;
/// Bytes of memory a key takes besides itself and its value: without counting them, millions of empty values would
/// pass for nothing.
const KEY_COST: u64 = 128;

/// How much may be registered; one more is refused in words.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Service instances, and nodes, and a few times as many checks.
    pub instances_max: usize,
    /// Bytes of keys with their values and what keeping them costs.
    pub kv_bytes_max: u64,
}

/// Why an operation was not done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Denied {
    /// There is no service with this id.
    NoService(String),
    /// There is no check with this id.
    NoCheck(String),
    /// The check is not one that its owner reports on.
    NotTtl(String),
    /// A check names a service that is not registered.
    Orphan(String),
    /// It is the registry's own entry.
    Own,
    /// There is no session with this id.
    NoSession(String),
    /// It cannot be done, in Consul's words.
    Invalid(String),
    /// A bound is reached.
    Full(String),
    /// There is no node of this id, name or address.
    NoMember(String),
    /// What was given is no backup that can be restored.
    NoSnapshot(String),
    /// The log did not take the change.
    Refused(Refused),
}

impl From<Refused> for Denied {
    fn from(refused: Refused) -> Denied {
        Denied::Refused(refused)
    }
}

/// The registry.
pub struct Registry {
    pub(crate) state: Arc<State>,
    pub(crate) log: Log,
    bounds: Bounds,
    clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    /// The last term in which this node kept the deadlines.
    pub(crate) led: Mutex<u64>,
    pub(crate) rng: Mutex<Rng>,
    pub(crate) liveness: tokio::sync::Mutex<Liveness>,
    lock_stripes: Box<lock_delay::Stripes>,
    /// An injected fault, for the drill's negative control.
    ignores_lock_delay: bool,
    /// Whether this server has caught up with a leader since it started.
    pub(crate) has_caught_up: AtomicBool,
    /// True while no leader has been heard from for longer than an election should take.
    leader_lost: watch::Sender<bool>,
    /// Who this registry is.
    pub me: Server,
    /// What it counts.
    pub metrics: Metrics,
}

impl Registry {
    /// A registry over a state and the log that drives it.
    #[must_use]
    pub fn new(
        (state, log): (Arc<State>, Log),
        me: Server,
        bounds: Bounds,
        host: &Host,
        metrics: Metrics,
    ) -> Arc<Registry> {
        let (clock, tasks) = (host.clock.clone(), host.tasks.clone());
        // Sessions are named from it: neither an earlier start nor another node may draw the same ids.
        let seed = host.seed ^ clock.wall().0 as u64 ^ xxhash_rust::xxh3::xxh3_64(me.id.as_bytes());
        let rng = Mutex::new(Rng::new(seed));
        Arc::new(Registry {
            state,
            log,
            bounds,
            clock,
            tasks,
            led: Mutex::default(),
            rng,
            liveness: tokio::sync::Mutex::default(),
            lock_stripes: Box::new(std::array::from_fn(|_| tokio::sync::Mutex::default())),
            ignores_lock_delay: host.plants.has("no-lock-delay"),
            has_caught_up: AtomicBool::new(host.plants.has("empty-stale-reads")),
            leader_lost: watch::Sender::new(false),
            me,
            metrics,
        })
    }

    /// Registers anything on any node.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn register(&self, mut registration: Registration) -> Result<(), Denied> {
        registration.node.name = self.stored_spelling(registration.node.name);
        if self.is_registry_node(&self.state.machine(), &registration.node.name) {
            // The node itself describes only what is there.
            registration.skip_node_update = true;
            let names_own = registration.service.as_ref().is_some_and(|service| service.id == OWN_SERVICE);
            if names_own || registration.checks.iter().any(|check| check.id == OWN_CHECK) {
                return Err(Denied::Own);
            }
        }
        self.check_room(&registration)?;
        match self.propose(Command::Register(Box::new(registration))).await? {
            Reply::NoService(id) => Err(Denied::Orphan(id)),
            _ => Ok(()),
        }
    }

    /// Deregisters a node, a service or a check anywhere; what is not there is gone already.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn deregister(&self, mut command: Command) -> Result<(), Denied> {
        let (node, is_reserved) = match &mut command {
            Command::DeregisterNode { node } => (node, true),
            Command::DeregisterService { node, id } => (node, id == OWN_SERVICE),
            Command::DeregisterCheck { node, id } => (node, id == OWN_CHECK),
            _ => return Err(Denied::Invalid("not a deregistration".to_owned())),
        };
        *node = self.stored_spelling(std::mem::take(node));
        if is_reserved && self.is_registry_node(&self.state.machine(), node) {
            return Err(Denied::Own);
        }
        self.propose(command).await.map(drop)
    }

    /// A node's name as the catalog has it, if it has the node in another case.
    fn stored_spelling(&self, node: String) -> String {
        self.state.machine().node_ignoring_case(&node).map_or(node, |stored| stored.name.clone())
    }

    /// Whether the node stands for this server, or for another one that is alive.
    fn is_registry_node(&self, machine: &Machine, node: &str) -> bool {
        let is_alive = || machine.check(node, OWN_CHECK).is_some_and(|check| check.status == Status::Passing);
        node == self.me.node_name || (machine.service(node, OWN_SERVICE).is_some() && is_alive())
    }

    /// Writes a key. False when the `cas` index did not match.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn put(
        &self,
        key: String,
        value: Vec<u8>,
        flags: u64,
        cas: Option<u64>,
    ) -> Result<bool, Denied> {
        self.check_kv_room([(key.as_str(), value.len())])?;
        Ok(self.propose(Command::Put { key, value, flags, cas }).await? == Reply::Done)
    }

    /// Deletes a key. False when the `cas` index did not match.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn delete(&self, key: String, cas: Option<u64>) -> Result<bool, Denied> {
        Ok(self.propose(Command::Delete { key, cas }).await? == Reply::Done)
    }

    /// Deletes all keys with a prefix.
    ///
    /// # Errors
    /// See [`Denied`].
    pub async fn delete_tree(&self, prefix: String) -> Result<(), Denied> {
        self.propose(Command::DeleteTree { prefix }).await.map(drop)
    }

    /// The index of what `topic` names, and the highest there is.
    #[must_use]
    pub fn index_of(&self, topic: &Topic) -> (u64, u64) {
        let machine = self.state.machine();
        (machine.index_of(topic), machine.index())
    }

    /// The highest index there is.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.state.machine().index()
    }

    /// The content of an answer with its index, both of the same moment.
    #[must_use]
    pub fn look(&self, read: &Read) -> (u64, View) {
        let machine = self.state.machine();
        (machine.index_of(&read.topic()), look(&machine, read))
    }

    /// Waits while `still` holds, until `patience` is over or the registry stops. With `needs_leader` the wait also ends
    /// when the leader stays lost.
    ///
    /// # Errors
    /// [`Full`] when too many wait already.
    pub async fn wait_while(
        &self,
        topic: &Topic,
        patience: Duration,
        needs_leader: bool,
        still: impl Fn() -> bool,
    ) -> Result<(), Full> {
        let refused = |_: &Full| {
            self.metrics.watchers_refused.inc();
        };
        let mut watcher = self.state.hub.listen(topic).inspect_err(refused)?;
        let mut time = std::pin::pin!(self.tasks.sleep(patience));
        let mut leader_lost = self.leader_lost.subscribe();
        while still() {
            tokio::select! {
                () = async { drop(leader_lost.wait_for(|is_lost| *is_lost).await) }, if needs_leader => break,
                () = watcher.woken() => {}
                _ = &mut time => break,
            }
        }
        Ok(())
    }

    /// Whether this server has no leader, or has not heard from it for too long.
    #[must_use]
    pub fn has_lost_leader(&self) -> bool {
        !self.has_leader() || *self.leader_lost.borrow()
    }

    /// The time now.
    #[must_use]
    pub fn now(&self) -> Mono {
        self.clock.now()
    }

    /// The same as people read it.
    #[must_use]
    pub fn wall(&self) -> Wall {
        self.clock.wall()
    }

    /// Whether a stop was asked for.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.tasks.is_stopping()
    }

    /// A wait with up to a sixteenth more, so that clients who came together do not come back together.
    #[must_use]
    pub fn jittered(&self, wait: Duration) -> Duration {
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        wait + (wait / JITTER).mul_f64(rng.unit())
    }

    /// Turns checks critical whose time ran out, and reaps what stayed critical. Ends blocking reads once
    /// the leader has been silent for `leader_timeout`. Runs until a stop.
    pub async fn keep_time(self: Arc<Self>, leader_timeout: Duration) {
        let (mut reap_at, mut snapshots) = (self.clock.now() + REAP_EVERY, 0);
        while self.tasks.sleep(TICK).await {
            // Who does not lead hears no heartbeats, and has nothing to say about who is silent.
            let is_leader = self.takes_charge();
            if is_leader {
                self.expire();
            }
            let is_lost = !is_leader && self.log.node.last_contact().is_none_or(|ago| ago > leader_timeout);
            self.leader_lost.send_if_modified(|was_lost| std::mem::replace(was_lost, is_lost) != is_lost);
            self.metrics.watchers.set(self.state.hub.waiting() as i64);
            self.metrics.followers.set(self.log.node.followers() as i64);
            let taken = self.log.node.snapshots();
            self.metrics.snapshots.inc_by(taken - std::mem::replace(&mut snapshots, taken));
            if is_leader && self.clock.now() >= reap_at {
                reap_at = self.clock.now() + REAP_EVERY;
                self.reap();
            }
        }
    }

    fn expire(&self) {
        let now = self.clock.now();
        let mut leases = self.state.leases();
        let due = {
            let machine = self.state.machine();
            self.metrics.instances.set(machine.instances() as i64);
            self.metrics.sessions.set(machine.sessions_count() as i64);
            leases.due(&machine, now)
        };
        for command in due {
            // Its place in the order is all we need: what does not get to the disk is due again.
            match self.log.decide(&command) {
                Ok(pending) => {
                    match command {
                        Command::DestroySession { .. } => self.metrics.sessions_expired.inc(),
                        _ => self.metrics.expired.inc(),
                    };
                    drop(pending);
                }
                Err(_) => leases.postpone(command, now),
            }
        }
    }

    /// Asks for it and does not wait: a disk that is slow must not stop the clock, which would take that for a
    /// pause of its own and let nobody expire.
    fn reap(&self) {
        let overdue = {
            let leases = self.state.leases();
            leases.reap(&self.state.machine(), self.clock.now())
        };
        let submit = |command: Command| {
            let pending = self.log.decide(&command).ok()?;
            Some((command, pending))
        };
        let asked: Vec<_> = overdue.into_iter().map_while(submit).collect();
        let reaped = self.metrics.reaped.clone();
        self.tasks.vital("registry reaping", async move {
            for (command, pending) in asked {
                // Any other answer: it recovered, or will be overdue at the next look as well.
                if let Ok(Reply::Done) = pending.done().await {
                    reaped.inc();
                    tracing::info!(?command, "service deregistered after being critical too long");
                }
            }
        });
    }

    /// Refuses values there is no room for. One that is no longer than what is there always fits.
    fn check_kv_room<'a>(&self, writes: impl IntoIterator<Item = (&'a str, usize)>) -> Result<(), Denied> {
        let (machine, max) = (self.state.machine(), self.bounds.kv_bytes_max);
        let growth = |(key, len): (&str, usize)| match machine.key(key) {
            Some(old) => len.saturating_sub(old.value.len()) as u64,
            None => (key.len() + len) as u64 + KEY_COST,
        };
        let more: u64 = writes.into_iter().map(growth).sum();
        let (keys, bytes) = machine.kv_size();
        if more > 0 && bytes + keys as u64 * KEY_COST + more > max {
            return Err(Denied::Full(format!("keys and values may take {max} bytes; delete some first")));
        }
        Ok(())
    }

    /// Refuses what would be one too many; what exists already may always be changed.
    fn check_room(&self, registration: &Registration) -> Result<(), Denied> {
        let machine = self.state.machine();
        let node = &registration.node.name;
        let is_new = |service: &&ServiceSpec| machine.service(node, &service.id).is_none();
        let more = More {
            nodes: usize::from(machine.node(node).is_none()),
            instances: registration.service.iter().filter(is_new).count(),
            checks: registration.checks.iter().filter(|c| machine.check(node, &c.id).is_none()).count(),
        };
        self.check_more(&machine, &more)
    }

    fn check_more(&self, machine: &Machine, more: &More) -> Result<(), Denied> {
        let max = self.bounds.instances_max;
        let bounds = [
            ("nodes", machine.nodes_count(), more.nodes, max),
            ("instances", machine.instances(), more.instances, max),
            ("checks", machine.checks_count(), more.checks, max.saturating_mul(CHECKS_PER_INSTANCE)),
        ];
        match bounds.into_iter().find(|(_, now, more, max)| *more > 0 && now + more > *max) {
            Some((what, _, _, max)) => Err(full(what, max)),
            None => Ok(()),
        }
    }

    async fn propose(&self, command: Command) -> Result<Reply, Denied> {
        let start = self.clock.now();
        let reply = self.log.propose(&command).await?;
        self.metrics.propose_seconds.observe(self.clock.now().since(start).as_secs_f64());
        Ok(reply)
    }
}

/// What a change would add to the catalogue.
#[derive(Default)]
struct More {
    nodes: usize,
    instances: usize,
    checks: usize,
}

fn full(what: &str, max: usize) -> Denied {
    Denied::Full(format!("the registry holds {max} {what} and takes no more"))
}
