//! Probes two registry guarantees that linearizability does not cover: a stale read never misses a key that
//! the node already had, and a lock is not granted during its lock delay.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use seawall_policy::{Clock, Rng};
use seawall_rig::client::Client;
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;

use super::wire;

/// Short, because a restarted follower is without its state for only tens of milliseconds.
const READ_INTERVAL: Duration = Duration::from_millis(3);
const LOCK_INTERVAL: Duration = Duration::from_millis(10);
const LOCK_DELAY: Duration = Duration::from_secs(30);
/// How long the nodes may take to show the first write.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a guarantee was checked and how often it was violated.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) checks: u64,
    pub(crate) violations: u64,
}

impl Tally {
    fn add(&mut self, is_violated: bool) {
        self.checks += 1;
        self.violations += u64::from(is_violated);
    }
}

struct Context {
    nodes: Vec<SocketAddr>,
    prefix: String,
    timeout: Duration,
    clock: Arc<dyn Clock>,
    is_stopped: AtomicBool,
}

/// The running probes. Dropping this stops them.
pub(crate) struct Probes {
    context: Arc<Context>,
    stale_reads: JoinSet<Tally>,
    locks: JoinSet<Tally>,
}

struct Connection(Client, Duration);

impl Connection {
    async fn send(&mut self, method: Method, path: String, body: String) -> Option<Response<Bytes>> {
        self.0.send(wire::request(method, path, body), self.1).await.ok()
    }

    /// The `true` or `false` of a write; `None` after an error.
    async fn put(&mut self, path: String) -> Option<bool> {
        serde_json::from_slice(self.send(Method::PUT, path, String::new()).await?.body()).ok()
    }

    async fn status(&mut self, path: String) -> Option<StatusCode> {
        Some(self.send(Method::GET, path, String::new()).await?.status())
    }

    async fn session(&mut self) -> Option<String> {
        let body = format!(r#"{{"TTL":"60s","LockDelay":"{}s"}}"#, LOCK_DELAY.as_secs());
        wire::session_id(&self.send(Method::PUT, "/v1/session/create".to_owned(), body).await?)
    }
}

impl Probes {
    /// Writes a key, waits until every node has it, and starts probing. `timeout` is for one request.
    pub(crate) async fn start(
        nodes: Vec<SocketAddr>,
        seed: u64,
        timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> Probes {
        let prefix = format!("/v1/kv/probe-{seed}");
        let context = Arc::new(Context { nodes, prefix, timeout, clock, is_stopped: AtomicBool::new(false) });
        let (mut stale_reads, mut locks) = (JoinSet::new(), JoinSet::new());
        let started = context.clock.now();
        for mut node in context.connect() {
            while context.clock.now().since(started) < SETUP_TIMEOUT {
                // A node has applied a write when it acknowledges it.
                if node.put(context.prefix.clone()).await == Some(true) {
                    stale_reads.spawn(context.clone().read_stale(node));
                    break;
                }
                sleep(LOCK_INTERVAL).await;
            }
        }
        locks.spawn(context.clone().contend(Rng::new(seed)));
        Probes { context, stale_reads, locks }
    }

    /// The tallies of the stale reads and of the locks.
    pub(crate) async fn stop(self) -> Result<[Tally; 2], JoinError> {
        self.context.is_stopped.store(true, Ordering::Relaxed);
        let mut tallies = [Tally::default(); 2];
        for (sum, mut tasks) in tallies.iter_mut().zip([self.stale_reads, self.locks]) {
            while let Some(tally) = tasks.join_next().await.transpose()? {
                sum.checks += tally.checks;
                sum.violations += tally.violations;
            }
        }
        Ok(tallies)
    }
}

impl Context {
    fn connect(&self) -> Vec<Connection> {
        self.nodes.iter().map(|node| Connection(Client::new(*node, self.timeout), self.timeout)).collect()
    }

    async fn read_stale(self: Arc<Self>, mut node: Connection) -> Tally {
        let mut tally = Tally::default();
        while !self.is_stopped.load(Ordering::Relaxed) {
            if let Some(status @ (StatusCode::OK | StatusCode::NOT_FOUND)) =
                node.status(format!("{}?stale", self.prefix)).await
            {
                tally.add(status == StatusCode::NOT_FOUND);
            }
            sleep(READ_INTERVAL).await;
        }
        tally
    }

    async fn contend(self: Arc<Self>, mut rng: Rng) -> Tally {
        let (mut tally, mut nodes) = (Tally::default(), self.connect());
        while !self.is_stopped.load(Ordering::Relaxed) {
            let key = format!("{}/{}", self.prefix, rng.next_u64());
            let [first, second] = [(); 2].map(|()| rng.below(nodes.len() as u64) as usize);
            if let Some(was_granted) = self.acquire_during_lock_delay(&mut nodes, (first, second), &key).await
            {
                tally.add(was_granted);
            }
            sleep(LOCK_INTERVAL).await;
        }
        tally
    }

    /// Destroys a lock's session on one node and tries to acquire the lock on another. `None` if a step
    /// failed or the delay may have elapsed.
    async fn acquire_during_lock_delay(
        &self,
        nodes: &mut [Connection],
        (first, second): (usize, usize),
        key: &str,
    ) -> Option<bool> {
        let started = self.clock.now();
        let holder = nodes[first].session().await?;
        nodes[first].put(format!("{key}?acquire={holder}")).await.filter(|is_held| *is_held)?;
        nodes[first].put(format!("/v1/session/destroy/{holder}")).await?;
        let rival = nodes[first].session().await?;
        let was_granted = nodes[second].put(format!("{key}?acquire={rival}")).await;
        let is_in_time = self.clock.now().since(started) < LOCK_DELAY;
        nodes[first].put(format!("/v1/session/destroy/{rival}")).await;
        was_granted.filter(|_| is_in_time)
    }
}
