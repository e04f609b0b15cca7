//! Runs an even [`load`] through a fixed set of workers, each with its own connection and one request at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Request, Response, header};
use http_body_util::Full;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use seawall_rig::{Client, Endpoint};
use serde_json::Value as Json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::api;
use crate::load::{self, Call, CallFuture, Operation, Plan, Report, Schedule, Spacing, Stopper, Workload};
use crate::scenario::DrillError;
use crate::scenario::traffic::Traffic;

/// Longer than any system's deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: usize = 300;
/// Concurrent requests while a drill creates its data.
const SETUP_CONCURRENCY: usize = 16;
const EXAMPLES_MAX: usize = 5;
/// Longer than any drill.
const LOAD_MAX: Duration = Duration::from_secs(24 * 3600);

/// The requests of a workload.
pub(in crate::scenario) trait Work: Send + Sync + 'static {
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

pub(in crate::scenario) struct Caller {
    client: Client,
    counts: Arc<Counts>,
}

impl Caller {
    pub(in crate::scenario) fn new(endpoint: Endpoint) -> Caller {
        Caller { client: Traffic::connect(endpoint), counts: Arc::default() }
    }

    /// Repeats an idempotent request until it succeeds or is refused for good.
    pub(in crate::scenario) async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Option<Response<Bytes>> {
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
                self.counts.examples.lock().push(example);
            }
            if status.is_some_and(|status| status.is_client_error() && status != 429) {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        None
    }

    pub(in crate::scenario) async fn json(&mut self, request: Request<Full<Bytes>>) -> Option<Json> {
        api::parse(&self.send(request).await?).ok()
    }

    /// Like [`Caller::json`], for a request without which the drill cannot go on.
    pub(in crate::scenario) async fn require(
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
pub(in crate::scenario) async fn for_each<T>(
    endpoint: &Endpoint,
    count: usize,
    step: impl AsyncFn(&mut Caller, usize) -> Result<T, DrillError>,
) -> Result<Vec<T>, DrillError> {
    let idle = Mutex::new(Vec::new());
    let run = async |n: usize| {
        let caller = idle.lock().pop();
        let mut caller = caller.unwrap_or_else(|| Caller::new(endpoint.clone()));
        let result = step(&mut caller, n).await;
        idle.lock().push(caller);
        result
    };
    stream::iter(0..count).map(run).buffered(SETUP_CONCURRENCY).try_collect().await
}

pub(in crate::scenario) fn with_header(
    mut request: Request<Full<Bytes>>,
    name: &'static str,
    value: &str,
) -> Request<Full<Bytes>> {
    request
        .headers_mut()
        .extend(value.parse().ok().map(|value| (header::HeaderName::from_static(name), value)));
    request
}

/// Deals the arrivals to the workers in turn. A worker that has been held up skips the requests that it missed.
struct Workers {
    work: Arc<dyn Work>,
    workers: Vec<tokio::sync::Mutex<Worker>>,
    clock: Arc<dyn Clock>,
}

struct Worker {
    caller: Caller,
    turn: u64,
    idle_since: Mono,
}

impl Workload for Workers {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: "request", weight: 1 }]
    }

    /// The callers count the outcomes.
    fn call<'a>(&'a self, _: usize, call: Call, _: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let index = (call.number % self.workers.len() as u64) as usize;
            if let Ok(mut worker) = self.workers[index].try_lock()
                && call.scheduled > worker.idle_since
            {
                let turn = worker.turn;
                self.work.call(&mut worker.caller, index, turn, call.scheduled).await;
                (worker.turn, worker.idle_since) = (turn + 1, self.clock.now());
            }
            Ok(())
        })
    }
}

/// A running workload. Dropping it cancels the requests in flight.
pub(in crate::scenario) struct Pacer {
    pub(super) counts: Arc<Counts>,
    stopper: Stopper,
    running: JoinSet<Report>,
}

impl Pacer {
    pub(in crate::scenario) fn start(
        target: Endpoint,
        clock: Arc<dyn Clock>,
        work: Arc<dyn Work>,
        workers: usize,
        per_second: f64,
    ) -> Pacer {
        let counts = Arc::<Counts>::default();
        let worker = |_| {
            let caller = Caller { counts: counts.clone(), ..Caller::new(target.clone()) };
            Worker { caller, turn: 0, idle_since: Mono(0) }.into()
        };
        let workload = Workers { work, workers: (0..workers).map(worker).collect(), clock: clock.clone() };
        let schedule = Schedule::constant(per_second, LOAD_MAX, 0).expect("the drills' rates are in range");
        let plan = Plan {
            schedule: schedule.with_spacing(Spacing::Even),
            target,
            // For each worker, one request in flight and one that it is about to skip.
            in_flight_max: 2 * workers,
            connect_timeout: REQUEST_TIMEOUT,
        };
        let ((stopper, stop), mut running) = (Stopper::new(), JoinSet::new());
        running.spawn(async move { load::run(&plan, Arc::new(workload), clock, stop).await });
        Pacer { counts, stopper, running }
    }

    pub(super) fn succeeded(&self) -> u64 {
        self.counts.succeeded.load(Ordering::Relaxed)
    }

    /// Waits for the requests in flight, passes the first failures to `note`, and returns their number.
    pub(in crate::scenario) async fn stop(self, mut note: impl FnMut(&str)) -> u64 {
        self.stopper.stop();
        for report in self.running.join_all().await {
            assert!(report.errors.is_empty(), "the workload failed: {:?}", report.errors);
        }
        self.counts.examples.lock().drain(..).for_each(|example| note(&format!("failed: {example}")));
        self.counts.failed.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::clock::SystemClock;
    use tokio::sync::mpsc;

    use super::*;

    /// Reports each call. Worker 0 never finishes its first.
    struct Stalling(mpsc::UnboundedSender<(usize, u64, Mono)>);

    impl Work for Stalling {
        fn call<'a>(&'a self, _: &'a mut Caller, worker: usize, turn: u64, due: Mono) -> BoxFuture<'a, ()> {
            self.0.send((worker, turn, due)).unwrap();
            if worker == 0 { Box::pin(std::future::pending()) } else { Box::pin(async {}) }
        }
    }

    #[tokio::test]
    async fn workers_keep_their_slots_and_a_stalled_one_skips_its_own() {
        let (sender, mut calls) = mpsc::unbounded_channel();
        let unused = std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into();
        let _pacer = Pacer::start(unused, Arc::new(SystemClock::new()), Arc::new(Stalling(sender)), 4, 500.0);
        let (mut turns, (worker, turn, start)) = ([1, 0, 0, 0], calls.recv().await.unwrap());
        assert_eq!((worker, turn), (0, 0));
        while turns[3] < 10 {
            let (worker, turn, due) = calls.recv().await.unwrap();
            let micros = due.since(start).as_nanos().saturating_add(500) / 1000;
            assert_eq!((micros % 8000, turn), (worker as u128 * 2000, turns[worker]));
            turns[worker] += 1;
        }
        assert_eq!(turns[0], 1);
    }
}
