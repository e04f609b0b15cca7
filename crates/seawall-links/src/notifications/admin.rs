//! `/api/v1/webhooks`: shows, retries and discards the undelivered messages of webhooks and purges.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use seawall_net::body;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_store::outbox::{Admin, AdminError, Backlog, Message};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::api::{self, Api, problems};
use crate::service::LinkError;
use crate::storage::StorageError;

/// Failed messages per page. Each includes its body.
const PAGE_SIZE: u32 = 50;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DestinationList {
    pub destinations: Vec<DestinationStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DestinationStatus {
    /// `webhook:NAME` or `purge:NAME`.
    pub destination: String,
    /// False if it has messages, but is not in this process's configuration.
    pub configured: bool,
    pub pending: u64,
    pub failed: u64,
    /// Since when the oldest pending message has been waiting.
    pub pending_since: Option<String>,
    /// This process's last error, while messages are left.
    pub last_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedPage {
    /// Oldest first.
    pub messages: Vec<FailedMessage>,
    /// Cursor to pass as `after` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedMessage {
    /// The value of `webhook-id`.
    pub id: String,
    pub created_at: String,
    pub attempts: u32,
    pub error: String,
    /// A webhook's payload, or the code to purge.
    pub body: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SelectMessages {
    /// `webhook:NAME` or `purge:NAME`.
    pub destination: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessageCount {
    pub messages: u64,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct FailedQuery {
    /// `webhook:NAME` or `purge:NAME`.
    destination: String,
    /// The `next` of the previous page.
    after: Option<String>,
}

pub(crate) fn routes(routes: &mut Routes<Arc<Api>>) {
    let list = Operation::new("get", "/api/v1/webhooks", "listWebhooks", "Count the undelivered messages");
    routes.add(list.returns::<DestinationList>(200, "Every webhook and cache."), status);
    let list = Operation::new("get", "/api/v1/webhooks/failed", "listFailedMessages", "List failed messages");
    routes.add(list.query::<FailedQuery>().returns::<FailedPage>(200, "A page of messages."), failed);
    let post = |path, id, summary| {
        let operation = Operation::new("post", path, id, summary).body::<SelectMessages>();
        operation.returns::<MessageCount>(200, "The number of messages.")
    };
    routes.add(post("/api/v1/webhooks/retry", "retryMessages", "Send undelivered messages again now"), retry);
    routes.add(post("/api/v1/webhooks/discard", "discardMessages", "Delete undelivered messages"), discard);
}

async fn status(State(api): State<Arc<Api>>) -> Result<Json<DestinationList>, Problem> {
    let admin = admin(&api)?;
    let backlogs = admin.destinations().await.map_err(problem)?;
    let status = |(destination, backlog): (String, Backlog)| DestinationStatus {
        configured: admin.is_configured(&destination),
        destination,
        pending: backlog.pending,
        failed: backlog.failed,
        pending_since: backlog.pending_since.map(|at| at.to_string()),
        last_error: backlog.last_error,
    };
    Ok(Json(DestinationList { destinations: backlogs.into_iter().map(status).collect() }))
}

async fn failed(
    State(api): State<Arc<Api>>,
    query: Result<Query<FailedQuery>, QueryRejection>,
) -> Result<Json<FailedPage>, Problem> {
    let FailedQuery { destination, after } = api::query(query)?;
    let after = after.unwrap_or_default();
    let (found, next) = admin(&api)?.failed(&destination, &after, PAGE_SIZE).await.map_err(problem)?;
    let message = |message: Message| FailedMessage {
        id: message.id,
        created_at: message.created_at.to_string(),
        attempts: message.attempts,
        error: message.error.unwrap_or_default(),
        body: String::from_utf8_lossy(&message.body).into_owned(),
    };
    Ok(Json(FailedPage { messages: found.into_iter().map(message).collect(), next }))
}

async fn retry(State(api): State<Arc<Api>>, request: Request) -> Result<Json<MessageCount>, Problem> {
    let destination = selected(&api, request).await?;
    Ok(Json(MessageCount { messages: admin(&api)?.retry(&destination).await.map_err(problem)? }))
}

async fn discard(State(api): State<Arc<Api>>, request: Request) -> Result<Json<MessageCount>, Problem> {
    let destination = selected(&api, request).await?;
    let messages = admin(&api)?.discard(&destination).await.map_err(problem)?;
    tracing::info!(destination, messages, "discarded undelivered messages");
    Ok(Json(MessageCount { messages }))
}

async fn selected(api: &Api, request: Request) -> Result<String, Problem> {
    let (head, body) = request.into_parts();
    let select: SelectMessages = body::parse(&body::read(&head.headers, body, api.body_max).await?)?;
    Ok(select.destination)
}

fn admin(api: &Api) -> Result<Admin<'_>, Problem> {
    let started = api.service.notifications.0.as_deref().ok_or_else(problems::unknown_endpoint)?;
    Ok(Admin::new(&started.outbox, started.destinations.names().collect()))
}

fn problem(error: AdminError) -> Problem {
    match error {
        AdminError::UnknownDestination => {
            let message = "there is no such destination; `seawall links webhooks` lists them";
            Problem::not_found(message).with_code("destination_not_found")
        }
        AdminError::InvalidCursor => problems::bad_query("after: use the `next` of the previous page"),
        AdminError::Store(error) => {
            api::problem(LinkError::Store(StorageError::Unavailable(error.to_string())))
        }
    }
}
