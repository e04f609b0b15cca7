//! The guild message search endpoint.
//!
//! The query is restricted to the channels that the caller can read, so hidden messages are not even counted.
//! The messages in the response are read from storage, not from the index.

use serde_json::json;

use super::context::{GuildAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::profiles::Profiles;
use super::rate::Bucket;
use crate::error::ApiError;
use crate::form::{check_range, invalid_id_message, truncate};
use crate::id::Id;
use crate::model::extended;
use crate::permissions::Permissions;
use crate::search::limits::{CHANNELS_MAX, CONTENT_MAX, LIMIT_MAX, OFFSET_MAX, USERS_MAX};
use crate::search::{AuthorType, Has, Query, Sort};
use crate::storage::ChannelLocation;

/// Permissions needed to search a channel.
const READ: Permissions = Permissions(Permissions::VIEW_CHANNEL.0 | Permissions::READ_HISTORY.0);
/// Documented filters that the index does not have.
const UNSUPPORTED: &[&str] = &[
    "mentions_role_id",
    "mention_everyone",
    "replied_to_user_id",
    "replied_to_message_id",
    "embed_type",
    "embed_provider",
    "link_hostname",
    "attachment_filename",
    "attachment_extension",
];

pub(super) fn register(table: &mut RouteTable) {
    table.get("/guilds/{guild_id}/messages/search", Bucket::Reads, search);
}

async fn search(ctx: RequestContext) -> HandlerResult {
    ctx.api.search.admit()?;
    ctx.reject_unsupported(UNSUPPORTED)?;
    // The index has no word positions, so only the default is accepted.
    if ctx.query("slop") != Some("2") {
        ctx.reject_unsupported(&["slop"])?;
    }
    let include_nsfw = ctx.query_flag("include_nsfw")?;
    let mut query = parse_query(&ctx)?;
    let guild = ctx.guild().await?;
    query.guild = guild.id;
    query.channels = readable_channels(&ctx, &guild, &query.channels, include_nsfw);
    let hits = ctx.api.search.find(query).await?;
    let mut messages = Vec::with_capacity(hits.page.len());
    for hit in hits.page {
        let read =
            ctx.api.storage.message(ChannelLocation::Guild(guild.id), hit.channel, hit.message, ctx.me.id);
        // The index may lag slightly: skip messages that were deleted since.
        if let Some(message) = read.await? {
            messages.push(message);
        }
    }
    Profiles::of(&mut messages).in_guild(&guild).look_up(&ctx).await;
    let messages = Vec::from_iter(messages.iter().map(|message| [extended(message, json!({ "hit": true }))]));

    Ok(Reply::Json(json!({
        "total_results": hits.total,
        "doing_deep_historical_index": false,
        "messages": messages,
    })))
}

/// Returns the `requested` channels that the caller can read, or all readable ones if it is empty. Other ids
/// are silently dropped, which hides whether they exist.
fn readable_channels(
    ctx: &RequestContext,
    guild: &GuildAccess,
    requested: &[Id],
    include_nsfw: bool,
) -> Vec<Id> {
    guild.read(|state| {
        let can_read = |id: &Id| state.permissions_in(ctx.me.id, *id, ctx.now()).has(READ);
        let is_requested = |id: &Id| requested.is_empty() || requested.contains(id);
        let threads = state.threads.values().filter(|thread| thread.message_count > 0);
        let is_nsfw = |id| state.channels.get(&state.parent_or_self(id)).is_some_and(|channel| channel.nsfw);
        let all = state.channels.values().chain(threads.map(|thread| &thread.channel));
        let channels = all.filter(|channel| include_nsfw || !is_nsfw(channel.id));
        channels.map(|channel| channel.id).filter(|id| is_requested(id) && can_read(id)).collect()
    })
}

/// Parses the query parameters and reports all errors together.
fn parse_query(ctx: &RequestContext) -> Result<Query, ApiError> {
    let mut parser = QueryParser { ctx, errors: Vec::new() };
    let (has, has_not) = parser.choices("has", &Has::ALL);
    let (author_types, author_types_not) = parser.choices("author_type", &AuthorType::ALL);
    let query = Query {
        guild: Id::default(),
        channels: parser.ids("channel_id", CHANNELS_MAX),
        content: parser.content(),
        authors: parser.ids("author_id", USERS_MAX),
        author_types,
        author_types_not,
        mentions: parser.ids("mentions", USERS_MAX),
        has,
        has_not,
        pinned: parser.bool("pinned"),
        min_id: parser.id("min_id"),
        max_id: parser.id("max_id"),
        limit: parser.number("limit", 1, LIMIT_MAX).unwrap_or(LIMIT_MAX),
        offset: parser.number("offset", 0, OFFSET_MAX).unwrap_or(0),
        sort: parser.sort(),
    };
    if parser.errors.is_empty() { Ok(query) } else { Err(ApiError::Form(parser.errors)) }
}

/// Parses query parameters and collects their errors.
struct QueryParser<'a> {
    ctx: &'a RequestContext,
    errors: Vec<(String, String, String)>,
}

impl QueryParser<'_> {
    fn add_error(&mut self, key: impl Into<String>, code: &str, message: impl Into<String>) {
        self.errors.push((key.into(), code.to_owned(), message.into()));
    }

    fn content(&mut self) -> String {
        let content = self.ctx.query("content").unwrap_or_default();
        if content.chars().count() > CONTENT_MAX {
            let message = format!("Must be {CONTENT_MAX} or fewer in length.");
            self.add_error("content", "BASE_TYPE_MAX_LENGTH", message);
            return String::new();
        }
        content.to_owned()
    }

    fn id(&mut self, key: &str) -> Option<Id> {
        let text = self.ctx.query(key)?;
        let id = text.parse().ok();
        if id.is_none() {
            self.add_error(key, "NUMBER_TYPE_COERCE", invalid_id_message(&truncate(text)));
        }
        id
    }

    fn ids(&mut self, key: &str, max: usize) -> Vec<Id> {
        let ctx = self.ctx;
        if ctx.query_all(key).nth(max).is_some() {
            self.add_error(key, "BASE_TYPE_MAX_LENGTH", format!("Must be {max} or fewer in length."));
            return Vec::new();
        }
        let mut ids = Vec::new();
        for (i, text) in ctx.query_all(key).enumerate() {
            match text.parse() {
                Ok(id) => ids.push(id),
                Err(_) => self.add_error(
                    format!("{key}.{i}"),
                    "NUMBER_TYPE_COERCE",
                    invalid_id_message(&truncate(text)),
                ),
            }
        }
        ids
    }

    /// Returns the included values and the excluded ones, which have a `-` prefix.
    fn choices<T: Copy + PartialEq>(&mut self, key: &str, all: &[(&str, T)]) -> (Vec<T>, Vec<T>) {
        let ctx = self.ctx;
        let (mut included, mut excluded) = (Vec::new(), Vec::new());
        for (i, text) in ctx.query_all(key).enumerate() {
            let (name, list) = match text.strip_prefix('-') {
                Some(name) => (name, &mut excluded),
                None => (text, &mut included),
            };
            match all.iter().find(|(known, _)| *known == name) {
                Some((_, choice)) if !list.contains(choice) => list.push(*choice),
                Some(_) => {}
                None => {
                    self.add_error(format!("{key}.{i}"), "BASE_TYPE_CHOICES", one_of(all.iter().map(|a| a.0)))
                }
            }
        }
        (included, excluded)
    }

    fn bool(&mut self, key: &str) -> Option<bool> {
        self.ctx.query(key)?;
        let flag = self.ctx.query_flag(key);
        if let Err(ApiError::Form(errors)) = &flag {
            self.errors.extend_from_slice(errors);
        }
        flag.ok()
    }

    fn number(&mut self, key: &str, min: usize, max: usize) -> Option<usize> {
        let text = self.ctx.query(key)?;
        let Ok(number) = text.parse::<i64>() else {
            self.add_error(key, "NUMBER_TYPE_COERCE", format!("Value \"{}\" is not int.", truncate(text)));
            return None;
        };
        match check_range(number, &(min as i64..=max as i64)) {
            Ok(()) => usize::try_from(number).ok(),
            Err((code, message)) => {
                self.add_error(key, code, message);
                None
            }
        }
    }

    /// `sort_order` is ignored when sorting by relevance.
    fn sort(&mut self) -> Sort {
        let by_relevance = self.choice("sort_by", &[("timestamp", false), ("relevance", true)]);
        let is_oldest_first = self.choice("sort_order", &[("desc", false), ("asc", true)]);
        match (by_relevance, is_oldest_first) {
            (true, _) => Sort::Relevance,
            (false, true) => Sort::Oldest,
            (false, false) => Sort::Newest,
        }
    }

    /// Parses one of two values. The first is the default.
    fn choice<T: Copy>(&mut self, key: &str, all: &[(&str, T); 2]) -> T {
        let Some(text) = self.ctx.query(key) else { return all[0].1 };
        if let Some((_, choice)) = all.iter().find(|(known, _)| *known == text) {
            return *choice;
        }
        self.add_error(key, "BASE_TYPE_CHOICES", one_of(all.iter().map(|a| a.0)));
        all[0].1
    }
}

fn one_of<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = names.collect::<Vec<_>>().join(", ");
    format!("Value must be one of {{{names}}}.")
}
