//! Sends batches of spans to the collector, one at a time.
//!
//! It has its own thread and runtime, so that it outlives every system and a slow collector delays no request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use seawall_policy::retry::{self, AttemptResult, Backoff, Jitter, Next};
use seawall_policy::{Clock, Outcome, Rng};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::config::Config;
use super::otlp;
use super::span::SpanData;
use super::tracer::{BATCH_MAX, Tracer, new_span_id};
use crate::endpoint::{self, Endpoint};
use crate::fault::{Fault, chain};
use crate::tasks::Tasks;

/// The longest that a span waits for its batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The default of OpenTelemetry's exporters.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// A batch is given up after this long, or after the attempts: with their delays, about half a minute.
const RETRY_WITHIN: Duration = Duration::from_secs(60);
const ATTEMPTS_MAX: u32 = 6;
/// How long the last spans may delay the exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const REASON_BYTES_MAX: usize = 200;

/// The thread that exports a process's spans. Dropping it sends the queued ones, for two seconds at most.
#[derive(Debug)]
pub struct Exporter {
    tracer: Tracer,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    /// Returns `None` if `config` has no endpoint. The collector need not be up.
    ///
    /// # Errors
    /// The configuration or a file that it names is invalid.
    pub fn start(config: &Config, clock: Arc<dyn Clock>) -> Result<Option<Exporter>, Fault> {
        if config.endpoint.is_empty() {
            return Ok(None);
        }
        config.check().into_iter().next().map_or(Ok(()), |problem| Err(Fault::new(problem)))?;
        let (url, headers) = (config.url().map_err(Fault::new)?, config.headers().map_err(Fault::new)?);
        let cannot_start = |error| Fault::because("cannot start the trace exporter", error);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot_start)?;
        let tasks = Tasks::new(runtime.handle().clone());
        let endpoint = match Endpoint::new(&url.to_string(), config.tls(), clock.clone(), tasks) {
            Ok(endpoint) => endpoint,
            Err(fault) => {
                runtime.shutdown_background();
                return Err(Fault::because("tracing", fault));
            }
        };
        let (tracer, stop) = (Tracer::new(config, clock), watch::Sender::new(false));
        let worker = Worker {
            tracer: tracer.clone(),
            config: config.clone(),
            resource: resource(config),
            path: url.path().to_owned(),
            endpoint,
            headers,
            stop: stop.subscribe(),
            is_failing: false,
        };
        let thread = std::thread::Builder::new().name("tracing".into()).spawn(move || {
            runtime.block_on(worker.run_until_stopped());
            // A name lookup may still be blocked.
            runtime.shutdown_background();
        });
        Ok(Some(Exporter { tracer, stop, thread: Some(thread.map_err(cannot_start)?) }))
    }

    /// The value for [`Node::tracer`](crate::node::Node::tracer).
    #[must_use]
    pub fn tracer(&self) -> Tracer {
        self.tracer.clone()
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn resource(config: &Config) -> BTreeMap<String, String> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().map(|name| name.trim().to_owned());
    let built_in = [
        ("service.version", Some(env!("CARGO_PKG_VERSION").to_owned())),
        ("service.instance.id", Some(format!("{:016x}", new_span_id()))),
        ("host.name", host),
    ];
    let built_in = built_in.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    built_in.chain(config.resource.clone()).collect()
}

struct Worker {
    tracer: Tracer,
    config: Config,
    resource: BTreeMap<String, String>,
    endpoint: Endpoint,
    path: String,
    /// The last valid contents of the file.
    headers: HeaderMap,
    stop: watch::Receiver<bool>,
    is_failing: bool,
}

/// An attempt in which the collector did not accept every span.
struct Failure {
    /// `None` for all.
    rejected: Option<u64>,
    /// The least delay before another attempt; `None` if OTLP forbids one.
    retry_after: Option<Duration>,
    reason: String,
}

impl Worker {
    async fn run_until_stopped(self) {
        let (mut stop, tracer) = (self.stop.clone(), self.tracer.clone());
        let overdue = async {
            drop(stop.wait_for(|stop| *stop).await);
            sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            () = self.run() => {}
            () = overdue => {
                let queued = tracer.queue().len();
                tracing::warn!(queued, "timed out exporting the last spans");
            }
        }
    }

    async fn run(mut self) {
        loop {
            let is_stopping = *self.stop.borrow_and_update();
            let batch = self.tracer.take_batch();
            if !batch.is_empty() {
                self.export(&batch).await;
            }
            if batch.len() < BATCH_MAX {
                if is_stopping {
                    return;
                }
                tokio::select! {
                    () = sleep(BATCH_DELAY) => {}
                    () = self.tracer.0.batch_is_full.notified() => {}
                    _ = self.stop.changed() => {}
                }
            }
        }
    }

    async fn export(&mut self, batch: &[SpanData]) {
        if let Ok(headers) = self.config.headers() {
            self.headers = headers;
        }
        let (body, count) = (Bytes::from(otlp::encode_request(batch, &self.resource)), batch.len() as u64);
        let failed = match self.send_with_retries(body).await {
            Ok(()) => 0,
            Err(failure) => failure.rejected.map_or(count, |rejected| rejected.min(count)),
        };
        self.tracer.0.exported.inc_by(count - failed);
        self.tracer.0.failed.inc_by(failed);
    }

    async fn send_with_retries(&mut self, body: Bytes) -> Result<(), Failure> {
        let policy = retry::Policy {
            attempts: ATTEMPTS_MAX,
            backoff: Backoff { base: Duration::from_secs(1), max: RETRY_WITHIN, ..Backoff::default() },
            jitter: Jitter::Symmetric { ratio: 0.2 },
            within: RETRY_WITHIN,
            ..retry::Policy::default()
        };
        let clock = self.tracer.0.clock.clone();
        let (start, mut rng, mut attempt) = (clock.now(), Rng::new(new_span_id().get()), 0);
        loop {
            let result = self.send(body.clone()).await;
            self.log_change(result.as_ref().err());
            let Err(Failure { retry_after: retry_after @ Some(_), .. }) = result else { return result };
            attempt += 1;
            let (outcome, elapsed, deadline_left) =
                (Outcome::Failed, clock.now().since(start), Duration::MAX);
            let failed =
                AttemptResult { attempt, outcome, idempotent: true, elapsed, deadline_left, retry_after };
            match policy.next_after(&failed, &mut rng) {
                Next::Again { after, .. } | Next::Elsewhere { after, .. } => sleep(after).await,
                Next::Stop(_) => {
                    // The next batch must not ignore `Retry-After` either.
                    sleep(retry_after.unwrap_or_default().min(RETRY_WITHIN)).await;
                    return result;
                }
            }
        }
    }

    async fn send(&self, body: Bytes) -> Result<(), Failure> {
        let unsent = |reason| Failure { rejected: None, retry_after: Some(Duration::ZERO), reason };
        let mut request = Request::post(&self.path).body(body).map_err(|error| unsent(chain(&error)))?;
        request.headers_mut().clone_from(&self.headers);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        match timeout(ATTEMPT_TIMEOUT, self.endpoint.send(request)).await {
            Ok(Ok(response)) => self.check(&response),
            Ok(Err(error)) => Err(unsent(error.reason)),
            Err(_) => Err(unsent(format!("no response within {ATTEMPT_TIMEOUT:?}"))),
        }
    }

    fn check(&self, response: &Response<Bytes>) -> Result<(), Failure> {
        let (status, body) = (response.status().as_u16(), response.body());
        let (rejected, message) = match otlp::decode_rejection(body) {
            _ if !response.status().is_success() => (None, otlp::decode_error(body)),
            None | Some((0, _)) => return Ok(()),
            Some((rejected, message)) => (Some(rejected), message),
        };
        let retry_after = matches!(status, 429 | 502 | 503 | 504).then(|| {
            endpoint::retry_after(response.headers(), self.tracer.0.clock.wall()).unwrap_or_default()
        });
        let message = message[..message.len().min(REASON_BYTES_MAX)].escape_ascii();
        Err(Failure {
            rejected,
            retry_after,
            reason: format!("status {status} {message}").trim_end().to_owned(),
        })
    }

    fn log_change(&mut self, failure: Option<&Failure>) {
        let endpoint = &self.config.endpoint;
        match (std::mem::replace(&mut self.is_failing, failure.is_some()), failure) {
            (false, Some(failure)) => tracing::warn!(endpoint, error = failure.reason, "cannot export spans"),
            (true, None) => tracing::info!(endpoint, "span export recovered"),
            _ => {}
        }
    }
}
