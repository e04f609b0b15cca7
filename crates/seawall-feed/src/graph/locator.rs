//! Chooses the graph's follower to use, and notices when it fails.
//!
//! The registry lists a dead instance for seconds after its death. So the follower gets a heartbeat, and when that fails,
//! all instances are probed at once. The first to respond is the nearest; those on this machine get a head start. Every
//! instance is a follower, the leaders too, so a leader is the last resort without being named.
//!
//! The choice then stays, because the cursor of `GRAPH.CHANGES` belongs to one instance. It changes without a failure only
//! to return to this machine. A follower syncs before it is used, so reads never go back in time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_cluster::{Snapshot, lease};
use seawall_net::host::{Host, chain};
use seawall_net::resp::Value;
use seawall_net::resp::client::{Pipeline, PipelineReplies};
use seawall_policy::Mono;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::connections::{Connections, RequestClass};
use super::query;
use super::trust::{Trust, identity_query, parse_identity};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between two probes of an instance that does not serve.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long instances that reply `LOADING`, or let new connections wait, count as about to serve.
const FAILOVER_MAX: Duration = lease::TTL.saturating_mul(2);
/// How long an instance that closes its connections counts as reopening its store.
const REOPEN_MAX: Duration = Duration::from_millis(500);
/// The head start of the instances on this machine.
const REMOTE_DELAY: Duration = Duration::from_millis(50);
/// How often a process that uses another machine's follower probes those on its own.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);
/// Instances probed in one search, including those that standbys name.
const INSTANCES_MAX: usize = 64;

/// What is known of the graph's follower.
#[derive(Clone)]
pub(crate) enum Link {
    Up(Arc<Connections>),
    /// The follower was lost, and another is likely to follow.
    Changing,
    /// The graph cannot be used, for this reason.
    Down(Arc<str>),
}

pub(super) struct Locator {
    link: watch::Sender<Link>,
    has_found: watch::Sender<bool>,
    check: Notify,
    /// `None` if the feed's store has no identity.
    trust: Option<Trust>,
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
    pub(super) fn start(
        mut instances: watch::Receiver<Snapshot>,
        trust: Option<Trust>,
        host: &Host,
    ) -> Arc<Locator> {
        let locator = Arc::new(Locator {
            link: watch::Sender::new(Link::Down("no instance has responded yet".into())),
            has_found: watch::Sender::new(false),
            check: Notify::new(),
            trust,
            host: host.clone(),
        });
        let this = locator.clone();
        host.tasks.critical("feed-graph-locator", async move {
            let mut previous = None;
            let mut hung = None;
            loop {
                let follower = this.search(&mut instances, previous, hung.take()).await;
                tracing::info!(follower = %follower.addr, "using a follower of the graph");
                previous = Some(follower.addr);
                this.link.send_replace(Link::Up(follower.clone()));
                this.has_found.send_replace(true);
                tokio::select! {
                    ProbeError { cause, reason } = this.watch(&follower) => {
                        hung = (cause == Cause::Silent).then_some(follower.addr);
                        tracing::warn!(follower = %follower.addr, reason, "lost the graph's follower");
                    }
                    () = this.find_local(&instances), if !this.is_local(follower.addr) => {}
                }
                this.link.send_replace(Link::Changing);
            }
        });
        locator
    }

    /// The follower. While it changes, waits for the next one for at most `wait`.
    pub(super) async fn follower(&self, wait: Duration) -> Option<Arc<Connections>> {
        if matches!(*self.link.borrow(), Link::Changing) {
            drop(timeout(wait, self.subscribe().wait_for(|link| !matches!(link, Link::Changing))).await);
        }
        match &*self.link.borrow() {
            Link::Up(follower) => Some(follower.clone()),
            Link::Changing | Link::Down(_) => None,
        }
    }

    pub(super) fn is_current(&self, follower: &Arc<Connections>) -> bool {
        matches!(&*self.link.borrow(), Link::Up(current) if Arc::ptr_eq(current, follower))
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.link.borrow(), Link::Up(_))
    }

    /// Completes once another instance is in use, or the graph is down.
    pub(super) async fn abandoned(&self, follower: &Connections) {
        let is_abandoned = |link: &Link| match link {
            Link::Up(current) => current.addr != follower.addr,
            Link::Changing => false,
            Link::Down(_) => true,
        };
        drop(self.subscribe().wait_for(is_abandoned).await);
    }

    /// Probes the follower now instead of at the next heartbeat.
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

    /// Returns once a heartbeat fails.
    async fn watch(&self, follower: &Connections) -> ProbeError {
        loop {
            let pause = seawall_net::tick::until_next(HEARTBEAT_INTERVAL);
            let is_suspected = timeout(pause, self.check.notified()).await.is_ok();
            let result = probe(follower, is_suspected).await;
            let was_closed = follower.take_was_closed();
            match result {
                Ok(()) => {}
                // An instance that reopens its store closes its connections, and then lets new ones wait.
                Err(error) if was_closed => return ProbeError { cause: Cause::Closed, ..error },
                Err(error) => return error,
            }
        }
    }

    fn is_local(&self, addr: SocketAddr) -> bool {
        let own = self.host.node().advertised(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        addr.ip().is_loopback() || addr.ip() == own.ip()
    }

    /// Completes once an instance on this machine serves.
    async fn find_local(&self, instances: &watch::Receiver<Snapshot>) {
        loop {
            sleep(RETURN_INTERVAL).await;
            let listed = Vec::from_iter(instances.borrow().instances.iter().map(|instance| instance.addr));
            for addr in listed.into_iter().filter(|addr| self.is_local(*addr)).take(INSTANCES_MAX) {
                let instance = self.connections(addr);
                if probe(&instance, true).await.is_ok() && self.identify(&instance).await.is_ok() {
                    return;
                }
            }
        }
    }

    /// `hung` is the previous follower if it fell silent with its connections open.
    async fn search(
        &self,
        instances: &mut watch::Receiver<Snapshot>,
        previous: Option<SocketAddr>,
        hung: Option<SocketAddr>,
    ) -> Arc<Connections> {
        let started_at = self.host.clock.now();
        // For each instance, because after a split they all reopen, at different times.
        let mut first_closed_at: BTreeMap<SocketAddr, Mono> = BTreeMap::new();
        let mut probes = FuturesUnordered::new();
        // The addresses being probed, each with its last error.
        let mut errors: BTreeMap<SocketAddr, Option<ProbeError>> = BTreeMap::new();
        loop {
            let listed: Vec<_> = instances.borrow_and_update().instances.iter().map(|i| i.addr).collect();
            let named = errors.values().flatten().filter_map(ProbeError::named_leader);
            let wanted: BTreeSet<_> =
                listed.into_iter().chain(previous).chain(named).take(INSTANCES_MAX).collect();
            let has_local = wanted.iter().any(|addr| self.is_local(*addr));
            for addr in &wanted {
                errors.entry(*addr).or_insert_with(|| {
                    let delay =
                        if has_local && !self.is_local(*addr) { REMOTE_DELAY } else { Duration::ZERO };
                    probes.push(probe_after(delay, self.connections(*addr)));
                    None
                });
            }
            self.report(&errors, hung, self.host.clock.now().since(started_at));
            tokio::select! {
                Some((instance, result)) = probes.next() => {
                    // Not part of the probe, whose latency must reflect only the distance.
                    let result = if result.is_ok() { self.identify(&instance).await } else { result };
                    let result = if result.is_ok() { sync(&instance).await } else { result };
                    let (addr, Err(mut error)) = (instance.addr, result) else { return instance };
                    if !wanted.contains(&addr) {
                        errors.remove(&addr);
                        first_closed_at.remove(&addr);
                        continue;
                    }
                    // Judged here, because the next probe of a reopening instance can stay unanswered for longer.
                    let now = self.host.clock.now();
                    if error.cause == Cause::Closed
                        && now.since(*first_closed_at.entry(addr).or_insert(now)) >= REOPEN_MAX
                    {
                        error.cause = Cause::Refused;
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

    /// Checks that the instance serves this feed's graph.
    async fn identify(&self, instance: &Connections) -> Result<(), ProbeError> {
        let Some(trust) = &self.trust else { return Ok(()) };
        let refused = |reason| ProbeError { cause: Cause::Refused, reason };

        let replies = send(instance, RequestClass::Cached, &identity_query()).await?;
        let info = replies.values().next().and_then(Value::text);
        let info = info.ok_or_else(|| refused("it refused INFO".to_owned()))?;

        let identity = parse_identity(info);
        trust.check(identity.clone(), &self.host.tasks).await.map_err(|error| refused(chain(&error)))?;
        if let Some(identity) = identity {
            instance.identity.get_or_init(|| identity);
        }
        Ok(())
    }

    /// Publishes why the search has not succeeded, unless it is likely to succeed soon.
    fn report(
        &self,
        errors: &BTreeMap<SocketAddr, Option<ProbeError>>,
        hung: Option<SocketAddr>,
        elapsed: Duration,
    ) {
        let may_serve = |(addr, error): (&SocketAddr, &Option<ProbeError>)| {
            match error.as_ref().map(|error| &error.cause) {
                None | Some(Cause::Standby | Cause::Closed) => true,
                // An instance that is taking over, or reopening its store far from the primary, misses some probes.
                Some(Cause::Silent) => Some(*addr) != hung,
                Some(Cause::Refused) => false,
            }
        };
        let is_changing = matches!(*self.link.borrow(), Link::Changing);
        if is_changing && elapsed < FAILOVER_MAX && errors.iter().any(may_serve) {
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

async fn send(
    instance: &Connections,
    class: RequestClass,
    pipeline: &Pipeline,
) -> Result<PipelineReplies, ProbeError> {
    let replies = timeout(PROBE_TIMEOUT, instance.send(class, pipeline)).await;
    let replies =
        replies.map_err(|_| ProbeError { cause: Cause::Silent, reason: "no response".to_owned() })?;
    replies.map_err(|error| {
        let cause = if error.was_connected { Cause::Closed } else { Cause::Refused };
        ProbeError { cause, reason: error.reason }
    })
}

async fn sync(instance: &Connections) -> Result<(), ProbeError> {
    match send(instance, RequestClass::Sync, &query::sync()).await?.values().next() {
        Some(Value::Error(message)) if !message.starts_with(b"ERR") => {
            Err(ProbeError { cause: Cause::Standby, reason: String::from_utf8_lossy(message).into_owned() })
        }
        _ => Ok(()),
    }
}

/// Checks that the instance serves and accepts this process's reads, and with `checks_writes` its writes.
async fn probe(instance: &Connections, checks_writes: bool) -> Result<(), ProbeError> {
    let mut pipeline = Pipeline::new();
    pipeline.command(1).arg("GRAPH.CHANGES");
    if checks_writes {
        // The graph checks the permission first, and then rejects the id with `ERR`. An opened backup says `READONLY`.
        pipeline.command(2).arg("OBJ.DELETE").arg("probe");
    }
    let replies = send(instance, RequestClass::Cached, &pipeline).await?;
    let mut replies = replies.values();
    for index in 0..pipeline.len() {
        if let Some(Value::Error(message)) = replies.clone().next() {
            let is_expected = index == 1 && (message.starts_with(b"ERR") || message.starts_with(b"READONLY"));
            // An overloaded follower is still the follower.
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

#[cfg(test)]
mod tests {
    use seawall_cluster::{Freshness, Instance};
    use seawall_testkit::clock::ManualClock;
    use seawall_testkit::wait::{HANG, eventually};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn reply_to_everything(mut stream: TcpStream) {
        while let Ok(byte) = stream.read_u8().await {
            if byte == b'*' {
                drop(stream.write_all(b"+OK\r\n").await);
            }
        }
    }

    #[tokio::test]
    async fn silent_follower_is_awaited_only_if_it_closed_its_connections() {
        for closes in [true, false] {
            let clock = ManualClock::new();
            let host = Host { clock: clock.clone(), ..seawall_testkit::host("feed") };
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let graph = Instance { id: "graph".into(), addr, weight: 1, tags: vec![], meta: BTreeMap::new() };
            let listed =
                watch::Sender::new(Snapshot { instances: [graph].into(), freshness: Freshness::Fresh });
            let locator = Locator::start(listed.subscribe(), None, &host);

            let mut connections = FuturesUnordered::new();
            let mut found = locator.has_found();
            loop {
                tokio::select! {
                    accepted = listener.accept() => connections.push(reply_to_everything(accepted.unwrap().0)),
                    Some(()) = connections.next() => {}
                    _ = found.wait_for(|found| *found) => break,
                }
            }

            if closes {
                connections.clear();
                // Each failed probe is followed by a new connection.
                for _ in 0..2 {
                    drop(timeout(HANG, listener.accept()).await.unwrap());
                }
                let mut unanswered = Vec::new();
                while unanswered.len() < 3 {
                    unanswered.push(timeout(HANG, listener.accept()).await.unwrap());
                    clock.advance(REOPEN_MAX);
                    listed.send_modify(|_| {});
                }
                assert!(matches!(*locator.link.borrow(), Link::Changing));
                clock.advance(FAILOVER_MAX);
            }
            eventually("the graph counts as down", async || locator.problem().is_some()).await;
        }
    }

    fn snapshot(listeners: &[&TcpListener]) -> Snapshot {
        let instance = |listener: &&TcpListener| {
            let addr = listener.local_addr().unwrap();
            Instance { id: addr.to_string(), addr, weight: 1, tags: vec![], meta: BTreeMap::new() }
        };
        Snapshot { instances: listeners.iter().map(instance).collect(), freshness: Freshness::Fresh }
    }

    /// A probe starts only after the previous one was judged, so on return the locator has seen a closed connection.
    async fn close_probes(listener: &TcpListener) {
        for _ in 0..3 {
            drop(timeout(HANG, listener.accept()).await.unwrap());
        }
    }

    #[tokio::test]
    async fn each_instance_gets_its_own_time_to_reopen() {
        let clock = ManualClock::new();
        let locator = Locator {
            link: watch::Sender::new(Link::Changing),
            has_found: watch::Sender::new(true),
            check: Notify::new(),
            trust: None,
            host: Host { clock: clock.clone(), ..seawall_testkit::host("feed") },
        };
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let second = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (listed, mut instances) = watch::channel(snapshot(&[&first]));

        let reopen_in_turn = async {
            close_probes(&first).await;
            clock.advance(REOPEN_MAX);
            listed.send_replace(snapshot(&[&first, &second]));
            tokio::join!(close_probes(&first), close_probes(&second));
            assert_eq!(locator.problem(), None);

            clock.advance(REOPEN_MAX);
            let is_down = async || {
                tokio::join!(close_probes(&first), close_probes(&second));
                locator.problem().is_some()
            };
            eventually("the graph counts as down", is_down).await;
        };
        tokio::select! {
            found = locator.search(&mut instances, None, None) => panic!("{} does not serve", found.addr),
            () = reopen_in_turn => {}
        }
    }
}
