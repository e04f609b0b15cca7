//! Operator endpoints for retention policies and account deletion.

use super::{AdminRequest, parse_id};
use crate::api::context::{HandlerResult, Reply};
use crate::api::retention;
use crate::command::Command;
use crate::error::ApiError;
use crate::id::Id;
use crate::owner::deletion_json;
use crate::storage::Subject;

/// Deletions per page.
const PAGE_MAX: usize = 1000;

/// The guild or user in the path, which must exist.
async fn subject(ctx: &AdminRequest) -> Result<Subject, ApiError> {
    if ctx.param("guild_id").is_empty() {
        let user = parse_id(ctx.param("user_id"), "user_id")?;
        ctx.api.storage.user(user).await?.map(|_| Subject::User(user)).ok_or(ApiError::UnknownUser)
    } else {
        let guild = parse_id(ctx.param("guild_id"), "guild_id")?;
        ctx.api.replica.guild(guild).await?.map(|_| Subject::Guild(guild)).ok_or(ApiError::UnknownGuild)
    }
}

pub(super) async fn get_policy(ctx: AdminRequest) -> HandlerResult {
    retention::show(&ctx.api, subject(&ctx).await?).await
}

pub(super) async fn put_policy(mut ctx: AdminRequest) -> HandlerResult {
    let form = ctx.form().await?;
    let command = retention::parse(form, subject(&ctx).await?)?;
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

pub(super) async fn delete_user(ctx: AdminRequest) -> HandlerResult {
    let user = parse_id(ctx.param("user_id"), "user_id")?;
    let transfer_guilds = ctx.query("transfer_guilds").map_or(Ok(false), str::parse).map_err(|_| {
        ApiError::field("transfer_guilds", "BOOLEAN_TYPE_CONVERT", "Must be either true or false.")
    })?;
    let result = ctx.submit(Command::DeleteUser { user, transfer_guilds }).await;
    ctx.api.tokens.invalidate_all();
    result?;
    get_deletion(ctx).await
}

pub(super) async fn get_deletion(ctx: AdminRequest) -> HandlerResult {
    let user = parse_id(ctx.param("user_id"), "user_id")?;
    let deletion = ctx.api.storage.deletion(user).await?.ok_or(ApiError::UnknownUser)?;
    Ok(Reply::Json(deletion_json(&ctx.api.storage, &[deletion]).await?.pop().unwrap_or_default()))
}

pub(super) async fn list_deletions(ctx: AdminRequest) -> HandlerResult {
    let after = ctx.query("after").map_or(Ok(Id(0)), |text| parse_id(text, "after"))?;
    let page = ctx.api.storage.deletions(after, PAGE_MAX).await?;
    Ok(Reply::Json(deletion_json(&ctx.api.storage, &page).await?.into()))
}
