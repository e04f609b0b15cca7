//! Sends requests at a constant rate from a fixed set of workers, each with its own connection.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Request, Response, header};
use http_body_util::Full;
use seawall_policy::{Clock, Mono};
use serde_json::Value as Json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::api;
use super::lock;
use super::site::Site;
use crate::scenario::DrillError;
use crate::scenario::traffic::Traffic;
use crate::{Client, Endpoint};

/// Longer than any system's deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: usize = 300;
/// Concurrent requests while a drill creates its data.
const SETUP_CONCURRENCY: usize = 16;
const EXAMPLES_MAX: usize = 5;

/// The requests of a workload.
pub(super) trait Work: Send + Sync + 'static {
    /// Sends the `turn`-th request of `worker`, which was due at `due`.
    fn call<'a>(&'a self, caller: &'a mut Caller, worker: usize, turn: u64, due: Mono) -> BoxFuture<'a, ()>;
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) succeeded: AtomicU64,
    /// Attempts that failed, whether or not a retry succeeded.
    pub(super) failed: AtomicU64,
    pub(super) examples: Mutex<Vec<String>>,
}

pub(in super::super) struct Caller {
    client: Client,
    counts: Arc<Counts>,
}

impl Caller {
    pub(in super::super) fn new(endpoint: Endpoint) -> Caller {
        Caller { client: Traffic::connect(endpoint), counts: Arc::default() }
    }

    /// Repeats an idempotent request until it succeeds or is refused for good.
    pub(in super::super) async fn send(&mut self, request: Request<Full<Bytes>>) -> Option<Response<Bytes>> {
        for _ in 0..ATTEMPTS_MAX {
            let response = self.client.send(request.clone(), REQUEST_TIMEOUT).await.ok();
            let status = response.as_ref().map(Response::status);
            if status.is_some_and(|status| status.is_success()) {
                self.counts.succeeded.fetch_add(1, Ordering::Relaxed);
                return response;
            }
            if self.counts.failed.fetch_add(1, Ordering::Relaxed) < EXAMPLES_MAX as u64 {
                let example =
                    format!("{} {}: {}", request.method(), request.uri(), self.client.describe_attempts());
                lock(&self.counts.examples).push(example);
            }
            if status.is_some_and(|status| status.is_client_error() && status != 429) {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        None
    }

    pub(in super::super) async fn json(&mut self, request: Request<Full<Bytes>>) -> Option<Json> {
        api::parse(&self.send(request).await?).ok()
    }

    /// Like [`Caller::json`], for a request without which the drill cannot go on.
    pub(in super::super) async fn require(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Json, DrillError> {
        let what = format!("{} {}", request.method(), request.uri());
        let response = self.json(request).await;
        let problem = || format!("{what} did not succeed ({})", self.client.describe_attempts());
        response.ok_or_else(|| DrillError::not_serving(problem(), REQUEST_TIMEOUT))
    }
}

/// Runs `step` for each of `0..count`, several at a time, and returns the results in order.
pub(super) async fn for_each<T>(
    endpoint: &Endpoint,
    count: usize,
    step: impl AsyncFn(&mut Caller, usize) -> Result<T, DrillError>,
) -> Result<Vec<T>, DrillError> {
    let idle = Mutex::new(Vec::new());
    let run = async |n: usize| {
        let caller = lock(&idle).pop();
        let mut caller = caller.unwrap_or_else(|| Caller::new(endpoint.clone()));
        let result = step(&mut caller, n).await;
        lock(&idle).push(caller);
        result
    };
    stream::iter(0..count).map(run).buffered(SETUP_CONCURRENCY).try_collect().await
}

pub(in super::super) fn with_header(
    mut request: Request<Full<Bytes>>,
    name: &'static str,
    value: &str,
) -> Request<Full<Bytes>> {
    request
        .headers_mut()
        .extend(value.parse().ok().map(|value| (header::HeaderName::from_static(name), value)));
    request
}

/// A running workload. Dropping it cancels the requests in flight.
pub(super) struct Pacer {
    pub(super) counts: Arc<Counts>,
    is_stopped: Arc<AtomicBool>,
    workers: JoinSet<()>,
}

impl Pacer {
    /// A worker that has been held up skips the requests that it missed.
    pub(super) fn start(site: &Site<'_>, work: Arc<dyn Work>, workers: usize, per_second: f64) -> Pacer {
        let mut pacer = Pacer { counts: Arc::default(), is_stopped: Arc::default(), workers: JoinSet::new() };
        let (gap, start) = (Duration::from_secs_f64(1.0 / per_second), site.now());
        for worker in 0..workers {
            let mut caller = Caller { counts: pacer.counts.clone(), ..Caller::new(site.balanced()) };
            let clock: Arc<dyn Clock> = site.ctx.clock.clone();
            let (work, is_stopped) = (work.clone(), pacer.is_stopped.clone());
            pacer.workers.spawn(async move {
                let mut due = start + gap * worker as u32;
                for turn in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    sleep(due.since(clock.now())).await;
                    work.call(&mut caller, worker, turn, due).await;
                    let now = clock.now();
                    while due <= now {
                        due = due + gap * workers as u32;
                    }
                }
            });
        }
        pacer
    }

    pub(super) fn succeeded(&self) -> u64 {
        self.counts.succeeded.load(Ordering::Relaxed)
    }

    /// Waits for the requests in flight, notes the first failures, and returns their number.
    pub(super) async fn stop(self, site: &mut Site<'_>) -> u64 {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.workers.join_all().await;
        lock(&self.counts.examples).drain(..).for_each(|example| site.note(format!("  failed: {example}")));
        self.counts.failed.load(Ordering::Relaxed)
    }
}
