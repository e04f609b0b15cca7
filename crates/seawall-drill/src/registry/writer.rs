//! Writes new keys back to back, to measure write unavailability and to verify afterwards that none was lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use seawall_policy::{Clock, Mono};
use seawall_rig::client::Client;
use serde::Deserialize;
use tokio::task::{JoinError, JoinSet};

use super::wire;

/// Timeout after which the writer tries the next node. A write normally takes a few milliseconds.
const TIMEOUT: Duration = Duration::from_millis(250);
/// Between two writes.
const PAUSE: Duration = Duration::from_millis(1);
/// Keys read back per request: about 100 KiB.
const PAGE_SIZE: usize = 1_000;
/// How long reading back is retried.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// A running writer. Dropping it stops it without a result.
pub(crate) struct Writer {
    prefix: String,
    is_stopped: Arc<AtomicBool>,
    task: JoinSet<Vec<Mono>>,
}

#[derive(Debug, Default)]
pub(crate) struct WriteLog {
    prefix: String,
    /// Time of each acknowledgement, indexed by the key's number.
    acked_at: Vec<Mono>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    value: Option<String>,
}

impl Writer {
    /// Starts writing under `prefix`, which must be unique. Moves to the next node after an error.
    pub(crate) fn start(nodes: &[SocketAddr], prefix: &str, clock: Arc<dyn Clock>) -> Writer {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut task = JoinSet::new();
        task.spawn(write(nodes.to_vec(), prefix.to_owned(), clock, is_stopped.clone()));
        Writer { prefix: prefix.to_owned(), is_stopped, task }
    }

    /// Stops after the write in flight.
    ///
    /// # Errors
    /// If the writer task panicked.
    pub(crate) async fn stop(mut self) -> Result<WriteLog, JoinError> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let acked_at = self.task.join_next().await.transpose()?.unwrap_or_default();
        Ok(WriteLog { prefix: self.prefix, acked_at })
    }
}

async fn write(
    nodes: Vec<SocketAddr>,
    prefix: String,
    clock: Arc<dyn Clock>,
    is_stopped: Arc<AtomicBool>,
) -> Vec<Mono> {
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::new(*node, TIMEOUT)).collect();
    let (mut acked_at, mut node) = (Vec::new(), 0);
    while !is_stopped.load(Ordering::Relaxed) {
        let number = acked_at.len();
        let request = Request::put(format!("/v1/kv/{}", key(&prefix, number)));
        match clients[node].send(build_request(request, number.to_string()), TIMEOUT).await {
            Ok(response) if response.status().is_success() => acked_at.push(clock.now()),
            _ => node = (node + 1) % nodes.len(),
        }
        tokio::time::sleep(PAUSE).await;
    }
    acked_at
}

fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}/{}/{number}", number / PAGE_SIZE)
}

fn build_request(request: http::request::Builder, body: String) -> Request<Full<Bytes>> {
    let request = request.header("host", "registry").body(Full::new(Bytes::from(body)));
    request.expect("drill keys form a valid URI")
}

impl WriteLog {
    pub(crate) fn count(&self) -> usize {
        self.acked_at.len()
    }

    /// The longest interval between successful writes that overlaps `from..=to`.
    pub(crate) fn longest_gap(&self, from: Mono, to: Mono) -> Duration {
        let overlaps = |pair: &&[Mono]| pair[1] >= from && pair[0] <= to;
        let gaps = self.acked_at.windows(2).filter(overlaps).map(|pair| pair[1].since(pair[0]));
        let trailing_gap = to.since(self.acked_at.last().copied().unwrap_or(from));
        gaps.chain([trailing_gap]).max().unwrap_or_default()
    }

    /// Acknowledgement times of the writes that are missing from a consistent read on `node`; `None` if it
    /// does not respond.
    pub(crate) async fn lost(&self, node: SocketAddr, clock: &dyn Clock) -> Option<Vec<Mono>> {
        let (mut client, deadline) = (Client::new(node, TIMEOUT), clock.now() + READ_BACK_TIMEOUT);
        let mut lost = Vec::new();
        for (page, acked_at) in self.acked_at.chunks(PAGE_SIZE).enumerate() {
            let stored = loop {
                let request = Request::get(format!("/v1/kv/{}/{page}/?recurse&consistent", self.prefix));
                let response = client.send(build_request(request, String::new()), READ_BACK_TIMEOUT).await;
                match response.ok().as_ref().and_then(parse_entries) {
                    Some(stored) => break stored,
                    None if clock.now() > deadline => return None,
                    None => tokio::time::sleep(TIMEOUT / 10).await,
                }
            };
            let is_stored =
                |n: usize| stored.get(&key(&self.prefix, n)).is_some_and(|it| *it == n.to_string());
            lost.extend(
                (page * PAGE_SIZE..).zip(acked_at).filter(|(n, _)| !is_stored(*n)).map(|(_, at)| *at),
            );
        }
        Some(lost)
    }
}

/// Parses the keys and values of a response; `None` if it is inconclusive.
fn parse_entries(response: &Response<Bytes>) -> Option<BTreeMap<String, String>> {
    let entries: Vec<Entry> = match response.status() {
        StatusCode::NOT_FOUND => wire::index(response).map(|_| Vec::new())?,
        StatusCode::OK => serde_json::from_slice(response.body()).ok()?,
        _ => return None,
    };
    let text = |value: Option<String>| {
        String::from_utf8(STANDARD.decode(value.unwrap_or_default()).unwrap_or_default()).unwrap_or_default()
    };
    Some(entries.into_iter().map(|entry| (entry.key, text(entry.value))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    #[test]
    fn longest_gap_includes_time_after_last_write() {
        let writes = [0, 10, 20, 420, 430, 3_000].map(at).to_vec();
        let log = WriteLog { acked_at: writes, ..WriteLog::default() };
        let gap = |from, to| log.longest_gap(at(from), at(to)).as_millis();
        assert_eq!((gap(5, 15), gap(25, 425), gap(425, 430)), (10, 400, 2_570));
        assert_eq!(gap(3_000, 9_000), 6_000);
        assert_eq!(
            WriteLog::default().longest_gap(at(1), at(9)),
            Duration::from_millis(8),
            "no write ever succeeded"
        );
    }

    #[test]
    fn parses_entries_and_ignores_error_responses() {
        let response = |status: u16, body: &'static str| {
            let response = Response::builder().status(status).header("x-consul-index", "7");
            parse_entries(&response.body(Bytes::from_static(body.as_bytes())).unwrap())
        };
        let stored =
            response(200, r#"[{"Key":"a/0/7","Value":"Nw=="},{"Key":"a/0/8","Value":null}]"#).unwrap();
        assert_eq!((stored["a/0/7"].as_str(), stored["a/0/8"].as_str()), ("7", ""));
        assert!(response(404, "").unwrap().is_empty());
        assert!(response(500, "No cluster leader").is_none());
    }
}
