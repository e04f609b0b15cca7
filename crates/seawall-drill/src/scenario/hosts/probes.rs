//! Requests through the balancers that are sent once and awaited for longer than any system's deadline.
//!
//! The main load gives up after a second and tries another balancer. That would hide a failure, and count a request
//! that a switchover holds as one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::Full;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono, Rng};
use seawall_rig::{Client, Endpoint};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Run;
use super::journal::System;
use super::setup::{GRAPH_PORT, LINKS_PORT};
use crate::load::Failure;
use crate::scenario::DrillError;
use crate::scenario::traffic::{Api, TIMEOUT, Traffic};

/// Between two requests of one kind to one system.
const INTERVAL: Duration = Duration::from_millis(250);
/// Chat's deadline, the longest, is 10 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A new item, recorded in the system's ledger.
    Write,
    /// An id that was never asked for, so that no cache has the response.
    UncachedRead,
    /// The same item each time. Only links and the graph promise to serve it without the database.
    CachedRead,
}

/// What follows a request that has no response yet. Each further one in flight costs TLS handshakes, of which an
/// unoptimised build manages few.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Pace {
    /// Another every second, so that each moment of a short stall is probed.
    Overlapping,
    Sequential,
}

pub(super) struct Sample {
    pub(super) system: System,
    pub(super) kind: Kind,
    pub(super) start: Mono,
    pub(super) end: Mono,
    pub(super) error: Option<String>,
    pub(super) is_marked_stale: bool,
}

/// One system's probes.
struct Prober {
    system: System,
    api: Arc<dyn Api>,
    traffic: Arc<Traffic>,
    endpoint: Endpoint,
    /// The id of the item for cached reads.
    item: String,
    idle: Mutex<Vec<Client>>,
    clock: Arc<dyn Clock>,
    samples: Arc<Mutex<Vec<Sample>>>,
}

/// Running probes. Dropping it stops them.
pub(super) struct Probes {
    samples: Arc<Mutex<Vec<Sample>>>,
    stop: tokio::sync::watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Probes {
    pub(super) async fn start(
        run: &Run<'_>,
        kinds: &[Kind],
        pace: Pace,
        rng: &mut Rng,
    ) -> Result<Probes, DrillError> {
        let mut probes = Probes { samples: Arc::default(), stop: Default::default(), tasks: JoinSet::new() };
        for store in run.load.stores.iter().filter(|store| store.system != System::Registry) {
            let not_serving =
                || DrillError::not_serving(format!("{} did not serve", store.system.name()), TIMEOUT);
            store.wait_serving(&run.cluster, rng).await?;
            let mut client = Traffic::connect(store.endpoint.clone());
            let item = store.traffic.create(rng, &mut client).await.map_err(|_| not_serving())?;
            // Each process has a cache of its own.
            let caches = match store.system {
                System::Links => run.cluster.direct(LINKS_PORT),
                System::Graph => run.cluster.direct(GRAPH_PORT),
                _ => vec![store.endpoint.clone()],
            };
            for endpoint in caches {
                Traffic::connect(endpoint)
                    .send(store.api.read(&item), TIMEOUT)
                    .await
                    .map_err(|_| not_serving())?;
            }
            let prober = Arc::new(Prober {
                system: store.system,
                api: store.api.clone(),
                traffic: store.traffic.clone(),
                endpoint: store.endpoint.clone().without_retry(),
                item,
                idle: Mutex::default(),
                clock: run.ctx.clock.clone(),
                samples: probes.samples.clone(),
            });
            let has_cache = matches!(store.system, System::Links | System::Graph);
            for &kind in kinds.iter().filter(|kind| has_cache || **kind != Kind::CachedRead) {
                let (prober, stop, mut rng) =
                    (prober.clone(), probes.stop.subscribe(), Rng::new(rng.next_u64()));
                probes.tasks.spawn(async move {
                    let mut in_flight = JoinSet::new();
                    while !*stop.borrow() {
                        in_flight.spawn(prober.clone().probe(kind, rng.next_u64()));
                        sleep(INTERVAL).await;
                        let limit = if pace == Pace::Overlapping { 3 * INTERVAL } else { PROBE_TIMEOUT };
                        drop(timeout(limit, async { while in_flight.join_next().await.is_some() {} }).await);
                    }
                    in_flight.join_all().await;
                });
            }
        }
        Ok(probes)
    }

    /// When every system had acknowledged a write after `promotion` and after its last failed one.
    pub(super) fn writes_back_at(&self, promotion: Mono) -> Option<Mono> {
        let samples = self.samples.lock();
        let back_at = |system: System| {
            let writes = || samples.iter().filter(move |s| s.system == system && s.kind == Kind::Write);
            let last_failed = writes().filter(|write| write.error.is_some()).map(|write| write.start).max();
            let acknowledged =
                writes().filter(|write| write.error.is_none() && Some(write.start) > last_failed);
            acknowledged.map(|write| write.end).filter(|end| *end > promotion).min()
        };
        let systems = [System::Links, System::Chat, System::Graph, System::Feed];
        systems.into_iter().try_fold(promotion, |latest, system| Some(latest.max(back_at(system)?)))
    }

    /// Waits for the requests in flight.
    pub(super) async fn drain(&mut self) {
        self.stop.send_replace(true);
        std::mem::take(&mut self.tasks).join_all().await;
    }

    pub(super) fn take_samples(&self) -> Vec<Sample> {
        std::mem::take(&mut self.samples.lock())
    }
}

impl Prober {
    async fn probe(self: Arc<Self>, kind: Kind, random: u64) {
        let idle = self.idle.lock().pop();
        let mut client = idle.unwrap_or_else(|| Traffic::connect(self.endpoint.clone()));
        let start = self.clock.now();
        let result = match kind {
            Kind::Write => self.write(&mut client, random).await.map(|()| false),
            Kind::UncachedRead => self.read(&mut client, &self.unknown_id(random), false).await,
            Kind::CachedRead => self.read(&mut client, &self.item, true).await,
        };
        let (system, end, is_marked_stale) = (self.system, self.clock.now(), result == Ok(true));
        let error =
            result.err().map(|failure| format!("{} [{}]", failure.kind(), client.describe_attempts()));
        self.samples.lock().push(Sample { system, kind, start, end, error, is_marked_stale });
        self.idle.lock().push(client);
    }

    async fn write(&self, client: &mut Client, random: u64) -> Result<(), Failure> {
        let (key, ledger) = (format!("{random:016x}-probe"), &self.traffic.ledger);
        let content = format!("https://example.com/drill/{key}");
        ledger.record_attempt(&key, &content).map_err(|_| Failure::WrongResponse("the ledger is full"))?;
        let response = send(client, self.api.create(&key, &content)).await;
        let id = response.and_then(|response| self.api.parse_created(&key, &response));
        let id = id.inspect_err(|failure| ledger.record_unknown(&failure.kind()))?;
        let is_first = ledger.record_ack(&key, &id, self.clock.now());
        if is_first { Ok(()) } else { Err(Failure::WrongResponse("another id for the same key")) }
    }

    /// Returns whether the response is marked as stale.
    async fn read(&self, client: &mut Client, id: &str, must_exist: bool) -> Result<bool, Failure> {
        let response = send(client, self.api.read(id)).await?;
        if self.api.parse_read(&response)?.is_none() && must_exist {
            return Err(Failure::WrongResponse("acknowledged item not found"));
        }
        let headers = response.headers();
        let is_uncacheable = headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-store");
        Ok(headers.contains_key("seawall-stale") || self.system == System::Links && is_uncacheable)
    }

    /// A number is kept close to a real id, so that it is well-formed.
    fn unknown_id(&self, random: u64) -> String {
        match self.item.parse::<u64>() {
            Ok(id) if self.system != System::Links => (id ^ (random & 0xffff)).to_string(),
            _ => format!("absent-{:08x}", random as u32),
        }
    }
}

async fn send(client: &mut Client, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, Failure> {
    client.send(request, PROBE_TIMEOUT).await.map_err(|error| Failure::from(&error))
}
