//! Finds the graph's leader and notices when it changes.
//!
//! The registry lists standbys too, and a dead instance for seconds after its death. So the leader gets a heartbeat,
//! and when that fails, all instances are probed at once until one of them leads. The graph answers a probe from
//! memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_cluster::{Snapshot, lease};
use seawall_net::host::Host;
use seawall_net::resp::Value;
use seawall_net::resp::client::Pipeline;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::connections::{Connections, RequestClass};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between two probes of an instance that does not lead.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long standbys without a leader count as a failover in progress.
const FAILOVER_MAX: Duration = lease::TTL.saturating_mul(2);
/// How long an instance that closes its connections counts as reopening its store.
const REOPEN_MAX: Duration = Duration::from_millis(500);
/// Instances probed in one search, including those that standbys name.
const INSTANCES_MAX: usize = 64;

/// What is known of the graph's leader.
#[derive(Clone)]
pub(crate) enum Link {
    Up(Arc<Connections>),
    /// The leader was lost, and another is likely to follow.
    Changing,
    /// The graph cannot be used, for this reason.
    Down(Arc<str>),
}

pub(super) struct Locator {
    link: watch::Sender<Link>,
    has_found: watch::Sender<bool>,
    check: Notify,
    host: Host,
}

/// Why an instance cannot be used.
struct ProbeError {
    cause: Cause,
    reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Standby,
    Silent,
    Closed,
    Refused,
}

impl Locator {
    /// Keeps running during shutdown, because requests that drain still need the graph.
    pub(super) fn start(mut instances: watch::Receiver<Snapshot>, host: &Host) -> Arc<Locator> {
        let locator = Arc::new(Locator {
            link: watch::Sender::new(Link::Down("no instance has responded yet".into())),
            has_found: watch::Sender::new(false),
            check: Notify::new(),
            host: host.clone(),
        });
        let this = locator.clone();
        host.tasks.critical("feed-graph-locator", async move {
            let mut previous = None;
            loop {
                let leader = this.search(&mut instances, previous).await;
                tracing::info!(leader = %leader.addr, "found the graph's leader");
                previous = Some(leader.addr);
                this.link.send_replace(Link::Up(leader.clone()));
                this.has_found.send_replace(true);
                let reason = this.watch(&leader).await;
                tracing::warn!(leader = %leader.addr, reason, "lost the graph's leader");
                this.link.send_replace(Link::Changing);
            }
        });
        locator
    }

    /// The leader. While it changes, waits for the next one for at most `wait`.
    pub(super) async fn leader(&self, wait: Duration) -> Option<Arc<Connections>> {
        if matches!(*self.link.borrow(), Link::Changing) {
            drop(timeout(wait, self.subscribe().wait_for(|link| !matches!(link, Link::Changing))).await);
        }
        match &*self.link.borrow() {
            Link::Up(leader) => Some(leader.clone()),
            Link::Changing | Link::Down(_) => None,
        }
    }

    pub(super) fn is_current(&self, leader: &Arc<Connections>) -> bool {
        matches!(&*self.link.borrow(), Link::Up(current) if Arc::ptr_eq(current, leader))
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.link.borrow(), Link::Up(_))
    }

    /// Completes once another instance is known to lead, or the graph is down.
    pub(super) async fn abandoned(&self, leader: &Connections) {
        let is_abandoned = |link: &Link| match link {
            Link::Up(current) => current.addr != leader.addr,
            Link::Changing => false,
            Link::Down(_) => true,
        };
        drop(self.subscribe().wait_for(is_abandoned).await);
    }

    /// Probes the leader now instead of at the next heartbeat.
    pub(super) fn check_now(&self) {
        self.check.notify_one();
    }

    pub(super) fn problem(&self) -> Option<Arc<str>> {
        match &*self.link.borrow() {
            Link::Down(reason) => Some(reason.clone()),
            Link::Up(_) | Link::Changing => None,
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Link> {
        self.link.subscribe()
    }

    pub(super) fn has_found(&self) -> watch::Receiver<bool> {
        self.has_found.subscribe()
    }

    /// Returns the reason once a heartbeat fails.
    async fn watch(&self, leader: &Connections) -> String {
        loop {
            let is_suspected = timeout(HEARTBEAT_INTERVAL, self.check.notified()).await.is_ok();
            if let Err(error) = probe(leader, is_suspected).await {
                return error.reason;
            }
        }
    }

    async fn search(
        &self,
        instances: &mut watch::Receiver<Snapshot>,
        previous: Option<SocketAddr>,
    ) -> Arc<Connections> {
        let started_at = self.host.clock.now();
        let mut probes = FuturesUnordered::new();
        // The addresses being probed, each with its last error.
        let mut errors: BTreeMap<SocketAddr, Option<ProbeError>> = BTreeMap::new();
        loop {
            let listed: Vec<_> = instances.borrow_and_update().instances.iter().map(|i| i.addr).collect();
            let named = errors.values().flatten().filter_map(ProbeError::named_leader);
            let wanted: BTreeSet<_> =
                listed.into_iter().chain(previous).chain(named).take(INSTANCES_MAX).collect();
            for addr in &wanted {
                errors.entry(*addr).or_insert_with(|| {
                    probes.push(probe_after(Duration::ZERO, self.connections(*addr)));
                    None
                });
            }
            self.report(&errors, previous, self.host.clock.now().since(started_at));
            tokio::select! {
                Some((instance, result)) = probes.next() => {
                    let (addr, Err(error)) = (instance.addr, result) else { return instance };
                    if !wanted.contains(&addr) {
                        errors.remove(&addr);
                        continue;
                    }
                    // A new connection presents the current token.
                    let instance = if error.cause == Cause::Standby { instance } else { self.connections(addr) };
                    probes.push(probe_after(PROBE_INTERVAL, instance));
                    errors.insert(addr, Some(error));
                }
                Ok(()) = instances.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Publishes why the search has not succeeded, unless it is likely to succeed soon.
    fn report(
        &self,
        errors: &BTreeMap<SocketAddr, Option<ProbeError>>,
        previous: Option<SocketAddr>,
        elapsed: Duration,
    ) {
        let may_lead = |(addr, error): (&SocketAddr, &Option<ProbeError>)| {
            // A standby that is taking over may be too busy for one probe.
            let is_busy = |error: &ProbeError| error.cause == Cause::Silent && Some(*addr) != previous;
            let is_reopening = |error: &ProbeError| error.cause == Cause::Closed && elapsed < REOPEN_MAX;
            error
                .as_ref()
                .is_none_or(|error| error.cause == Cause::Standby || is_busy(error) || is_reopening(error))
        };
        let is_changing = matches!(*self.link.borrow(), Link::Changing);
        if is_changing && elapsed < FAILOVER_MAX && errors.iter().any(may_lead) {
            return;
        }
        let describe = |(addr, error): (_, &Option<ProbeError>)| {
            format!("{addr}: {}", error.as_ref().map_or("no response yet", |error| &error.reason))
        };
        let reason = match errors.iter().map(describe).collect::<Vec<_>>().join("; ") {
            reasons if reasons.is_empty() => format!("no instance of {} is known", super::SERVICE),
            reasons => reasons,
        };
        self.link.send_replace(Link::Down(reason.into()));
    }

    fn connections(&self, addr: SocketAddr) -> Arc<Connections> {
        Arc::new(Connections::new(addr, &self.host))
    }
}

impl ProbeError {
    fn named_leader(&self) -> Option<SocketAddr> {
        self.reason.rsplit_once("the leader is ").filter(|_| self.cause == Cause::Standby)?.1.parse().ok()
    }
}

async fn probe_after(
    delay: Duration,
    instance: Arc<Connections>,
) -> (Arc<Connections>, Result<(), ProbeError>) {
    sleep(delay).await;
    let result = probe(&instance, true).await;
    (instance, result)
}

/// Checks that the instance leads and accepts this process's reads, and with `checks_writes` its writes.
async fn probe(instance: &Connections, checks_writes: bool) -> Result<(), ProbeError> {
    let mut pipeline = Pipeline::new();
    pipeline.command(1).arg("GRAPH.CHANGES");
    if checks_writes {
        // The graph checks the permission first, and then rejects the id with `ERR`.
        pipeline.command(2).arg("OBJ.DELETE").arg("probe");
    }
    let replies = timeout(PROBE_TIMEOUT, instance.send(RequestClass::Cached, &pipeline)).await;
    let replies =
        replies.map_err(|_| ProbeError { cause: Cause::Silent, reason: "no response".to_owned() })?;
    let replies = replies.map_err(|error| {
        let cause = if error.was_connected { Cause::Closed } else { Cause::Refused };
        ProbeError { cause, reason: error.reason }
    })?;
    let mut replies = replies.values();
    for index in 0..pipeline.len() {
        if let Some(Value::Error(message)) = replies.clone().next() {
            let is_expected = index == 1 && message.starts_with(b"ERR");
            // An overloaded leader is still the leader.
            if !is_expected && !message.starts_with(b"TRYAGAIN") {
                let reason = String::from_utf8_lossy(message).into_owned();
                let cause = if message.starts_with(b"LOADING") { Cause::Standby } else { Cause::Refused };
                return Err(ProbeError { cause, reason });
            }
        }
        replies.skip_value();
    }
    Ok(())
}
