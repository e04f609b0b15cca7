//! Unread marks: the ack route of Discord's own client, and the read states.
//!
//! Discord puts all read states in READY. Here a client requests them by guild, which keeps IDENTIFY cheap when
//! many sessions start at once.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};

use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::error::ApiError;
use crate::id::Id;
use crate::model::{Channel, parse_timestamp};
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::ChannelLocation;
use crate::storage::mentions::{MENTIONS_MAX, Mentioned};

/// Archived threads in one response: first those with mentions, then the newest.
const ARCHIVED_MAX: usize = 100;

/// How far the caller has read in a guild's channels, or in its DMs.
struct Positions {
    acked: HashMap<Id, Id>,
    /// The position in a channel without an ack.
    start: Id,
}

impl Positions {
    async fn load(ctx: &RequestContext, location: ChannelLocation, start: Id) -> Result<Positions, ApiError> {
        let (acked, floor) = ctx.api.storage.read_positions(ctx.me.id, location).await?;
        Ok(Positions { acked, start: start.max(floor) })
    }

    fn of(&self, channel: Id) -> Id {
        self.acked.get(&channel).copied().unwrap_or(self.start)
    }

    fn is_unread(&self, channel: &Channel) -> bool {
        channel.last_message_id > Some(self.of(channel.id))
    }

    fn state(&self, channel: Id, mentions: &[Id]) -> Value {
        json!({
            "id": channel, "last_message_id": self.of(channel), "mention_count": mentions.len(), "mention_ids": mentions,
        })
    }
}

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
    let storage = &ctx.api.storage;
    let positions = Positions::load(&ctx, ChannelLocation::Direct, Id(0)).await?;

    let mut states = Vec::new();
    for channel in storage.directs_of(ctx.me.id).await? {
        let mut mentions = Vec::new();
        if positions.is_unread(&channel) {
            mentions = storage.mentions_in_direct(ctx.me.id, channel.id, positions.of(channel.id)).await?;
        }
        states.push(positions.state(channel.id, &mentions));
    }
    Ok(Reply::Json(states.into()))
}

async fn of_guild(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.guild().await?;
    let (member, joined) = membership(&guild, ctx.me.id).ok_or(ApiError::UnknownGuild)?;
    let positions = Positions::load(&ctx, ChannelLocation::Guild(guild.id), joined).await?;
    let channels: Vec<(Id, bool)> = guild.read(|g| {
        let all = g.channels.values().chain(g.active_threads(member.user).map(|thread| &thread.channel));
        let listed = all.filter(|c| c.kind != Channel::CATEGORY && can_read(&ctx, g, c.id));
        listed.map(|c| (c.id, positions.is_unread(c))).collect()
    });

    let mut states = Vec::with_capacity(channels.len());
    for (channel, is_unread) in channels {
        let mut mentions = Vec::new();
        if is_unread {
            mentions = ctx.api.storage.mentions_in_channel(&member, channel, positions.of(channel)).await?;
        }
        states.push(positions.state(channel, &mentions));
    }
    if ctx.query_flag("with_archived")? {
        states.extend(of_archived_threads(&ctx, &guild, &member, &positions).await?);
    }
    Ok(Reply::Json(states.into()))
}

/// The unread archived threads that mention the caller or that it has joined. GUILD_CREATE lacks them, so each state
/// comes with its thread. One read serves all, because a member leaves most threads unread forever.
async fn of_archived_threads(
    ctx: &RequestContext,
    guild: &GuildAccess,
    member: &Mentioned,
    positions: &Positions,
) -> Result<Vec<Value>, ApiError> {
    let mut unread: BTreeMap<Id, Vec<Id>> = guild.read(|g| {
        let threads = g.threads.values().filter(|t| t.metadata.archived && positions.is_unread(&t.channel));
        threads.map(|thread| (thread.channel.id, Vec::new())).collect()
    });
    let Some(after) = unread.keys().map(|thread| positions.of(*thread)).min() else { return Ok(Vec::new()) };

    for mention in ctx.api.storage.mentions_in_guild(member, after, None).await? {
        if let Some(mentions) = unread.get_mut(&mention.channel)
            && mention.message > positions.of(mention.channel)
            && mentions.len() < MENTIONS_MAX
        {
            mentions.push(mention.message);
        }
    }
    let mut unread = Vec::from_iter(unread.into_iter().rev());
    unread.sort_by_key(|(_, mentions)| mentions.is_empty());

    let state_of = |g: &GuildState, id: Id, mentions: &[Id]| {
        let thread = g.threads.get(&id)?;
        let is_wanted = !mentions.is_empty() || thread.members.contains_key(&member.user);
        if !(is_wanted && can_read(ctx, g, id)) {
            return None;
        }
        let mut state = positions.state(id, mentions);
        state["thread"] = thread.json(Some(member.user));
        Some(state)
    };
    Ok(guild
        .read(|g| unread.iter().filter_map(|(id, ids)| state_of(g, *id, ids)).take(ARCHIVED_MAX).collect()))
}

/// What mentions a member, and when it joined. Earlier messages count as read.
pub(super) fn membership(guild: &GuildAccess, user: Id) -> Option<(Mentioned, Id)> {
    guild.read(|g| {
        let member = g.members.get(&user)?;
        let joined = parse_timestamp(&member.joined_at).map_or(Id(0), Id::at);
        Some((Mentioned { guild: guild.id, user, roles: member.roles.clone(), everyone: true }, joined))
    })
}

pub(super) fn can_read(ctx: &RequestContext, guild: &GuildState, channel: Id) -> bool {
    let permissions = guild.permissions_in(ctx.me.id, channel, ctx.now());
    permissions.has(Permissions::VIEW_CHANNEL.with(Permissions::READ_HISTORY))
}
