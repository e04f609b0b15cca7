//! The index schema, and the mapping from messages to documents and from events to index changes.

use serde::Deserialize;
use serde_json::{Value, from_str};
use tantivy::schema::{FAST, Field, INDEXED, IndexRecordOption, Schema, TextFieldIndexing, TextOptions};
use tantivy::{Document, TantivyDocument, Term};

use super::query::{AuthorType, Has};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::Message;

/// The name under which [`super::tokenizer`] is registered.
pub(super) const TOKENIZER: &str = "seawall-words-1";

/// Fast fields, read for each hit.
pub(super) const ID: &str = "id";
pub(super) const CHANNEL: &str = "channel";

/// The keys under which embeds and components hold text for people to read.
const TEXT_KEYS: [&str; 6] = ["title", "description", "name", "value", "text", "content"];
/// The keys under which they hold the objects that have such text.
const PART_KEYS: [&str; 4] = ["author", "fields", "footer", "components"];

/// The index fields. None is stored, because hits are read from storage.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fields {
    pub(super) id: Field,
    pub(super) guild: Field,
    pub(super) channel: Field,
    pub(super) author: Field,
    pub(super) author_type: Field,
    pub(super) content: Field,
    pub(super) mentions: Field,
    pub(super) has: Field,
    pub(super) pinned: Field,
}

impl Fields {
    pub(super) fn new() -> (Fields, Schema) {
        let mut schema = Schema::builder();
        let indexing = TextFieldIndexing::default()
            .set_tokenizer(TOKENIZER)
            .set_index_option(IndexRecordOption::WithFreqs);
        let fields = Fields {
            id: schema.add_u64_field(ID, INDEXED | FAST),
            guild: schema.add_u64_field("guild", INDEXED),
            channel: schema.add_u64_field(CHANNEL, INDEXED | FAST),
            author: schema.add_u64_field("author", INDEXED),
            author_type: schema.add_u64_field("author_type", INDEXED),
            content: schema.add_text_field("content", TextOptions::default().set_indexing_options(indexing)),
            mentions: schema.add_u64_field("mentions", INDEXED),
            has: schema.add_u64_field("has", INDEXED),
            pinned: schema.add_bool_field("pinned", INDEXED),
        };
        (fields, schema.build())
    }

    pub(super) fn document(&self, guild: Id, message: &Message) -> BoxedDocument {
        let mut document = TantivyDocument::new();
        document.add_u64(self.id, message.id.0);
        document.add_u64(self.guild, guild.0);
        document.add_u64(self.channel, message.channel_id.0);
        document.add_u64(self.author, message.author.id.0);
        let kind = match message.author.bot {
            false => AuthorType::User,
            true if message.origin.webhook_id.is_some() && message.origin.user().is_none() => {
                AuthorType::Webhook
            }
            true => AuthorType::Bot,
        };
        document.add_u64(self.author_type, kind as u64);
        document.add_text(self.content, &message.content);
        for part in message.visible_embeds().iter().chain(&message.components) {
            visit_texts(part, &mut |text| document.add_text(self.content, text));
        }
        for user in &message.mentions {
            document.add_u64(self.mentions, user.id.0);
        }
        for has in has_filters(message) {
            document.add_u64(self.has, has as u64);
        }
        document.add_bool(self.pinned, message.pinned);
        BoxedDocument(Box::new(document))
    }

    pub(super) fn id_term(field: Field, id: Id) -> Term {
        Term::from_field_u64(field, id.0)
    }
}

fn visit_texts(part: &Value, visit: &mut dyn FnMut(&str)) {
    match part {
        Value::Array(parts) => parts.iter().for_each(|part| visit_texts(part, visit)),
        Value::Object(_) => {
            TEXT_KEYS.iter().filter_map(|key| part[*key].as_str()).for_each(&mut *visit);
            PART_KEYS.iter().for_each(|key| visit_texts(&part[*key], visit));
        }
        _ => {}
    }
}

/// Lists the [`Has`] filters that a message matches.
fn has_filters(message: &Message) -> Vec<Has> {
    let has_file = |kind: &str| {
        let is_kind = |file: &Value| file["content_type"].as_str().is_some_and(|t| t.starts_with(kind));
        message.attachments.iter().any(is_kind)
    };
    let has_embed = |part: &str| message.visible_embeds().iter().any(|embed| embed[part].is_object());
    let filters = [
        (Has::Link, message.content.contains("http://") || message.content.contains("https://")),
        (Has::Embed, !message.visible_embeds().is_empty()),
        (Has::File, !message.attachments.is_empty()),
        (Has::Image, has_file("image/") || has_embed("image") || has_embed("thumbnail")),
        (Has::Video, has_file("video/") || has_embed("video")),
        (Has::Sound, has_file("audio/")),
    ];
    filters.into_iter().filter_map(|(filter, matches)| matches.then_some(filter)).collect()
}

/// At every commit, tantivy allocates a queue with room for 40,000 documents. Boxing them cuts it from 2.4 MB to 0.8 MB.
pub(super) struct BoxedDocument(Box<TantivyDocument>);

impl Document for BoxedDocument {
    type Value<'a> = <TantivyDocument as Document>::Value<'a>;
    type FieldsValuesIter<'a> = <TantivyDocument as Document>::FieldsValuesIter<'a>;

    fn iter_fields_and_values(&self) -> Self::FieldsValuesIter<'_> {
        self.0.iter_fields_and_values()
    }

    fn into_tantivy_document(self) -> TantivyDocument {
        *self.0
    }
}

#[derive(Debug)]
pub(super) enum IndexChange {
    /// A message of the given guild was created or edited.
    Put(Id, Box<Message>),
    DeleteMessages(Vec<Id>),
    DeleteChannel(Id),
    /// A channel and its threads.
    DeleteChannels(Vec<Id>),
    DeleteGuild(Id),
}

#[derive(Deserialize)]
struct IdPayload {
    id: Id,
    #[serde(default)]
    thread_ids: Vec<Id>,
}

#[derive(Deserialize)]
struct IdsPayload {
    ids: Vec<Id>,
}

/// Returns the index change for an event, if any. Direct messages are not indexed.
///
/// # Errors
/// The payload does not match the event's kind.
pub(super) fn change_for(event: &Event) -> Result<Option<IndexChange>, serde_json::Error> {
    let Some(guild) = event.to.guild() else { return Ok(None) };
    let raw = event.d.get();
    Ok(Some(match event.t {
        EventKind::MessageCreate | EventKind::MessageUpdate => IndexChange::Put(guild, from_str(raw)?),
        EventKind::MessageDelete => IndexChange::DeleteMessages(vec![from_str::<IdPayload>(raw)?.id]),
        EventKind::MessageDeleteBulk => IndexChange::DeleteMessages(from_str::<IdsPayload>(raw)?.ids),
        EventKind::ChannelDelete | EventKind::ThreadDelete => match from_str(raw)? {
            IdPayload { id, thread_ids } if thread_ids.is_empty() => IndexChange::DeleteChannel(id),
            IdPayload { id, thread_ids } => IndexChange::DeleteChannels([vec![id], thread_ids].concat()),
        },
        // GUILD_DELETE sent to a single user only means that the user left.
        EventKind::GuildDelete if matches!(event.to, Audience::Guild(_)) => IndexChange::DeleteGuild(guild),
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn message(fields: Value) -> Message {
        let mut json = json!({
            "id": "5", "channel_id": "2", "content": "", "timestamp": "",
            "author": { "id": "1", "username": "ada" },
        });
        json.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn has_filters_match_message_content() {
        let filters = |fields: Value| has_filters(&message(fields));
        assert_eq!(filters(json!({ "content": "plain" })), []);
        assert_eq!(filters(json!({ "content": "see https://example.org" })), [Has::Link]);
        assert_eq!(filters(json!({ "embeds": [{ "title": "t" }] })), [Has::Embed]);
        assert_eq!(filters(json!({ "embeds": [{ "image": { "url": "u" } }] })), [Has::Embed, Has::Image]);
        assert_eq!(filters(json!({ "embeds": [{ "video": { "url": "u" } }] })), [Has::Embed, Has::Video]);
        assert_eq!(
            filters(json!({ "attachments": [{ "content_type": "audio/ogg" }] })),
            [Has::File, Has::Sound]
        );
        // Malformed embeds must not panic.
        assert_eq!(filters(json!({ "embeds": [5, null, []] })), [Has::Embed]);
    }

    #[test]
    fn only_guild_message_events_change_the_index() {
        let convert = |t: EventKind, to: Audience, d: Value| {
            let d = serde_json::value::to_raw_value(&d).unwrap();
            change_for(&Event { t, to, author: None, mentions: Vec::new(), d })
        };
        let guild = || Audience::Guild(Id(1));
        let payload = json!({ "id": "7" });
        let change = |t| convert(t, guild(), payload.clone()).unwrap().unwrap();
        assert!(
            matches!(change(EventKind::MessageDelete), IndexChange::DeleteMessages(ids) if ids == [Id(7)])
        );
        assert!(matches!(change(EventKind::GuildDelete), IndexChange::DeleteGuild(Id(1))));
        assert!(matches!(change(EventKind::ChannelDelete), IndexChange::DeleteChannel(Id(7))));
        let users = Audience::Users(vec![Id(3)]);
        assert!(matches!(convert(EventKind::GuildDelete, users.clone(), payload.clone()), Ok(None)));
        assert!(matches!(convert(EventKind::MessageDelete, users, payload.clone()), Ok(None)));
        assert!(matches!(convert(EventKind::ReactionAdd, guild(), payload), Ok(None)));
        assert!(convert(EventKind::MessageCreate, guild(), json!({})).is_err());
    }
}
