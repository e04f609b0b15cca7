//! Role endpoints.

use serde_json::Value;

use super::channels;
use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::{Command, RoleFields};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::rich::COLOR_MAX;
use crate::state::role_json;

/// Length of a role name, in characters.
const NAME: std::ops::RangeInclusive<usize> = 1..=100;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/roles", Bucket::Reads, list);
    table.post("/guilds/{guild_id}/roles", Bucket::Changes, create);
    table.patch("/guilds/{guild_id}/roles", Bucket::Changes, reorder);
    table.get("/guilds/{guild_id}/roles/{role_id}", Bucket::Reads, get);
    table.patch("/guilds/{guild_id}/roles/{role_id}", Bucket::Changes, modify);
    table.delete("/guilds/{guild_id}/roles/{role_id}", Bucket::Changes, delete);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    Ok(roles_reply(&ctx.guild().await?))
}

fn roles_reply(guild: &GuildAccess) -> Reply {
    Reply::Json(Value::Array(guild.read(|g| g.roles.values().map(role_json).collect())))
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let role = ctx.id("role_id")?;
    let found = ctx.guild().await?.read(|g| g.roles.get(&role).map(role_json));
    found.map(Reply::Json).ok_or(ApiError::UnknownRole)
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let role = parse_fields(&mut form);
    form.finish()?;
    Ok(Reply::Raw(ctx.submit(Command::CreateRole { guild, role }).await?.body))
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let role = ctx.id("role_id")?;
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let change = parse_fields(&mut form);
    form.finish()?;
    Ok(Reply::Raw(ctx.submit(Command::UpdateRole { guild, role, change }).await?.body))
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let role = ctx.id("role_id")?;
    let guild = ctx.id("guild_id")?;
    ctx.submit_no_content(Command::DeleteRole { guild, role }).await
}

/// Responds with all roles.
async fn reorder(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut positions = Vec::new();
    channels::parse_positions(ctx.json().await?, &mut |_, id, position| {
        positions.extend(position.map(|p| (id, p)))
    })?;
    ctx.submit(Command::ArrangeRoles { guild, positions }).await?;
    // Fetch the guild again so that the response reflects this write.
    Ok(roles_reply(&ctx.guild().await?))
}

fn parse_fields(form: &mut Form) -> RoleFields {
    form.unsupported(&["icon", "unicode_emoji"]);
    let (color, primary) = (form.count("color", COLOR_MAX), primary_color(form));
    RoleFields {
        name: form.text("name", NAME, TextKind::Line),
        // A library may send both fields, one of them at its default of 0.
        color: color.filter(|color| *color != 0).or(primary).or(color),
        hoist: form.bool("hoist"),
        permissions: form.permissions("permissions"),
        mentionable: form.bool("mentionable"),
        position: form.int("position", 0..=channels::POSITION_MAX),
    }
}

/// The field `colors`, which replaces `color`. Gradients are not supported.
fn primary_color(form: &mut Form) -> Option<u32> {
    let colors = form.value("colors")?;
    let mut colors = form.nested("colors", colors)?;
    let primary = colors.count("primary_color", COLOR_MAX);
    colors.unsupported(&["secondary_color", "tertiary_color"]);
    form.merge_errors(colors);
    primary
}
