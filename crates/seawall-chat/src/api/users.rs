//! User endpoints, including the current user's guilds and DM channels.

use serde_json::{Value, json};

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{avatars, channels, groups};
use crate::command::Command;
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::group::RECIPIENTS_MAX;
use crate::state::current_user_json;

/// Default and maximum guilds per page.
const GUILDS_MAX: usize = 200;
/// Length of a username, in characters.
const USERNAME: std::ops::RangeInclusive<usize> = 2..=32;
/// Length of a display name, in characters.
pub(super) const GLOBAL_NAME: std::ops::RangeInclusive<usize> = 1..=32;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/users/@me", Bucket::Reads, get_current);
    table.patch("/users/@me", Bucket::Changes, modify_current);
    table.get("/users/{user_id}", Bucket::Reads, get);
    table.get("/users/@me/guilds", Bucket::Reads, list_guilds);
    table.get("/users/@me/guilds/{guild_id}/member", Bucket::Reads, get_current_member);
    table.delete("/users/@me/guilds/{guild_id}", Bucket::Changes, leave);
    table.get("/users/@me/channels", Bucket::Reads, list_directs);
    table.post("/users/@me/channels", Bucket::Changes, open_direct);
}

async fn get_current(ctx: RequestContext) -> HandlerResult {
    // The user in the token cache may be a few seconds stale.
    let fresh = ctx.api.storage.user(ctx.me.id).await?;
    Ok(Reply::Json(current_user_json(&fresh.ok_or(ApiError::Unauthorized)?)))
}

async fn modify_current(mut ctx: RequestContext) -> HandlerResult {
    let (mut form, avatar) = Box::pin(avatars::read_profile(&mut ctx)).await?;
    let username = parse_username(&mut form, Some(&ctx.me.username));
    let global_name = form.patch("global_name", |f| f.text("global_name", GLOBAL_NAME, TextKind::Name));
    form.unsupported(&["banner"]);
    form.finish()?;
    ctx.submit(Command::UpdateUser { username, global_name, avatar }).await?;
    ctx.api.tokens.invalidate_all();
    get_current(ctx).await
}

/// The field `username`, under Discord's rules. `current` is the caller's name, which stays valid whatever it is. The
/// operator has none, and may use the word "discord".
pub(super) fn parse_username(form: &mut Form, current: Option<&str>) -> Option<String> {
    parse_username_in(form, "username", current)
}

/// Like [`parse_username`], for the field `key`.
pub(super) fn parse_username_in(form: &mut Form, key: &str, current: Option<&str>) -> Option<String> {
    let name = form.text(key, USERNAME, TextKind::Name)?;
    if current == Some(name.as_str()) {
        return Some(name);
    }
    let lower = name.to_lowercase();
    let mut forbidden = ["@", "#", ":", "```"].into_iter().chain(current.map(|_| "discord"));
    // Zero-width spaces and direction overrides, which let one name pass for another.
    let is_invisible =
        |c| matches!(c, '\u{200B}' | '\u{202A}'..='\u{202E}' | '\u{2060}'..='\u{2069}' | '\u{FEFF}');
    if let Some(part) = forbidden.find(|part| lower.contains(part)) {
        form.add_error(key, "USERNAME_INVALID_CONTAINS", format!("Username cannot contain \"{part}\"."));
    } else if name.contains(is_invisible) {
        form.add_error(key, "USERNAME_INVALID_CONTAINS", "Username cannot contain invisible characters.");
    } else if lower == "everyone" || lower == "here" {
        form.add_error(key, "USERNAME_INVALID", format!("Username cannot be \"{lower}\"."));
    }
    Some(name)
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let id = ctx.id("user_id")?;
    let user = ctx.api.storage.shared_user(id).await?;
    Reply::json(&user.ok_or(ApiError::UnknownUser)?)
}

async fn list_guilds(ctx: RequestContext) -> HandlerResult {
    let max = GUILDS_MAX as i64;
    let limit = ctx.limit(1..=max, GUILDS_MAX)?;
    let (before, after) = (ctx.query_id("before")?, ctx.query_id("after")?);
    let with_counts = ctx.query_flag("with_counts")?;
    let mut ids = ctx.api.storage.guilds_of(ctx.me.id).await?;
    ids.retain(|id| before.is_none_or(|b| *id < b) && after.is_none_or(|a| *id > a));
    ids.sort_unstable();
    if before.is_some() && after.is_none() {
        // Collect the page just before `before`. Ascending order is restored below.
        ids.reverse();
    }
    let mut page: Vec<Value> = Vec::new();
    for id in ids {
        if page.len() == limit {
            break;
        }
        // The user's guild list is only a hint; the guild's member list is authoritative.
        let guild = match ctx.guild_by_id(id).await {
            Err(ApiError::UnknownGuild) => continue,
            other => other?,
        };
        page.push(guild.read(|g| {
            let mut entry = json!({
                "id": g.guild.id,
                "name": g.guild.name,
                "icon": g.guild.icon,
                "banner": null,
                "owner": g.guild.owner_id == ctx.me.id,
                "permissions": g.permissions(ctx.me.id, ctx.now()),
                "features": [],
            });
            if with_counts {
                ctx.api.add_counts(&mut entry, g);
            }
            entry
        }));
    }
    if before.is_some() && after.is_none() {
        page.reverse();
    }
    Ok(Reply::Json(Value::Array(page)))
}

async fn get_current_member(ctx: RequestContext) -> HandlerResult {
    let member = ctx.guild().await?.read(|g| g.members.get(&ctx.me.id).cloned());
    Reply::json(&member.ok_or(ApiError::UnknownGuild)?)
}

async fn leave(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::RemoveMember { guild, user: ctx.me.id }).await
}

async fn list_directs(ctx: RequestContext) -> HandlerResult {
    let channels = ctx.api.storage.directs_of(ctx.me.id).await?;
    let rendered = channels.iter().map(|c| channels::direct_json(c, ctx.me.id));
    Ok(Reply::Json(rendered.collect()))
}

async fn open_direct(mut ctx: RequestContext) -> HandlerResult {
    let mut form = ctx.form().await?;
    // The fields of a group DM that an application manages.
    form.unsupported(&["access_tokens", "nicks"]);
    let recipient = form.id("recipient_id");
    let listed = form.ids("recipients", RECIPIENTS_MAX);
    if listed.is_none() {
        form.require("recipient_id", recipient.as_ref());
    }
    form.finish()?;

    let recipients = Vec::from_iter(recipient.into_iter().chain(listed.unwrap_or_default()));
    let [recipient] = recipients[..] else { return groups::create(&ctx, recipients).await };
    let response = ctx.submit(Command::OpenDirect { recipient }).await?;
    channels::direct_reply(&ctx, response)
}
