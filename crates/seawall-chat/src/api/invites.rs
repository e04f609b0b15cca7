//! Ways into a guild.

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::call::{Call, Reply};
use super::rate::Bucket;
use super::{Answer, Table, channels, errors};
use crate::command::Command;
use crate::model::{Invite, iso, parse_timestamp};
use crate::owner::decide::invites::invite_json;
use crate::permissions::Permissions;
use crate::refusal::Refusal;
use crate::state::GuildState;

/// Seconds an invite is good for unless its maker says otherwise: a day.
const AGE_DEFAULT: u32 = 86_400;
/// Longest it may be good for, 0 (for ever) apart: a week.
const AGE_MAX: u32 = 604_800;
/// Uses, 0 (without limit) apart.
const USES_MAX: u32 = 100;
/// Longest code that is looked up.
const CODE_LEN_MAX: usize = 64;

pub(super) fn add(table: &mut Table) {
    table.get("/guilds/{guild_id}/invites", Bucket::Reads, of_guild);
    table.get("/channels/{channel_id}/invites", Bucket::Reads, of_channel);
    table.post("/channels/{channel_id}/invites", Bucket::Changes, create);
    table.get("/invites/{code}", Bucket::Reads, show);
    table.post("/invites/{code}", Bucket::Changes, accept);
    table.delete("/invites/{code}", Bucket::Changes, delete);
}

async fn of_guild(call: Call) -> Answer {
    let guild = call.guild().await?;
    let permissions = guild.look(|g| g.permissions(call.me.id, call.now()));
    if !permissions.has_any(Permissions::MANAGE_GUILD.with(Permissions::VIEW_AUDIT_LOG)) {
        return Err(Refusal::MissingPermissions);
    }
    let write = if permissions.has(Permissions::MANAGE_GUILD) { full } else { partial };
    let invites = call.api.storage.invites(guild.id).await.map_err(errors::trouble)?;
    Ok(Reply::Json(guild.look(|g| invites.iter().map(|i| write(i, g)).collect())))
}

async fn of_channel(call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let super::call::Place::Guild { guild, may, .. } = call.place().await? else {
        return Err(Refusal::WrongChannelType);
    };
    if !may.has(Permissions::MANAGE_CHANNELS) {
        return Err(Refusal::MissingPermissions);
    }
    let invites = call.api.storage.invites(guild.id).await.map_err(errors::trouble)?;
    let here = invites.iter().filter(|i| i.channel_id == channel);
    Ok(Reply::Json(guild.look(|g| here.map(|i| full(i, g)).collect())))
}

async fn create(mut call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let mut form = call.form().await?;
    let command = Command::CreateInvite {
        channel,
        max_age: form.count("max_age", AGE_MAX).unwrap_or(AGE_DEFAULT),
        max_uses: form.count("max_uses", USES_MAX).unwrap_or(0),
        unique: form.bool("unique").unwrap_or(false),
    };
    form.unsupported(&["temporary", "target_type", "target_user_id", "target_application_id", "role_ids"]);
    form.finish()?;
    let done = call.submit(command).await?;
    shown(&call, &channels::read(&done)?, full).await
}

/// Anyone who holds the code may see where it leads.
async fn show(call: Call) -> Answer {
    call.unsupported(&["guild_scheduled_event_id"])?;
    let invite = call.api.storage.invite(code(&call)?).await.map_err(errors::trouble)?;
    let invite = invite.ok_or(Refusal::UnknownInvite)?;
    shown(&call, &invite, partial).await
}

/// Joins.
async fn accept(call: Call) -> Answer {
    let code = code(&call)?.to_owned();
    let done = call.submit(Command::UseInvite { code }).await?;
    shown(&call, &channels::read(&done)?, partial).await
}

async fn delete(call: Call) -> Answer {
    let code = code(&call)?.to_owned();
    let done = call.submit(Command::DeleteInvite { code }).await?;
    shown(&call, &channels::read(&done)?, partial).await
}

fn code(call: &Call) -> Result<&str, Refusal> {
    let code = call.text("code");
    if (1..=CODE_LEN_MAX).contains(&code.len()) { Ok(code) } else { Err(Refusal::UnknownInvite) }
}

/// With what it leads to, whether the caller is in there or not.
async fn shown(call: &Call, invite: &Invite, write: fn(&Invite, &GuildState) -> Value) -> Answer {
    let state = call.api.replica.guild(invite.guild_id).await.map_err(errors::trouble)?;
    let state = state.ok_or(Refusal::UnknownInvite)?;
    let state = state.read().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut document = write(invite, &state);
    if call.query_flag("with_counts") == Ok(true) {
        call.api.add_counts(&mut document, &state);
    }
    Ok(Reply::Json(document))
}

/// What its maker and the guild's managers see.
fn full(invite: &Invite, guild: &GuildState) -> Value {
    let mut document = invite_json(guild, invite);
    document["expires_at"] = json!(expires_at(invite));
    document
}

/// What everyone sees: not how often it was used.
fn partial(invite: &Invite, guild: &GuildState) -> Value {
    let mut document = full(invite, guild);
    if let Value::Object(fields) = &mut document {
        for key in ["uses", "max_uses", "max_age", "temporary", "created_at"] {
            fields.remove(key);
        }
    }
    document
}

fn expires_at(invite: &Invite) -> Option<String> {
    if invite.max_age == 0 {
        return None;
    }
    let made = parse_timestamp(&invite.created_at)?;
    Some(iso(Wall(made.0.saturating_add(i64::from(invite.max_age) * 1000))))
}
