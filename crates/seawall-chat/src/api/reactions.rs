//! Reaction endpoints.

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::messages;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::model::Emoji;

/// Maximum users per page.
const LIMIT_MAX: i64 = 100;
const LIMIT_DEFAULT: usize = 25;

pub(super) fn register(table: &mut RouteTable) {
    let all = "/channels/{channel_id}/messages/{message_id}/reactions";
    let by_emoji = "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}";
    let own = "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}/@me";
    let by_user = "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}/{user_id}";
    table.delete(all, Bucket::Reactions, clear);
    table.get(by_emoji, Bucket::Reads, list);
    table.delete(by_emoji, Bucket::Reactions, clear_emoji);
    table.put(own, Bucket::Reactions, create);
    table.delete(own, Bucket::Reactions, delete_own);
    table.delete(by_user, Bucket::Reactions, delete_for_user);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let emoji = parse_emoji(&ctx)?;
    let limit = u32::try_from(ctx.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?).unwrap_or(u32::MAX);
    let after = ctx.query_id("after")?;
    let is_burst = match ctx.query("type") {
        None | Some("0") => false,
        Some("1") => true,
        Some(_) => return Err(ApiError::field("type", "BASE_TYPE_CHOICES", "Value must be one of {0, 1}.")),
    };
    let message = messages::find(&ctx).await?;
    if is_burst {
        return Ok(Reply::Json(serde_json::Value::Array(Vec::new())));
    }
    let (channel, location) = (message.channel_id, ctx.channel().await?.location());
    let read = ctx.api.storage.reactors(location, channel, message.id, &emoji, after, limit);
    Reply::json(&read.await?)
}

async fn create(ctx: RequestContext) -> HandlerResult {
    let emoji = parse_emoji(&ctx)?;
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    ctx.submit_no_content(Command::AddReaction { channel, message, emoji }).await
}

async fn delete_own(ctx: RequestContext) -> HandlerResult {
    let (emoji, user) = (parse_emoji(&ctx)?, ctx.me.id);
    remove(ctx, Some(emoji), Some(user)).await
}

async fn delete_for_user(ctx: RequestContext) -> HandlerResult {
    let (emoji, user) = (parse_emoji(&ctx)?, ctx.id("user_id")?);
    remove(ctx, Some(emoji), Some(user)).await
}

async fn clear_emoji(ctx: RequestContext) -> HandlerResult {
    let emoji = parse_emoji(&ctx)?;
    remove(ctx, Some(emoji), None).await
}

async fn clear(ctx: RequestContext) -> HandlerResult {
    remove(ctx, None, None).await
}

async fn remove(ctx: RequestContext, emoji: Option<String>, user: Option<crate::id::Id>) -> HandlerResult {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    ctx.submit_no_content(Command::RemoveReactions { channel, message, emoji, user }).await
}

fn parse_emoji(ctx: &RequestContext) -> Result<String, ApiError> {
    let text = ctx.param("emoji");
    if Emoji::is_valid(text) { Ok(text.to_owned()) } else { Err(ApiError::UnknownEmoji) }
}
