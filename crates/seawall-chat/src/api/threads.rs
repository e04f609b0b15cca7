//! Thread endpoints. The endpoints of channels and messages serve threads too.

use serde_json::{Value, json};

use super::channels::{NAME, SLOW_MODE_MAX};
use super::context::{ChannelAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::command::Command;
use crate::error::ApiError;
use crate::form::{Form, TextKind, UNSUPPORTED};
use crate::id::Id;
use crate::model::{Channel, Message, iso};
use crate::state::GuildState;
use crate::thread::{Thread, ThreadRequest};

/// The minutes of inactivity after which a thread is archived, unless its creator chooses.
const AUTO_ARCHIVE_DEFAULT: u32 = 1440;

pub(super) fn register(table: &mut RouteTable) {
    table.post("/channels/{channel_id}/threads", Bucket::Changes, start);
    table.post("/channels/{channel_id}/messages/{message_id}/threads", Bucket::Changes, start);
    table.get("/guilds/{guild_id}/threads/active", Bucket::Reads, list_active);
    table.get("/channels/{channel_id}/threads/archived/public", Bucket::Reads, list_archived);
    table.get("/channels/{channel_id}/thread-members", Bucket::Reads, list_members);
    // `user_id` may be `@me`.
    table.get("/channels/{channel_id}/thread-members/{user_id}", Bucket::Reads, get_member);
    table
        .put("/channels/{channel_id}/thread-members/{user_id}", Bucket::Changes, |ctx| set_member(ctx, true));
    table.delete("/channels/{channel_id}/thread-members/{user_id}", Bucket::Changes, |ctx| {
        set_member(ctx, false)
    });
}

pub(super) fn parse_auto_archive(form: &mut Form) -> Option<u32> {
    u32::try_from(form.choice("auto_archive_duration", &[60, 1440, 4320, 10080])?).ok()
}

/// Adds `thread` to the messages from which one was started.
pub(super) fn attach(access: &ChannelAccess, messages: &mut [Message]) {
    let ChannelAccess::Guild { guild, .. } = access else { return };
    for message in messages.iter_mut().filter(|message| message.flags & Message::HAS_THREAD != 0) {
        message.thread = guild.read(|g| g.threads.get(&message.id).map(|thread| thread.json(None)));
    }
}

async fn start(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let message = if ctx.param("message_id").is_empty() { None } else { Some(ctx.id("message_id")?) };
    let mut form = ctx.form().await?;
    // Discord's default is a private thread, and a public one in its place would expose what was meant for a few.
    if message.is_none() && form.int("type", 0..=i64::MAX) != Some(Channel::THREAD.into()) {
        let text = "This server has only public threads: pass type 11 (in discord.py, \
                    type=discord.ChannelType.public_thread), or start the thread from a message.";
        form.add_error("type", UNSUPPORTED, text);
    }
    form.unsupported(&["message", "applied_tags"]);
    let name = form.text("name", NAME, TextKind::TrimmedLine);
    let request = ThreadRequest::Start {
        message,
        name: form.required("name", name).unwrap_or_default(),
        auto_archive_duration: parse_auto_archive(&mut form).unwrap_or(AUTO_ARCHIVE_DEFAULT),
        rate_limit_per_user: form.count("rate_limit_per_user", SLOW_MODE_MAX).unwrap_or(0),
    };
    form.finish()?;
    Ok(Reply::Created(ctx.submit(Command::Thread { channel, request }).await?.body))
}

fn page(threads: &[&Thread], me: Id) -> Value {
    json!({
        "threads": Vec::from_iter(threads.iter().map(|thread| thread.json(Some(me)))),
        "members": Vec::from_iter(threads.iter().filter_map(|thread| thread.member_json(me))),
        "has_more": false,
    })
}

async fn list_active(ctx: RequestContext) -> HandlerResult {
    Ok(Reply::Json(ctx.guild().await?.read(|g| {
        let mut threads = Vec::from_iter(g.active_threads(ctx.me.id));
        threads.reverse();
        page(&threads, ctx.me.id)
    })))
}

async fn list_archived(ctx: RequestContext) -> HandlerResult {
    let (limit, before) = (ctx.limit(1..=100, 50)?, ctx.query_time("before")?.map(iso));
    let access = ctx.channel().await?;
    let ChannelAccess::Guild { guild, channel, .. } = &access else { return Err(ApiError::WrongChannelType) };
    if !access.can_read_history() {
        return Err(ApiError::MissingPermissions);
    }
    Ok(Reply::Json(guild.read(|g| {
        let is_listed = |t: &&Thread| {
            t.metadata.archived && before.as_ref().is_none_or(|before| t.metadata.archive_timestamp < *before)
        };
        let mut threads = Vec::from_iter(g.threads_in(channel.id).filter(is_listed));
        threads.sort_by(|a, b| b.metadata.archive_timestamp.cmp(&a.metadata.archive_timestamp));
        let mut document = page(&threads[..limit.min(threads.len())], ctx.me.id);
        document["has_more"] = (threads.len() > limit).into();
        document
    })))
}

fn user(ctx: &RequestContext) -> Result<Id, ApiError> {
    if ctx.param("user_id") == "@me" { Ok(ctx.me.id) } else { ctx.id("user_id") }
}

/// At most `limit` members of the thread in the path, from the user `first` on.
async fn members(ctx: &RequestContext, first: Id, limit: usize) -> Result<Vec<Value>, ApiError> {
    let with_member = ctx.query_flag("with_member")?;
    let ChannelAccess::Guild { guild, channel, .. } = ctx.channel().await? else {
        return Err(ApiError::WrongChannelType);
    };
    guild.read(|g: &GuildState| {
        let thread = g.threads.get(&channel.id).ok_or(ApiError::WrongChannelType)?;
        let render = |(user, _): (&Id, _)| {
            let mut member = thread.member_json(*user)?;
            if with_member {
                member["member"] = json!(g.members.get(user));
            }
            Some(member)
        };
        Ok(thread.members.range(first..).take(limit).filter_map(render).collect())
    })
}

async fn list_members(ctx: RequestContext) -> HandlerResult {
    // Only the form with guild members has a default page size.
    let limit = ctx.limit(1..=100, if ctx.query_flag("with_member")? { 100 } else { usize::MAX })?;
    let first = ctx.query_id("after")?.map_or(Id(0), |after| Id(after.0 + 1));
    Ok(Reply::Json(members(&ctx, first, limit).await?.into()))
}

async fn get_member(ctx: RequestContext) -> HandlerResult {
    let user = user(&ctx)?;
    let found = members(&ctx, user, 1).await?.pop().filter(|member| member["user_id"] == json!(user));
    found.map(Reply::Json).ok_or(ApiError::UnknownMember)
}

async fn set_member(ctx: RequestContext, is_member: bool) -> HandlerResult {
    let request = ThreadRequest::SetMember { user: user(&ctx)?, is_member };
    ctx.submit_no_content(Command::Thread { channel: ctx.id("channel_id")?, request }).await
}
