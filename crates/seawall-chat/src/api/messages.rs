//! Messages: history, sending, changing, deleting, pins.

use seawall_policy::Wall;
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::call::{Call, Reply};
use super::rate::Bucket;
use super::{Answer, Table, errors, mentions};
use crate::command::{Command, MessageFields};
use crate::degrade::HISTORY_MAX;
use crate::form::{Form, Text, UNSUPPORTED, brief, id_of, not_a_timestamp, not_an_id, shown};
use crate::id::Id;
use crate::model::{Message, iso, parse_timestamp};
use crate::refusal::{BulkDelete, Refusal};
use crate::rich;
use crate::storage::{self, Page};

/// Characters of a message.
const CONTENT_MAX: usize = 2000;
/// Characters of a nonce.
const NONCE_MAX: usize = 25;
/// Messages on a page.
const LIMIT_MAX: i64 = 100;
/// Messages on a page unless asked for another number.
const LIMIT_DEFAULT: usize = 50;
/// Messages that may be deleted together.
const BULK: std::ops::RangeInclusive<usize> = 2..=100;
/// Flags a sender may set.
const FLAGS: u64 = Message::SUPPRESS_EMBEDS | Message::SUPPRESS_NOTIFICATIONS | Message::COMPONENTS_V2;
/// Pins on a page.
const PINS_MAX: usize = 50;

pub(super) fn add(table: &mut Table) {
    table.get("/channels/{channel_id}/messages", Bucket::Reads, list);
    table.post("/channels/{channel_id}/messages", Bucket::Messages, create);
    table.post("/channels/{channel_id}/messages/bulk-delete", Bucket::Deletes, delete_many);
    table.get("/channels/{channel_id}/messages/pins", Bucket::Reads, pins);
    table.put("/channels/{channel_id}/messages/pins/{message_id}", Bucket::Changes, pin);
    table.delete("/channels/{channel_id}/messages/pins/{message_id}", Bucket::Changes, unpin);
    table.get("/channels/{channel_id}/messages/{message_id}", Bucket::Reads, show);
    table.patch("/channels/{channel_id}/messages/{message_id}", Bucket::Edits, change);
    table.delete("/channels/{channel_id}/messages/{message_id}", Bucket::Deletes, delete);
    // As they were called before.
    table.get("/channels/{channel_id}/pins", Bucket::Reads, old_pins);
    table.put("/channels/{channel_id}/pins/{message_id}", Bucket::Changes, pin);
    table.delete("/channels/{channel_id}/pins/{message_id}", Bucket::Changes, unpin);
}

async fn list(call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let mut limit = call.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?;
    // A shorter page than was asked for is one that libraries go on from.
    if call.api.ladder.effects().history_limited {
        limit = limit.min(HISTORY_MAX);
    }
    let (around, before, after) =
        (call.query_id("around")?, call.query_id("before")?, call.query_id("after")?);
    let page = match (around, before, after) {
        (Some(id), None, None) => Page::Around(id),
        (None, Some(id), None) => Page::Before(id),
        (None, None, Some(id)) => Page::After(id),
        (None, None, None) => Page::Newest,
        _ => {
            let second = if after.is_some() { "after" } else { "before" };
            let text = "Only one of around, before and after may be given.";
            return Err(Refusal::field(second, "PARAMETERS_MUTUALLY_EXCLUSIVE", text));
        }
    };
    let place = call.place().await?;
    if !place.has_history() {
        return Ok(Reply::Json(Value::Array(Vec::new())));
    }
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    let reading = call.api.storage.messages(place.home(), channel, page, limit, call.me.id);
    let page = reading.await.map_err(errors::trouble)?;
    Reply::of(&page.iter().map(Shown).collect::<Vec<_>>())
}

async fn show(call: Call) -> Answer {
    Reply::of(&Shown(&find(&call).await?))
}

/// A message as a page of history shows it. What a reply answers is null once that was deleted; left out, it would
/// say that nobody looked.
struct Shown<'a>(&'a Message);

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let message = self.0;
        if message.kind != Message::REPLY || message.referenced_message.is_some() {
            return message.serialize(to);
        }
        let mut document = serde_json::to_value(message).map_err(S::Error::custom)?;
        document["referenced_message"] = Value::Null;
        document.serialize(to)
    }
}

/// The message in the path, to who may read it. Whether it exists is not told before that.
pub(super) async fn find(call: &Call) -> Result<Message, Refusal> {
    let (channel, message) = (call.id("channel_id")?, call.id("message_id")?);
    let place = call.place().await?;
    if !place.has_history() {
        return Err(Refusal::MissingPermissions);
    }
    let reading = call.api.storage.message(place.home(), channel, message, call.me.id);
    reading.await.map_err(errors::trouble)?.ok_or(Refusal::UnknownMessage)
}

async fn create(mut call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let mut form = call.form().await?;
    let message = fields(&mut form, channel);
    let is_once = form.bool("enforce_nonce").unwrap_or(false);
    form.finish()?;
    if message.content.trim().is_empty() && message.embeds.is_empty() && message.components.is_empty() {
        return Err(Refusal::EmptyMessage);
    }
    let nonce = message.nonce.as_ref().filter(|_| is_once).map(shown);
    let key = match nonce {
        Some(nonce) => storage::nonce_key(channel, call.me.id, &nonce),
        None => call.api.keys.next(),
    };
    let command = Command::CreateMessage { channel, message };
    Ok(Reply::Raw(call.submit_keyed(command, key).await?.body))
}

fn fields(form: &mut Form, channel: Id) -> MessageFields {
    let mut message = MessageFields {
        content: form.text("content", 0..=CONTENT_MAX, Text::Lines).unwrap_or_default(),
        nonce: nonce(form),
        embeds: rich::embeds(form).unwrap_or_default(),
        components: rich::components(form).unwrap_or_default(),
        flags: flags(form).unwrap_or(0),
        allowed_mentions: mentions::allowed(form),
        ..MessageFields::default()
    };
    reference(form, channel, &mut message);
    files(form);
    form.unsupported(&["tts", "poll", "sticker_ids", "shared_client_theme"]);
    message
}

fn nonce(form: &mut Form) -> Option<Value> {
    let value = form.value("nonce")?;
    let is_fine = match &value {
        Value::String(text) => text.chars().count() <= NONCE_MAX,
        Value::Number(number) => number.is_i64() || number.is_u64(),
        _ => false,
    };
    if is_fine {
        return Some(value);
    }
    let message = format!("Must be a number or {NONCE_MAX} or fewer in length.");
    form.wrong("nonce", "NONCE_TYPE_TOO_LONG", message);
    None
}

fn flags(form: &mut Form) -> Option<u64> {
    let flags = form.int("flags", 0..=i64::MAX)?;
    if flags.cast_unsigned() & Message::VOICE != 0 {
        form.wrong("flags", UNSUPPORTED, "This server does not support voice messages.");
    }
    // What only the server sets is left out, without a word: libraries send back what they were given.
    Some(flags.cast_unsigned() & FLAGS)
}

/// What it answers: a message in the same channel. Forwarding (type 1) there is not.
fn reference(form: &mut Form, channel: Id, message: &mut MessageFields) {
    let Some(value) = form.value("message_reference") else { return };
    let Some(mut inner) = form.within("message_reference", value) else { return };
    let id = inner.id("message_id");
    inner.require("message_id", id.as_ref());
    message.reply_to = id;
    message.fail_if_not_exists = inner.bool("fail_if_not_exists").unwrap_or(true);
    inner.choice("type", &[0]);
    if inner.id("channel_id").is_some_and(|other| other != channel) {
        let text = "Cannot reply to a message in a different channel";
        inner.wrong("channel_id", "REPLIES_CANNOT_REFERENCE_OTHER_CHANNEL", text);
    }
    form.absorb(inner);
}

/// Files are not kept, and neither is what is said about them.
fn files(form: &mut Form) {
    if form.list("attachments", 10).is_some_and(|list| !list.is_empty()) {
        let text = "Files are not kept here; send the message without them";
        form.wrong("attachments", "FILES_NOT_SUPPORTED", text);
    }
}

async fn change(mut call: Call) -> Answer {
    let (channel, message) = (call.id("channel_id")?, call.id("message_id")?);
    let mut form = call.form().await?;
    // Here null takes away.
    let content = form.patch("content", |f| f.text("content", 0..=CONTENT_MAX, Text::Lines));
    let embeds = form.patch("embeds", rich::embeds);
    let components = form.patch("components", rich::components);
    let flags = flags(&mut form);
    let allowed_mentions = mentions::allowed(&mut form);
    files(&mut form);
    form.finish()?;
    let command = Command::UpdateMessage {
        channel,
        message,
        content: or_nothing(content),
        embeds: or_nothing(embeds),
        components: or_nothing(components),
        flags,
        allowed_mentions,
    };
    Ok(Reply::Raw(call.submit(command).await?.body))
}

fn or_nothing<T: Default>(patch: crate::command::Patch<T>) -> Option<T> {
    use crate::command::Patch;
    match patch {
        Patch::Keep => None,
        Patch::Clear => Some(T::default()),
        Patch::Set(value) => Some(value),
    }
}

async fn delete(call: Call) -> Answer {
    let (channel, message) = (call.id("channel_id")?, call.id("message_id")?);
    call.submit(Command::DeleteMessage { channel, message }).await?;
    Ok(Reply::Empty)
}

async fn delete_many(mut call: Call) -> Answer {
    let channel = call.id("channel_id")?;
    let mut form = call.form().await?;
    let messages = ids(&mut form, "messages");
    form.finish()?;
    let messages = messages.unwrap_or_default();
    if !BULK.contains(&messages.len()) {
        return Err(Refusal::BulkDelete(BulkDelete::Count));
    }
    if messages.iter().enumerate().any(|(i, id)| messages[..i].contains(id)) {
        return Err(Refusal::field(
            "messages",
            "SET_TYPE_ALREADY_CONTAINS_VALUE",
            "A message is listed twice.",
        ));
    }
    call.submit(Command::DeleteMessages { channel, messages }).await?;
    Ok(Reply::Empty)
}

/// Ids of any number: too many have an error of their own.
fn ids(form: &mut Form, key: &str) -> Option<Vec<Id>> {
    let Some(value) = form.value(key) else {
        form.wrong(key, "BASE_TYPE_REQUIRED", "This field is required");
        return None;
    };
    let Value::Array(list) = value else {
        form.wrong(key, "LIST_TYPE_CONVERT", "Only iterables may be used in a ListType");
        return None;
    };
    if let Some(i) = list.iter().position(|v| id_of(v).is_none()) {
        form.wrong(&format!("{key}.{i}"), "NUMBER_TYPE_COERCE", not_an_id(&shown(&list[i])));
    }
    list.iter().map(id_of).collect()
}

async fn pinned(call: &Call) -> Result<Vec<(Wall, Message)>, Refusal> {
    let channel = call.id("channel_id")?;
    let place = call.place().await?;
    if !place.has_history() {
        return Ok(Vec::new());
    }
    call.api.storage.pins(place.home(), channel, call.me.id).await.map_err(errors::trouble)
}

async fn old_pins(call: Call) -> Answer {
    Reply::of(&pinned(&call).await?.iter().map(|(_, message)| Shown(message)).collect::<Vec<_>>())
}

async fn pins(call: Call) -> Answer {
    let limit = call.limit(1..=PINS_MAX as i64, PINS_MAX)?;
    let before = call.query("before").map(|text| {
        // The `+` of an offset arrives as a space if the client did not escape it.
        let time = parse_timestamp(text).or_else(|| parse_timestamp(&text.replace(' ', "+")));
        time.ok_or_else(|| Refusal::field("before", "DATE_TIME_TYPE_PARSE", not_a_timestamp(&brief(text))))
    });
    let before = before.transpose()?;
    let mut pins = pinned(&call).await?;
    pins.retain(|(at, _)| before.is_none_or(|before| *at < before));
    let items = pins
        .iter()
        .take(limit)
        .map(|(at, message)| json!({ "pinned_at": iso(*at), "message": Shown(message) }));
    Ok(Reply::Json(json!({ "items": items.collect::<Vec<_>>(), "has_more": pins.len() > limit })))
}

async fn pin(call: Call) -> Answer {
    set_pin(call, true).await
}

async fn unpin(call: Call) -> Answer {
    set_pin(call, false).await
}

async fn set_pin(call: Call, pinned: bool) -> Answer {
    let (channel, message) = (call.id("channel_id")?, call.id("message_id")?);
    call.submit(Command::Pin { channel, message, pinned }).await?;
    Ok(Reply::Empty)
}
