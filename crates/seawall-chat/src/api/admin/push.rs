//! Operator endpoints that show, retry and discard undelivered push notifications.

use seawall_store::outbox::{Backlog, Message, Outbox, OutboxError};
use serde_json::{Value, json};

use super::AdminRequest;
use crate::api::HandlerResult;
use crate::api::context::Reply;
use crate::error::ApiError;
use crate::form::TextKind;

/// Failed messages per page.
const PAGE_SIZE: u32 = 100;
/// As long as an endpoint, whose origin it contains.
const DESTINATION_CHARS_MAX: usize = 2048;

pub(super) async fn status(ctx: AdminRequest) -> HandlerResult {
    let push = ctx.api.push()?;
    let (mut backlogs, webhooks) = (push.outbox.backlogs().await.map_err(unavailable)?, push.webhooks());
    for name in &webhooks {
        backlogs.entry((*name).to_owned()).or_default();
    }
    let describe = |(destination, backlog): (String, Backlog)| {
        json!({
            "configured": !destination.starts_with("webhook:") || webhooks.contains(&destination.as_str()),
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
    if !after.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(ApiError::field(
            "after",
            "STRING_TYPE_CONVERT",
            "Must be the `next` of the previous page.",
        ));
    }
    let outbox = known(&ctx, destination).await?;
    let found = outbox.failed(destination, after, PAGE_SIZE).await.map_err(unavailable)?;
    let describe = |message: &Message| {
        json!({
            "id": message.id,
            "created_at": message.created_at.to_string(),
            "attempts": message.attempts,
            "error": message.error,
            "body": String::from_utf8_lossy(&message.body),
        })
    };
    let next = found.get(PAGE_SIZE as usize - 1).map(|last| &last.id);
    Ok(Reply::Json(json!({ "messages": found.iter().map(describe).collect::<Value>(), "next": next })))
}

pub(super) async fn retry(mut ctx: AdminRequest) -> HandlerResult {
    let destination = selected(&mut ctx).await?;
    let messages = known(&ctx, &destination).await?.retry(&destination).await.map_err(unavailable)?;
    Ok(Reply::Json(json!({ "messages": messages })))
}

pub(super) async fn discard(mut ctx: AdminRequest) -> HandlerResult {
    let destination = selected(&mut ctx).await?;
    let messages = known(&ctx, &destination).await?.discard(&destination).await.map_err(unavailable)?;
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

/// Fails unless the destination is configured or has messages.
async fn known<'a>(ctx: &'a AdminRequest, destination: &str) -> Result<&'a Outbox, ApiError> {
    let push = ctx.api.push()?;
    let is_known = push.webhooks().contains(&destination)
        || push.outbox.backlogs().await.map_err(unavailable)?.contains_key(destination);
    is_known.then_some(&push.outbox).ok_or(ApiError::NotFound)
}

fn unavailable(error: OutboxError) -> ApiError {
    tracing::warn!(%error, "cannot list or change undelivered notifications");
    ApiError::Overloaded
}
