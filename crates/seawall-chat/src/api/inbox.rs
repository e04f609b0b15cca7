//! The inbox: the recent messages that mention the caller, as Discord's own client requests them.

use std::cmp::Reverse;

use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::profiles::Profiles;
use super::rate::Bucket;
use super::read_states::{can_read, membership};
use crate::error::ApiError;
use crate::id::Id;
use crate::storage::ChannelLocation;
use crate::storage::mentions::Mention;

const LIMIT_MAX: i64 = 100;
const LIMIT_DEFAULT: usize = 25;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/users/@me/mentions", Bucket::Reads, list);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let limit = ctx.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?;

    let mut messages = Vec::new();
    for (guild, Mention { channel, message }) in newest(&ctx, limit).await? {
        let location = ChannelLocation::Guild(guild);
        messages.extend(ctx.api.storage.message(location, channel, message, ctx.me.id).await?);
    }
    Profiles::of(&mut messages).look_up(&ctx).await;
    Reply::json(&messages)
}

/// The newest mentions that the caller can read, each with its guild.
async fn newest(ctx: &RequestContext, limit: usize) -> Result<Vec<(Id, Mention)>, ApiError> {
    let before = ctx.query_id("before")?;
    let with_roles = ctx.query("roles").is_none() || ctx.query_flag("roles")?;
    let with_everyone = ctx.query("everyone").is_none() || ctx.query_flag("everyone")?;

    let mut newest: Vec<(Id, Mention)> = Vec::new();
    for guild in guilds(ctx).await? {
        let Some((mut member, joined)) = membership(&guild, ctx.me.id) else { continue };
        member.everyone = with_everyone;
        if !with_roles {
            member.roles.clear();
        }

        // Once the page is full, only newer messages can enter it.
        let after = newest.get(limit - 1).map_or(joined, |(_, oldest)| oldest.message.max(joined));
        let found = ctx.api.storage.mentions_in_guild(&member, after, before).await?;
        guild.read(|g| {
            let readable = found.iter().filter(|mention| can_read(ctx, g, mention.channel));
            newest.extend(readable.take(limit).map(|mention| (guild.id, *mention)));
        });
        newest.sort_unstable_by_key(|(_, mention)| Reverse(mention.message));
        newest.truncate(limit);
    }
    Ok(newest)
}

async fn guilds(ctx: &RequestContext) -> Result<Vec<GuildAccess>, ApiError> {
    if let Some(id) = ctx.query_id("guild_id")? {
        return Ok(vec![ctx.guild_by_id(id).await?]);
    }

    let mut guilds = Vec::new();
    for id in ctx.api.storage.guilds_of(ctx.me.id).await? {
        match ctx.guild_by_id(id).await {
            // A lookup row may outlive the membership.
            Err(ApiError::UnknownGuild) => {}
            guild => guilds.push(guild?),
        }
    }
    Ok(guilds)
}
