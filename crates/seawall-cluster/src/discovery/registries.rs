//! Requests and blocking queries against the registries, with failover.
//!
//! A caller stays with one registry and moves to the next after a failure. A failed registry is skipped while
//! another is not known to have failed. When all have failed they are tried in turn, so the first that returns is used
//! at once.
//!
//! After a cool-down, a failed registry gets a probe, and new requests use it again if that succeeds. A caller's own
//! request would make a poor probe: a silent registry would hold it for its whole timeout.
//!
//! ## Noticing a lost registry
//!
//! A blocking query is silent by design, and TCP keep-alive reveals neither a stopped process nor a registry
//! without a quorum. Short waits would, but each would transfer the whole result again. So while callers wait on
//! a registry, one of them sends it a small consistent read every second, and its failure ends all their waits.
//! The systems of a process [share](super::shared_probes) the successes.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use seawall_net::access::{SYNC_HEADER, Suspension};
use seawall_net::client::{Client, Resent};
use seawall_net::host::{Host, chain};
use seawall_net::node::Node;
use seawall_net::resolve::Resolver;
use seawall_net::tick;
use seawall_policy::{Clock, Mono, Rng};
use tokio::sync::{Mutex, watch};

use super::Settings;
use super::shared_probes::{Participant, SharedProbes};
use crate::registry::{self, index_of};

/// How long the registry may hold a blocking query. It adds up to 1/16 as jitter.
const WAIT: Duration = Duration::from_secs(60);
/// Timeout of a blocking query: `WAIT`, the jitter and time for the response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(70);
/// Timeout of any other request, including the connect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A lost registry is noticed within the sum of these two. The timeout spans several elections.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// For a probe that starts late, because the caller that was probing has left or this process was paused.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// A service that nothing registers. Reading it takes a quorum, and the response is `[]`.
const PROBE_PATH: &str = "/v1/health/service/seawall-probe?consistent";
/// How long a failed registry gets no probe while another one responds.
const COOL_DOWN: Duration = Duration::from_secs(10);
/// Largest response body read: 100,000 instances of about 1 KiB.
const BODY_MAX: usize = 128 * 1024 * 1024;
/// Characters of an error response that are reported.
const EXCERPT_MAX: usize = 200;
/// Minimum time between queries, so that a registry that always responds immediately is not hammered.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Polling interval for a registry that returns no index and so does not support blocking queries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses after each round in which every registry failed, before jitter. The last one repeats.
const BACKOFF_MS: [u64; 3] = [100, 500, 2_000];
/// The longest such pause for a process that cannot serve until it has read the shared tokens.
const FIRST_SYNC_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Different causes of refused requests that one caller logs until its next success.
const CAUSES_MAX: usize = 16;
const AMBIGUOUS: &str = "the connection to the registry broke; the write may have been applied";

/// Marks a response that a registry has passed on from another datacenter, or an error in reaching that datacenter.
pub const REMOTE_HEADER: &str = "x-seawall-remote";
/// Names the datacenter that a response describes.
pub const DATACENTER_HEADER: &str = "x-seawall-datacenter";

/// A client for whichever of the configured registries responds. Cheap to clone.
///
/// It uses the node's certificate, and reads the current token for each request.
#[derive(Clone)]
pub struct Registries {
    list: Arc<RegistryList>,
    client: Client,
    /// If a blocking query took the probes' connection, the next probe would wait for a handshake. At an overloaded
    /// registry it would time out, and make all callers reconnect.
    probe_client: Client,
    credential: Credential,
}

/// The token that requests carry.
#[derive(Clone)]
enum Credential {
    /// The process's current token for its own registry.
    Process,
    /// The same, with the key that marks its requests for the shared tokens.
    Sync(Arc<str>),
    Given(Option<Arc<str>>),
    /// Another client's headers, which may include its token.
    Headers(Arc<HeaderMap>),
}

/// The state that outlives a runtime.
pub(crate) struct RegistryList {
    registries: Vec<Registry>,
    pub(crate) node: Node,
    token: Option<String>,
    pub(super) resolver: Resolver,
    pub(crate) clock: Arc<dyn Clock>,
    seed: u64,
    /// Whether the log last said that no registry responds.
    is_unreachable: AtomicBool,
}

struct Registry {
    /// `host:port`.
    address: String,
    /// Selects one of the name's addresses.
    turn: AtomicUsize,
    has_failed: AtomicBool,
    /// When its cool-down ends, in monotonic nanoseconds.
    probe_at: AtomicU64,
    /// When it last responded, in monotonic nanoseconds.
    responded_at: AtomicU64,
    /// Held by the caller that probes on behalf of all.
    prober: Mutex<Participant>,
    /// The cause of the last failed probe.
    lost: watch::Sender<String>,
}

/// One caller's position in the list of registries, and its failures since the last success.
#[derive(Default)]
pub(crate) struct Cursor {
    pub(super) position: usize,
    failures: usize,
    logged: Vec<String>,
}

pub(crate) struct Failure {
    pub(crate) reason: String,
    /// Whether even a write may go to the next registry.
    may_fail_over: bool,
    /// An attempt was sent and got no response, so it may have been applied.
    is_unanswered: bool,
    /// The registry is down or has no quorum. Otherwise the request, the token or a certificate is at fault.
    is_outage: bool,
    /// The registry does not accept the token for this request.
    pub(crate) is_denied: bool,
}

impl Failure {
    fn outage(reason: String) -> Failure {
        Failure { is_outage: true, ..Failure::refused(reason) }
    }

    pub(super) fn refused(reason: String) -> Failure {
        Failure { reason, may_fail_over: false, is_unanswered: false, is_outage: false, is_denied: false }
    }
}

impl RegistryList {
    pub(crate) fn new(
        settings: &Settings,
        node: &Node,
        clock: Arc<dyn Clock>,
        seed: u64,
    ) -> Arc<RegistryList> {
        let addresses = match node.registries.is_empty() {
            true => settings.config.registry.iter().map(SocketAddr::to_string).collect(),
            false => node.registries.clone(),
        };
        RegistryList::at(addresses, settings.token.clone(), node, clock, seed)
    }

    pub(super) fn at(
        addresses: Vec<String>,
        token: Option<String>,
        node: &Node,
        clock: Arc<dyn Clock>,
        seed: u64,
    ) -> Arc<RegistryList> {
        let shared = node.extensions.get::<SharedProbes>().cloned().unwrap_or_default();
        let registry = |address| Registry {
            address,
            turn: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
            probe_at: AtomicU64::new(0),
            responded_at: AtomicU64::new(0),
            prober: Mutex::new(Participant::new(&shared)),
            lost: watch::Sender::default(),
        };
        Arc::new(RegistryList {
            registries: addresses.into_iter().map(registry).collect(),
            node: node.clone(),
            token,
            resolver: Resolver::new(clock.clone()),
            clock,
            seed,
            is_unreachable: AtomicBool::new(false),
        })
    }

    fn mark_failed(&self, registry: &Registry) {
        registry.probe_at.store((self.clock.now() + COOL_DOWN).0, Ordering::Relaxed);
        registry.has_failed.store(true, Ordering::Relaxed);
    }

    /// Logs one line when the last registry fails and one when the first is back, however many callers notice.
    fn log_reachability(&self, result: Result<(), &Failure>) {
        let have_all_failed =
            || self.registries.iter().all(|registry| registry.has_failed.load(Ordering::Relaxed));
        match result {
            Ok(()) if self.is_unreachable.swap(false, Ordering::Relaxed) => {
                tracing::info!("registry reachable again");
            }
            Err(Failure { reason, is_outage: true, .. })
                if have_all_failed() && !self.is_unreachable.swap(true, Ordering::Relaxed) =>
            {
                tracing::warn!(reason, "registry unreachable or without a quorum, retrying");
            }
            _ => {}
        }
    }

    /// A credential that is not meant for the registry goes there only if even reads would fail without it.
    fn token(&self) -> Option<String> {
        let Node { tokens, anonymous_reads, .. } = &self.node;
        let configured = tokens.configured().or_else(|| self.token.clone());
        configured.or_else(|| tokens.credential().filter(|_| !anonymous_reads))
    }
}

impl Registries {
    pub(crate) fn new(list: Arc<RegistryList>, client: Client) -> Registries {
        Registries { list, probe_client: client.with_own_pool(), client, credential: Credential::Process }
    }

    /// A client for the registries at `addresses` (`host:port`), instead of those in `[discovery]`.
    #[must_use]
    pub fn at(addresses: Vec<String>, host: &Host) -> Registries {
        let list = RegistryList::at(addresses, None, host.node(), host.clock.clone(), host.seed);
        Registries::new(list, Client::for_peers(host))
    }

    /// The same registries and connections, with this token or none in place of the process's.
    #[must_use]
    pub fn with_token(&self, token: Option<&str>) -> Registries {
        Registries { credential: Credential::Given(token.map(Arc::from)), ..self.clone() }
    }

    /// The same registries and connections, for fetching the shared tokens.
    pub(crate) fn with_sync_key(&self, key: &str) -> Registries {
        Registries { credential: Credential::Sync(key.into()), ..self.clone() }
    }

    /// The same registries and connections, with these request headers in place of the process's token.
    #[must_use]
    pub fn with_headers(&self, headers: HeaderMap) -> Registries {
        Registries { credential: Credential::Headers(Arc::new(headers)), ..self.clone() }
    }

    /// Passes on another client's request, and returns the response whatever its status. The request goes to the next
    /// registry if the previous one cannot be reached; a `GET` also if that one fails or falls silent meanwhile.
    ///
    /// # Errors
    /// No registry responded. A write may or may not have been applied.
    pub async fn forward(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        let is_read = method == Method::GET;
        let mut cursor = Cursor::default();
        let mut leaderless = None;
        let mut is_repeated = false;
        loop {
            self.choose(&mut cursor);
            let result = tokio::select! {
                sent = self.exchange(cursor.position, method.clone(), path, body.clone(), timeout) => sent,
                failure = self.lost(cursor.position), if is_read => Err(failure),
            };
            self.advance(&mut cursor);
            if result.as_ref().is_ok_and(|response| !is_leaderless(response)) {
                self.list.log_reachability(Ok(()));
            }
            let may_retry = match &result {
                Ok(response) => is_read && is_leaderless(response),
                Err(failure) => is_read || failure.may_fail_over,
            };
            if !may_retry || self.has_tried_all(&cursor) {
                // A registry without a leader says more about an outage than one that is down.
                let response = result.or_else(|failure| leaderless.ok_or(failure.reason))?;
                if is_ambiguous(&method, &response, is_repeated) {
                    return Err(AMBIGUOUS.to_owned());
                }
                return Ok(response);
            }
            is_repeated |= result.as_ref().is_err_and(|failure| failure.is_unanswered);
            leaderless = result.ok().or(leaderless);
        }
    }

    /// Follows a resource by blocking queries, until the future is dropped. `path` may have a query string.
    ///
    /// `parse` gets each response with status 200 or 404. `publish` gets each result, changed or not, and an error
    /// whenever the last result can no longer be taken as current.
    pub async fn follow<T>(
        &self,
        path: &str,
        parse: impl Fn(&Response<Bytes>) -> Result<T, String>,
        mut publish: impl FnMut(Result<T, String>),
    ) -> Infallible {
        self.follow_with_failures(path, parse, |result| publish(result.map_err(|failure| failure.reason)))
            .await
    }

    /// Like [`Registries::follow`]. A failure is a denial only if, since the last success, most registries have denied
    /// access or one has called the token revoked: a registry that is cut off does not know a new token.
    pub(crate) async fn follow_with_failures<T>(
        &self,
        path: &str,
        parse: impl Fn(&Response<Bytes>) -> Result<T, String>,
        mut publish: impl FnMut(Result<T, Failure>),
    ) -> Infallible {
        let count = self.list.registries.len();
        let mut denying = BTreeSet::new();
        let (mut cursor, mut index, mut failing_since) = (Cursor::default(), 0, None);
        loop {
            let position = cursor.position;
            self.choose(&mut cursor);
            // Another registry may belong to another cluster, whose indexes are unrelated.
            index = if cursor.position == position { index } else { 0 };
            let query = registry::Request::get(path).blocking(index, WAIT).path;
            let response = tokio::select! {
                sent = self.send(cursor.position, Method::GET, &query, Bytes::new(), QUERY_TIMEOUT) => sent,
                failure = self.lost(cursor.position) => Err(failure),
            };
            let parsed = |response| {
                Ok((index_of(&response).unwrap_or(0), parse(&response).map_err(Failure::refused)?))
            };
            let pause = match response.and_then(parsed) {
                Ok((next, value)) => {
                    cursor.on_success(path);
                    // An index that goes backwards means that the registry was restored.
                    (index, failing_since) = (if next < index { 0 } else { next }, None);
                    denying.clear();
                    publish(Ok(value));
                    if next == 0 { POLL_INTERVAL } else { QUERY_INTERVAL_MIN }
                }
                Err(failure) => {
                    // A query that has waited is also refused if its token has merely changed.
                    if std::mem::take(&mut index) == 0 && failure.is_denied {
                        denying.insert(cursor.position);
                        if failure.reason.contains("has been revoked") {
                            denying.extend(0..count);
                        }
                    }
                    let (pause, now) = (self.on_failure(&mut cursor, path, &failure), self.list.clock.now());
                    // A failover is not an outage, but going through several silent registries takes too long.
                    let is_slow = now.since(*failing_since.get_or_insert(now)) >= PROBE_TIMEOUT;
                    if is_slow || self.has_tried_all(&cursor) {
                        publish(Err(Failure { is_denied: denying.len() > count / 2, ..failure }));
                    }
                    if self.awaits_first_sync() { pause.min(FIRST_SYNC_PAUSE_MAX) } else { pause }
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn awaits_first_sync(&self) -> bool {
        matches!(self.credential, Credential::Sync(_))
            && self.list.node.tokens.suspension() == Some(Suspension::NotSynced)
    }

    /// Sends a request to the first registry that can be reached. It may arrive twice if a pooled connection breaks.
    /// Returns a response with status 200 or 404.
    ///
    /// # Errors
    /// The cause of the last failure. A write may or may not have been applied.
    pub async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Response<Bytes>, String> {
        let mut cursor = Cursor::default();
        let mut is_repeated = false;
        loop {
            self.choose(&mut cursor);
            let failure =
                match self.send(cursor.position, method.clone(), path, body.clone(), REQUEST_TIMEOUT).await {
                    Ok(response) if is_ambiguous(&method, &response, is_repeated) => {
                        return Err(AMBIGUOUS.to_owned());
                    }
                    Ok(response) => return Ok(response),
                    Err(failure) => failure,
                };
            is_repeated |= failure.is_unanswered;
            self.advance(&mut cursor);
            if !failure.may_fail_over || self.has_tried_all(&cursor) {
                return Err(failure.reason);
            }
        }
    }

    /// Sends one request to the cursor's registry, or to the next that is not known to have failed.
    pub(crate) async fn attempt(
        &self,
        cursor: &mut Cursor,
        request: registry::Request,
    ) -> Result<Response<Bytes>, String> {
        self.send_at(cursor, request.method, &request.path, request.body)
            .await
            .map_err(|failure| failure.reason)
    }

    /// Like [`Registries::attempt`], for callers that pass the error to [`Registries::on_failure`].
    pub(super) async fn send_at(
        &self,
        cursor: &mut Cursor,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, Failure> {
        self.choose(cursor);
        self.send(cursor.position, method, path, body, REQUEST_TIMEOUT).await
    }

    /// Waits until the registry at `position` stops responding or loses its quorum, and returns the cause.
    pub(super) async fn lost(&self, position: usize) -> Failure {
        let Some(registry) = self.list.registries.get(position) else {
            return std::future::pending().await;
        };
        let (mut lost, started) = (registry.lost.subscribe(), self.list.clock.now());
        let probe_for_all = async {
            let mut prober = registry.prober.lock().await;
            tokio::select! {
                failure = self.probe(position, &mut prober, started) => registry.lost.send_replace(failure.reason),
                never = self.probe_cooled_down(position) => match never {},
            }
        };
        tokio::select! {
            _ = probe_for_all => {}
            _ = lost.changed() => {}
        }
        Failure::outage(lost.borrow().clone())
    }

    /// Probes the registry at `position` until that fails, for a caller that has waited since `started`.
    async fn probe(&self, position: usize, prober: &mut Participant, started: Mono) -> Failure {
        let (registry, clock) = (&self.list.registries[position], &self.list.clock);
        let mut pause_max = PROBE_INTERVAL;
        loop {
            let due = Mono(registry.responded_at.load(Ordering::Relaxed)).max(started) + PROBE_INTERVAL;
            let now = clock.now();
            tokio::time::sleep(due.since(now).min(pause_max)).await;

            let woke_at = clock.now();
            let server = self.healthy_server(registry).await;
            let shared = match server {
                Some(server) => prober.shared_success(server, woke_at).await,
                None => None,
            };
            if let Some(sent_at) = shared {
                registry.responded_at.fetch_max(sent_at.0, Ordering::Relaxed);
            } else {
                let delay = now.since(due) + clock.now().since(woke_at);
                let timeout = PROBE_TIMEOUT.saturating_sub(delay).max(PROBE_TIMEOUT_MIN);
                match self.send(position, Method::GET, PROBE_PATH, Bytes::new(), timeout).await {
                    Ok(_) => {
                        // After another caller's failure, the probe may have gone to the name's next address.
                        if let Some(server) = server
                            && self.healthy_server(registry).await == Some(server)
                        {
                            prober.on_success(server, woke_at);
                        }
                    }
                    Err(failure) if registry.has_failed.load(Ordering::Relaxed) => return failure,
                    // A token that may not read this service says nothing against the registry.
                    Err(_) => {}
                }
            }
            // The systems of a process then probe together, and can share the result.
            pause_max = tick::until_next(PROBE_INTERVAL);
        }
    }

    /// Where the next request to `registry` goes, unless the last one failed.
    async fn healthy_server(&self, registry: &Registry) -> Option<SocketAddr> {
        if registry.has_failed.load(Ordering::Relaxed) {
            return None;
        }
        let addrs = self.list.resolver.resolve(&registry.address).await.ok()?;
        Some(addrs[registry.turn.load(Ordering::Relaxed) % addrs.len()])
    }

    /// Probes the failed registries other than `current` once their cool-down is over.
    async fn probe_cooled_down(&self, current: usize) -> Infallible {
        loop {
            for (position, registry) in self.list.registries.iter().enumerate() {
                let now = self.list.clock.now();
                let is_due = registry.probe_at.load(Ordering::Relaxed) <= now.0;
                if position != current && is_due && registry.has_failed.load(Ordering::Relaxed) {
                    // Limits the rate of probes whose caller leaves before they end.
                    registry.probe_at.store((now + PROBE_TIMEOUT).0, Ordering::Relaxed);
                    drop(self.exchange(position, Method::GET, PROBE_PATH, Bytes::new(), PROBE_TIMEOUT).await);
                }
            }
            tick::next(PROBE_INTERVAL).await;
        }
    }

    /// Logs each cause of a refused request once, then acts like [`Registries::advance`].
    pub(super) fn on_failure(&self, cursor: &mut Cursor, path: &str, failure: &Failure) -> Duration {
        let reason = &failure.reason;
        if failure.is_outage {
            tracing::debug!(path, reason, "registry request failed, retrying");
        } else if cursor.logged.len() < CAUSES_MAX && !cursor.logged.iter().any(|logged| logged == reason) {
            tracing::warn!(path, reason, "registry request failed, retrying");
            cursor.logged.push(reason.to_owned());
        }
        self.advance(cursor)
    }

    /// Moves on after a failure. Returns the pause before the next attempt.
    pub(crate) fn advance(&self, cursor: &mut Cursor) -> Duration {
        let count = self.list.registries.len().max(1);
        cursor.position = (cursor.position + 1) % count;
        cursor.failures = cursor.failures.saturating_add(1);
        if !cursor.failures.is_multiple_of(count) {
            return Duration::ZERO;
        }
        let step = BACKOFF_MS[(cursor.failures / count).min(BACKOFF_MS.len()) - 1];
        // Full jitter, so that a fleet does not reconnect all at once.
        let jittered = Rng::new(self.list.seed ^ self.list.clock.now().0).below(step);
        Duration::from_millis(jittered).max(QUERY_INTERVAL_MIN)
    }

    pub(crate) fn has_tried_all(&self, cursor: &Cursor) -> bool {
        cursor.failures >= self.list.registries.len()
    }

    /// Skips failed registries, but only at a caller's first attempt: its retries visit each in turn, or one that
    /// has returned would never be found.
    fn choose(&self, cursor: &mut Cursor) {
        let all = &self.list.registries;
        let mut order = (cursor.position..all.len()).chain(0..cursor.position);
        if cursor.failures == 0
            && let Some(position) = order.find(|at| !all[*at].has_failed.load(Ordering::Relaxed))
        {
            cursor.position = position;
        }
    }

    async fn send(
        &self,
        position: usize,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        let result = self.exchange(position, method, path, body, timeout).await.and_then(|response| {
            let status = response.status();
            if matches!(status, StatusCode::OK | StatusCode::NOT_FOUND) {
                return Ok(response);
            }
            let registry = &self.list.registries[position];
            let reason = format!("registry {} returned {status}: {}", registry.address, excerpt(&response));
            if status != StatusCode::INTERNAL_SERVER_ERROR || is_about_another_datacenter(&response) {
                let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
                return Err(Failure { is_denied, ..Failure::refused(reason) });
            }
            // Discovery's own requests are valid, so this status means that the registry is at fault.
            self.list.mark_failed(registry);
            Err(Failure::outage(reason))
        });
        self.list.log_reachability(result.as_ref().map(drop));
        result
    }

    async fn exchange(
        &self,
        position: usize,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        let unsent = |reason: String| Failure { may_fail_over: true, ..Failure::refused(reason) };
        let registry = self.list.registries.get(position);
        let registry = registry.ok_or_else(|| unsent("no registry is configured".to_owned()))?;
        let address = &registry.address;
        let mut request = Request::builder().method(method).uri(path).header(HOST, address);
        let token = match &self.credential {
            Credential::Process => self.list.token(),
            Credential::Sync(key) => {
                request = request.header(SYNC_HEADER, key.as_bytes());
                self.list.token()
            }
            Credential::Given(token) => token.as_deref().map(str::to_owned),
            Credential::Headers(headers) => {
                request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
                None
            }
        };
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request.body(body).map_err(|error| {
            self.list.mark_failed(registry);
            unsent(format!("invalid request; check the token for control characters: {error}"))
        })?;
        let turn = registry.turn.load(Ordering::Relaxed);
        let result = match self.list.resolver.resolve(address).await {
            Ok(addrs) => {
                let client = if path == PROBE_PATH { &self.probe_client } else { &self.client };
                let result = client.call(addrs[turn % addrs.len()], request, timeout, BODY_MAX).await;
                result.map_err(|error| Failure {
                    reason: format!("registry {address}: {}", chain(&error)),
                    may_fail_over: error.may_fail_over,
                    is_unanswered: error.reached,
                    is_outage: !is_tls_error(&error),
                    is_denied: false,
                })
            }
            Err(reason) => Err(unsent(reason)),
        };
        let result = result.and_then(|response| match response.status() {
            // It belongs to another datacenter than the request names.
            StatusCode::MISDIRECTED_REQUEST => Err(Failure {
                is_unanswered: was_resent(&response),
                ..unsent(format!("registry {address}: {}", excerpt(&response)))
            }),
            StatusCode::SERVICE_UNAVAILABLE if accepts_no_token(&response) => Err(Failure {
                is_outage: true,
                is_unanswered: was_resent(&response),
                ..unsent(format!("registry {address}: {}", excerpt(&response)))
            }),
            _ => Ok(response),
        });
        if !result.as_ref().is_ok_and(|response| !is_leaderless(response)) {
            self.list.mark_failed(registry);
            registry.turn.fetch_max(turn + 1, Ordering::Relaxed);
        } else {
            registry.has_failed.store(false, Ordering::Relaxed);
            registry.responded_at.store(self.list.clock.now().0, Ordering::Relaxed);
        }
        result
    }
}

impl Cursor {
    pub(super) fn on_success(&mut self, path: &str) {
        if !std::mem::take(&mut self.logged).is_empty() {
            tracing::info!(path, "registry request succeeded again");
        }
        self.failures = 0;
    }
}

fn was_resent(response: &Response<Bytes>) -> bool {
    response.extensions().get::<Resent>().is_some()
}

/// Whether a write's condition may have failed only because an earlier attempt of the same write was applied.
fn is_ambiguous(method: &Method, response: &Response<Bytes>, is_repeated: bool) -> bool {
    let is_declined = response.status() == StatusCode::CONFLICT || response.body().trim_ascii() == b"false";
    is_declined && *method != Method::GET && (is_repeated || was_resent(response))
}

/// Consul also gives status 500 to some invalid requests, so only the text shows that the registry has no leader.
fn is_leaderless(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::INTERNAL_SERVER_ERROR
        && response.body().ends_with(b"No cluster leader")
        && !is_about_another_datacenter(response)
}

/// The registry has not looked at the request, and another one can serve it.
fn accepts_no_token(response: &Response<Bytes>) -> bool {
    response.body().starts_with(b"this server accepts no token") && !is_about_another_datacenter(response)
}

fn is_about_another_datacenter(response: &Response<Bytes>) -> bool {
    response.headers().contains_key(REMOTE_HEADER) || response.body().ends_with(b"No path to datacenter")
}

fn excerpt(response: &Response<Bytes>) -> String {
    String::from_utf8_lossy(response.body()).chars().filter(|c| !c.is_control()).take(EXCERPT_MAX).collect()
}

/// rustls reports a refused certificate, on either side, as invalid data.
fn is_tls_error(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source()).any(|error| {
        error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::InvalidData)
    })
}
