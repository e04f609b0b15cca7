//! Access log: one line per request or layer 4 connection, written when it ends.
//!
//! ```text
//! request ends ─── bounded queue ──▶ writer: formats, batches, appends
//!     try_send, or drop and count     off the event loop
//! ```
//!
//! ## When lines are dropped
//!
//! A lossless log would make requests wait for the disk, so a one-second disk stall would stop a service that
//! needs no disk. Instead, when `QUEUE_MAX` lines are already queued, the line is dropped and counted. At
//! 20,000 requests/s that takes a disk stall of 0.4 s.
//!
//! ## What is not logged
//!
//! JSON lines have no query strings: they carry users' search terms, addresses and tokens, which a log would keep for
//! years. The combined format has them by definition. Client-controlled fields are truncated.
//!
//! ## Rotation
//!
//! Rename the file. Before each write the writer checks that the path still refers to its open file, and
//! creates a new file if not. No signal or configuration is needed.
//!
//! A JSON log can be used as a trace for `seawall policy replay`.

mod combined;
mod flow;
mod line;
mod request;
mod writer;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use seawall_net::host::{Fault, Host};
use seawall_net::telemetry::Counter;
use seawall_net::trace::TraceParent;
use seawall_policy::{Clock, Outcome};
use seawall_proxy::Request;
use seawall_proxy::handler::Client;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub(crate) use self::flow::FlowRecord;
use self::line::{Line, RequestLine};
pub(crate) use self::request::RequestInfo;
use self::writer::Writer;
use crate::backend::Backend;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::table::RouteEntry;

/// Maximum queued lines: about 32 MiB if every field has its maximum length.
pub(crate) const QUEUE_MAX: usize = 8_192;
/// Maximum lines per write.
const BATCH_MAX: usize = 1_024;
/// How long shutdown waits for the last lines to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle for logging requests. Cheap to clone.
#[derive(Clone)]
pub struct AccessLog {
    queue: mpsc::Sender<Entry>,
    clock: Arc<dyn Clock>,
    dropped: Counter,
}

enum Entry {
    Line(Box<Line>),
    /// Acknowledged once all earlier entries are written.
    Flush(oneshot::Sender<()>),
}

/// How a request ended.
pub(crate) struct Completion {
    /// The status sent to the client; `None` if it got no response.
    pub(crate) status: Option<StatusCode>,
    /// Outcome of the last attempt; `None` if there was no attempt.
    pub(crate) outcome: Option<Outcome>,
    pub(crate) attempts: u32,
    pub(crate) latency: Duration,
    /// Bytes of the response body, after compression.
    pub(crate) bytes: u64,
    /// The request's server span; `None` while tracing is off.
    pub(crate) trace: Option<TraceParent>,
}

impl AccessLog {
    /// Starts the writer. Opens the file now, so that a bad path fails start-up instead of the first write.
    ///
    /// # Errors
    /// Fails if the configured file cannot be opened for writing.
    pub async fn start(config: &Config, host: &Host, metrics: &Metrics) -> Result<AccessLog, Fault> {
        let path = config.access_log.path.clone();
        let opened = host.tasks.blocking(move || {
            let mut writer = Writer::default();
            writer.open(&path).map(|()| writer)
        });
        let opened = opened.await.map_err(|e| Fault::because("cannot open the access log", e))?;
        let writer = opened.map_err(|e| {
            let path = config.access_log.path.display();
            Fault::because(format!("balancer.access_log.path: cannot write to {path}"), e)
        })?;
        let (queue, lines) = mpsc::channel(QUEUE_MAX);
        let dropped = metrics.access_log_dropped.clone();
        let log = AccessLog { queue, clock: host.clock.clone(), dropped: dropped.clone() };
        host.tasks.critical("balancer-access-log", write_loop(lines, writer, host.clone(), dropped));
        Ok(log)
    }

    /// Assigns the request id, and captures the fields to log; `None` if the log is disabled. `ip` is the client's
    /// address behind trusted proxies.
    #[inline]
    pub(crate) fn capture(
        config: &Arc<Config>,
        request: &mut Request,
        client: &Client,
        ip: IpAddr,
        route: Option<&RouteEntry>,
    ) -> Option<Box<RequestInfo>> {
        if config.access_log.request_id {
            request::assign_id(config, request, client);
        }
        config.access_log.is_on().then(|| Box::new(RequestInfo::new(config, request, ip, route)))
    }

    /// Queues a line. Never blocks.
    pub(crate) fn record(&self, request: RequestInfo, completion: &Completion, backend: Option<&Backend>) {
        let line = Line::Request(RequestLine::new(request, completion, backend, self.clock.wall()));
        if self.queue.try_send(Entry::Line(Box::new(line))).is_err() {
            self.dropped.inc();
        }
    }

    /// Waits until all queued lines are written, for at most `CLOSE_TIMEOUT`.
    pub async fn close(&self) {
        if timeout(CLOSE_TIMEOUT, self.flush()).await.is_err() {
            tracing::warn!("timed out flushing the access log");
        }
    }

    async fn flush(&self) {
        let (flushed_tx, flushed_rx) = oneshot::channel();
        if self.queue.send(Entry::Flush(flushed_tx)).await.is_ok() {
            // A closed channel means that the writer has exited with nothing left to write.
            drop(flushed_rx.await);
        }
    }
}

/// The writer task: writes queued lines in batches.
async fn write_loop(mut lines: mpsc::Receiver<Entry>, mut writer: Writer, host: Host, dropped: Counter) {
    let mut batch = Vec::with_capacity(BATCH_MAX);
    loop {
        batch.clear();
        if lines.recv_many(&mut batch, BATCH_MAX).await == 0 {
            return;
        }
        let (mut batch_lines, mut flush_acks) = (Vec::new(), Vec::new());
        for entry in batch.drain(..) {
            match entry {
                Entry::Line(line) => batch_lines.push(line),
                Entry::Flush(ack) => flush_acks.push(ack),
            }
        }
        let writing = host.tasks.blocking(move || {
            let lost = writer.write(&batch_lines);
            (writer, lost)
        });
        // Fails only while the runtime is shutting down.
        let Ok((returned, lost)) = writing.await else { return };
        writer = returned;
        dropped.inc_by(lost);
        for ack in flush_acks {
            // The receiver may have timed out.
            let _ = ack.send(());
        }
    }
}

/// Whether `path` means standard output.
fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-"
}

#[cfg(test)]
mod tests;
