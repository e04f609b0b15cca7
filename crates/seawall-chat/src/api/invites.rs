//! Invite endpoints.

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::channels;
use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::id::Id;
use crate::model::{Invite, iso, parse_timestamp};
use crate::owner::decide::invites::invite_json;
use crate::permissions::Permissions;
use crate::state::GuildState;

/// Default `max_age` in seconds (one day).
const AGE_DEFAULT: u32 = 86_400;
/// Maximum `max_age` in seconds (one week). 0 means no expiry.
const AGE_MAX: u32 = 604_800;
/// Maximum `max_uses`. 0 means unlimited.
const USES_MAX: u32 = 100;
/// Longer codes are rejected without a lookup.
const CODE_LEN_MAX: usize = 64;
/// What Discord calls a channel that the reader cannot view.
const HIDDEN_NAME: &str = "___hidden___";

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/invites", Bucket::Reads, list_for_guild);
    table.get("/channels/{channel_id}/invites", Bucket::Reads, list_for_channel);
    table.post("/channels/{channel_id}/invites", Bucket::Changes, create);
    table.get("/invites/{code}", Bucket::Reads, get);
    table.post("/invites/{code}", Bucket::Changes, accept);
    table.delete("/invites/{code}", Bucket::Changes, delete);
}

async fn list_for_guild(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.guild().await?;
    let permissions = guild.read(|g| g.permissions(ctx.me.id, ctx.now()));
    if !permissions.has_any(Permissions::MANAGE_GUILD.with(Permissions::VIEW_AUDIT_LOG)) {
        return Err(ApiError::MissingPermissions);
    }
    let render = if permissions.has(Permissions::MANAGE_GUILD) { full } else { partial };
    let invites = of_members(&ctx, &guild).await?;
    Ok(Reply::Json(guild.read(|g| invites.iter().map(|i| render(i, g, ctx.me.id)).collect())))
}

async fn list_for_channel(ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let super::context::ChannelAccess::Guild { guild, permissions, .. } = ctx.channel().await? else {
        return Err(ApiError::WrongChannelType);
    };
    if !permissions.has(Permissions::MANAGE_CHANNELS) {
        return Err(ApiError::MissingPermissions);
    }
    let invites = of_members(&ctx, &guild).await?;
    let in_channel = invites.iter().filter(|i| i.channel_id == channel);
    Ok(Reply::Json(guild.read(|g| in_channel.map(|i| full(i, g, ctx.me.id)).collect())))
}

/// A guild's invites, without those of former members, which admit no one.
async fn of_members(ctx: &RequestContext, guild: &GuildAccess) -> Result<Vec<Invite>, ApiError> {
    let mut invites = ctx.api.storage.invites(guild.id).await?;
    guild.read(|g| invites.retain(|invite| g.members.contains_key(&invite.inviter.id)));
    Ok(invites)
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut form = ctx.form().await?;
    let command = Command::CreateInvite {
        channel,
        max_age: form.count("max_age", AGE_MAX).unwrap_or(AGE_DEFAULT),
        max_uses: form.count("max_uses", USES_MAX).unwrap_or(0),
        unique: form.bool("unique").unwrap_or(false),
    };
    form.unsupported(&["temporary", "target_type", "target_user_id", "target_application_id", "role_ids"]);
    form.finish()?;
    let response = ctx.submit(command).await?;
    invite_reply(&ctx, &channels::parse_response(&response)?, full).await
}

/// Any user with the code can see the invite's guild, and its channel unless that is private.
async fn get(ctx: RequestContext) -> HandlerResult {
    ctx.reject_unsupported(&["guild_scheduled_event_id"])?;
    ctx.query_flag("with_counts")?;
    let invite = ctx.api.storage.usable_invite(code(&ctx)?).await?;
    let invite = invite.ok_or(ApiError::UnknownInvite)?;
    invite_reply(&ctx, &invite, partial).await
}

/// Joins the invite's guild.
async fn accept(ctx: RequestContext) -> HandlerResult {
    // Any member could otherwise bring in a bot, and keep reading through it after a ban.
    if ctx.me.bot && ctx.api.storage.account(ctx.me.id).await?.is_some_and(|bot| bot.owner.is_some()) {
        return Err(ApiError::MissingPermissions);
    }

    let code = code(&ctx)?.to_owned();
    let response = ctx.submit(Command::UseInvite { code }).await?;
    invite_reply(&ctx, &channels::parse_response(&response)?, partial).await
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let code = code(&ctx)?.to_owned();
    let response = ctx.submit(Command::DeleteInvite { code }).await?;
    invite_reply(&ctx, &channels::parse_response(&response)?, partial).await
}

fn code(ctx: &RequestContext) -> Result<&str, ApiError> {
    let code = ctx.param("code");
    let is_code = (1..=CODE_LEN_MAX).contains(&code.len()) && code.bytes().all(|b| b.is_ascii_alphanumeric());
    if is_code { Ok(code) } else { Err(ApiError::UnknownInvite) }
}

/// Responds with the invite and its guild, whether or not the caller is a member.
async fn invite_reply(
    ctx: &RequestContext,
    invite: &Invite,
    render: fn(&Invite, &GuildState, Id) -> Value,
) -> HandlerResult {
    let state = ctx.api.replica.guild(invite.guild_id).await?;
    let state = state.ok_or(ApiError::UnknownInvite)?;
    let state = state.read();
    let mut document = render(invite, &state, ctx.me.id);
    if ctx.query_flag("with_counts") == Ok(true) {
        ctx.api.add_counts(&mut document, &state);
    }
    Ok(Reply::Json(document))
}

/// The invite with its metadata, for the inviter and the guild's managers.
fn full(invite: &Invite, guild: &GuildState, reader: Id) -> Value {
    let mut document = invite_json(guild, invite);
    document["expires_at"] = json!(expires_at(invite));
    if let Some(name) = document.pointer_mut("/channel/name")
        && !guild.can_view_as_member(reader, invite.channel_id)
    {
        *name = HIDDEN_NAME.into();
    }
    document
}

/// The public form of an invite, without metadata such as the use count.
fn partial(invite: &Invite, guild: &GuildState, reader: Id) -> Value {
    let mut document = full(invite, guild, reader);
    if let Value::Object(fields) = &mut document {
        for key in ["uses", "max_uses", "max_age", "temporary", "created_at"] {
            fields.remove(key);
        }
    }
    document
}

fn expires_at(invite: &Invite) -> Option<String> {
    if invite.max_age == 0 {
        return None;
    }
    let created_at = parse_timestamp(&invite.created_at)?;
    Some(iso(Wall(created_at.0.saturating_add(i64::from(invite.max_age) * 1000))))
}
