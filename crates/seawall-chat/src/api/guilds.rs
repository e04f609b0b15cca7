//! A guild as a whole, and who may not come back into it.

use super::call::{Call, Reply};
use super::rate::Bucket;
use super::{Answer, Table, errors};
use crate::command::Command;
use crate::form::{Form, Text};
use crate::permissions::Permissions;
use crate::refusal::Refusal;

/// Characters of a guild's name.
pub(super) const NAME: std::ops::RangeInclusive<usize> = 2..=100;
/// Characters of a description.
const DESCRIPTION_MAX: usize = 300;
/// Bans on a page, and unless asked for fewer.
const BANS_MAX: usize = 1000;
/// How far back a ban may delete messages: a week.
const DELETE_SECONDS_MAX: u32 = 604_800;
/// Documented settings that guilds here do not have.
const UNSUPPORTED: &[&str] = &[
    "verification_level",
    "default_message_notifications",
    "explicit_content_filter",
    "afk_channel_id",
    "icon",
    "splash",
    "discovery_splash",
    "banner",
    "system_channel_flags",
    "rules_channel_id",
    "public_updates_channel_id",
    "features",
    "premium_progress_bar_enabled",
    "safety_alerts_channel_id",
];

pub(super) fn add(table: &mut Table) {
    table.post("/guilds", Bucket::Changes, create);
    table.get("/guilds/{guild_id}", Bucket::Reads, show);
    table.patch("/guilds/{guild_id}", Bucket::Changes, change);
    table.delete("/guilds/{guild_id}", Bucket::Changes, delete);
    table.get("/guilds/{guild_id}/bans", Bucket::Reads, bans);
    table.get("/guilds/{guild_id}/bans/{user_id}", Bucket::Reads, show_ban);
    table.put("/guilds/{guild_id}/bans/{user_id}", Bucket::Changes, ban);
    table.delete("/guilds/{guild_id}/bans/{user_id}", Bucket::Changes, unban);
}

/// Discord took this away from programs; here it is how a guild comes to be.
async fn create(mut call: Call) -> Answer {
    let mut form = call.form().await?;
    let name = form.text("name", NAME, Text::TrimmedLine);
    form.require("name", name.as_ref());
    form.unsupported(&["roles", "channels", "system_channel_id"]);
    refuse_settings(&mut form);
    form.finish()?;
    let name = name.unwrap_or_default();
    Ok(Reply::Created(call.submit(Command::CreateGuild { name, owner: None }).await?.body))
}

fn refuse_settings(form: &mut Form) {
    form.unsupported(UNSUPPORTED);
    form.fixed("afk_timeout", &300.into());
    form.fixed("preferred_locale", &"en-US".into());
}

async fn show(call: Call) -> Answer {
    let with_counts = call.query_flag("with_counts")?;
    let guild = call.guild().await?;
    Ok(Reply::Json(guild.look(|g| {
        let mut document = g.guild_json();
        if with_counts {
            call.api.add_counts(&mut document, g);
        }
        document
    })))
}

async fn change(mut call: Call) -> Answer {
    let guild = call.id("guild_id")?;
    let mut form = call.form().await?;
    let command = Command::UpdateGuild {
        guild,
        name: form.text("name", NAME, Text::TrimmedLine),
        description: form.patch("description", |f| f.text("description", 0..=DESCRIPTION_MAX, Text::Lines)),
        system_channel_id: form.patch("system_channel_id", |f| f.id("system_channel_id")),
        owner_id: form.id("owner_id"),
    };
    form.unsupported(&["region"]);
    refuse_settings(&mut form);
    form.finish()?;
    Ok(Reply::Raw(call.submit(command).await?.body))
}

async fn delete(call: Call) -> Answer {
    let guild = call.id("guild_id")?;
    call.submit(Command::DeleteGuild { guild }).await?;
    Ok(Reply::Empty)
}

async fn bans(call: Call) -> Answer {
    let limit = call.limit(1..=BANS_MAX as i64, BANS_MAX)?;
    let (before, after) = (call.query_id("before")?, call.query_id("after")?);
    let guild = call.guild_where(Permissions::BAN_MEMBERS).await?;
    let mut banned = call.api.storage.bans(guild.id).await.map_err(errors::trouble)?;
    banned.retain(|ban| match before {
        Some(before) => ban.user.id < before,
        None => after.is_none_or(|after| ban.user.id > after),
    });
    // The page right before it, still in rising order.
    let skipped = if before.is_some() { banned.len().saturating_sub(limit) } else { 0 };
    Reply::of(&banned.iter().skip(skipped).take(limit).collect::<Vec<_>>())
}

async fn show_ban(call: Call) -> Answer {
    let user = call.id("user_id")?;
    let guild = call.guild_where(Permissions::BAN_MEMBERS).await?;
    let banned = call.api.storage.bans(guild.id).await.map_err(errors::trouble)?;
    Reply::of(banned.iter().find(|ban| ban.user.id == user).ok_or(Refusal::UnknownBan)?)
}

async fn ban(mut call: Call) -> Answer {
    let user = call.id("user_id")?;
    let guild = call.id("guild_id")?;
    let mut form = call.form().await?;
    let seconds = form.count("delete_message_seconds", DELETE_SECONDS_MAX);
    // The older name of the same.
    let days = form.count("delete_message_days", DELETE_SECONDS_MAX / 86_400);
    form.finish()?;
    let delete_message_seconds = seconds.or(days.map(|d| d * 86_400)).unwrap_or(0);
    call.submit(Command::Ban { guild, user, delete_message_seconds, reason: call.reason()? }).await?;
    Ok(Reply::Empty)
}

async fn unban(call: Call) -> Answer {
    let user = call.id("user_id")?;
    let guild = call.id("guild_id")?;
    call.submit(Command::Unban { guild, user }).await?;
    Ok(Reply::Empty)
}
