//! Notification levels and mutes: the user guild settings of Discord's own client. The guild `@me` stands for DMs.

use serde_json::Value;

use super::context::{ChannelAccess, GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use crate::error::ApiError;
use crate::form::{self, Form};
use crate::id::Id;
use crate::notification_settings::{Level, OVERRIDES_MAX, Setting};
use crate::patch::{Patch, patch};
use crate::storage::StorageError;

/// Attempts of an update that races with others of the same user.
const ATTEMPTS_MAX: usize = 5;
/// Overrides in one request. Each of a DM costs a read.
const CHANGES_MAX: usize = 100;
const UNSUPPORTED: &[&str] = &[
    "suppress_everyone",
    "suppress_roles",
    "hide_muted_channels",
    "mute_scheduled_events",
    "notify_highlights",
    "flags",
];

/// A partial update of a [`Setting`].
struct Change {
    level: Option<Level>,
    is_muted: Option<bool>,
    mute_ends_at: Patch<i64>,
}

pub(super) fn register(table: &mut RouteTable) {
    table.get("/users/@me/guilds/{guild_id}/settings", Bucket::Reads, get);
    table.patch("/users/@me/guilds/{guild_id}/settings", Bucket::Changes, update);
}

async fn get(ctx: RequestContext) -> HandlerResult {
    let guild = scope(&ctx).await?.map(|guild| guild.id);
    let stored = ctx.api.storage.notification_settings(ctx.me.id, guild).await?;
    Ok(Reply::Json(stored.settings.json(guild)))
}

async fn update(mut ctx: RequestContext) -> HandlerResult {
    let mut form = ctx.form().await?;
    let access = scope(&ctx).await?;
    let guild = access.as_ref().map(|guild| guild.id);

    let base = Change::parse(&mut form, guild);
    let overrides = parse_overrides(&mut form, guild);
    form.unsupported(UNSUPPORTED);
    form.fixed("mobile_push", &true.into());
    form.finish()?;

    for _ in 0..ATTEMPTS_MAX {
        let mut stored = ctx.api.storage.notification_settings(ctx.me.id, guild).await?;
        let settings = &mut stored.settings;
        settings.version += 1;
        base.apply(&mut settings.base);
        for (channel, change) in &overrides {
            // An override can be removed after its channel is lost.
            if !settings.overrides.contains_key(channel) {
                check_channel(&ctx, access.as_ref(), *channel).await?;
            }
            change.apply(settings.overrides.entry(*channel).or_default());
        }

        settings.prune(ctx.now());
        if let Some(access) = access.as_ref().filter(|_| settings.overrides.len() > OVERRIDES_MAX) {
            access.read(|g| settings.overrides.retain(|id, _| g.channel_or_thread(*id).is_some()));
        }
        if settings.overrides.len() > OVERRIDES_MAX {
            let message = format!("At most {OVERRIDES_MAX} channels can have settings of their own.");
            return Err(ApiError::field("channel_overrides", "BASE_TYPE_MAX_LENGTH", message));
        }

        match ctx.api.storage.replace_notification_settings(ctx.me.id, guild, &stored).await {
            Ok(()) => return Ok(Reply::Json(stored.settings.json(guild))),
            Err(StorageError::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ApiError::Overloaded)
}

async fn scope(ctx: &RequestContext) -> Result<Option<GuildAccess>, ApiError> {
    if ctx.param("guild_id") == "@me" { Ok(None) } else { ctx.guild().await.map(Some) }
}

/// Fails unless the caller can see the channel in this guild, or among its DMs.
async fn check_channel(ctx: &RequestContext, guild: Option<&GuildAccess>, id: Id) -> Result<(), ApiError> {
    let me = ctx.me.id;
    let is_visible = match guild {
        Some(guild) => guild.read(|g| g.can_view(me, id) || g.listed_channels(me).iter().any(|c| c.id == id)),
        None => matches!(ctx.channel_by_id(id).await?, ChannelAccess::Direct(_)),
    };
    if is_visible { Ok(()) } else { Err(ApiError::UnknownChannel) }
}

/// A request has the overrides as an object with channel ids for keys, although a response lists them.
fn parse_overrides(form: &mut Form, guild: Option<Id>) -> Vec<(Id, Change)> {
    let entries = match form.value("channel_overrides") {
        None => return Vec::new(),
        Some(Value::Object(entries)) if entries.len() <= CHANGES_MAX => entries,
        Some(_) => {
            let message = format!("Must be a dictionary of {CHANGES_MAX} or fewer channel ids.");
            form.add_error("channel_overrides", "DICT_TYPE_CONVERT", message);
            return Vec::new();
        }
    };

    let mut changes = Vec::new();
    for (key, value) in entries {
        let Ok(channel) = key.parse::<Id>() else {
            form.add_error(
                "channel_overrides",
                "NUMBER_TYPE_COERCE",
                form::invalid_id_message(&form::truncate(&key)),
            );
            continue;
        };
        let Some(mut entry) = form.nested(&format!("channel_overrides.{channel}"), value) else { continue };
        changes.push((channel, Change::parse(&mut entry, guild)));
        entry.unsupported(&["collapsed", "flags"]);
        form.merge_errors(entry);
    }
    changes
}

impl Change {
    fn parse(form: &mut Form, guild: Option<Id>) -> Change {
        // Every message of a DM counts as a mention, so that level would mean nothing there.
        let choices: &[i64] = if guild.is_some() { &[0, 1, 2, 3] } else { &[0, 2, 3] };
        let level = form.choice("message_notifications", choices).map(|number| match number {
            0 => Level::All,
            1 => Level::Mentions,
            2 => Level::Nothing,
            _ => Level::Inherit,
        });

        let is_muted = form.bool("muted");
        let changes_mute = is_muted.is_some() || form.peek("mute_config").is_some();
        let end =
            form.object("mute_config", &mut |config| config.timestamp("end_time").map(|end| end.0.into()));
        let mute_ends_at = match end.as_ref().and_then(Value::as_i64) {
            Some(end) => Patch::Set(end),
            None if changes_mute => Patch::Clear,
            None => Patch::Keep,
        };
        Change { level, is_muted, mute_ends_at }
    }

    fn apply(&self, setting: &mut Setting) {
        setting.level = self.level.unwrap_or(setting.level);
        setting.is_muted = self.is_muted.unwrap_or(setting.is_muted);
        patch(&mut setting.mute_ends_at, self.mute_ends_at.clone());
    }
}
