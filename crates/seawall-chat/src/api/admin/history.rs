//! Operator endpoints for the history tier.

use std::sync::atomic::Ordering;

use seawall_history::Error;
use seawall_policy::Wall;
use serde_json::json;

use super::AdminRequest;
use crate::api::context::{HandlerResult, Reply};
use crate::error::ApiError;
use crate::model::iso;
use crate::owner::HistoryJob;
use crate::storage::tier::{CLONED, read_error};

/// Reads only SQL, so it also responds while the tier is down.
pub(super) async fn status(ctx: AdminRequest) -> HandlerResult {
    let storage = &ctx.api.storage;
    let totals = storage.segment_totals().await?;
    let mover = HistoryJob::Mover.progress(storage).await?;
    let collector = HistoryJob::Collector.progress(storage).await?;

    let tier = storage.tier();
    let error = match tier {
        Some(tier) if tier.has_clone.load(Ordering::Relaxed) => Some(CLONED),
        Some(_) => mover.error.as_deref().or(collector.error.as_deref()),
        None => {
            (totals.segments > 0).then_some("messages have moved, but this process lacks chat.history.nodes")
        }
    };
    Ok(Reply::Json(json!({
        "enabled": tier.is_some(),
        "move_back": tier.is_some_and(|tier| tier.config.move_back),
        "messages": totals.messages,
        "segments": totals.segments,
        "bytes": totals.bytes,
        "moved_at": mover.finished_at.map(Wall).map(iso),
        "collected_at": collector.finished_at.map(Wall).map(iso),
        "nodes": tier.map(|tier| tier.client.nodes()).unwrap_or_default(),
        "error": error,
    })))
}

pub(super) async fn take_over(ctx: AdminRequest) -> HandlerResult {
    let refusal = |message: String| ApiError::field("keyspace", "HISTORY_TAKE_OVER", message);
    let tier = ctx.api.storage.tier().ok_or_else(|| refusal("chat.history.nodes is not set".to_owned()))?;

    tier.take_over().await.map_err(|error| match error {
        Error::Unavailable(_) => ApiError::from(read_error(error)),
        error => refusal(error.to_string()),
    })?;
    tracing::info!(keyspace = %tier.config.keyspace, "history keyspace taken over");
    Ok(Reply::Json(json!({ "holder": tier.identity.label() })))
}
