//! Message endpoints: history, create, edit, delete and pins.

use seawall_policy::Wall;
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::profiles::Profiles;
use super::rate::Bucket;
use super::{files, mentions, threads};
use crate::command::{Command, MessageChanges, MessageFields};
use crate::degradation::HISTORY_MAX;
use crate::error::{ApiError, BulkDeleteError};
use crate::form::{Form, TextKind, UNSUPPORTED, echo, invalid_id_message};
use crate::id::{Id, parse_id};
use crate::model::{Message, iso};
use crate::patch::Patch;
use crate::rich;
use crate::storage::{self, Page};

/// Maximum characters in a message.
const CONTENT_MAX: usize = 2000;
/// Maximum characters in a nonce.
const NONCE_MAX: usize = 25;
/// Maximum messages per page.
const LIMIT_MAX: i64 = 100;
const LIMIT_DEFAULT: usize = 50;
/// Number of messages in a bulk delete.
const BULK: std::ops::RangeInclusive<usize> = 2..=100;
/// Flags a sender may set.
const FLAGS: u64 = Message::SUPPRESS_EMBEDS | Message::SUPPRESS_NOTIFICATIONS | Message::COMPONENTS_V2;
/// Default and maximum pins per page.
const PINS_MAX: usize = 50;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/channels/{channel_id}/messages", Bucket::Reads, list);
    table.post("/channels/{channel_id}/messages", Bucket::Messages, create);
    table.post("/channels/{channel_id}/messages/bulk-delete", Bucket::Deletes, bulk_delete);
    table.get("/channels/{channel_id}/messages/pins", Bucket::Reads, list_pins);
    table.put("/channels/{channel_id}/messages/pins/{message_id}", Bucket::Changes, pin);
    table.delete("/channels/{channel_id}/messages/pins/{message_id}", Bucket::Changes, unpin);
    table.get("/channels/{channel_id}/messages/{message_id}", Bucket::Reads, get);
    table.patch("/channels/{channel_id}/messages/{message_id}", Bucket::Edits, edit);
    table.delete("/channels/{channel_id}/messages/{message_id}", Bucket::Deletes, delete);
    // Deprecated pin routes.
    table.get("/channels/{channel_id}/pins", Bucket::Reads, list_pins_legacy);
    table.put("/channels/{channel_id}/pins/{message_id}", Bucket::Changes, pin);
    table.delete("/channels/{channel_id}/pins/{message_id}", Bucket::Changes, unpin);
}

async fn list(ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut limit = ctx.limit(1..=LIMIT_MAX, LIMIT_DEFAULT)?;
    // Shortening the page is safe: libraries continue from its last message.
    if ctx.api.degradation.effects().history_limited {
        limit = limit.min(HISTORY_MAX);
    }
    let (around, before, after) = (ctx.query_id("around")?, ctx.query_id("before")?, ctx.query_id("after")?);
    let page = match (around, before, after) {
        (Some(id), None, None) => Page::Around(id),
        (None, Some(id), None) => Page::Before(id),
        (None, None, Some(id)) => Page::After(id),
        (None, None, None) => Page::Newest,
        _ => {
            let second = if after.is_some() { "after" } else { "before" };
            let text = "Only one of around, before and after may be given.";
            return Err(ApiError::field(second, "PARAMETERS_MUTUALLY_EXCLUSIVE", text));
        }
    };
    let (storage, me) = (&ctx.api.storage, ctx.me.id);
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    let access = ctx.channel().await;
    let (mut messages, is_stale) = match (&access, page) {
        (Ok(access), _) if !access.can_read_history() => (Vec::new(), false),
        (Ok(access), Page::Newest) => storage.newest_messages(access.location(), channel, limit, me).await?,
        (Ok(access), _) => (storage.messages(access.location(), channel, page, limit, me).await?, false),
        (Err(ApiError::Overloaded), Page::Newest) => {
            (storage.stale_direct_messages(channel, limit, me).ok_or(ApiError::Overloaded)?, true)
        }
        (Err(error), _) => return Err(error.clone()),
    };
    if let Ok(access) = &access {
        threads::attach(access, &mut messages);
        let of_former_members = Profiles::of(&mut messages).in_channel(access);
        if !is_stale {
            of_former_members.look_up(&ctx).await;
        }
    }
    Ok(Reply::json(&messages.iter().map(MessageView).collect::<Vec<_>>())?.stale_if(is_stale))
}

async fn get(ctx: RequestContext) -> HandlerResult {
    Reply::json(&MessageView(&find(&ctx).await?))
}

/// Serializes a message for a response. If a reply's target was deleted, `referenced_message` is null.
/// Omitting the field means that it was not fetched.
struct MessageView<'a>(&'a Message);

impl Serialize for MessageView<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let message = self.0;
        if message.kind != Message::REPLY
            || message.referenced_message.is_some()
            || message.is_reference_unavailable
        {
            return message.serialize(serializer);
        }
        let mut document = serde_json::to_value(message).map_err(S::Error::custom)?;
        document["referenced_message"] = Value::Null;
        document.serialize(serializer)
    }
}

/// Returns the message in the path. Access is checked first, so the error does not reveal whether it exists.
pub(super) async fn find(ctx: &RequestContext) -> Result<Message, ApiError> {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    let access = ctx.channel().await?;
    if !access.can_read_history() {
        return Err(ApiError::MissingPermissions);
    }
    let read = ctx.api.storage.message(access.location(), channel, message, ctx.me.id);
    let mut message = read.await?.ok_or(ApiError::UnknownMessage)?;
    threads::attach(&access, std::slice::from_mut(&mut message));
    Profiles::of([&mut message]).in_channel(&access).look_up(ctx).await;
    Ok(message)
}

async fn create(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut form = ctx.form_with_files().await?;
    let message = parse_fields(&mut form, channel);
    let enforce_nonce = form.bool("enforce_nonce").unwrap_or(false);
    form.finish()?;
    if message.content.trim().is_empty() && !message.has_more_than_text() {
        return Err(ApiError::EmptyMessage);
    }
    let nonce = message.nonce.as_ref().filter(|_| enforce_nonce).map(echo);
    let key = match nonce {
        Some(nonce) => storage::nonce_key(channel, ctx.me.id, &nonce),
        None => ctx.api.keys.next(),
    };
    let command = Command::CreateMessage { channel, message };
    let reply = Reply::Raw(ctx.submit_keyed(command, key).await?.body);
    Ok(match ctx.api.owner.hint_for(channel).await {
        Some(hint) => Reply::WithHeaders(Box::new((reply, hint))),
        None => reply,
    })
}

pub(super) fn parse_fields(form: &mut Form, channel: Id) -> MessageFields {
    let mut message = MessageFields {
        attachments: files::parse_new(form),
        content: form.text("content", 0..=CONTENT_MAX, TextKind::Lines).unwrap_or_default(),
        nonce: parse_nonce(form),
        embeds: rich::embeds(form).unwrap_or_default(),
        components: rich::components(form).unwrap_or_default(),
        flags: parse_flags(form).unwrap_or(0),
        allowed_mentions: mentions::parse_allowed(form),
        ..MessageFields::default()
    };
    parse_reference(form, channel, &mut message);
    form.unsupported(&["tts", "poll", "sticker_ids", "shared_client_theme"]);
    message
}

pub(super) fn parse_nonce(form: &mut Form) -> Option<Value> {
    let value = form.value("nonce")?;
    let is_valid = match &value {
        Value::String(text) => text.chars().count() <= NONCE_MAX,
        Value::Number(number) => number.is_i64() || number.is_u64(),
        _ => false,
    };
    if is_valid {
        return Some(value);
    }
    let message = format!("Must be a number or {NONCE_MAX} or fewer in length.");
    form.add_error("nonce", "NONCE_TYPE_TOO_LONG", message);
    None
}

fn parse_flags(form: &mut Form) -> Option<u64> {
    let flags = form.int("flags", 0..=i64::MAX)?;
    if flags.cast_unsigned() & Message::VOICE != 0 {
        form.add_error("flags", UNSUPPORTED, "This server does not support voice messages.");
    }
    // Silently drop the flags that only the server sets: libraries echo the flags they received.
    Some(flags.cast_unsigned() & FLAGS)
}

/// Parses `message_reference`: a reply to a message in the same channel. Forwards (type 1) are not supported.
fn parse_reference(form: &mut Form, channel: Id, message: &mut MessageFields) {
    let Some(value) = form.value("message_reference") else { return };
    let Some(mut inner) = form.nested("message_reference", value) else { return };
    message.reply_to = inner.id("message_id");
    inner.require("message_id", message.reply_to.as_ref());
    message.fail_if_not_exists = inner.bool("fail_if_not_exists").unwrap_or(true);
    inner.choice("type", &[0]);
    if inner.id("channel_id").is_some_and(|other| other != channel) {
        let text = "Cannot reply to a message in a different channel";
        inner.add_error("channel_id", "REPLIES_CANNOT_REFERENCE_OTHER_CHANNEL", text);
    }
    form.merge_errors(inner);
}

async fn edit(mut ctx: RequestContext) -> HandlerResult {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    let mut form = ctx.form_with_files().await?;
    let MessageChanges { attachments, content, embeds, components, flags, allowed_mentions } =
        parse_changes(&mut form);
    form.finish()?;
    let command = Command::UpdateMessage {
        channel,
        message,
        attachments,
        content,
        embeds,
        components,
        flags,
        allowed_mentions,
    };
    Ok(Reply::Raw(ctx.submit(command).await?.body))
}

/// Parses an edit, in which null clears a field.
pub(super) fn parse_changes(form: &mut Form) -> MessageChanges {
    MessageChanges {
        attachments: files::parse_edit(form),
        content: clear_to_default(
            form.patch("content", |f| f.text("content", 0..=CONTENT_MAX, TextKind::Lines)),
        ),
        embeds: clear_to_default(form.patch("embeds", rich::embeds)),
        components: clear_to_default(form.patch("components", rich::components)),
        flags: parse_flags(form),
        allowed_mentions: mentions::parse_allowed(form),
    }
}

fn clear_to_default<T: Default>(patch: Patch<T>) -> Option<T> {
    match patch {
        Patch::Keep => None,
        Patch::Clear => Some(T::default()),
        Patch::Set(value) => Some(value),
    }
}

async fn delete(ctx: RequestContext) -> HandlerResult {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    ctx.submit_no_content(Command::DeleteMessage { channel, message }).await
}

async fn bulk_delete(mut ctx: RequestContext) -> HandlerResult {
    let channel = ctx.id("channel_id")?;
    let mut form = ctx.form().await?;
    let messages = parse_ids(&mut form, "messages");
    form.finish()?;
    let messages = messages.unwrap_or_default();
    if !BULK.contains(&messages.len()) {
        return Err(ApiError::BulkDelete(BulkDeleteError::Count));
    }
    if messages.iter().enumerate().any(|(i, id)| messages[..i].contains(id)) {
        let text = "A message is listed twice.";
        return Err(ApiError::field("messages", "SET_TYPE_ALREADY_CONTAINS_VALUE", text));
    }
    ctx.submit_no_content(Command::DeleteMessages { channel, messages }).await
}

/// Parses a list of ids without a length limit: bulk delete has its own error for that.
fn parse_ids(form: &mut Form, key: &str) -> Option<Vec<Id>> {
    let Some(value) = form.value(key) else {
        form.add_error(key, "BASE_TYPE_REQUIRED", "This field is required");
        return None;
    };
    let Value::Array(list) = value else {
        form.add_error(key, "LIST_TYPE_CONVERT", "Only iterables may be used in a ListType");
        return None;
    };
    if let Some(i) = list.iter().position(|v| parse_id(v).is_none()) {
        form.add_error(&format!("{key}.{i}"), "NUMBER_TYPE_COERCE", invalid_id_message(&echo(&list[i])));
    }
    list.iter().map(parse_id).collect()
}

async fn load_pins(
    ctx: &RequestContext,
    before: Option<Wall>,
    max: usize,
) -> Result<Vec<(Wall, Message)>, ApiError> {
    let channel = ctx.id("channel_id")?;
    let access = ctx.channel().await?;
    if !access.can_read_history() {
        return Ok(Vec::new());
    }

    let mut pins = ctx.api.storage.pins(access.location(), channel, ctx.me.id, before, max).await?;
    let profiles = Profiles::of(pins.iter_mut().map(|(_, message)| message));
    profiles.in_channel(&access).look_up(ctx).await;
    Ok(pins)
}

async fn list_pins_legacy(ctx: RequestContext) -> HandlerResult {
    let pins = load_pins(&ctx, None, PINS_MAX).await?;
    Reply::json(&pins.iter().map(|(_, message)| MessageView(message)).collect::<Vec<_>>())
}

async fn list_pins(ctx: RequestContext) -> HandlerResult {
    let limit = ctx.limit(1..=PINS_MAX as i64, PINS_MAX)?;
    let before = ctx.query_time("before")?;
    let pins = load_pins(&ctx, before, limit + 1).await?;
    let items = pins
        .iter()
        .take(limit)
        .map(|(at, message)| json!({ "pinned_at": iso(*at), "message": MessageView(message) }));
    Ok(Reply::Json(json!({ "items": items.collect::<Vec<_>>(), "has_more": pins.len() > limit })))
}

async fn pin(ctx: RequestContext) -> HandlerResult {
    set_pin(ctx, true).await
}

async fn unpin(ctx: RequestContext) -> HandlerResult {
    set_pin(ctx, false).await
}

async fn set_pin(ctx: RequestContext, pinned: bool) -> HandlerResult {
    let (channel, message) = (ctx.id("channel_id")?, ctx.id("message_id")?);
    ctx.submit_no_content(Command::Pin { channel, message, pinned }).await
}
