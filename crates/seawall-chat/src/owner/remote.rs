//! The owner's HTTP protocol: commands as JSON, the event feed as newline-delimited JSON.
//!
//! Other processes on the same data directory find the address and key in the lease. A subscriber resumes
//! from its last positions, so a broken connection loses only ephemeral events. Processes reopen the store at
//! slightly different times after a split or a new history, so the owner refuses positions of another shard topology.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::routing::{get, post};
use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt;
use seawall_net::client::{Client as Http, Payload};
use seawall_policy::Mono;
use seawall_store::{Position, Topology};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actors::{AttemptError, AttemptResult};
use super::event_feed::{EventFeed, SubscriberGone};
use super::freshness::Silence;
use super::lease::OwnerState;
use super::limits::{
    FEED_CAPACITY, FEED_HEARTBEAT_INTERVAL, FEED_IDLE_TIMEOUT, FEED_LINE_BYTES_MAX, REQUEST_BYTES_MAX,
    REQUEST_TIMEOUT_MAX,
};
use super::term::time_remaining;
use super::{Client, FeedItem};
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;
use crate::storage::Lease;

const SUBMIT_PATH: &str = "/-/owner/submit";
const FEED_PATH: &str = "/-/owner/news";
/// Maximum size of a command's response.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Lines buffered for a slow connection before the feed blocks.
const LINES_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
struct SubmitRequest {
    #[serde(rename = "ask")]
    request: CommandRequest,
    /// Whether an earlier attempt may have applied the command.
    is_retry: bool,
}

/// The wire form of an [`AttemptResult`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SubmitResponse {
    #[serde(rename = "done")]
    Success(CommandResponse),
    #[serde(rename = "refused")]
    Rejected(ApiError),
    Retry,
    #[serde(rename = "doubt")]
    OutcomeUnknown,
    #[serde(rename = "lost")]
    ActorLost,
    NotOwner,
}

impl From<AttemptResult> for SubmitResponse {
    fn from(result: AttemptResult) -> SubmitResponse {
        match result {
            Ok(response) => SubmitResponse::Success(response),
            Err(AttemptError::Rejected(error)) => SubmitResponse::Rejected(error),
            Err(AttemptError::Retry) => SubmitResponse::Retry,
            Err(AttemptError::OutcomeUnknown) => SubmitResponse::OutcomeUnknown,
            Err(AttemptError::ActorLost) => SubmitResponse::ActorLost,
            Err(AttemptError::NotOwner) => SubmitResponse::NotOwner,
        }
    }
}

impl From<SubmitResponse> for AttemptResult {
    fn from(wire: SubmitResponse) -> AttemptResult {
        match wire {
            SubmitResponse::Success(response) => Ok(response),
            SubmitResponse::Rejected(error) => Err(AttemptError::Rejected(error)),
            SubmitResponse::Retry => Err(AttemptError::Retry),
            SubmitResponse::OutcomeUnknown => Err(AttemptError::OutcomeUnknown),
            SubmitResponse::ActorLost => Err(AttemptError::ActorLost),
            SubmitResponse::NotOwner => Err(AttemptError::NotOwner),
        }
    }
}

/// Sends a command to the lease holder.
pub(super) async fn submit(
    http: &Http,
    lease: &Lease,
    command: &CommandRequest,
    is_retry: bool,
    deadline: Mono,
    now: Mono,
) -> AttemptResult {
    let Some(time_limit) = time_remaining(deadline, now) else { return Err(AttemptError::Retry) };
    let Ok(addr) = lease.address.parse::<SocketAddr>() else { return Err(AttemptError::NotOwner) };
    let timeout_ms = u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX);
    let submit = SubmitRequest { request: CommandRequest { timeout_ms, ..command.clone() }, is_retry };
    let body = serde_json::to_vec(&submit).map_err(|_| ApiError::Internal)?;
    let request = Request::post(SUBMIT_PATH)
        .header(http::header::HOST, lease.address.as_str())
        .header(AUTHORIZATION, format!("Bearer {}", lease.key))
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(body))
        .map_err(|_| ApiError::Internal)?;
    match http.call(addr, request, time_limit, RESPONSE_BYTES_MAX).await {
        Ok(response) if response.status() == StatusCode::OK => {
            let wire = serde_json::from_slice::<SubmitResponse>(response.body());
            wire.map_or(Err(AttemptError::OutcomeUnknown), AttemptResult::from)
        }
        // The key was rejected or the route is unknown, so the peer is not the owner named in the lease.
        Ok(_) => Err(AttemptError::NotOwner),
        Err(error) if error.reached => Err(AttemptError::OutcomeUnknown),
        Err(_) => Err(AttemptError::NotOwner),
    }
}

/// Reads the lease holder's event feed until the connection or the term ends. Durable items advance `from`.
pub(super) async fn subscribe(
    http: &Http,
    lease: &Lease,
    (gateway, topology): (&str, &Topology),
    from: &mut [Position],
    sender: &mpsc::Sender<FeedItem>,
    silence: &Silence,
) -> Result<(), SubscriberGone> {
    let Ok(addr) = lease.address.parse::<SocketAddr>() else { return Ok(()) };
    let topology = topology.id();
    let positions = from.iter().map(|p| p.0.to_string()).collect::<Vec<_>>().join(",");
    let request = Request::get(format!("{FEED_PATH}?gateway={gateway}&topology={topology}&from={positions}"))
        .header(http::header::HOST, lease.address.as_str())
        .header(AUTHORIZATION, format!("Bearer {}", lease.key))
        .body(());
    let Ok(request) = request else { return Ok(()) };
    let (head, ()) = request.into_parts();
    let mut payload = Payload::Kept(Bytes::new());
    let response = http.send(addr, head, &mut payload, FEED_IDLE_TIMEOUT, FEED_IDLE_TIMEOUT).await;
    let Ok(response) = response else { return Ok(()) };
    if response.status() != StatusCode::OK {
        return Ok(());
    }
    let mut body = response.into_body();
    let mut line = BytesMut::new();
    loop {
        silence.begin();
        let frame = tokio::select! {
            frame = timeout(FEED_IDLE_TIMEOUT, body.frame()) => frame,
            () = sender.closed() => return Err(SubscriberGone),
        };
        let Ok(Some(Ok(frame))) = frame else { return Ok(()) };
        silence.end();
        let Ok(data) = frame.into_data() else { continue };
        line.extend_from_slice(&data);
        while let Some(end) = line.iter().position(|b| *b == b'\n') {
            let full_line = line.split_to(end + 1);
            let text = &full_line[..end];
            if text.is_empty() {
                continue;
            }
            let Ok(item) = serde_json::from_slice::<FeedItem>(text) else {
                tracing::warn!("cannot parse an item of the owner's event feed; resubscribing");
                return Ok(());
            };
            let reached = item.position();
            sender.send(item).await.map_err(|_| SubscriberGone)?;
            if let Some((shard, at)) = reached
                && let Some(position) = from.get_mut(shard as usize)
            {
                *position = at;
            }
        }
        if line.len() > FEED_LINE_BYTES_MAX {
            return Ok(());
        }
    }
}

/// Posts JSON to a route of the owner. `None` if there is no valid response.
pub(super) async fn call<A: Serialize, B: DeserializeOwned>(
    http: &Http,
    lease: &Lease,
    path: &str,
    payload: &A,
    time_limit: Duration,
    bytes_max: usize,
) -> Option<B> {
    let addr = lease.address.parse::<SocketAddr>().ok()?;
    let request = Request::post(path)
        .header(http::header::HOST, lease.address.as_str())
        .header(AUTHORIZATION, format!("Bearer {}", lease.key))
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(serde_json::to_vec(payload).ok()?))
        .ok()?;
    let response = http.call(addr, request, time_limit, bytes_max).await.ok()?;
    if response.status() == StatusCode::OK { serde_json::from_slice(response.body()).ok() } else { None }
}

/// The two routes that other processes use. Mount them at the root of the chat port.
pub fn routes(client: &Client) -> Router {
    Router::new()
        .route(SUBMIT_PATH, post(handle_submit))
        .route(FEED_PATH, get(handle_subscribe))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .with_state(client.clone())
}

/// Whether the request carries this term's key. Compares hashes to avoid a timing side channel.
pub(super) fn has_key(headers: &HeaderMap, key: &str) -> bool {
    seawall_net::auth::bearer(headers)
        .is_some_and(|presented| Sha256::digest(presented) == Sha256::digest(key.as_bytes()))
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

async fn handle_submit(State(client): State<Client>, headers: HeaderMap, body: Bytes) -> Response<Body> {
    let OwnerState::Local(term) = client.owner_state() else { return empty_response(StatusCode::CONFLICT) };
    if !has_key(&headers, &term.key) {
        return empty_response(StatusCode::UNAUTHORIZED);
    }
    let Ok(submit) = serde_json::from_slice::<SubmitRequest>(&body) else {
        return empty_response(StatusCode::BAD_REQUEST);
    };
    let time_limit = std::time::Duration::from_millis(submit.request.timeout_ms).min(REQUEST_TIMEOUT_MAX);
    let deadline = term.clock.now() + time_limit;
    let Some(_permit) = client.0.leadership.admit() else { return empty_response(StatusCode::CONFLICT) };
    let wire = SubmitResponse::from(term.submit(submit.request, deadline, submit.is_retry).await);
    match serde_json::to_vec(&wire) {
        Ok(json) => {
            let mut response = Response::new(Body::from(json));
            response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
            response
        }
        Err(_) => empty_response(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

#[derive(Deserialize)]
struct SubscribeQuery {
    gateway: String,
    /// The id of the topology that `from` refers to. Earlier builds send none.
    topology: Option<String>,
    from: String,
}

async fn handle_subscribe(
    State(client): State<Client>,
    Query(query): Query<SubscribeQuery>,
    headers: HeaderMap,
) -> Response<Body> {
    let OwnerState::Local(term) = client.owner_state() else { return empty_response(StatusCode::CONFLICT) };
    if !has_key(&headers, &term.key) {
        return empty_response(StatusCode::UNAUTHORIZED);
    }
    let from = query.from.split(',').map(|p| p.parse().map(Position)).collect::<Result<Vec<_>, _>>();
    let Ok(mut from) = from else { return empty_response(StatusCode::BAD_REQUEST) };
    let is_other_topology = query.topology.is_some_and(|topology| topology != term.storage.topology().id());
    if is_other_topology || from.len() != term.storage.shards() as usize {
        return empty_response(StatusCode::CONFLICT);
    }
    let (sender, mut receiver) = mpsc::channel(FEED_CAPACITY);
    let (lines, body) = mpsc::channel::<Bytes>(LINES_MAX);
    let (tasks, guard) = (term.tasks.clone(), term.track_remote_subscriber());
    tasks.critical("chat-event-stream", async move {
        client.0.leadership.set_has_standby(true);
        // Ends with the term, or when the task below stops reading.
        drop(EventFeed::new(&term, query.gateway, sender, &mut from).run().await);
        drop(guard);
        client.0.leadership.set_has_standby(term.remote_subscriber_count() > 0);
    });
    tasks.critical("chat-event-writer", async move {
        loop {
            let line = match timeout(FEED_HEARTBEAT_INTERVAL, receiver.recv()).await {
                Ok(Some(item)) => match serde_json::to_vec(&item) {
                    Ok(mut line) => {
                        line.push(b'\n');
                        Bytes::from(line)
                    }
                    Err(_) => return,
                },
                Ok(None) => return,
                Err(_) => Bytes::from_static(b"\n"),
            };
            if lines.send(line).await.is_err() {
                return;
            }
        }
    });
    let mut response = Response::new(Body::new(Lines(body)));
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/x-ndjson"));
    response
}

/// A streaming body that ends when its sender is dropped.
struct Lines(mpsc::Receiver<Bytes>);

impl http_body::Body for Lines {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0.poll_recv(cx).map(|line| line.map(|bytes| Ok(Frame::data(bytes))))
    }
}
