//! The outline of Slack's export: lists of users and conversations, and a directory for each with a file per day.

use std::collections::HashSet;
use std::path::Path;

use seawall_chat::id::Id;
use seawall_chat::model::Role;
use seawall_chat::permissions::Permissions;
use seawall_chat::slack::markdown;
use serde_json::Value;

use super::json::{self, items, text};
use super::outline::{Channel, Guild, Kind, Outline, Part, Person, Subject};
use super::report::Report;
use super::slack_message::snowflake_of;
use super::source::{Source, check_count};
use crate::exit::Failure;

pub(super) const USERS: &str = "users.json";
const PRIVATE_CHANNELS: &str = "groups.json";
const CONVERSATIONS: [(&str, Kind); 4] = [
    ("channels.json", Kind::Text),
    (PRIVATE_CHANNELS, Kind::Text),
    ("dms.json", Kind::Direct),
    ("mpims.json", Kind::Group),
];
/// The role that keeps guests out of the public channels that they were not in.
const GUEST: Id = Id(1);

pub(super) fn outline(source: &Source, path: &Path, report: &Report) -> Result<Outline, Failure> {
    let mut outline = Outline { roles: vec![guest_role()], ..Outline::default() };
    let mut team = None;
    read_list(source, USERS, &mut |key, user| {
        if team.is_none() || user["is_primary_owner"] == true {
            team = text(&user["team_id"]);
        }
        outline.people.insert(key, person(user));
        check_count("people", outline.people.len())
    })?;

    let key = team.ok_or_else(|| Failure::Failed(format!("no user in {USERS} has a team_id")))?;
    outline.guild = Some(Guild { key, name: workspace_name(path), everyone: Permissions::EVERYONE });

    // These go last, in case the guild has no room for all.
    let mut archived = Vec::new();
    for (list, kind) in CONVERSATIONS {
        read_list(source, list, &mut |key, conversation| {
            let is_archived = conversation["is_archived"] == true;
            let mut channel = channel(source, key, kind, conversation);
            channel.is_private = list == PRIVATE_CHANNELS || conversation["is_private"] == true;
            set_access(&mut channel, &outline, is_archived);

            let channels = if is_archived { &mut archived } else { &mut outline.channels };
            // The first channel is the one that opens after a login.
            let index = if conversation["is_general"] == true { 0 } else { channels.len() };
            channels.insert(index, channel);
            check_count("channels", channels.len())
        })?;
    }
    outline.channels.append(&mut archived);

    report_other_files(source, &outline, report);
    Ok(outline)
}

/// Passes on each element with its id. Only some plans export the lists of private conversations.
fn read_list(
    source: &Source,
    list: &str,
    sink: &mut dyn FnMut(String, &Value) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let name = format!("{}{list}", source.root);
    if source.archive.size(&name).is_none() {
        return Ok(());
    }

    json::each(&source.archive, &name, &mut |element| {
        let value: Value =
            serde_json::from_str(element).map_err(|error| Failure::cannot_read(Path::new(list), error))?;
        let key = text(&value["id"])
            .ok_or_else(|| Failure::cannot_read(Path::new(list), "an element has no id"))?;
        sink(key, &value)
    })
}

/// Only the archive's name has it, as in `Acme Slack export Jan 1 2020 - Jan 1 2025.zip`.
fn workspace_name(path: &Path) -> String {
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    file.split_once(" Slack export").map_or("Slack", |(name, _)| name).to_owned()
}

fn guest_role() -> Role {
    let name = "Guest".to_owned();
    Role {
        id: GUEST,
        name,
        color: 0,
        hoist: false,
        position: 1,
        permissions: Permissions::NONE,
        mentionable: false,
    }
}

fn person(user: &Value) -> Person {
    let is_bot = user["is_bot"] == true || user["id"] == "USLACKBOT";
    let is_guest = user["is_restricted"] == true || user["is_ultra_restricted"] == true;
    let is_member = !is_bot && user["deleted"] != true && user["is_stranger"] != true;
    let names = [&user["profile"]["display_name"], &user["profile"]["real_name"], &user["real_name"]];
    Person {
        name: text(&user["name"]).unwrap_or_default(),
        display_name: names.into_iter().find_map(text),
        is_bot,
        is_active: is_member,
        is_member,
        nick: None,
        roles: Vec::from_iter(is_guest.then_some(GUEST)),
    }
}

fn channel(source: &Source, key: String, kind: Kind, conversation: &Value) -> Channel {
    let name = text(&conversation["name"]).unwrap_or_else(|| key.clone());
    let parts =
        [&name, &key].into_iter().map(|directory| days(source, directory)).find(|parts| !parts.is_empty());
    let about =
        Vec::from_iter(["topic", "purpose"].into_iter().filter_map(|it| text(&conversation[it]["value"])));
    Channel {
        key,
        kind,
        // A group DM's name is only a list of usernames.
        name: if kind == Kind::Text { name } else { String::new() },
        topic: (!about.is_empty()).then(|| markdown(&about.join("\n"))),
        people: items(&conversation["members"]).filter_map(text).collect(),
        pins: items(&conversation["pins"]).filter_map(|pin| snowflake_of(&pin["id"])).collect(),
        parts: parts.unwrap_or_default(),
        ..Channel::default()
    }
}

fn days(source: &Source, directory: &str) -> Vec<Part> {
    let prefix = format!("{}{directory}/", source.root);
    let is_day =
        |file: &str| file.strip_suffix(".json").is_some_and(|day| day.parse::<jiff::civil::Date>().is_ok());
    let names = source.archive.names(prefix.clone()).filter(|name| is_day(&name[prefix.len()..]));
    names.map(|name| Part { path: name.to_owned(), thread: None }).collect()
}

fn set_access(channel: &mut Channel, outline: &Outline, is_archived: bool) {
    let mut denied = if channel.is_private { Permissions::VIEW_CHANNEL } else { Permissions::NONE };
    if is_archived {
        let in_threads = Permissions::SEND_IN_THREADS.with(Permissions::CREATE_PUBLIC_THREADS);
        denied = denied.with(Permissions::SEND_MESSAGES).with(in_threads);
    }
    if denied != Permissions::NONE {
        channel.deny(Subject::Everyone, denied);
    }

    // An invite admits a full member, who could be the guest with a second account.
    if channel.is_private {
        channel.deny(Subject::Role(GUEST), Permissions::CREATE_INVITE);
        channel.admit(|_| true);
    } else {
        channel.deny(Subject::Role(GUEST), Permissions::VIEW_CHANNEL.with(Permissions::CREATE_INVITE));
        channel.admit(|key| outline.people.get(key).is_some_and(|person| person.roles.contains(&GUEST)));
    }
}

/// Such as canvases, and the messages of a conversation that no list has, whose members are unknown.
fn report_other_files(source: &Source, outline: &Outline, report: &Report) {
    let parts = outline.channels.iter().flat_map(|channel| &channel.parts);
    let used: HashSet<&str> = parts.map(|part| part.path.as_str()).collect();
    for name in source.archive.names(source.root.clone()) {
        let relative = &name[source.root.len()..];
        let is_list = relative == USERS || CONVERSATIONS.iter().any(|(list, _)| *list == relative);
        let is_upload = relative.starts_with("__uploads/") || relative.contains("/attachments/");
        if !is_list && !is_upload && !used.contains(name) {
            report.skip(name, "file that is not the history of a listed conversation");
        }
    }
}
