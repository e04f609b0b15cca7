//! Guild and ban endpoints.

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::server;
use crate::command::Command;
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::permissions::Permissions;
use crate::storage::administration::Setting;

/// Length of a guild name, in characters.
pub(super) const NAME: std::ops::RangeInclusive<usize> = 2..=100;
/// Maximum characters in a description.
const DESCRIPTION_MAX: usize = 300;
/// Default and maximum bans per page.
const BANS_MAX: usize = 1000;
/// How far back a ban may delete messages: a week.
const DELETE_SECONDS_MAX: u32 = 604_800;
/// Documented settings that guilds here do not have.
const UNSUPPORTED: &[&str] = &[
    "verification_level",
    "default_message_notifications",
    "explicit_content_filter",
    "afk_channel_id",
    "icon",
    "splash",
    "discovery_splash",
    "banner",
    "system_channel_flags",
    "rules_channel_id",
    "public_updates_channel_id",
    "features",
    "premium_progress_bar_enabled",
    "safety_alerts_channel_id",
];

pub(super) fn register(table: &mut RouteTable) {
    table.post("/guilds", Bucket::Changes, create);
    table.get("/guilds/{guild_id}", Bucket::Reads, get);
    table.patch("/guilds/{guild_id}", Bucket::Changes, modify);
    table.delete("/guilds/{guild_id}", Bucket::Changes, delete);
    table.get("/guilds/{guild_id}/bans", Bucket::Reads, list_bans);
    table.get("/guilds/{guild_id}/bans/{user_id}", Bucket::Reads, get_ban);
    table.put("/guilds/{guild_id}/bans/{user_id}", Bucket::Changes, ban);
    table.delete("/guilds/{guild_id}/bans/{user_id}", Bucket::Changes, unban);
}

/// Discord removed this endpoint for bots. Here it is the way to create a guild.
async fn create(mut ctx: RequestContext) -> HandlerResult {
    server::require_allowed(&ctx, Setting::GuildCreation).await?;

    let mut form = ctx.form().await?;
    let name = form.text("name", NAME, TextKind::TrimmedLine);
    form.require("name", name.as_ref());
    form.unsupported(&["roles", "channels", "system_channel_id"]);
    reject_unsupported_settings(&mut form);
    form.finish()?;
    let name = name.unwrap_or_default();
    Ok(Reply::Created(ctx.submit(Command::CreateGuild { name, owner: None }).await?.body))
}

fn reject_unsupported_settings(form: &mut Form) {
    form.unsupported(UNSUPPORTED);
    form.fixed("afk_timeout", &300.into());
    form.fixed("preferred_locale", &"en-US".into());
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let with_counts = ctx.query_flag("with_counts")?;
    let guild = ctx.guild().await?;
    Ok(Reply::Json(guild.read(|g| {
        let mut document = g.guild_json();
        if with_counts {
            ctx.api.add_counts(&mut document, g);
        }
        document
    })))
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let command = Command::UpdateGuild {
        guild,
        name: form.text("name", NAME, TextKind::TrimmedLine),
        description: form
            .patch("description", |f| f.text("description", 0..=DESCRIPTION_MAX, TextKind::Lines)),
        system_channel_id: form.patch("system_channel_id", |f| f.id("system_channel_id")),
        owner_id: form.id("owner_id"),
    };
    form.unsupported(&["region"]);
    reject_unsupported_settings(&mut form);
    form.finish()?;
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::DeleteGuild { guild }).await
}

async fn list_bans(ctx: RequestContext) -> HandlerResult {
    let limit = ctx.limit(1..=BANS_MAX as i64, BANS_MAX)?;
    let (before, after) = (ctx.query_id("before")?, ctx.query_id("after")?);
    let guild = ctx.guild_requiring(Permissions::BAN_MEMBERS).await?;
    let mut banned = ctx.api.storage.bans(guild.id).await?;
    banned.retain(|ban| match before {
        Some(before) => ban.user.id < before,
        None => after.is_none_or(|after| ban.user.id > after),
    });
    // With `before`, return the last page, still in ascending order.
    let skipped = if before.is_some() { banned.len().saturating_sub(limit) } else { 0 };
    Reply::json(&banned.iter().skip(skipped).take(limit).collect::<Vec<_>>())
}

async fn get_ban(ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.guild_requiring(Permissions::BAN_MEMBERS).await?;
    let banned = ctx.api.storage.bans(guild.id).await?;
    Reply::json(banned.iter().find(|ban| ban.user.id == user).ok_or(ApiError::UnknownBan)?)
}

async fn ban(mut ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let seconds = form.count("delete_message_seconds", DELETE_SECONDS_MAX);
    // The deprecated form of `delete_message_seconds`.
    let days = form.count("delete_message_days", DELETE_SECONDS_MAX / 86_400);
    form.finish()?;
    let delete_message_seconds = seconds.or(days.map(|d| d * 86_400)).unwrap_or(0);
    ctx.submit_no_content(Command::Ban {
        guild,
        user,
        delete_message_seconds,
        reason: ctx.audit_log_reason()?,
    })
    .await
}

async fn unban(ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::Unban { guild, user }).await
}
