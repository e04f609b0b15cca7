//! The connection to one other datacenter: its summary, its round trip, and whether it responds.
//!
//! One blocking query with a short wait gives all three. Its response lists only what has changed, so it is small.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Response, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use seawall_cluster::discovery::Registries;
use seawall_net::telemetry::{Family, Gauge, Scope};
use seawall_policy::inflight::Limit;
use seawall_policy::{Clock, Mono};
use tokio::sync::{Notify, watch};

use super::summary::{Counts, Page};
use super::{Federation, forward, lookup};
use crate::machine::Status;

pub(super) const SUMMARY_PATH: &str = "/v1/federation/summary";
/// Below the second after which a waiting request is accompanied by probes.
const WAIT: &str = "500ms";
/// Enough for a full page over a slow link. A silent server is left sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Spans an election there, or the failover past two silent servers.
const LOST_AFTER: Duration = Duration::from_secs(6);
const TICK: Duration = Duration::from_millis(250);
/// The round trip is the least of this many samples, because queueing and failover only add to them.
const SAMPLES_MAX: usize = 8;
/// A round trip counts as changed if it differs by a fifth and by this, so that traffic does not alternate between
/// two datacenters that are equally far.
const ROUND_TRIP_STEP: Duration = Duration::from_millis(2);
/// Ten times the default limit on instances.
const SERVICES_MAX: usize = 1_000_000;
/// Characters of an error response that are reported.
const EXCERPT_MAX: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// The summary is current.
    Up,
    /// There is no current summary, but the datacenter may respond: it has no leader, it refuses the federation
    /// token, or the link is new.
    Stale,
    Lost,
}

/// By name in lower case and as registered, because look-ups ignore case and tokens do not.
pub(super) type Services = BTreeMap<(String, String), Counts>;

#[derive(Default)]
pub(super) struct Replica {
    pub(super) services: Services,
    epoch: u64,
    /// When `services` was last known to be complete.
    pub(super) confirmed_at: Option<Mono>,
    responded_at: Mono,
    pub(super) round_trip: Option<Duration>,
    pub(super) error: Option<String>,
}

pub(super) struct Link {
    pub(super) name: String,
    pub(super) servers: Vec<String>,
    /// With the federation token.
    registries: Mutex<Registries>,
    replica: Mutex<Replica>,
    pub(super) health: watch::Sender<Health>,
    /// Requests other than blocking queries.
    pub(super) in_flight: Limit,
    pub(super) results: lookup::ResultCache,
    pub(super) clock: Arc<dyn Clock>,
    changed: watch::Sender<()>,
    stop: Notify,
}

impl Link {
    pub(super) fn start(
        name: &str,
        servers: &[String],
        token: Option<&str>,
        federation: &Federation,
    ) -> Arc<Link> {
        let host = &federation.host;
        let link = Arc::new(Link {
            name: name.to_owned(),
            servers: servers.to_vec(),
            registries: Mutex::new(Registries::at(servers.to_vec(), host)),
            replica: Mutex::new(Replica { responded_at: host.clock.now(), ..Replica::default() }),
            health: watch::Sender::new(Health::Stale),
            in_flight: Limit::new(federation.in_flight_max),
            results: lookup::ResultCache::default(),
            clock: host.clock.clone(),
            changed: federation.changed.clone(),
            stop: Notify::new(),
        });
        link.set_token(token);
        let (this, tasks, metrics) = (link.clone(), host.tasks.clone(), federation.metrics.clone());
        host.tasks.critical("registry federation link", async move {
            tokio::select! {
                never = this.follow() => match never {},
                never = this.monitor(&metrics) => match never {},
                () = this.stop.notified() => metrics.remove(&this.name),
                _ = tasks.stopping() => {}
            }
        });
        link
    }

    pub(super) fn stop(&self) {
        self.stop.notify_one();
    }

    pub(super) fn set_token(&self, token: Option<&str>) {
        let mut headers = forward::hop_headers();
        let value =
            token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}").into_bytes()).ok());
        headers.extend(value.map(|value| (AUTHORIZATION, value)));
        let mut registries = self.registries.lock();
        *registries = registries.with_headers(headers);
    }

    /// The datacenter's servers, with the federation token.
    pub(super) fn registries(&self) -> Registries {
        self.registries.lock().clone()
    }

    pub(super) fn replica(&self) -> MutexGuard<'_, Replica> {
        self.replica.lock()
    }

    pub(super) fn is_up(&self) -> bool {
        *self.health.borrow() == Health::Up
    }

    pub(super) fn distance(&self) -> (bool, Duration) {
        (!self.is_up(), self.replica().round_trip.unwrap_or(Duration::MAX))
    }

    /// Whether a current summary lists an instance of `service` with the status `worst` or a better one.
    pub(super) fn has(&self, service: &str, worst: Status) -> bool {
        self.is_up() && self.replica().find(service).any(|counts| counts.up_to(worst) > 0)
    }

    /// Like [`Link::has`], but by the last summary however old, and true before the first.
    pub(super) fn may_have(&self, service: &str, worst: Status) -> bool {
        let replica = self.replica();
        replica.confirmed_at.is_none() || replica.find(service).any(|counts| counts.up_to(worst) > 0)
    }

    /// A number that changes with the summary of `service`.
    pub(super) fn revision(&self, service: &str) -> u64 {
        let (replica, mut hasher) = (self.replica(), DefaultHasher::new());
        (replica.epoch, replica.find(service).map(|counts| counts.index).collect::<Vec<_>>())
            .hash(&mut hasher);
        hasher.finish()
    }

    async fn follow(&self) -> Infallible {
        let mut follower = Follower::default();
        loop {
            let Follower { epoch, index, .. } = follower;
            let path = format!("{SUMMARY_PATH}?dc={}&epoch={epoch}&index={index}&wait={WAIT}", self.name);
            let (sent_at, pace) = (self.clock.now(), tokio::time::sleep(REQUEST_INTERVAL_MIN));
            let response = self.registries().forward(Method::GET, &path, Bytes::new(), REQUEST_TIMEOUT).await;
            let now = self.clock.now();
            let result = {
                let page = response.as_ref().map_err(String::clone).and_then(parse);
                let mut replica = self.replica();
                if response.is_ok() {
                    replica.responded_at = now;
                }
                let result = page.and_then(|page| follower.apply(page, sent_at, now, &mut replica));
                replica.error = result.clone().err();
                result
            };
            self.update_health();
            if result == Ok(true) {
                self.changed.send_replace(());
            }
            if result.is_ok() { pace.await } else { tokio::time::sleep(RETRY_INTERVAL).await }
        }
    }

    async fn monitor(&self, metrics: &LinkMetrics) -> Infallible {
        let (labels, started) = (labels(&self.name), self.clock.now());
        let mut has_warned = false;
        loop {
            self.update_health();
            let (confirmed_at, round_trip, reason) = {
                let replica = self.replica();
                (replica.confirmed_at, replica.round_trip, replica.error.clone())
            };
            let age = self.clock.now().since(confirmed_at.unwrap_or(started));
            match (std::mem::replace(&mut has_warned, age >= LOST_AFTER), has_warned) {
                (false, true) => tracing::warn!(datacenter = self.name, reason, "datacenter unavailable"),
                (true, false) => tracing::info!(datacenter = self.name, "datacenter available again"),
                _ => {}
            }
            metrics.up.get_or_create(&labels).set(self.is_up().into());
            metrics.age.get_or_create(&labels).set(age.as_secs_f64());
            if let Some(round_trip) = round_trip {
                metrics.round_trip.get_or_create(&labels).set(round_trip.as_secs_f64());
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn update_health(&self) {
        let is_recent = |at: Mono| self.clock.now().since(at) < LOST_AFTER;
        let next = match &*self.replica() {
            replica if replica.confirmed_at.is_some_and(is_recent) => Health::Up,
            replica if is_recent(replica.responded_at) => Health::Stale,
            _ => Health::Lost,
        };
        if self.health.send_if_modified(|health| std::mem::replace(health, next) != next) {
            self.changed.send_replace(());
        }
    }
}

impl Replica {
    fn find(&self, service: &str) -> impl Iterator<Item = &Counts> {
        let name = service.to_ascii_lowercase();
        let from_name = self.services.range((name.clone(), String::new())..);
        from_name.take_while(move |((lower, _), _)| *lower == name).map(|(_, counts)| counts)
    }
}

/// The position in the other server's summary.
#[derive(Default)]
struct Follower {
    epoch: u64,
    index: u64,
    /// The pages of a new epoch. The old summary stays in use, and grows older, until they are complete.
    incoming: Option<Services>,
    samples: VecDeque<Duration>,
}

impl Follower {
    /// Returns whether the summary or the round trip has changed.
    fn apply(&mut self, page: Page, sent_at: Mono, now: Mono, replica: &mut Replica) -> Result<bool, String> {
        let mut has_changed = !page.services.is_empty();
        if std::mem::replace(&mut self.epoch, page.epoch) != page.epoch {
            (self.incoming, has_changed) = (Some(Services::new()), true);
        }
        let services = self.incoming.as_mut().unwrap_or(&mut replica.services);
        if services.len() + page.services.len() > SERVICES_MAX {
            *self = Follower::default();
            return Err(format!("the summary has more than {SERVICES_MAX} services"));
        }
        for (name, counts) in page.services {
            let key = (name.to_ascii_lowercase(), name);
            if counts.is_empty() {
                services.remove(&key)
            } else {
                services.insert(key, counts)
            };
        }
        self.index = page.index;
        if page.complete {
            if let Some(services) = self.incoming.take() {
                replica.services = services;
            }
            (replica.epoch, replica.confirmed_at) = (self.epoch, Some(now));
        }
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(now.since(sent_at).saturating_sub(Duration::from_micros(page.held_micros)));
        let least = self.samples.iter().min().copied().unwrap_or_default();
        if replica.round_trip.is_none_or(|last| last.abs_diff(least) > ROUND_TRIP_STEP.max(last / 5)) {
            (replica.round_trip, has_changed) = (Some(least), true);
        }
        Ok(has_changed)
    }
}

fn parse(response: &Response<Bytes>) -> Result<Page, String> {
    serde_json::from_slice(body(response)?).map_err(|error| format!("invalid summary: {error}"))
}

/// The body of a response with status 200.
pub(super) fn body(response: &Response<Bytes>) -> Result<&[u8], String> {
    if response.status() == StatusCode::OK {
        return Ok(response.body());
    }
    let text = String::from_utf8_lossy(response.body());
    let excerpt: String = text.chars().filter(|c| !c.is_control()).take(EXCERPT_MAX).collect();
    Err(format!("status {}: {excerpt}", response.status().as_u16()))
}

type Labels = [(&'static str, String); 1];

/// Not `datacenter`, which Prometheus often has as a label of the target.
fn labels(datacenter: &str) -> Labels {
    [("peer", datacenter.replace(['"', '\\', '\n'], "_"))]
}

#[derive(Clone)]
pub(super) struct LinkMetrics {
    up: Family<Labels, Gauge>,
    age: Family<Labels, Gauge<f64, AtomicU64>>,
    round_trip: Family<Labels, Gauge<f64, AtomicU64>>,
}

impl LinkMetrics {
    pub(super) fn new(scope: &Scope, local: &str) -> LinkMetrics {
        let seconds = |name, help| scope.metric(name, help, Family::default);
        let metrics = LinkMetrics {
            up: scope.gauges(
                "datacenter_up",
                "1 for this datacenter, and for another while its summary is current",
            ),
            age: seconds("datacenter_age_seconds", "Time since another datacenter confirmed its summary"),
            round_trip: seconds("datacenter_round_trip_seconds", "Round trip to another datacenter"),
        };
        metrics.up.get_or_create(&labels(local)).set(1);
        metrics
    }

    fn remove(&self, datacenter: &str) {
        let labels = labels(datacenter);
        self.up.remove(&labels);
        self.age.remove(&labels);
        self.round_trip.remove(&labels);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Mono {
        Mono(millis * 1_000_000)
    }

    #[test]
    fn old_summary_stays_with_its_age_until_a_new_epoch_is_complete() {
        let (mut follower, mut replica) = (Follower::default(), Replica::default());
        let mut apply = |epoch, name: &str, complete, at| {
            let services = [(name.to_owned(), Counts { passing: 1, ..Counts::default() })].into();
            follower
                .apply(Page { epoch, complete, services, ..Page::default() }, at, at, &mut replica)
                .unwrap();
            (replica.services.keys().map(|(_, name)| name.as_str()).collect::<String>(), replica.confirmed_at)
        };
        assert_eq!(apply(1, "a", true, ms(1)), ("a".into(), Some(ms(1))));
        assert_eq!(apply(2, "b", false, ms(2)), ("a".into(), Some(ms(1))));
        assert_eq!(apply(2, "C", true, ms(3)), ("bC".into(), Some(ms(3))));
        assert_eq!(replica.find("c").count(), 1);
    }

    #[test]
    fn round_trip_ignores_the_wait_outliers_and_small_changes() {
        let (mut follower, mut replica) = (Follower::default(), Replica::default());
        let mut measure = |millis: u64, samples| {
            for _ in 0..samples {
                let page = Page { held_micros: 500_000, ..Page::default() };
                follower.apply(page, ms(0), ms(500 + millis), &mut replica).unwrap();
            }
            replica.round_trip.unwrap().as_millis()
        };
        assert_eq!([measure(50, 1), measure(900, 7), measure(55, 8), measure(80, 8)], [50, 50, 50, 80]);
    }
}
