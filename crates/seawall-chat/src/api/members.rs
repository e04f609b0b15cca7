//! Guild member endpoints.

use seawall_policy::Wall;

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::model::{Member, iso};
use crate::patch::Patch;
use crate::search::fold;
use crate::state::GuildState;

/// Maximum members per page.
const LIMIT_MAX: i64 = 1000;
/// Maximum characters in a nickname.
const NICK_MAX: usize = 32;
const ROLES_MAX: usize = 250;
const TIMEOUT_DAYS_MAX: i64 = 28;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/members", Bucket::Reads, list);
    table.get("/guilds/{guild_id}/members/search", Bucket::Reads, search);
    table.patch("/guilds/{guild_id}/members/@me", Bucket::Changes, modify_current);
    table.patch("/guilds/{guild_id}/members/@me/nick", Bucket::Changes, modify_current);
    table.get("/guilds/{guild_id}/members/{user_id}", Bucket::Reads, get);
    table.put("/guilds/{guild_id}/members/{user_id}", Bucket::Changes, add_member);
    table.patch("/guilds/{guild_id}/members/{user_id}", Bucket::Changes, modify);
    table.delete("/guilds/{guild_id}/members/{user_id}", Bucket::Changes, remove);
    table.put("/guilds/{guild_id}/members/{user_id}/roles/{role_id}", Bucket::Changes, add_role);
    table.delete("/guilds/{guild_id}/members/{user_id}/roles/{role_id}", Bucket::Changes, remove_role);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let limit = ctx.limit(1..=LIMIT_MAX, 1)?;
    let after = ctx.query_id("after")?.unwrap_or_default();
    let guild = ctx.guild().await?;
    guild.read(|g| page(g, limit, |m| m.user.id > after))
}

/// Lists members whose username or display name starts with `query`.
async fn search(ctx: RequestContext) -> HandlerResult {
    let limit = ctx.limit(1..=LIMIT_MAX, 1)?;
    let Some(query) = ctx.query("query").map(fold) else {
        return Err(ApiError::field("query", "BASE_TYPE_REQUIRED", "This field is required"));
    };
    let guild = ctx.guild().await?;
    let has_prefix = |name: &str| fold(name).starts_with(&query);
    guild.read(|g| {
        page(g, limit, |m| {
            let display_name = m.nick.as_deref().or(m.user.global_name.as_deref());
            has_prefix(&m.user.username) || display_name.is_some_and(has_prefix)
        })
    })
}

/// Responds with the first `limit` matching members, ordered by id.
fn page(guild: &GuildState, limit: usize, predicate: impl Fn(&Member) -> bool) -> HandlerResult {
    let mut members: Vec<&Member> = guild.members.values().filter(|m| predicate(m)).collect();
    // Avoid sorting a large guild for a single page.
    if members.len() > limit {
        members.select_nth_unstable_by_key(limit, |m| m.user.id);
        members.truncate(limit);
    }
    members.sort_unstable_by_key(|m| m.user.id);
    Reply::json(&members)
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let member = ctx.guild().await?.read(|g| g.members.get(&user).cloned());
    Reply::json(&member.ok_or(ApiError::UnknownMember)?)
}

/// On Discord, bots add users through OAuth2. Here people join by invite, and this adds a bot.
async fn add_member(mut ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    form.unsupported(&["access_token", "nick", "roles", "mute", "deaf", "flags"]);
    form.finish()?;

    let response = ctx.submit(Command::AddMember { guild, user }).await?;
    // Nothing was written, so the bot was already a member.
    Ok(if response.at.is_none() { Reply::Empty } else { Reply::Created(response.body) })
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let roles = form.ids("roles", ROLES_MAX);
    let nick = parse_nick(&mut form);
    let timeout = parse_timeout(&mut form, ctx.now());
    form.unsupported(&["mute", "deaf", "channel_id", "flags"]);
    form.finish()?;
    Ok(Reply::Raw(ctx.submit(Command::UpdateMember { guild, user, nick, roles, timeout }).await?.body))
}

async fn modify_current(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let nick = parse_nick(&mut form);
    form.unsupported(&["avatar", "banner", "bio"]);
    form.finish()?;
    let command = Command::UpdateMember { guild, user: ctx.me.id, nick, roles: None, timeout: Patch::Keep };
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

fn parse_timeout(form: &mut Form, now: Wall) -> Patch<String> {
    const KEY: &str = "communication_disabled_until";
    form.patch(KEY, |form| {
        let until = form.timestamp(KEY)?;
        if until.0 - now.0 > TIMEOUT_DAYS_MAX * 86_400_000 {
            let message = format!("A timeout can end at most {TIMEOUT_DAYS_MAX} days in the future.");
            form.add_error(KEY, "INVALID_COMMUNICATION_DISABLED_TIMESTAMP", message);
        }
        Some(iso(until))
    })
}

/// An empty nickname clears it.
fn parse_nick(form: &mut Form) -> Patch<String> {
    match form.patch("nick", |f| f.text("nick", 0..=NICK_MAX, TextKind::Name)) {
        Patch::Set(nick) if nick.is_empty() => Patch::Clear,
        other => other,
    }
}

async fn remove(ctx: RequestContext) -> HandlerResult {
    let user = ctx.id("user_id")?;
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::RemoveMember { guild, user }).await
}

async fn add_role(ctx: RequestContext) -> HandlerResult {
    set_role(ctx, true).await
}

async fn remove_role(ctx: RequestContext) -> HandlerResult {
    set_role(ctx, false).await
}

async fn set_role(ctx: RequestContext, has: bool) -> HandlerResult {
    let (user, role) = (ctx.id("user_id")?, ctx.id("role_id")?);
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::SetMemberRole { guild, user, role, has }).await
}
