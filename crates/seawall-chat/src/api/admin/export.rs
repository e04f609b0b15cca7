//! The operator endpoints behind `seawall chat export`. Pages ascend from `after`, and only an empty one marks the end.

use super::import::location;
use super::{AdminRequest, parse_id};
use crate::api::context::{HandlerResult, Reply};
use crate::error::ApiError;
use crate::id::Id;
use crate::import::{ExportedGuild, ExportedMessage};
use crate::model::{Message, User};
use crate::storage::{ChannelLocation, PAGE_MAX, Page, Storage};

/// A page ends once it has this many reactions, each of which takes a read.
const REACTIONS_PER_PAGE: usize = 500;

pub(super) async fn guild(ctx: AdminRequest) -> HandlerResult {
    let guild = parse_id(ctx.param("guild_id"), "guild_id")?;
    let (state, _) = ctx.api.storage.guild(guild).await?.ok_or(ApiError::UnknownGuild)?;
    tracing::info!(%guild, "guild read for an export");

    Reply::json(&ExportedGuild {
        guild: state.guild,
        roles: state.roles.into_values().collect(),
        members: state.members.into_values().collect(),
        channels: state.channels.into_values().collect(),
        threads: state.threads.into_values().map(|thread| thread.channel).collect(),
    })
}

pub(super) async fn directs(ctx: AdminRequest) -> HandlerResult {
    let user = parse_id(ctx.param("user_id"), "user_id")?;
    let after = after(&ctx)?;

    let mut page = Vec::new();
    for id in ctx.api.storage.all_direct_ids(user).await? {
        if id > after && page.len() < PAGE_MAX as usize {
            page.extend(ctx.api.storage.direct(id).await?);
        }
    }
    Reply::json(&page)
}

pub(super) async fn messages(ctx: AdminRequest) -> HandlerResult {
    let channel = parse_id(ctx.param("channel_id"), "channel_id")?;
    let location = location(&ctx, channel).await?;
    let storage = &ctx.api.storage;
    let mut newest_first =
        storage.messages(location, channel, Page::After(after(&ctx)?), PAGE_MAX, Id(0)).await?;

    let mut page = Vec::new();
    let mut total = 0;
    while total < REACTIONS_PER_PAGE
        && let Some(message) = newest_first.pop()
    {
        let reactions = reactions(storage, location, &message).await?;
        total += reactions.len();
        page.push(ExportedMessage { message: Message { referenced_message: None, ..message }, reactions });
    }
    Reply::json(&page)
}

async fn reactions(
    storage: &Storage,
    location: ChannelLocation,
    message: &Message,
) -> Result<Vec<(String, User)>, ApiError> {
    let mut all = Vec::new();
    for reaction in &message.reactions {
        let emoji = &reaction.emoji.name;
        let mut after = None;
        for _ in 0..reaction.count.div_ceil(PAGE_MAX.into()) {
            let users =
                storage.reactors(location, message.channel_id, message.id, emoji, after, PAGE_MAX).await?;
            after = users.last().map(|user| user.id).or(after);
            all.extend(users.into_iter().map(|user| (emoji.clone(), user)));
        }
    }
    Ok(all)
}

fn after(ctx: &AdminRequest) -> Result<Id, ApiError> {
    ctx.query("after").map_or(Ok(Id(0)), |text| parse_id(text, "after"))
}
