//! Endpoints for server administrators: people who manage accounts with their own login. Discord has no such role.

use serde_json::json;

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{account_changes, accounts};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::id::Id;
use crate::storage::administration::{Allowed, Setting};
use crate::storage::{Storage, StorageError};

/// Accounts per page.
const LIMIT_MAX: i64 = 1000;
const LIMIT_DEFAULT: usize = 100;
/// Maximum characters in a search for a name.
const QUERY_MAX: usize = 100;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/server", Bucket::Reads, get);
    table.patch("/server", Bucket::Changes, modify);
    table.get("/server/users", Bucket::Reads, list_users);
    table.patch("/server/users/{user_id}", Bucket::Changes, modify_user);
    table.post("/server/users/{user_id}/deactivate", Bucket::Changes, deactivate);
    table.post("/server/users/{user_id}/reactivate", Bucket::Changes, reactivate);
    table.post("/server/users/{user_id}/password-reset", Bucket::Changes, reset_password);
}

/// Makes the first person a server administrator. If any visitor could have been that person (`is_open`), there must be
/// no bot to take over.
pub(super) async fn appoint_first(storage: &Storage, user: Id, is_open: bool) {
    let appoint = async {
        if !is_open || storage.accounts(Id(0), "", 2).await?.len() == 1 {
            storage.set_administrator(user, true).await?;
            tracing::info!(%user, "first server administrator appointed");
        }
        Ok::<_, StorageError>(())
    };

    if let Err(error) = appoint.await {
        tracing::warn!(%user, %error, "cannot appoint the first server administrator; use `seawall chat user promote`");
    }
}

/// Checks that a setting lets the caller do what it governs.
pub(super) async fn require_allowed(ctx: &RequestContext, setting: Setting) -> Result<(), ApiError> {
    match ctx.api.storage.server_setting(setting).await? {
        Allowed::Everyone => Ok(()),
        Allowed::Administrators => require_administrator(ctx).await,
    }
}

async fn require_administrator(ctx: &RequestContext) -> Result<(), ApiError> {
    if ctx.api.storage.is_administrator(ctx.me.id).await? {
        Ok(())
    } else {
        Err(ApiError::MissingPermissions)
    }
}

/// The settings, and what they let the caller do. Any user may read them.
async fn get(ctx: RequestContext) -> HandlerResult {
    let storage = &ctx.api.storage;
    let is_administrator = storage.is_administrator(ctx.me.id).await?;
    let guilds = storage.server_setting(Setting::GuildCreation).await?;
    let bots = storage.server_setting(Setting::BotCreation).await?;

    Ok(Reply::Json(json!({
        "administrator": is_administrator,
        "guild_creation": guilds,
        "bot_creation": bots,
        "can_create_guilds": is_administrator || guilds == Allowed::Everyone,
        "can_create_bots": is_administrator || (bots == Allowed::Everyone && !ctx.me.bot),
    })))
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;

    let mut form = ctx.form().await?;
    let mut values = Vec::new();
    for setting in [Setting::GuildCreation, Setting::BotCreation] {
        match form.value(setting.name()).map(serde_json::from_value::<Allowed>) {
            Some(Ok(value)) => values.push((setting, value)),
            Some(Err(_)) => {
                let message = "Value must be one of ('everyone', 'administrators').";
                form.add_error(setting.name(), "BASE_TYPE_CHOICES", message);
            }
            None => {}
        }
    }
    form.finish()?;

    if !values.is_empty() {
        ctx.api.storage.set_server_settings(&values).await?;
        tracing::info!(by = ctx.me.id.0, ?values, "server settings changed");
    }
    get(ctx).await
}

async fn list_users(ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;

    let limit = ctx.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?;
    let after = ctx.query_id("after")?.unwrap_or_default();
    let mut form = Form::new(json!({ "query": ctx.query("query") }))?;
    let query = form.text("query", 0..=QUERY_MAX, TextKind::TrimmedLine).unwrap_or_default();
    form.finish()?;

    let page = ctx.api.storage.accounts(after, &query, limit).await?;
    Ok(Reply::Json(page.iter().map(account_changes::describe).collect()))
}

async fn modify_user(mut ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;
    let form = ctx.form().await?;
    account_changes::update(&ctx.api, ctx.id("user_id")?, form, Some(ctx.me.id)).await
}

async fn deactivate(ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;
    account_changes::deactivate(&ctx.api, ctx.id("user_id")?, Some(ctx.me.id)).await
}

async fn reactivate(ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;
    account_changes::reactivate(&ctx.api, ctx.id("user_id")?, Some(ctx.me.id)).await
}

async fn reset_password(ctx: RequestContext) -> HandlerResult {
    require_administrator(&ctx).await?;
    let pages = ctx.api.accounts.as_ref().ok_or(ApiError::NotFound)?;

    let user = accounts::person(&ctx.api.storage, ctx.param("user_id")).await?;
    let reply = accounts::link_reply(pages.reset_link_from(ctx.me.id.to_sql(), user.to_sql()).await)?;
    tracing::info!(%user, by = ctx.me.id.0, "password reset link given to a server administrator");
    Ok(reply)
}
