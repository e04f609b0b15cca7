//! Managing incoming webhooks. Their messages are in `token_messages`.

use serde_json::{Value, json};

use super::channels::parse_response;
use super::context::{ChannelAccess, GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{Api, meta};
use crate::bots::{BotRequest, Webhook};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::id::Id;
use crate::permissions::Permissions;

/// Maximum characters in a webhook's name.
const NAME_MAX: usize = 80;

pub(super) fn register(table: &mut RouteTable) {
    table.post("/channels/{channel_id}/webhooks", Bucket::Changes, create);
    table.get("/channels/{channel_id}/webhooks", Bucket::Reads, list_in_channel);
    table.get("/guilds/{guild_id}/webhooks", Bucket::Reads, list_in_guild);
    table.get("/webhooks/{webhook_id}", Bucket::Reads, get);
    table.patch("/webhooks/{webhook_id}", Bucket::Changes, modify);
    table.delete("/webhooks/{webhook_id}", Bucket::Changes, delete);
}

pub(super) async fn find(api: &Api, id: Id) -> Result<Webhook, ApiError> {
    let location = api.storage.channel_location(id).await?.ok_or(ApiError::UnknownWebhook)?;
    api.storage.webhook(location, id).await?.ok_or(ApiError::UnknownWebhook)
}

pub(super) fn parse_name(form: &mut Form, key: &str, min: usize) -> Option<String> {
    form.text(key, min..=NAME_MAX, TextKind::Name)
}

fn render(ctx: &RequestContext, webhook: &Webhook) -> Value {
    let Webhook { id, guild_id, channel_id, name, token, application_id, .. } = webhook;
    let origin = meta::gateway_url(&ctx.api, &ctx.headers).replacen("ws", "http", 1);
    json!({
        "id": id, "type": 1, "guild_id": guild_id, "channel_id": channel_id, "name": name, "avatar": null,
        "token": token, "application_id": application_id, "url": format!("{origin}/api/webhooks/{id}/{token}"),
    })
}

/// Responds with one webhook. A caller that has only its token is not told who created it.
pub(super) async fn reply(ctx: &RequestContext, webhook: &Webhook, with_user: bool) -> HandlerResult {
    let mut document = render(ctx, webhook);
    if let Some(creator) = webhook.creator_id.filter(|_| with_user)
        && let Some(user) = ctx.api.storage.shared_user(creator).await?
    {
        document["user"] = json!(user);
    }
    Ok(Reply::Json(document))
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut form = ctx.form().await?;
    let name = parse_name(&mut form, "name", 1);
    let name = form.required("name", name).unwrap_or_default();
    form.unsupported(&["avatar"]);
    form.finish()?;
    let response = ctx.submit_as(Some(ctx.me.id), channel, BotRequest::CreateWebhook { name }).await?;
    reply(&ctx, &parse_response(&response)?, true).await
}

fn may_manage(ctx: &RequestContext, guild: &GuildAccess, channel: Id) -> bool {
    guild.read(|g| g.permissions_in(ctx.me.id, channel, ctx.now())).has(Permissions::MANAGE_WEBHOOKS)
}

async fn list_in_channel(ctx: RequestContext) -> HandlerResult {
    let ChannelAccess::Guild { guild, channel, .. } = ctx.channel().await? else {
        return Err(ApiError::WrongChannelType);
    };
    if !may_manage(&ctx, &guild, channel.id) {
        return Err(ApiError::MissingPermissions);
    }
    list(&ctx, &guild, Some(channel.id)).await
}

async fn list_in_guild(ctx: RequestContext) -> HandlerResult {
    list(&ctx, &ctx.guild_requiring(Permissions::MANAGE_WEBHOOKS).await?, None).await
}

/// Leaves out the webhooks of channels in which the caller may not manage them, because a token allows posting there.
async fn list(ctx: &RequestContext, guild: &GuildAccess, channel: Option<Id>) -> HandlerResult {
    let mut all = ctx.api.storage.webhooks(guild.id).await?;
    all.retain(|w| channel.is_none_or(|id| id == w.channel_id) && may_manage(ctx, guild, w.channel_id));
    let with_user = |webhook: &Webhook| {
        let mut document = render(ctx, webhook);
        if let Some(user) = guild.read(|g| Some(json!(g.members.get(&webhook.creator_id?)?.user))) {
            document["user"] = user;
        }
        document
    };
    Ok(Reply::Json(all.iter().map(with_user).collect()))
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let webhook = find(&ctx.api, ctx.id("webhook_id")?).await?;
    match ctx.guild_by_id(webhook.guild_id).await {
        Err(ApiError::UnknownGuild) => Err(ApiError::UnknownWebhook),
        Err(error) => Err(error),
        Ok(guild) if may_manage(&ctx, &guild, webhook.channel_id) => reply(&ctx, &webhook, true).await,
        Ok(_) => Err(ApiError::MissingPermissions),
    }
}

async fn modify(ctx: RequestContext) -> HandlerResult {
    let (webhook, user) = (find(&ctx.api, ctx.id("webhook_id")?).await?, ctx.me.id);
    modify_as(ctx, Some(user), &webhook).await
}

/// Only a user may move a webhook, not the holder of its token.
pub(super) async fn modify_as(mut ctx: RequestContext, user: Option<Id>, webhook: &Webhook) -> HandlerResult {
    let mut form = ctx.form().await?;
    form.unsupported(if user.is_some() { &["avatar"] } else { &["avatar", "channel_id"] });
    let (name, channel) = (parse_name(&mut form, "name", 1), form.id("channel_id"));
    form.finish()?;
    let request = BotRequest::UpdateWebhook { webhook: webhook.id, name, channel };
    let response = ctx.submit_as(user, webhook.channel_id, request).await?;
    reply(&ctx, &parse_response(&response)?, user.is_some()).await
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    delete_as(&ctx, Some(ctx.me.id), &find(&ctx.api, ctx.id("webhook_id")?).await?).await
}

pub(super) async fn delete_as(ctx: &RequestContext, user: Option<Id>, webhook: &Webhook) -> HandlerResult {
    let request = BotRequest::DeleteWebhook { webhook: webhook.id };
    ctx.submit_as(user, webhook.channel_id, request).await.map(|_| Reply::Empty)
}
