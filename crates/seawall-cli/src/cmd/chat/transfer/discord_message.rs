//! A message of DiscordChatExporter's JSON.

use std::cmp::Reverse;

use seawall_chat::id::Id;
use seawall_chat::import::Author;
use serde_json::{Value, json};

use super::json::{items, text};
use super::outline::{FileRef, Person, Record};
use super::source::{Item, MALFORMED, NOTICE};

/// The types that have an author's text. The responses to commands have only numbers.
const TYPES: [&str; 4] = ["Default", "Reply", "20", "23"];
const MENTIONS_MAX: usize = 100;

/// `directory` is that of the message's file.
pub(super) fn parse(directory: &str, message: &Value, item: &mut Item) -> Result<Record, &'static str> {
    // A thread that was not started from a message has the id of its notice.
    let starts_thread = message["reference"]["channelId"] == message["id"];
    if !TYPES.contains(&message["type"].as_str().ok_or(MALFORMED)?) && !starts_thread {
        return Err(NOTICE);
    }

    let id = snowflake(&message["id"]).ok_or(MALFORMED)?;
    let author = author(&message["author"], item).ok_or(MALFORMED)?;
    let mut record = Record::new(id, author, content(message, item));
    record.edited_at = text(&message["timestampEdited"]);
    record.is_pinned = message["isPinned"] == true;
    record.reply_to = snowflake(&message["reference"]["messageId"]).filter(|_| message["type"] == "Reply");

    let forwarded = &message["forwardedMessage"];
    if let Some(quoted) = text(&forwarded["content"]) {
        record.content = format!("{}\n>>> {quoted}", record.content).trim_start().to_owned();
    }
    for body in [message, forwarded] {
        record.embeds.extend(items(&body["embeds"]).map(embed));
        record.files.extend(items(&body["attachments"]).map(|file| file_ref(directory, file)));
        item.skipped.extend(items(&body["stickers"]).map(|_| "sticker"));
    }

    for reaction in items(&message["reactions"]) {
        let emoji = text(&reaction["emoji"]["name"]).unwrap_or_default();
        let users = items(&reaction["users"]).filter_map(|user| add_person(user, item));
        record.reactions.extend(users.map(|user| (emoji.clone(), user)));
        item.check_reactors(reaction);
    }
    Ok(record)
}

fn snowflake(value: &Value) -> Option<Id> {
    value.as_str()?.parse().ok()
}

fn author(user: &Value, item: &mut Item) -> Option<Author<String>> {
    // Bots still have discriminators.
    let is_webhook = user["isBot"] == true && user["discriminator"] == "0000";
    if is_webhook {
        text(&user["name"]).map(Author::Webhook)
    } else {
        add_person(user, item).map(Author::User)
    }
}

/// Returns the user's key.
fn add_person(user: &Value, item: &mut Item) -> Option<String> {
    let key = snowflake(&user["id"])?.to_string();
    let name = text(&user["name"])?;
    let is_bot = user["isBot"] == true;
    let is_active = !is_bot && name != "Deleted User";

    let person =
        Person { name, display_name: text(&user["nickname"]), is_bot, is_active, ..Person::default() };
    item.people.push((key.clone(), person));
    Some(key)
}

/// Restores the mentions, which the exporter writes as `@Nickname` by default.
fn content(message: &Value, item: &mut Item) -> String {
    let users = items(&message["mentions"]).take(MENTIONS_MAX);
    let mut mentions =
        Vec::from_iter(users.filter_map(|user| add_person(user, item).zip(text(&user["nickname"]))));
    mentions.sort_by_key(|(_, name)| Reverse(name.len()));

    let mut parts = message["content"].as_str().unwrap_or_default().split('@');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut found =
            mentions.iter().filter_map(|(key, name)| Some((key, part.strip_prefix(name.as_str())?)));
        match found.find(|(_, rest)| !rest.starts_with(char::is_alphanumeric)) {
            Some((key, rest)) => out.extend(["<@", key.as_str(), ">", rest]),
            None => out.extend(["@", part]),
        }
    }
    out
}

fn embed(embed: &Value) -> Value {
    // With `--media`, `url` is a local path.
    let image =
        |image: &Value| json!({ "url": text(&image["canonicalUrl"]).or_else(|| text(&image["url"])) });
    let field = |field: &Value| json!({ "name": field["name"], "value": field["value"], "inline": field["isInline"] });
    let color =
        embed["color"].as_str().and_then(|hex| u32::from_str_radix(hex.trim_start_matches('#'), 16).ok());
    json!({
        "title": text(&embed["title"]),
        "description": text(&embed["description"]),
        "url": embed["url"],
        "timestamp": embed["timestamp"],
        "color": color,
        "author": { "name": embed["author"]["name"], "url": embed["author"]["url"] },
        "footer": { "text": embed["footer"]["text"] },
        "image": image(&embed["image"]),
        "thumbnail": image(&embed["thumbnail"]),
        "fields": Vec::from_iter(items(&embed["fields"]).map(field)),
    })
}

fn file_ref(directory: &str, file: &Value) -> FileRef {
    let location = text(&file["url"]).unwrap_or_default();
    let is_remote = location.contains("://");
    FileRef {
        name: text(&file["fileName"]).unwrap_or_default(),
        description: None,
        path: (!is_remote).then(|| format!("{directory}{}", location.replace('\\', "/"))),
        url: is_remote.then_some(location),
        size: file["fileSizeBytes"].as_u64().unwrap_or(0),
    }
}
