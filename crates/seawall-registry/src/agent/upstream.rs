//! Requests to the servers, and the agent's knowledge of whether they respond.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, TRANSFER_ENCODING};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use seawall_cluster::discovery::Registries;
use seawall_net::access::Tokens;
use seawall_net::exchange::InlineResponse;
use seawall_net::host::Host;
use tokio::sync::watch;

use super::files;
use crate::api::error::ApiError;
use crate::api::response::KNOWN_LEADER;

/// The servers count as away once a request has waited this long and no other has had a response meanwhile. Failing
/// over from one silent server takes 2.5 s.
const AWAY_AFTER: Duration = Duration::from_secs(3);
/// That time is counted in steps, so that a pause of this process is not taken for silence.
const AWAY_STEPS: u32 = 6;
/// Timeout of a request that does not wait for a change. Longer than a server waits for a leader.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Added to the `wait` of a blocking query and the server's jitter.
const RESPONSE_TIME: Duration = Duration::from_secs(10);

/// A small read that takes a quorum. Unlike a heartbeat, a read goes on to the next server if one is silent.
const QUORUM_PROBE: &str = "/v1/health/service/seawall-probe?consistent";
const LIVENESS_PROBE: &str = "/v1/status/leader";
/// What a server does without a leader, besides stale reads.
const LEADERLESS_PATHS: [&str; 5] =
    ["/v1/status/", "/v1/agent/", "/v1/operator/raft/", "/v1/catalog/datacenters", crate::api::route::AGENTS];

/// Marks a response from or about another datacenter, whose lack of a leader says nothing about these servers.
const REMOTE: &str = "x-seawall-remote";

/// The secret that a request presents, if any.
pub(super) type Secret = Option<Arc<str>>;

pub(super) struct Upstream {
    registries: Registries,
    tokens: Arc<Tokens>,
    /// From `agent.token_file`.
    token: Mutex<Secret>,
    file_tokens: Mutex<files::Tokens>,
    /// Counts the responses of servers that have a leader.
    responses: AtomicU64,
    /// No server with a leader responds.
    pub(super) is_away: watch::Sender<bool>,
    /// No server responds at all.
    is_silent: watch::Sender<bool>,
}

impl Upstream {
    pub(super) fn new(servers: Vec<String>, host: &Host) -> Upstream {
        Upstream {
            registries: Registries::at(servers, host),
            tokens: host.node().tokens.clone(),
            token: Mutex::default(),
            file_tokens: Mutex::default(),
            responses: AtomicU64::new(0),
            is_away: watch::Sender::new(false),
            is_silent: watch::Sender::new(false),
        }
    }

    pub(super) fn set_token(&self, token: Option<String>) {
        *self.token.lock() = token.map(Arc::from);
    }

    pub(super) fn set_file_tokens(&self, tokens: files::Tokens) {
        *self.file_tokens.lock() = tokens;
    }

    /// The agent's own token.
    pub(super) fn token(&self) -> Secret {
        let own = self.token.lock().clone();
        let files = self.file_tokens.lock();
        own.or_else(|| files.agent.as_deref().or(files.default.as_deref()).map(Arc::from))
            .or_else(|| self.tokens.configured().map(Arc::from))
    }

    /// The token of a local program that has none. As in Consul, `acl.tokens.agent` is never lent.
    pub(super) fn default_token(&self) -> Secret {
        let own = self.token.lock().clone();
        let files = self.file_tokens.lock();
        let token: Secret = files.default.as_deref().map(Arc::from).or(own);
        token.or_else(|| self.tokens.configured().filter(|_| files.agent.is_none()).map(Arc::from))
    }

    pub(super) fn dns_token(&self) -> Secret {
        let token: Secret = self.file_tokens.lock().dns.as_deref().map(Arc::from);
        token.or_else(|| self.default_token())
    }

    pub(super) fn is_away(&self) -> bool {
        *self.is_away.borrow()
    }

    /// Waits until the servers are away, or until they are back.
    pub(super) async fn until_away(&self, is_away: bool) {
        drop(self.is_away.subscribe().wait_for(|current| *current == is_away).await);
    }

    pub(super) async fn get(&self, token: &Secret, path: &str) -> Result<InlineResponse, ApiError> {
        self.send(token, Method::GET, path, Bytes::new(), REQUEST_TIMEOUT).await
    }

    /// Sends a blocking query whose `path` asks to wait for `wait`.
    pub(super) async fn wait(
        &self,
        token: &Secret,
        path: &str,
        wait: Duration,
    ) -> Result<InlineResponse, ApiError> {
        if *self.outage_for(&Method::GET, path).borrow() {
            return Err(self.away_error());
        }
        self.exchange(token, Method::GET, path, Bytes::new(), wait + wait / 16 + RESPONSE_TIME).await
    }

    /// Finds out whether the servers are away, or back. `timeout` applies to each server.
    pub(super) async fn probe(&self, timeout: Duration) {
        let (token, responses) = (self.token(), self.responses.load(Ordering::Relaxed));
        let liveness = async {
            let registries = self.registries.with_token(token.as_deref());
            let sent = registries.forward(Method::GET, LIVENESS_PROBE, Bytes::new(), timeout);
            let has_failed = !matches!(tokio::time::timeout(AWAY_AFTER, sent).await, Ok(Ok(_)));
            self.is_silent.send_replace(has_failed && self.responses.load(Ordering::Relaxed) == responses);
        };
        drop(tokio::join!(self.timed(&token, Method::GET, QUORUM_PROBE, Bytes::new(), timeout), liveness));
    }

    /// The state in which a request cannot succeed.
    fn outage_for(&self, method: &Method, path: &str) -> &watch::Sender<bool> {
        let is_stale = |query: &str| query.split('&').any(|part| part.split('=').next() == Some("stale"));
        let needs_no_leader = method == Method::GET
            && (is_leaderless(path) || path.split_once('?').is_some_and(|(_, query)| is_stale(query)));
        if needs_no_leader { &self.is_silent } else { &self.is_away }
    }

    /// Consul's clients recognise both messages.
    pub(super) fn away_error(&self) -> ApiError {
        ApiError::internal(if *self.is_silent.borrow() {
            "No known Consul servers"
        } else {
            "No cluster leader"
        })
    }

    /// Returns a server's response, whatever its status. Fails if no server with a leader has responded, and at once,
    /// unsent, while that is known. A write that was sent is awaited, because its outcome matters.
    pub(super) async fn send(
        &self,
        token: &Secret,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<InlineResponse, ApiError> {
        let mut outage = self.outage_for(&method, path).subscribe();
        if *outage.borrow() {
            return Err(self.away_error());
        }
        let is_read = method == Method::GET;
        tokio::select! {
            biased;
            () = async { drop(outage.wait_for(|is_out| *is_out).await) }, if is_read => Err(self.away_error()),
            result = self.timed(token, method, path, body, timeout) => result,
        }
    }

    /// An exchange that takes the servers for away if it lasts [`AWAY_AFTER`].
    async fn timed(
        &self,
        token: &Secret,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<InlineResponse, ApiError> {
        let responses = self.responses.load(Ordering::Relaxed);
        let mut exchange = Box::pin(self.exchange(token, method, path, body, timeout));
        for _ in 0..AWAY_STEPS {
            if let Ok(result) = tokio::time::timeout(AWAY_AFTER / AWAY_STEPS, &mut exchange).await {
                return result;
            }
        }
        if self.responses.load(Ordering::Relaxed) == responses {
            self.set_away(Some("no response"));
        }
        exchange.await
    }

    async fn exchange(
        &self,
        token: &Secret,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<InlineResponse, ApiError> {
        let (is_read, responses) = (method == Method::GET, self.responses.load(Ordering::Relaxed));
        let sent = self.registries.with_token(token.as_deref()).forward(method, path, body, timeout).await;
        if sent.is_ok() {
            self.is_silent.send_if_modified(std::mem::take);
        }
        // Consul's clients recognise both beginnings.
        let message = match sent.map(http::Response::into_parts) {
            Err(reason) if is_read => format!("No known Consul servers: {reason}"),
            Err(reason) => {
                format!("No known Consul servers; the write may or may not have been applied: {reason}")
            }
            Ok((head, body))
                if head.status == StatusCode::INTERNAL_SERVER_ERROR
                    && body.ends_with(b"No cluster leader")
                    && !head.headers.contains_key(REMOTE) =>
            {
                "No cluster leader".to_owned()
            }
            Ok((mut head, body)) => {
                let knows_leader = head.headers.get(KNOWN_LEADER).is_none_or(|known| known != "false");
                if knows_leader && !(is_read && is_leaderless(path)) {
                    self.responses.fetch_add(1, Ordering::Relaxed);
                    self.set_away(None);
                }
                for name in [CONNECTION, CONTENT_LENGTH, DATE, TRANSFER_ENCODING] {
                    head.headers.remove(name);
                }
                return Ok(InlineResponse { status: head.status, headers: head.headers, body });
            }
        };
        // Only a read has tried every server.
        if is_read && self.responses.load(Ordering::Relaxed) == responses {
            self.set_away(Some(&message));
        }
        Err(ApiError::internal(message))
    }

    fn set_away(&self, reason: Option<&str>) {
        let is_away = reason.is_some();
        if self.is_away.send_if_modified(|was_away| std::mem::replace(was_away, is_away) != is_away) {
            match reason {
                Some(reason) => {
                    tracing::warn!(reason, "servers unreachable or without a leader, serving from the cache")
                }
                None => tracing::info!("servers reachable again"),
            }
        }
    }
}

fn is_leaderless(path: &str) -> bool {
    LEADERLESS_PATHS.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether the servers have rejected what a write contains, rather than failed to handle it.
pub(super) fn is_refusal(response: &InlineResponse) -> bool {
    match response.status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => false,
        StatusCode::SERVICE_UNAVAILABLE => response.body.starts_with(b"the registry has reached its limit"),
        status => status.is_client_error(),
    }
}

/// The body of a response with status 200, or else a description of the response.
pub(super) fn success(result: Result<InlineResponse, ApiError>) -> Result<Bytes, String> {
    const EXCERPT_MAX: usize = 300;
    let response = result.map_err(|error| error.message)?;
    if response.status == StatusCode::OK {
        return Ok(response.body);
    }
    let text = String::from_utf8_lossy(&response.body);
    let excerpt: String = text.chars().filter(|c| !c.is_control()).take(EXCERPT_MAX).collect();
    Err(format!("the servers returned {}: {excerpt}", response.status))
}
