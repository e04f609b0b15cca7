//! Endpoints with which people create and manage their bots. An application shares its id with its bot.

use serde_json::{Value, json};

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{Api, account_changes, revoked_invites, server, users};
use crate::command::{Command, CommandResponse};
use crate::error::ApiError;
use crate::id::{Id, parse_id};
use crate::owner::decide::raw;
use crate::storage::accounts::Account;
use crate::storage::administration::Setting;

/// Application flags that allow the privileged intents: presences, members and message content.
const PRIVILEGED: u64 = 1 << 12 | 1 << 14 | 1 << 18;
/// Documented settings that applications here do not have.
const UNSUPPORTED: &[&str] = &[
    "description",
    "icon",
    "cover_image",
    "team_id",
    "flags",
    "tags",
    "type",
    "max_participants",
    "explicit_content_filter",
    "bot_require_code_grant",
    "custom_install_url",
    "install_params",
    "integration_types_config",
    "interactions_endpoint_url",
    "role_connections_verification_url",
    "event_webhooks_url",
    "event_webhooks_status",
    "event_webhooks_types",
];

pub(super) fn register(table: &mut RouteTable) {
    table.get("/oauth2/applications/@me", Bucket::Reads, get_current);
    table.get("/applications/@me", Bucket::Reads, get_current);
    table.get("/applications", Bucket::Reads, list);
    table.post("/applications", Bucket::Changes, create);
    table.get("/applications/{application_id}", Bucket::Reads, get);
    table.patch("/applications/{application_id}", Bucket::Changes, modify);
    table.post("/applications/{application_id}/bot/reset", Bucket::Changes, reset_token);
    table.post("/applications/{application_id}/delete", Bucket::Changes, delete);
}

async fn get_current(ctx: RequestContext) -> HandlerResult {
    let account = ctx.api.storage.account(ctx.me.id).await?.ok_or(ApiError::Unauthorized)?;
    describe(&ctx.api, &account).await.map(Reply::Json)
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let mut applications = Vec::new();
    for id in ctx.api.storage.bots_of(ctx.me.id).await? {
        if let Some(bot) = ctx.api.storage.account(id).await? {
            applications.push(describe(&ctx.api, &bot).await?);
        }
    }
    Ok(Reply::Json(applications.into()))
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    if ctx.me.bot {
        return Err(ApiError::MissingPermissions);
    }
    server::require_allowed(&ctx, Setting::BotCreation).await?;

    let mut form = ctx.form().await?;
    let name = users::parse_username_in(&mut form, "name", Some(""));
    let username = form.required("name", name).unwrap_or_default();
    form.unsupported(UNSUPPORTED);
    form.unsupported(&["bot_public"]);
    form.finish()?;

    account_changes::check_can_own_another(&ctx.api, ctx.me.id).await?;
    let command = Command::CreateUser { username, global_name: None, bot: true };
    let response = ctx.submit(command).await.map_err(in_name_field)?;
    let created: Value = serde_json::from_str(response.body.get()).map_err(|_| ApiError::Internal)?;

    // A deactivation of the caller that ran meanwhile may have missed this bot, so the token needs a second check.
    let bot = managed(&ctx, parse_id(&created["user"]["id"]).ok_or(ApiError::Internal)?).await?;
    let mut application = describe(&ctx.api, &bot).await?;
    application["bot"]["token"] = created["token"].clone();
    Ok(Reply::Created(raw(&application)))
}

/// The owner process reports a taken name under `username`.
fn in_name_field(mut error: ApiError) -> ApiError {
    if let ApiError::Form(errors) = &mut error {
        errors.iter_mut().for_each(|(field, ..)| "name".clone_into(field));
    }
    error
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let id = ctx.id("application_id")?;
    if id == ctx.me.id {
        return get_current(ctx).await;
    }
    let bot = managed(&ctx, id).await?;
    describe(&ctx.api, &bot).await.map(Reply::Json)
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let mut bot = managed(&ctx, ctx.id("application_id")?).await?;

    let mut form = ctx.form().await?;
    let is_public = form.bool("bot_public");
    form.fixed("name", &json!(bot.user.username));
    form.unsupported(UNSUPPORTED);
    form.finish()?;

    if let Some(is_public) = is_public {
        ctx.api.storage.set_bot_public(bot.user.id, is_public).await?;
        bot.is_public = is_public;
    }
    describe(&ctx.api, &bot).await.map(Reply::Json)
}

async fn reset_token(ctx: RequestContext) -> HandlerResult {
    let user = managed(&ctx, ctx.id("application_id")?).await?.user.id;
    let response = revoke(&ctx, Command::ResetToken { user }).await?;
    tracing::info!(%user, by = ctx.me.id.0, "bot token reset");

    revoked_invites::delete(&ctx.api.storage, &ctx.api.owner, user).await?;
    Ok(Reply::Raw(response.body))
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let user = managed(&ctx, ctx.id("application_id")?).await?.user.id;
    revoke(&ctx, Command::DeleteUser { user, transfer_guilds: false }).await?;
    tracing::info!(%user, by = ctx.me.id.0, "bot deleted");
    Ok(Reply::Empty)
}

/// Submits a command that ends a bot's token, with the operator's authority.
async fn revoke(ctx: &RequestContext, command: Command) -> Result<CommandResponse, ApiError> {
    let result = ctx.api.submit(None, command, ctx.api.keys.next(), ctx.deadline()).await;
    ctx.api.tokens.invalidate_all();
    result
}

/// A bot that the caller may manage.
async fn managed(ctx: &RequestContext, id: Id) -> Result<Account, ApiError> {
    let storage = &ctx.api.storage;
    let bot = storage.account(id).await?.filter(|account| account.user.bot);
    let bot = bot.ok_or(ApiError::UnknownApplication)?;

    let is_allowed = storage.account(ctx.me.id).await?.is_some_and(|caller| caller.manages(&bot));
    if is_allowed { Ok(bot) } else { Err(ApiError::MissingPermissions) }
}

async fn describe(api: &Api, bot: &Account) -> Result<Value, ApiError> {
    let guilds = api.storage.guilds_of(bot.user.id).await?;
    let owners = api.storage.users(bot.owner.as_slice()).await?;
    // Libraries require an owner.
    let owner = owners.first().unwrap_or(&bot.user);

    Ok(json!({
        "id": bot.user.id,
        "name": bot.user.username,
        "icon": null,
        "description": "",
        "summary": "",
        "bot_public": bot.is_public,
        "bot_require_code_grant": false,
        "verify_key": "",
        "owner": owner,
        "team": null,
        "flags": PRIVILEGED,
        "flags_new": PRIVILEGED.to_string(),
        "bot": bot.user,
        "rpc_origins": [],
        "approximate_guild_count": guilds.len(),
        "approximate_user_install_count": 0,
        "approximate_user_authorization_count": 0,
        "type": null,
        "redirect_uris": [],
        "eligible_oauth2_scopes": [],
        "interactions_endpoint_url": null,
        "role_connections_verification_url": null,
        "explicit_content_filter": 0,
    }))
}
