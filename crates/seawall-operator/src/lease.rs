//! The lease that lets one operator act at a time: a session lock in the registry.
//!
//! The holder trusts the lock for [`VALIDITY`] from when it *sent* its last successful renewal, by the monotonic clock,
//! so one that was frozen or cut off knows without asking that it must not act. The session's lock delay is as long,
//! which covers a session that is destroyed before its TTL. A call that is already on its way can still arrive late:
//! [`Records`](crate::Records) fences its writes against that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use seawall_net::host::Host;
use seawall_policy::Mono;
use serde_json::{Value, json};

use crate::peers::{self, Peers};
use crate::records::{self, PREFIX};

/// The locked key, below [`PREFIX`]. Its value is the holder's name.
pub(crate) const KEY: &str = "lease";
/// The registry's minimum.
const TTL: &str = "10s";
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
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_contending: bool,
    session: Option<String>,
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
        let gauge = ["lease_held", "1 while this operator holds the lease"];
        Lease(Arc::new(Inner { host: host.clone(), peers, name, gauge, state: Mutex::default() }))
    }

    /// The lease in the global registry, which `peers` calls. An operator can hold it beside its own region's.
    pub(crate) fn global(host: &Host, peers: Peers, name: String) -> Lease {
        let gauge = ["global_lease_held", "1 while this operator holds the lease in the global registry"];
        Lease(Arc::new(Inner { host: host.clone(), peers, name, gauge, state: Mutex::default() }))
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

    /// The session to fence a write with, while the lease is held.
    pub(crate) fn session(&self) -> Option<String> {
        self.current().filter(|state| state.is_own)?.session.clone()
    }

    /// Hands the lease over without its lock delay. Call it once the system is stopping.
    pub async fn release(&self) {
        let Some(session) = self.state().session.take() else { return };
        let release = async {
            drop(self.put(&format!("/v1/kv/{PREFIX}{KEY}?release={session}"), String::new()).await);
            drop(self.put(&format!("/v1/session/destroy/{session}"), String::new()).await);
        };
        drop(tokio::time::timeout(RELEASE_TIMEOUT, release).await);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    fn current(&self) -> Option<MutexGuard<'_, State>> {
        let host = &self.0.host;
        Some(self.state()).filter(|state| host.clock.now() < state.valid_until && !host.tasks.is_stopping())
    }

    async fn run(self) {
        let (tasks, mut was_held) = (&self.0.host.tasks, false);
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
        let session = self.live_session().await?;
        let path = format!("/v1/kv/{PREFIX}{KEY}");
        let read = async || records::read(&self.0.peers, &format!("{path}?consistent")).await;
        let mut lock = read().await?;
        if holding_session(&lock).is_none()
            && self.put(&format!("{path}?acquire={session}"), self.0.name.clone()).await? == true
        {
            lock = read().await?;
        }
        let mut state = self.state();
        let name = || String::from_utf8_lossy(&records::value_of(&lock[0])).into_owned();
        state.holder = holding_session(&lock).map(|_| name());
        state.is_own = holding_session(&lock) == Some(&session);
        // Unlike the lock index, this does not start again when the key is deleted.
        state.term = lock[0]["ModifyIndex"].as_u64().unwrap_or(0);
        state.valid_until = sent_at + VALIDITY;
        Ok(())
    }

    /// Renews the session, or creates one if it has ended.
    async fn live_session(&self) -> Result<String, String> {
        let known = self.state().session.clone();
        if let Some(session) = known {
            let path = format!("/v1/session/renew/{session}");
            let response = self.0.peers.registry(Method::PUT, &path, Bytes::new()).await?;
            if response.status() != StatusCode::NOT_FOUND {
                return peers::success(response).map(|_| session);
            }
            *self.state() = State { is_contending: true, ..State::default() };
        }
        // Without checks: the session must not end with the registry server that created it.
        let options = json!({
            "Name": format!("seawall operator {}", self.0.name),
            "TTL": TTL,
            "LockDelay": format!("{}s", VALIDITY.as_secs()),
            "NodeChecks": [],
        });
        let created = self.put("/v1/session/create", options.to_string()).await?;
        let session = created["ID"].as_str().ok_or("the registry returned no session")?;
        Ok(self.state().session.insert(session.to_owned()).clone())
    }

    async fn put(&self, path: &str, body: String) -> Result<Value, String> {
        peers::json(self.0.peers.registry(Method::PUT, path, body.into()).await?)
    }
}

fn holding_session(entries: &Value) -> Option<&str> {
    entries[0]["Session"].as_str().filter(|session| !session.is_empty())
}
