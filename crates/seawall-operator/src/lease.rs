//! The lease that lets one operator act at a time: a session lock in the registry.
//!
//! The holder trusts the lock for [`VALIDITY`] from when it *sent* its last successful renewal, by the monotonic clock,
//! so one that was frozen or cut off knows without asking that it must not act. The session's lock delay is as long,
//! which covers a session that is destroyed before its TTL. A call that is already on its way can still arrive late:
//! [`Records`](crate::Records) fences its writes against that.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_cluster::registry::{KeyPath, KeyValue, Operation, RegistryApi, SessionLock, SessionOptions};
use seawall_net::host::Host;
use seawall_policy::Mono;

use crate::Lifecycle;
use crate::peers::Peers;

/// The prefix of all of the operator's keys in the registry.
pub const PREFIX: &str = "seawall/operator/";
/// The locked key, below [`PREFIX`]. Its value is the holder's name.
pub(crate) const KEY: &str = "lease";
/// The registry's minimum.
const TTL: Duration = Duration::from_secs(10);
/// Spans a renewal that times out at a silent registry, and an election.
const VALIDITY: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// At shutdown. Afterwards the session expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(400);

/// Cheap to clone.
#[derive(Clone)]
pub struct Lease(Arc<Inner>);

struct Inner {
    host: Host,
    peers: Peers,
    name: String,
    /// The name and help of the gauge that is 1 while it is held.
    gauge: [&'static str; 2],
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_contending: bool,
    lock: Option<SessionLock>,
    /// The holder that the registry last named.
    holder: Option<String>,
    is_own: bool,
    term: u64,
    /// Until when those three can be relied on.
    valid_until: Mono,
    error: Option<String>,
}

impl Lease {
    /// `name` identifies this operator to the others. Nothing is sent before [`Lease::contend`].
    pub fn new(host: &Host, peers: Peers, name: String) -> Lease {
        Lease::resume(host, peers, name, &Lifecycle::default())
    }

    /// Continues the previous incarnation's session, so that a reload does not move the lease.
    pub(crate) fn resume(host: &Host, peers: Peers, name: String, lifecycle: &Lifecycle) -> Lease {
        let state = lifecycle.kept::<Mutex<State>>();
        state.lock().is_contending = false;

        let gauge = ["lease_held", "1 while this operator holds the lease"];
        Lease(Arc::new(Inner { host: host.clone(), peers, name, gauge, state }))
    }

    /// The lease in the global registry, which `peers` calls. An operator can hold it beside its own region's.
    pub(crate) fn global(host: &Host, peers: Peers, name: String) -> Lease {
        let gauge = ["global_lease_held", "1 while this operator holds the lease in the global registry"];
        Lease(Arc::new(Inner { host: host.clone(), peers, name, gauge, state: Arc::default() }))
    }

    /// Tries to get and keep the lease until the system stops. A feature calls this at its start if it is configured
    /// to act; without any, the operator writes nothing to the registry.
    pub fn contend(&self) {
        if !std::mem::replace(&mut self.state().is_contending, true) {
            self.0.host.tasks.critical("operator-lease", self.clone().run());
        }
    }

    pub fn is_contending(&self) -> bool {
        self.state().is_contending
    }

    /// Whether this operator may act now. Check it immediately before each action.
    pub fn is_held(&self) -> bool {
        self.term().is_some()
    }

    /// While the lease is held, a number that grows with each acquisition. When it differs from the last one seen,
    /// another operator may have acted in between.
    pub fn term(&self) -> Option<u64> {
        self.current().filter(|state| state.is_own).map(|state| state.term)
    }

    /// The name of the operator that holds the lease. `None` if it is free, or that is unknown.
    pub fn holder(&self) -> Option<String> {
        self.current()?.holder.clone()
    }

    /// This operator's name: the address of its port.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Why the last renewal failed.
    pub fn error(&self) -> Option<String> {
        self.state().error.clone()
    }

    /// While the lease is held, the operation that fails a transaction that arrives after its end.
    pub(crate) fn fence(&self) -> Option<Operation> {
        let state = self.current().filter(|state| state.is_own)?;
        let lock = state.lock.as_ref()?;
        Some(Operation::check_session(&format!("{PREFIX}{KEY}"), lock.session()))
    }

    /// Hands the lease over without its lock delay. Call it once nothing renews it.
    pub async fn release(&self) {
        let Some(lock) = self.state().lock.take() else { return };
        self.state().valid_until = Mono::default();
        let [gauge, help] = self.0.gauge;
        self.0.host.metrics.gauge(gauge, help).set(0);

        drop(tokio::time::timeout(RELEASE_TIMEOUT, lock.release(&self.0.peers)).await);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    fn current(&self) -> Option<MutexGuard<'_, State>> {
        let host = &self.0.host;
        Some(self.state()).filter(|state| host.clock.now() < state.valid_until && !host.tasks.is_stopping())
    }

    async fn run(self) {
        let tasks = &self.0.host.tasks;
        let mut was_held = self.is_held();
        let [gauge, help] = self.0.gauge;
        let gauge = self.0.host.metrics.gauge(gauge, help);
        loop {
            let error = tokio::select! {
                biased;
                _ = tasks.stopping() => return,
                result = self.renew() => result.err(),
            };
            let last_error = std::mem::replace(&mut self.state().error, error.clone());
            if let (None, Some(error)) = (last_error, error) {
                tracing::warn!(error, "cannot renew the operator's session, retrying");
            }
            match (was_held, self.term()) {
                (false, Some(term)) => tracing::info!(term, "lease acquired"),
                (true, None) => tracing::warn!("lease lost; this operator does not act"),
                _ => {}
            }
            was_held = self.is_held();
            gauge.set(was_held.into());
            tasks.sleep(RENEW_INTERVAL).await;
        }
    }

    /// Renews the session, takes the lock if it is free, and records who has it.
    async fn renew(&self) -> Result<(), String> {
        let sent_at = self.0.host.clock.now();
        let lock = self.live_session().await?;

        let mut entry = self.read(&lock).await?;
        let is_free = entry.as_ref().and_then(KeyValue::session).is_none();
        if is_free && lock.try_acquire(&self.0.peers, self.0.name.clone().into()).await? {
            entry = self.read(&lock).await?;
        }

        let held = entry.as_ref().filter(|entry| entry.session().is_some());
        let mut state = self.state();
        state.holder = held.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
        state.is_own = held.is_some_and(|entry| lock.holds(entry));
        // Unlike the lock index, this does not start again when the key is deleted.
        state.term = entry.map_or(0, |entry| entry.modify_index);
        state.valid_until = sent_at + VALIDITY;
        Ok(())
    }

    async fn read(&self, lock: &SessionLock) -> Result<Option<KeyValue>, String> {
        Ok(self.0.peers.read(lock.key().get().consistent()).await?.pop())
    }

    /// Renews the session, or creates one if it has ended.
    async fn live_session(&self) -> Result<SessionLock, String> {
        let known = self.state().lock.clone();
        if let Some(lock) = known {
            if lock.renew(&self.0.peers).await? {
                return Ok(lock);
            }
            *self.state() = State { is_contending: true, ..State::default() };
        }

        let options = SessionOptions {
            name: format!("seawall operator {}", self.0.name),
            ttl: TTL,
            lock_delay: Some(VALIDITY),
            // The session must not end with the registry server that created it.
            ignores_node_health: true,
        };
        let key = KeyPath::new(&format!("{PREFIX}{KEY}"));
        let lock = SessionLock::create(&self.0.peers, key, options).await?;
        self.state().lock = Some(lock.clone());
        Ok(lock)
    }
}
