//! The endpoint that reads a guild's audit log.

use std::collections::BTreeSet;

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::audit::{AuditEntry, action};
use crate::error::ApiError;
use crate::form::Form;
use crate::id::{Id, parse_id};
use crate::model::User;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::audit::AuditQuery;

/// Entries per page.
const LIMIT_MAX: i64 = 100;
const LIMIT_DEFAULT: usize = 50;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/audit-logs", Bucket::Reads, list);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let guild = ctx.guild_requiring(Permissions::VIEW_AUDIT_LOG).await?;
    let query = AuditQuery {
        before: ctx.query_id("before")?,
        after: ctx.query_id("after")?,
        action_type: action_type(&ctx)?,
        user: ctx.query_id("user_id")?,
        target: ctx.query_id("target_id")?,
        channels: guild.read(|g| readable_channels(g, ctx.me.id, ctx.now())),
        limit: ctx.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?,
    };

    let entries = ctx.api.storage.audit_log(guild.id, &query).await?;
    let users = users(&ctx, &guild, &entries).await?;
    let webhooks = webhooks(&ctx, &guild, &entries).await?;
    let threads = guild.read(|g| threads(g, ctx.me.id, &entries));

    Ok(Reply::Json(json!({
        "audit_log_entries": entries,
        "users": users,
        "webhooks": webhooks,
        "threads": threads,
        "application_commands": [],
        "auto_moderation_rules": [],
        "guild_scheduled_events": [],
        "integrations": [],
    })))
}

fn action_type(ctx: &RequestContext) -> Result<Option<i64>, ApiError> {
    let mut form = Form::new(json!({ "action_type": ctx.query("action_type") }))?;
    let action_type = form.int("action_type", 0..=i64::from(i32::MAX));
    form.finish().map(|()| action_type)
}

fn readable_channels(state: &GuildState, reader: Id, now: Wall) -> Option<Vec<Id>> {
    if state.permissions(reader, now).has(Permissions::ADMINISTRATOR) {
        return None;
    }
    Some(state.channels.keys().copied().filter(|channel| state.can_view(reader, *channel)).collect())
}

/// The present profiles of the users that the entries name, without deleted ones.
async fn users(
    ctx: &RequestContext,
    guild: &GuildAccess,
    entries: &[AuditEntry],
) -> Result<Vec<User>, ApiError> {
    let mut ids = BTreeSet::new();
    for entry in entries {
        let overwritten = parse_id(&entry.options["id"]).filter(|_| entry.options["type"] == "1");
        ids.extend([entry.user_id, entry.target_user(), overwritten].into_iter().flatten());
    }

    let mut users = Vec::new();
    for id in ids {
        match guild.read(|g| Some(g.members.get(&id)?.user.clone())) {
            Some(member) => users.push(member),
            None => users.extend(ctx.api.storage.shared_user(id).await?),
        }
    }
    Ok(users)
}

/// Without their tokens.
async fn webhooks(
    ctx: &RequestContext,
    guild: &GuildAccess,
    entries: &[AuditEntry],
) -> Result<Vec<Value>, ApiError> {
    let types = [action::WEBHOOK_CREATE, action::WEBHOOK_UPDATE];
    if !entries.iter().any(|entry| types.contains(&entry.action_type)) {
        return Ok(Vec::new());
    }

    let targets = targets(entries);
    let mut listed = Vec::new();
    for webhook in ctx.api.storage.webhooks(guild.id).await? {
        if targets.contains(&webhook.id) && guild.read(|g| g.can_view(ctx.me.id, webhook.channel_id)) {
            listed.push(json!({
                "id": webhook.id,
                "type": 1,
                "guild_id": webhook.guild_id,
                "channel_id": webhook.channel_id,
                "name": webhook.name,
                "avatar": null,
                "application_id": webhook.application_id,
            }));
        }
    }
    Ok(listed)
}

fn threads(state: &GuildState, reader: Id, entries: &[AuditEntry]) -> Vec<Value> {
    let visible = targets(entries).into_iter().filter(|id| state.can_view(reader, *id));
    visible.filter_map(|id| state.threads.get(&id)).map(|thread| thread.json(None)).collect()
}

fn targets(entries: &[AuditEntry]) -> BTreeSet<Id> {
    entries.iter().filter_map(|entry| entry.target_id).collect()
}
