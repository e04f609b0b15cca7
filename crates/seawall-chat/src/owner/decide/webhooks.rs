//! Creating, updating and deleting incoming webhooks.

use serde_json::json;

use super::{Context, LookupRow, Plan, PlanResult, RowChange, event, require_in_channel, too_many};
use crate::bots::Webhook;
use crate::error::ApiError;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::Channel;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::BotRow;

/// Discord's limits.
const IN_CHANNEL_MAX: usize = 15;
const IN_GUILD_MAX: usize = 1000;

/// Creates a webhook. `all` are the guild's webhooks.
///
/// # Errors
/// A hidden channel, a missing permission, or too many webhooks.
pub fn create(
    state: &GuildState,
    cx: &mut Context<'_>,
    all: &[Webhook],
    channel_id: Id,
    (name, token): (String, String),
) -> PlanResult {
    check_target(state, cx, all, channel_id)?;
    if all.len() >= IN_GUILD_MAX {
        return Err(too_many("webhooks per guild", IN_GUILD_MAX));
    }
    let (id, guild_id, creator_id) = ((cx.ids)(), state.guild.id, cx.requester);
    let application_id = creator_id.filter(|id| state.members.get(id).is_some_and(|member| member.user.bot));
    let webhook = Webhook { id, guild_id, channel_id, name, token, creator_id, application_id };
    let rows = vec![RowChange::Bot(BotRow::Webhook(webhook.clone()))];
    let plan = Plan::new(rows, vec![changed(cx, &webhook)], &webhook);
    Ok(Plan { lookups: vec![LookupRow::Channel(id, guild_id)], ..plan })
}

/// Renames a webhook, or moves it to another channel.
///
/// # Errors
/// An unknown webhook, a missing permission in either channel, or too many webhooks.
pub fn update(
    state: &GuildState,
    cx: &mut Context<'_>,
    all: &[Webhook],
    id: Id,
    (name, channel): (Option<String>, Option<Id>),
) -> PlanResult {
    let mut webhook = find(state, cx, all, id)?.clone();
    let mut events = vec![changed(cx, &webhook)];
    webhook.name = name.unwrap_or(webhook.name);
    if let Some(channel) = channel.filter(|channel| *channel != webhook.channel_id) {
        check_target(state, cx, all, channel)?;
        webhook.channel_id = channel;
        events.push(changed(cx, &webhook));
    }
    Ok(Plan::new(vec![RowChange::Bot(BotRow::Webhook(webhook.clone()))], events, &webhook))
}

/// Deletes a webhook. Its messages remain.
///
/// # Errors
/// An unknown webhook or a missing permission.
pub fn delete(state: &GuildState, cx: &mut Context<'_>, all: &[Webhook], id: Id) -> PlanResult {
    let webhook = find(state, cx, all, id)?;
    let row = RowChange::Bot(BotRow::WebhookDeleted(webhook.guild_id, id));
    Ok(Plan::new(vec![row], vec![changed(cx, webhook)], &()))
}

fn find<'a>(
    state: &GuildState,
    cx: &Context<'_>,
    all: &'a [Webhook],
    id: Id,
) -> Result<&'a Webhook, ApiError> {
    let webhook = all.iter().find(|webhook| webhook.id == id).ok_or(ApiError::UnknownWebhook)?;
    match require_in_channel(state, cx.caller(), webhook.channel_id, Permissions::MANAGE_WEBHOOKS) {
        Err(ApiError::UnknownChannel) => Err(ApiError::UnknownWebhook),
        result => result.map(|_| webhook),
    }
}

fn check_target(state: &GuildState, cx: &Context<'_>, all: &[Webhook], id: Id) -> Result<(), ApiError> {
    let (channel, _) = require_in_channel(state, cx.caller(), id, Permissions::MANAGE_WEBHOOKS)?;
    if channel.kind != Channel::TEXT {
        return Err(ApiError::WrongChannelType);
    }
    if all.iter().filter(|webhook| webhook.channel_id == id).count() >= IN_CHANNEL_MAX {
        return Err(too_many("webhooks", IN_CHANNEL_MAX));
    }
    Ok(())
}

fn changed(cx: &Context<'_>, webhook: &Webhook) -> Event {
    let (guild, channel) = (webhook.guild_id, webhook.channel_id);
    let d = json!({ "guild_id": guild, "channel_id": channel });
    event(EventKind::WebhooksUpdate, Audience::Channel { guild, channel }, cx.requester, &d)
}
