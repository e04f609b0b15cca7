//! A message of Slack's export.

use seawall_chat::id::{EPOCH_MS, Id};
use seawall_chat::import::{Author, ThreadRef};
use seawall_chat::model::iso;
use seawall_chat::slack;
use seawall_policy::Wall;
use serde_json::Value;

use super::json::{items, text};
use super::outline::{FileRef, Person, Record};
use super::source::{Item, MALFORMED, NOTICE, Source};

const EPOCH: i64 = EPOCH_MS.cast_signed();
/// 2012-01-01, before Slack's first message, to 2080, before snowflakes end.
const SECONDS: std::ops::Range<i64> = 1_325_376_000..3_471_292_800;

/// A `ts`: a message's time, and its id in the channel.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Timestamp {
    seconds: i64,
    micros: u32,
}

impl Timestamp {
    fn parse(value: &Value) -> Option<Timestamp> {
        let (seconds, fraction) =
            value.as_str()?.split_once('.').filter(|(_, fraction)| fraction.len() <= 6)?;
        let seconds = seconds.parse::<i64>().ok().filter(|seconds| SECONDS.contains(seconds))?;
        Some(Timestamp { seconds, micros: format!("{fraction:0<6}").parse().ok()? })
    }

    fn wall(self) -> Wall {
        Wall(self.seconds * 1000 + i64::from(self.micros / 1000))
    }

    /// Snowflakes begin with 2015. Each earlier second becomes a millisecond of its first two days.
    fn snowflake(self) -> Id {
        if self.wall().0 < EPOCH {
            return Id(Id::at(Wall(EPOCH + self.seconds - SECONDS.start)).0 + 1000 + u64::from(self.micros));
        }
        Id(Id::at(self.wall()).0 + u64::from(self.micros % 1000))
    }

    fn minute(self) -> String {
        format!("{:.16} UTC", iso(self.wall()).replace('T', " "))
    }
}

pub(super) fn snowflake_of(ts: &Value) -> Option<Id> {
    Timestamp::parse(ts).map(Timestamp::snowflake)
}

/// `directory` is that of the message's file.
pub(super) fn parse(
    source: &Source,
    directory: &str,
    message: &Value,
    item: &mut Item,
) -> Result<Record, &'static str> {
    check_subtype(message["subtype"].as_str().unwrap_or_default())?;
    let time = Timestamp::parse(&message["ts"]).ok_or(MALFORMED)?;
    let mut record = Record::new(time.snowflake(), author(message, item), slack::text_of(message));
    if time.wall().0 < EPOCH {
        record.content.insert_str(0, &format!("[{}] ", time.minute()));
        item.skipped.push("time before 2015; it is in the text instead");
    }

    // Slack's threads have no names. The first words would outlive the erasure of their author.
    let root = Timestamp::parse(&message["thread_ts"]).filter(|root| *root != time);
    record.thread =
        root.map(|root| ThreadRef { id: root.snowflake(), name: format!("Thread of {}", root.minute()) });
    record.edited_at = Timestamp::parse(&message["edited"]["ts"]).map(|edited| iso(edited.wall()));
    record.is_pinned = items(&message["pinned_to"]).next().is_some();
    record.embeds = items(&message["attachments"]).map(slack::embed).collect();
    record.reactions = reactions(message, item);

    for file in items(&message["files"]).chain(shared_file(message)) {
        match file["mode"].as_str() {
            Some("tombstone" | "hidden_by_limit") => {
                item.skipped.push("file that Slack has deleted or withholds")
            }
            Some("external") => {
                record.content.extend(["\n", file["url_private"].as_str().unwrap_or_default()])
            }
            _ => record.files.push(file_ref(source, directory, file)),
        }
    }

    // A huddle has no text, and without it no message would lead to its thread.
    let has_replies = message["reply_count"].as_u64() > Some(0);
    if has_replies && record.content.is_empty() && record.files.is_empty() && record.embeds.is_empty() {
        record.content.push_str("Started a thread.");
    }

    let is_control = |block: &Value| {
        block["type"] == "actions" || block["type"] == "input" || block["accessory"].is_object()
    };
    if items(&message["blocks"]).any(is_control) {
        item.skipped.push("buttons, menus or icons of a Slack app");
    }
    Ok(record)
}

/// Old exports have one `file`, which holds the message's reactions. A comment on a file repeats it.
fn shared_file(message: &Value) -> Option<&Value> {
    message.get("file").filter(|file| file.is_object() && message["subtype"] != "file_comment")
}

fn check_subtype(subtype: &str) -> Result<(), &'static str> {
    match subtype {
        "message_changed" | "message_deleted" => Err("record of an edit or a deletion"),
        "pinned_item" | "unpinned_item" | "bot_add" | "bot_remove" | "reminder_add" => Err(NOTICE),
        _ if subtype.starts_with("channel_") || subtype.starts_with("group_") => Err(NOTICE),
        _ => Ok(()),
    }
}

fn author(message: &Value, item: &mut Item) -> Author<String> {
    let Some(key) = text(&message["user"]).or_else(|| text(&message["comment"]["user"])) else {
        let names = [&message["username"], &message["bot_profile"]["name"], &message["bot_id"]];
        return Author::Webhook(names.into_iter().find_map(text).unwrap_or_default());
    };

    // The list of users lacks the people of other organisations.
    let profile = &message["user_profile"];
    let name = text(&profile["name"]).unwrap_or_else(|| key.to_lowercase());
    item.people
        .push((key.clone(), Person { name, display_name: text(&profile["real_name"]), ..Person::default() }));
    Author::User(key)
}

fn reactions(message: &Value, item: &mut Item) -> Vec<(String, String)> {
    let mut all = Vec::new();
    let targets = [message, &message["comment"]].into_iter().chain(shared_file(message));
    for reaction in targets.flat_map(|target| items(&target["reactions"])) {
        let emoji = reaction["name"].as_str().and_then(slack::emoji).unwrap_or_default();
        all.extend(items(&reaction["users"]).filter_map(text).map(|user| (emoji.clone(), user)));
        item.check_reactors(reaction);
    }
    all
}

/// Slack's own export has only the address. Tools that add the files put them in one of two directories.
fn file_ref(source: &Source, directory: &str, file: &Value) -> FileRef {
    let id = text(&file["id"]).unwrap_or_default();
    let prefixes = [format!("{}__uploads/{id}/", source.root), format!("{directory}attachments/{id}-")];
    FileRef {
        name: text(&file["name"]).unwrap_or(id),
        description: text(&file["alt_txt"]),
        path: prefixes.into_iter().find_map(|prefix| source.archive.names(prefix).next()).map(str::to_owned),
        url: text(&file["url_private_download"]).or_else(|| text(&file["url_private"])),
        size: file["size"].as_u64().unwrap_or(0),
    }
}
