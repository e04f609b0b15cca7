//! The owners' HTTP protocol: commands as JSON, ephemeral events as newline-delimited JSON. `links` is the other end of
//! the latter. Processes find each other's addresses and keys in the store.
//!
//! A process of a release without ranges sends all its commands to one member, and expects durable events in that
//! member's feed too.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http_body::Frame;
use seawall_cluster::ownership::{CallError, Member};
use seawall_policy::Mono;
use seawall_store::Position;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actors::{ActorKey, AttemptError, AttemptResult};
use super::feed_item::FeedItem;
use super::interest::Filter;
use super::limits::{FEED_HEARTBEAT_INTERVAL, REQUEST_BYTES_MAX};
use super::term::time_remaining;
use super::{Client, Subscription, ephemeral, routing};
use crate::command::{CommandRequest, CommandResponse};
use crate::error::ApiError;

/// Reports the processes and their ranges. Needs the admin token.
pub const OWNERSHIP_PATH: &str = "/-/ownership";
const SUBMIT_PATH: &str = "/-/owner/submit";
pub(super) const FEED_PATH: &str = "/-/owner/news";
pub(super) const INTEREST_PATH: &str = "/-/owner/interest";
/// Maximum size of a command's response.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Lines buffered for a slow connection before the feed blocks.
const LINES_MAX: usize = 64;
/// How long a stopping process serves feeds while it still has ranges. Processes that stop together keep theirs, and
/// each one's drain would wait for the others' connections.
const HAND_OVER_WAIT: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct SubmitRequest {
    #[serde(rename = "ask")]
    request: CommandRequest,
    /// Whether an earlier attempt may have applied the command.
    is_retry: bool,
    /// A release without ranges names none.
    #[serde(default)]
    actor: Option<ActorKey>,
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

/// Sends a command to its actor's owner.
pub(super) async fn submit(
    client: &Client,
    owner: &Member,
    actor_key: ActorKey,
    request: &CommandRequest,
    deadline: Mono,
    is_retry: bool,
) -> AttemptResult {
    let Some(time_limit) = time_remaining(deadline, client.0.clock.now()) else {
        return Err(AttemptError::Retry);
    };
    let timeout_ms = u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX);
    let request = CommandRequest { timeout_ms, ..request.clone() };
    let request = SubmitRequest { request, is_retry, actor: Some(actor_key) };

    let ownership = &client.0.ownership;
    match ownership
        .call_json::<SubmitResponse>(owner, SUBMIT_PATH, &request, time_limit, RESPONSE_BYTES_MAX)
        .await
    {
        Ok(response) => response.into(),
        Err(CallError::NotProcessed) => Err(AttemptError::NotOwner),
        Err(CallError::OutcomeUnknown) => Err(AttemptError::OutcomeUnknown),
    }
}

/// The routes that other processes use, which need this process's key, and [`OWNERSHIP_PATH`]. Mount them at the root
/// of the chat port.
pub fn routes(client: &Client) -> Router {
    Router::new()
        .route(SUBMIT_PATH, post(handle_submit))
        .route(FEED_PATH, get(handle_subscribe))
        .route(INTEREST_PATH, post(handle_interest))
        .route(
            OWNERSHIP_PATH,
            get(async |State(client): State<Client>| Json(client.0.ownership.view().report())),
        )
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .with_state(client.clone())
}

/// Extracts the client for a request that carries this process's key.
struct FromMember(Client);

impl FromRequestParts<Client> for FromMember {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, client: &Client) -> Result<FromMember, StatusCode> {
        let is_allowed = client.0.ownership.is_from_member(&parts.headers);
        is_allowed.then(|| FromMember(client.clone())).ok_or(StatusCode::UNAUTHORIZED)
    }
}

async fn handle_submit(
    FromMember(client): FromMember,
    body: Bytes,
) -> Result<Json<SubmitResponse>, StatusCode> {
    let SubmitRequest { request, is_retry, actor } =
        serde_json::from_slice(&body).map_err(|_| StatusCode::BAD_REQUEST)?;
    let deadline = client.deadline_of(&request);
    let result = match actor {
        Some(actor_key) => match client.0.ownership.admit_forwarded(actor_key.range()).await {
            Some(permit) => client.execute(permit, actor_key, request, deadline, is_retry).await,
            None => Err(AttemptError::NotOwner),
        },
        None => match routing::actor_of(&client.0.storage, &request).await {
            Ok(actor_key) => client.attempt(actor_key, &request, deadline, is_retry).await,
            Err(error) => Err(error.into()),
        },
    };
    Ok(Json(result.into()))
}

#[derive(Deserialize)]
struct FeedQuery {
    gateway: String,
    /// The positions after which a release without ranges wants the durable events.
    from: Option<String>,
    /// The id of the topology that `from` refers to. Earlier builds send none.
    topology: Option<String>,
}

async fn handle_interest(
    FromMember(client): FromMember,
    Query(query): Query<FeedQuery>,
    body: Bytes,
) -> StatusCode {
    let Some(filter) = Filter::decode(body) else { return StatusCode::BAD_REQUEST };
    if client.0.publisher.set_filter(&query.gateway, filter) { StatusCode::OK } else { StatusCode::CONFLICT }
}

async fn handle_subscribe(
    FromMember(client): FromMember,
    Query(query): Query<FeedQuery>,
) -> Result<Response, StatusCode> {
    if client.0.tasks.is_stopping() {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    let is_whole = query.from.is_some();
    let mut view = client.0.ownership.subscribe();
    let mut feed = match &query.from {
        Some(from) => {
            let from = positions(&client, from, query.topology.as_deref())?;
            client.subscribe(query.gateway, from)
        }
        None => {
            let (sender, feed) = Subscription::channel();
            let (owner, filter) = (client.clone(), client.0.publisher.register(&query.gateway));
            client.0.tasks.critical("chat-event-stream", async move {
                drop(ephemeral::serve(&owner, &query.gateway, filter, &sender).await);
            });
            feed
        }
    };
    let (lines, body) = mpsc::channel::<Bytes>(LINES_MAX);
    client.0.tasks.clone().critical("chat-event-writer", async move {
        let has_drained = async {
            client.0.tasks.stopping().await;
            let mut view = client.0.ownership.subscribe();
            drop(timeout(HAND_OVER_WAIT, view.wait_for(|view| view.terms().next().is_none())).await);
        };
        tokio::select! {
            _ = write_lines(&mut feed, is_whole, &lines) => {}
            _ = client.0.storage.shards.until_outdated() => {}
            () = has_drained => {}
            // Such a subscriber reports its presences again only when a feed begins.
            _ = view.changed(), if is_whole => {}
        }
    });
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::new(Lines(body))).into_response())
}

/// Processes reopen the store at slightly different times after a split or a new history, so positions of another
/// topology are refused.
fn positions(client: &Client, from: &str, topology: Option<&str>) -> Result<Vec<Position>, StatusCode> {
    let from = from.split(',').map(|p| p.parse().map(Position)).collect::<Result<Vec<_>, _>>();
    let (from, storage) = (from.map_err(|_| StatusCode::BAD_REQUEST)?, &client.0.storage);
    let is_other_topology = topology.is_some_and(|topology| topology != storage.topology().id());
    if is_other_topology || from.len() != storage.shards() as usize {
        Err(StatusCode::CONFLICT)
    } else {
        Ok(from)
    }
}

/// Runs until the connection ends. `is_whole` selects the items that a release without ranges knows.
async fn write_lines(feed: &mut Subscription, is_whole: bool, lines: &mpsc::Sender<Bytes>) -> Option<()> {
    let mut item = is_whole.then_some(FeedItem::Owner { epoch: 0 });
    loop {
        let mut line = item.map_or(Ok(Vec::new()), |item| serde_json::to_vec(&item)).ok()?;
        line.push(b'\n');
        lines.send(line.into()).await.ok()?;
        let next = timeout(FEED_HEARTBEAT_INTERVAL, feed.next()).await.ok();
        item = if is_whole { next.and_then(for_release_without_ranges) } else { next };
    }
}

fn for_release_without_ranges(item: FeedItem) -> Option<FeedItem> {
    match item {
        FeedItem::Ranges(_) | FeedItem::Subscribed { .. } => None,
        FeedItem::Durable { shard, at, event } if event.t.is_newer_than_0_2() => {
            Some(FeedItem::Progress { shard, at })
        }
        item => Some(item),
    }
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
