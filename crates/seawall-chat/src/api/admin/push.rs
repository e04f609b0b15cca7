//! Operator endpoints that show, retry and discard undelivered push notifications.

use seawall_store::outbox::{AdminError, Backlog, Message};
use serde_json::{Value, json};

use super::AdminRequest;
use crate::api::context::{HandlerResult, Reply};
use crate::error::ApiError;
use crate::form::TextKind;

/// Failed messages per page.
const PAGE_SIZE: u32 = 100;
/// As long as an endpoint, whose origin it contains.
const DESTINATION_CHARS_MAX: usize = 2048;

pub(super) async fn status(ctx: AdminRequest) -> HandlerResult {
    let admin = ctx.api.push()?.admin();
    let backlogs = admin.destinations().await.map_err(api_error)?;
    let describe = |(destination, backlog): (String, Backlog)| {
        json!({
            "configured": !destination.starts_with("webhook:") || admin.is_configured(&destination),
            "destination": destination,
            "pending": backlog.pending,
            "failed": backlog.failed,
            "pending_since": backlog.pending_since.map(|at| at.to_string()),
            "last_error": backlog.last_error,
        })
    };
    Ok(Reply::Json(json!({ "destinations": Vec::from_iter(backlogs.into_iter().map(describe)) })))
}

pub(super) async fn failed(ctx: AdminRequest) -> HandlerResult {
    let (destination, after) = (ctx.query("destination")?, ctx.query("after").unwrap_or_default());
    let admin = ctx.api.push()?.admin();
    let (found, next) = admin.failed(destination, after, PAGE_SIZE).await.map_err(api_error)?;
    let describe = |message: &Message| {
        json!({
            "id": message.id,
            "created_at": message.created_at.to_string(),
            "attempts": message.attempts,
            "error": message.error,
            "body": String::from_utf8_lossy(&message.body),
        })
    };
    Ok(Reply::Json(json!({ "messages": found.iter().map(describe).collect::<Value>(), "next": next })))
}

pub(super) async fn retry(mut ctx: AdminRequest) -> HandlerResult {
    let destination = selected(&mut ctx).await?;
    let messages = ctx.api.push()?.admin().retry(&destination).await.map_err(api_error)?;
    Ok(Reply::Json(json!({ "messages": messages })))
}

pub(super) async fn discard(mut ctx: AdminRequest) -> HandlerResult {
    let destination = selected(&mut ctx).await?;
    let messages = ctx.api.push()?.admin().discard(&destination).await.map_err(api_error)?;
    tracing::info!(destination, messages, "discarded undelivered notifications");
    Ok(Reply::Json(json!({ "messages": messages })))
}

async fn selected(ctx: &mut AdminRequest) -> Result<String, ApiError> {
    let mut form = ctx.form().await?;
    let destination = form.text("destination", 1..=DESTINATION_CHARS_MAX, TextKind::Line);
    form.require("destination", destination.as_ref());
    form.finish()?;
    Ok(destination.unwrap_or_default())
}

fn api_error(error: AdminError) -> ApiError {
    match error {
        AdminError::UnknownDestination => ApiError::NotFound,
        AdminError::InvalidCursor => {
            ApiError::field("after", "STRING_TYPE_CONVERT", "Must be the `next` of the previous page.")
        }
        AdminError::Store(error) => {
            tracing::warn!(%error, "cannot list or change undelivered notifications");
            ApiError::Overloaded
        }
    }
}
