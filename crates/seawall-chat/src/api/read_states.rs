//! Unread marks: the ack route of Discord's own client, and the read states.
//!
//! Discord puts all read states in READY. Here a client requests them by guild, which keeps IDENTIFY cheap when
//! many sessions start at once.

use serde_json::json;

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::error::ApiError;
use crate::id::Id;
use crate::model::{Channel, parse_timestamp};
use crate::permissions::Permissions;
use crate::storage::ChannelLocation;

pub(super) fn register(table: &mut RouteTable) {
    table.post("/channels/{channel_id}/messages/{message_id}/ack", Bucket::Changes, ack);
    table.get("/users/@me/read-states", Bucket::Reads, of_directs);
    table.get("/users/@me/guilds/{guild_id}/read-states", Bucket::Reads, of_guild);
}

/// The message need not exist: it may have been deleted, and "mark unread" names the id before a message.
async fn ack(mut ctx: RequestContext) -> HandlerResult {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    let mut form = ctx.form().await?;
    let is_manual = form.bool("manual").unwrap_or(false);
    form.finish()?;
    let location = ctx.channel().await?.location();
    ctx.api.storage.ack(ctx.me.id, location, channel, message, is_manual).await?;
    Ok(Reply::Json(json!({ "token": null })))
}

async fn of_directs(ctx: RequestContext) -> HandlerResult {
    let directs = ctx.api.storage.directs_of(ctx.me.id).await?;
    let channels = directs.iter().map(|channel| (channel.id, channel.last_message_id)).collect();
    respond(&ctx, ChannelLocation::Direct, channels, Id(0), &[]).await
}

async fn of_guild(ctx: RequestContext) -> HandlerResult {
    let (guild, me, now) = (ctx.guild().await?, ctx.me.id, ctx.now());
    let (member, channels) = guild.read(|g| {
        let is_listed = |channel: &&Channel| {
            channel.kind != Channel::CATEGORY
                && g.permissions_in(me, channel.id, now).has(Permissions::READ_HISTORY)
        };
        let all = g.channels.values().chain(g.active_threads(me).map(|thread| &thread.channel));
        let channels = all.filter(is_listed).map(|c| (c.id, c.last_message_id));
        (g.members.get(&me).cloned(), channels.collect())
    });
    let member = member.ok_or(ApiError::UnknownGuild)?;
    // What was written before the user joined counts as read.
    let joined = parse_timestamp(&member.joined_at).map_or(Id(0), Id::at);
    respond(&ctx, ChannelLocation::Guild(guild.id), channels, joined, &member.roles).await
}

/// `channels` has each channel's id and newest message. `start` is the position where the user has sent no ack.
async fn respond(
    ctx: &RequestContext,
    location: ChannelLocation,
    channels: Vec<(Id, Option<Id>)>,
    start: Id,
    roles: &[Id],
) -> HandlerResult {
    let (storage, me) = (&ctx.api.storage, ctx.me.id);
    let (positions, floor) = storage.read_positions(me, location).await?;
    let start = start.max(floor);
    let mut states = Vec::with_capacity(channels.len());
    for (channel, newest) in channels {
        let read = positions.get(&channel).copied().unwrap_or(start);
        let mentions = if newest > Some(read) {
            storage.mentions_after(location, channel, read, me, roles).await?
        } else {
            Vec::new()
        };
        states.push(json!({
            "id": channel, "last_message_id": read, "mention_count": mentions.len(), "mention_ids": mentions,
        }));
    }
    Ok(Reply::Json(states.into()))
}
