//! Channels: reading, changing, overwrites, typing.

use serde_json::{Value, json};

use super::call::{Call, Place, Reply};
use super::rate::Bucket;
use super::{Answer, Table};
use crate::command::{ChannelFields, ChannelMove, Command, Done};
use crate::form::{Form, Text};
use crate::id::Id;
use crate::model::{Channel, Overwrite};
use crate::refusal::Refusal;

/// Characters of a channel's name.
const NAME: std::ops::RangeInclusive<usize> = 1..=100;
/// Characters of a topic.
const TOPIC_MAX: usize = 1024;
/// Longest slow mode, in seconds: six hours.
const SLOW_MODE_MAX: u32 = 21_600;
/// Exceptions of one channel.
const OVERWRITES_MAX: usize = 500;
/// Highest rank of a channel or role.
pub(super) const POSITION_MAX: i64 = 1_000_000;

pub(super) fn add(table: &mut Table) {
    table.get("/channels/{channel_id}", Bucket::Reads, show);
    table.patch("/channels/{channel_id}", Bucket::Changes, change);
    table.delete("/channels/{channel_id}", Bucket::Changes, delete);
    table.put("/channels/{channel_id}/permissions/{overwrite_id}", Bucket::Changes, set_overwrite);
    table.delete("/channels/{channel_id}/permissions/{overwrite_id}", Bucket::Changes, delete_overwrite);
    table.post("/channels/{channel_id}/typing", Bucket::Typing, typing);
    table.get("/guilds/{guild_id}/channels", Bucket::Reads, list);
    table.post("/guilds/{guild_id}/channels", Bucket::Changes, create);
    table.patch("/guilds/{guild_id}/channels", Bucket::Changes, arrange);
}

/// A direct message as one of its two sees it: with the other.
pub(super) fn direct_json(channel: &Channel, me: Id) -> Value {
    json!({
        "id": channel.id,
        "type": channel.kind,
        "last_message_id": channel.last_message_id,
        "flags": 0,
        "recipients": channel.recipients.iter().filter(|r| r.id != me).collect::<Vec<_>>(),
    })
}

/// [`direct_json`] of what the owner answered.
pub(super) fn shown_direct(call: &Call, done: Done) -> Answer {
    let channel: Channel = read(&done)?;
    Ok(Reply::Json(direct_json(&channel, call.me.id)))
}

/// The owner's answer as what it is.
pub(super) fn read<T: serde::de::DeserializeOwned>(done: &Done) -> Result<T, Refusal> {
    serde_json::from_str(done.body.get()).map_err(|e| {
        tracing::error!(error = %e, "the owner answered something else than was asked for");
        Refusal::Internal
    })
}

async fn show(call: Call) -> Answer {
    match call.place().await? {
        Place::Guild { channel, .. } => Reply::of(&channel),
        Place::Direct(channel) => Ok(Reply::Json(direct_json(&channel, call.me.id))),
    }
}

async fn list(call: Call) -> Answer {
    let guild = call.guild().await?;
    // Those it may not see too, as Discord does: their names are no secret, what is said in them is.
    guild.look(|g| Reply::of(&g.channels.values().collect::<Vec<_>>()))
}

async fn create(mut call: Call) -> Answer {
    let guild = call.id("guild_id")?;
    let mut form = call.form().await?;
    let channel = fields(&mut form);
    form.require("name", channel.name.as_ref());
    form.finish()?;
    let done = call.submit(Command::CreateChannel { guild, channel }).await?;
    Ok(Reply::Created(done.body))
}

async fn change(mut call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let mut form = call.form().await?;
    let change = fields(&mut form);
    // Only the guild's route syncs. Accepting it here would leave a channel public that the caller thinks is private.
    // discord.js sends it here together with the category's overwrites, which has the intended effect.
    if change.permission_overwrites.is_none() && !matches!(change.parent_id, crate::command::Patch::Clear) {
        form.unsupported(&["lock_permissions"]);
    }
    form.finish()?;
    Ok(Reply::Raw(call.submit(Command::UpdateChannel { channel, change }).await?.body))
}

async fn delete(call: Call) -> Answer {
    let done = call.submit(Command::DeleteChannel { channel: call.id("channel_id")? }).await?;
    let channel: Channel = read(&done)?;
    if channel.kind == Channel::DM { shown_direct(&call, done) } else { Ok(Reply::Raw(done.body)) }
}

async fn arrange(mut call: Call) -> Answer {
    let guild = call.id("guild_id")?;
    let mut moves = Vec::new();
    positions(call.json().await?, &mut |form, id, position| {
        form.unsupported(&["flags"]);
        let parent_id = form.patch("parent_id", |f| f.id("parent_id"));
        let lock_permissions = form.bool("lock_permissions").unwrap_or(false);
        moves.push(ChannelMove { id, position, parent_id, lock_permissions });
    })?;
    call.submit(Command::ArrangeChannels { guild, moves }).await?;
    Ok(Reply::Empty)
}

/// Parses `[{"id", "position"}]`, the body that reorders channels or roles, and calls `each` for every entry.
pub(super) fn positions(
    body: Value,
    each: &mut dyn FnMut(&mut Form, Id, Option<i64>),
) -> Result<(), Refusal> {
    /// As many as a guild may have of either.
    const ENTRIES_MAX: usize = 500;
    let Value::Array(entries) = body else {
        return Err(Refusal::field("", "LIST_TYPE_CONVERT", "Only iterables may be used in a ListType"));
    };
    let mut form = Form::default();
    if entries.len() > ENTRIES_MAX {
        form.wrong("", "BASE_TYPE_MAX_LENGTH", format!("Must be {ENTRIES_MAX} or fewer in length."));
        return form.finish();
    }
    for (i, entry) in entries.into_iter().enumerate() {
        let Some(mut inner) = form.within(&i.to_string(), entry) else { continue };
        let (id, position) = (inner.id("id"), inner.int("position", 0..=POSITION_MAX));
        if let Some(id) = inner.required("id", id) {
            each(&mut inner, id, position);
        }
        form.absorb(inner);
    }
    form.finish()
}

async fn typing(call: Call) -> Answer {
    call.submit(Command::Typing { channel: call.id("channel_id")? }).await?;
    Ok(Reply::Empty)
}

async fn set_overwrite(mut call: Call) -> Answer {
    let (channel, target) = (call.id("channel_id")?, call.id("overwrite_id")?);
    let mut form = call.form().await?;
    let overwrite = overwrite(&mut form, Some(target));
    form.finish()?;
    let overwrite = overwrite.ok_or(Refusal::Internal)?;
    call.submit(Command::SetOverwrite { channel, overwrite }).await?;
    Ok(Reply::Empty)
}

async fn delete_overwrite(call: Call) -> Answer {
    let (channel, target) = (call.id("channel_id")?, call.id("overwrite_id")?);
    call.submit(Command::DeleteOverwrite { channel, target }).await?;
    Ok(Reply::Empty)
}

fn fields(form: &mut Form) -> ChannelFields {
    // Settings of voice, threads and forums.
    form.unsupported(&[
        "user_limit",
        "rtc_region",
        "flags",
        "available_tags",
        "default_reaction_emoji",
        "default_sort_order",
        "default_forum_layout",
        "default_thread_rate_limit_per_user",
    ]);
    form.fixed("bitrate", &Channel::BITRATE.into());
    form.fixed("video_quality_mode", &1.into());
    form.fixed("default_auto_archive_duration", &1440.into());
    ChannelFields {
        name: form.text("name", NAME, Text::Line),
        kind: kind(form),
        topic: form.patch("topic", |f| f.text("topic", 0..=TOPIC_MAX, Text::Lines)),
        position: form.int("position", 0..=POSITION_MAX),
        parent_id: form.patch("parent_id", |f| f.id("parent_id")),
        nsfw: form.bool("nsfw"),
        rate_limit_per_user: form.count("rate_limit_per_user", SLOW_MODE_MAX),
        permission_overwrites: overwrites(form),
    }
}

fn kind(form: &mut Form) -> Option<u8> {
    let kinds = [Channel::TEXT, Channel::VOICE, Channel::CATEGORY].map(i64::from);
    u8::try_from(form.choice("type", &kinds)?).ok()
}

fn overwrites(form: &mut Form) -> Option<Vec<Overwrite>> {
    let list = form.list("permission_overwrites", OVERWRITES_MAX)?;
    let mut all = Vec::with_capacity(list.len());
    for (i, value) in list.into_iter().enumerate() {
        let Some(mut inner) = form.within(&format!("permission_overwrites.{i}"), value) else { continue };
        all.extend(overwrite(&mut inner, None));
        form.absorb(inner);
    }
    Some(all)
}

/// One exception; the id stands in the path or among its fields.
fn overwrite(form: &mut Form, target: Option<Id>) -> Option<Overwrite> {
    let id = target.or_else(|| {
        let id = form.id("id");
        form.require("id", id.as_ref());
        id
    });
    // Some libraries say what it is in words.
    let kind = match form.value("type") {
        None => None,
        Some(Value::String(word)) if word == "role" || word == "0" => Some(Overwrite::ROLE),
        Some(Value::String(word)) if word == "member" || word == "1" => Some(Overwrite::MEMBER),
        Some(Value::Number(n)) if n.as_u64() == Some(0) => Some(Overwrite::ROLE),
        Some(Value::Number(n)) if n.as_u64() == Some(1) => Some(Overwrite::MEMBER),
        Some(_) => {
            form.wrong("type", "BASE_TYPE_CHOICES", "Value must be one of {0, 1}.");
            None
        }
    };
    form.require("type", kind.as_ref());
    let (allow, deny) = (form.permissions("allow"), form.permissions("deny"));
    Some(Overwrite { id: id?, kind: kind?, allow: allow.unwrap_or_default(), deny: deny.unwrap_or_default() })
}
