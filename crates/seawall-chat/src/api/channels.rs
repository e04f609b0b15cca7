//! Channel endpoints, including permission overwrites and the typing indicator.

use serde_json::{Value, json};

use super::context::{ChannelAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{groups, threads};
use crate::command::{ChannelFields, ChannelMove, Command, CommandResponse};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::group;
use crate::id::Id;
use crate::model::{Channel, Overwrite};
use crate::patch::Patch;

/// Length of a channel name, in characters.
pub(super) const NAME: std::ops::RangeInclusive<usize> = 1..=100;
/// Maximum characters in a topic.
pub(super) const TOPIC_MAX: usize = 1024;
/// Maximum slow mode interval in seconds (six hours).
pub(super) const SLOW_MODE_MAX: u32 = 21_600;
const OVERWRITES_MAX: usize = 500;
/// Maximum position of a channel or role.
pub(super) const POSITION_MAX: i64 = 1_000_000;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/channels/{channel_id}", Bucket::Reads, get);
    table.patch("/channels/{channel_id}", Bucket::Changes, modify);
    table.delete("/channels/{channel_id}", Bucket::Changes, delete);
    table.put("/channels/{channel_id}/permissions/{overwrite_id}", Bucket::Changes, set_overwrite);
    table.delete("/channels/{channel_id}/permissions/{overwrite_id}", Bucket::Changes, delete_overwrite);
    table.post("/channels/{channel_id}/typing", Bucket::Typing, trigger_typing);
    table.get("/guilds/{guild_id}/channels", Bucket::Reads, list);
    table.post("/guilds/{guild_id}/channels", Bucket::Changes, create);
    table.patch("/guilds/{guild_id}/channels", Bucket::Changes, reorder);
}

/// Renders a DM channel for user `me`: `recipients` lists only the other user.
pub(super) fn direct_json(channel: &Channel, me: Id) -> Value {
    if channel.is_group() {
        return group::view(channel, me);
    }
    json!({
        "id": channel.id,
        "type": channel.kind,
        "last_message_id": channel.last_message_id,
        "flags": 0,
        "recipients": channel.recipients.iter().filter(|r| r.id != me).collect::<Vec<_>>(),
    })
}

/// Responds with [`direct_json`] of the channel in the owner process's response.
pub(super) fn direct_reply(ctx: &RequestContext, response: CommandResponse) -> HandlerResult {
    let channel: Channel = parse_response(&response)?;
    Ok(Reply::Json(direct_json(&channel, ctx.me.id)))
}

pub(super) fn parse_response<T: serde::de::DeserializeOwned>(
    response: &CommandResponse,
) -> Result<T, ApiError> {
    serde_json::from_str(response.body.get()).map_err(|e| {
        tracing::error!(error = %e, "cannot parse the owner's response");
        ApiError::Internal
    })
}

async fn get(ctx: RequestContext) -> HandlerResult {
    match ctx.channel().await? {
        ChannelAccess::Guild { guild, channel, .. } => {
            let thread =
                guild.read(|g| g.threads.get(&channel.id).map(|thread| thread.json(Some(ctx.me.id))));
            thread.map_or_else(|| Reply::json(&channel), |thread| Ok(Reply::Json(thread)))
        }
        ChannelAccess::Direct(channel) => Ok(Reply::Json(direct_json(&channel, ctx.me.id))),
    }
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.guild().await?;
    guild.read(|g| Reply::json(&g.listed_channels(ctx.me.id)))
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut form = ctx.form().await?;
    let channel = parse_fields(&mut form);
    form.require("name", channel.name.as_ref());
    form.finish()?;
    let response = ctx.submit(Command::CreateChannel { guild, channel }).await?;
    Ok(Reply::Created(response.body))
}

async fn modify(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut form = ctx.form().await?;
    if groups::is_group(&ctx, channel).await? {
        return groups::modify(&ctx, channel, form).await;
    }

    let change = ChannelFields {
        archived: form.bool("archived"),
        locked: form.bool("locked"),
        auto_archive_duration: threads::parse_auto_archive(&mut form),
        ..parse_fields(&mut form)
    };
    form.unsupported(&["invitable", "applied_tags"]);
    // `lock_permissions` (copy the category's overwrites) works only on the guild's route. Ignoring it here
    // would leave a channel public that the caller thinks is private. It is accepted along with explicit
    // overwrites: discord.js sends the category's, which has the intended effect.
    if change.permission_overwrites.is_none() && !matches!(change.parent_id, Patch::Clear) {
        form.unsupported(&["lock_permissions"]);
    }
    form.finish()?;
    Ok(Reply::Raw(ctx.submit(Command::UpdateChannel { channel, change }).await?.body))
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let response = ctx.submit(Command::DeleteChannel { channel: ctx.id("channel_id")? }).await?;
    let channel: Channel = parse_response(&response)?;
    if channel.kind == Channel::DM { direct_reply(&ctx, response) } else { Ok(Reply::Raw(response.body)) }
}

async fn reorder(mut ctx: RequestContext) -> HandlerResult {
    let guild = ctx.id("guild_id")?;
    let mut moves = Vec::new();
    parse_positions(ctx.json().await?, &mut |form, id, position| {
        form.unsupported(&["flags"]);
        let parent_id = form.patch("parent_id", |f| f.id("parent_id"));
        let lock_permissions = form.bool("lock_permissions").unwrap_or(false);
        moves.push(ChannelMove { id, position, parent_id, lock_permissions });
    })?;
    ctx.submit_no_content(Command::ArrangeChannels { guild, moves }).await
}

/// Parses `[{"id", "position"}]`, the body that reorders channels or roles, and calls `each` for every entry.
pub(super) fn parse_positions(
    body: Value,
    each: &mut dyn FnMut(&mut Form, Id, Option<i64>),
) -> Result<(), ApiError> {
    /// A guild has at most this many channels or roles.
    const ENTRIES_MAX: usize = 500;
    let Value::Array(entries) = body else {
        return Err(ApiError::field("", "LIST_TYPE_CONVERT", "Only iterables may be used in a ListType"));
    };
    let mut form = Form::default();
    if entries.len() > ENTRIES_MAX {
        form.add_error("", "BASE_TYPE_MAX_LENGTH", format!("Must be {ENTRIES_MAX} or fewer in length."));
        return form.finish();
    }
    for (i, entry) in entries.into_iter().enumerate() {
        let Some(mut inner) = form.nested(&i.to_string(), entry) else { continue };
        let (id, position) = (inner.id("id"), inner.int("position", 0..=POSITION_MAX));
        if let Some(id) = inner.required("id", id) {
            each(&mut inner, id, position);
        }
        form.merge_errors(inner);
    }
    form.finish()
}

async fn trigger_typing(ctx: RequestContext) -> HandlerResult {
    ctx.submit_no_content(Command::Typing { channel: ctx.id("channel_id")? }).await
}

async fn set_overwrite(mut ctx: RequestContext) -> HandlerResult {
    let (channel, target) = (ctx.id("channel_id")?, ctx.id("overwrite_id")?);
    let mut form = ctx.form().await?;
    let overwrite = parse_overwrite(&mut form, Some(target));
    form.finish()?;
    let overwrite = overwrite.ok_or(ApiError::Internal)?;
    ctx.submit_no_content(Command::SetOverwrite { channel, overwrite }).await
}

async fn delete_overwrite(ctx: RequestContext) -> HandlerResult {
    let (channel, target) = (ctx.id("channel_id")?, ctx.id("overwrite_id")?);
    ctx.submit_no_content(Command::DeleteOverwrite { channel, target }).await
}

fn parse_fields(form: &mut Form) -> ChannelFields {
    // Settings of voice, threads and forums.
    form.unsupported(&[
        "user_limit",
        "rtc_region",
        "flags",
        "available_tags",
        "default_reaction_emoji",
        "default_sort_order",
        "default_forum_layout",
        "default_thread_rate_limit_per_user",
    ]);
    form.fixed("bitrate", &Channel::BITRATE.into());
    form.fixed("video_quality_mode", &1.into());
    form.fixed("default_auto_archive_duration", &1440.into());
    ChannelFields {
        name: form.text("name", NAME, TextKind::Line),
        kind: parse_type(form),
        topic: form.patch("topic", |f| f.text("topic", 0..=TOPIC_MAX, TextKind::Lines)),
        position: form.int("position", 0..=POSITION_MAX),
        parent_id: form.patch("parent_id", |f| f.id("parent_id")),
        nsfw: form.bool("nsfw"),
        rate_limit_per_user: form.count("rate_limit_per_user", SLOW_MODE_MAX),
        permission_overwrites: parse_overwrites(form),
        ..ChannelFields::default()
    }
}

fn parse_type(form: &mut Form) -> Option<u8> {
    let kinds = [Channel::TEXT, Channel::VOICE, Channel::CATEGORY].map(i64::from);
    u8::try_from(form.choice("type", &kinds)?).ok()
}

fn parse_overwrites(form: &mut Form) -> Option<Vec<Overwrite>> {
    let list = form.list("permission_overwrites", OVERWRITES_MAX)?;
    let mut overwrites = Vec::with_capacity(list.len());
    for (i, value) in list.into_iter().enumerate() {
        let Some(mut inner) = form.nested(&format!("permission_overwrites.{i}"), value) else { continue };
        overwrites.extend(parse_overwrite(&mut inner, None));
        form.merge_errors(inner);
    }
    Some(overwrites)
}

/// Parses one permission overwrite. Its id is `target` (from the path) or the `id` field.
fn parse_overwrite(form: &mut Form, target: Option<Id>) -> Option<Overwrite> {
    let id = target.or_else(|| {
        let id = form.id("id");
        form.required("id", id)
    });
    // Some libraries send the type as a string.
    let kind = match form.value("type") {
        None => None,
        Some(Value::String(word)) if word == "role" || word == "0" => Some(Overwrite::ROLE),
        Some(Value::String(word)) if word == "member" || word == "1" => Some(Overwrite::MEMBER),
        Some(Value::Number(n)) if n.as_u64() == Some(0) => Some(Overwrite::ROLE),
        Some(Value::Number(n)) if n.as_u64() == Some(1) => Some(Overwrite::MEMBER),
        Some(_) => {
            form.add_error("type", "BASE_TYPE_CHOICES", "Value must be one of {0, 1}.");
            None
        }
    };
    form.require("type", kind.as_ref());
    let (allow, deny) = (form.permissions("allow"), form.permissions("deny"));
    Some(Overwrite { id: id?, kind: kind?, allow: allow.unwrap_or_default(), deny: deny.unwrap_or_default() })
}
