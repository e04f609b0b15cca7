//! The outline of DiscordChatExporter's JSON: a file for each channel or thread, or several if it was partitioned.

use std::collections::{BTreeMap, HashSet};

use seawall_chat::id::Id;
use seawall_chat::import::ThreadRef;
use seawall_chat::permissions::Permissions;
use serde::Deserialize;

use super::archive::Archive;
use super::import::ImportArgs;
use super::outline::{Channel, Guild, Kind, Outline, Part, Record, Subject};
use super::report::Report;
use super::source::check_count;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const HEADER_BYTES_MAX: u64 = 64 << 10;
/// The guild that DMs are filed under.
const NO_GUILD: Id = Id(0);

/// What precedes a file's messages.
#[derive(Deserialize)]
struct Header {
    guild: GuildHeader,
    channel: ChannelHeader,
}

#[derive(Deserialize)]
struct GuildHeader {
    id: Id,
    name: String,
}

#[derive(Deserialize)]
struct ChannelHeader {
    id: Id,
    #[serde(rename = "type")]
    kind: String,
    name: String,
    topic: Option<String>,
    /// A channel's category, or a thread's channel.
    #[serde(rename = "categoryId")]
    parent: Option<Id>,
    #[serde(rename = "category")]
    parent_name: Option<String>,
}

pub(super) fn outline(archive: &Archive, report: &Report) -> Result<Outline, Failure> {
    let mut guilds = BTreeMap::new();
    let mut channels = BTreeMap::new();
    for path in
        archive.names(String::new()).filter(|name| name.ends_with(".json") && !name.contains("_Files/"))
    {
        let Some(header) = parse_header(&archive.bytes(path, HEADER_BYTES_MAX)?) else {
            report.skip(path, "JSON file that is not the export of a channel");
            continue;
        };
        guilds.insert(header.guild.id, header.guild.name);
        add_file(&mut channels, header.channel, path.to_owned());
        check_count("channels", channels.len())?;
    }

    guilds.remove(&NO_GUILD);
    if guilds.len() > 1 {
        return Err(Failure::Failed("the files are from several servers; import each on its own".to_owned()));
    }
    if channels.is_empty() {
        let message = "found no export of Slack (users.json), DiscordChatExporter (--format Json) or Seawall (seawall-chat.json)";
        return Err(Failure::Failed(message.to_owned()));
    }

    let mut channels = Vec::from_iter(channels.into_values());
    channels.sort_by_key(|channel| channel.kind != Kind::Category);
    let guild = guilds.pop_first().map(|(id, name)| Guild {
        key: id.to_string(),
        name,
        everyone: Permissions::EVERYONE,
    });
    Ok(Outline { guild, channels, ..Outline::default() })
}

fn parse_header(start: &[u8]) -> Option<Header> {
    let start = String::from_utf8_lossy(start);
    // Inside a string, the quotes would be escaped.
    let (header, _) = start.trim_start_matches('\u{FEFF}').split_once(r#""messages":"#)?;
    serde_json::from_str(&format!(r#"{header}"messages":[]}}"#)).ok()
}

fn add_file(channels: &mut BTreeMap<Id, Channel>, header: ChannelHeader, path: String) {
    let ChannelHeader { id, kind, name, topic, parent, parent_name } = header;
    let parent = parent.filter(|parent| *parent != Id(0));
    let parent_name = parent_name.unwrap_or_default();

    let own_kind = match (kind.as_str(), parent) {
        ("GuildPublicThread" | "GuildNewsThread", Some(parent)) => {
            // A forum has no file of its own.
            let part = Part { path, thread: Some(ThreadRef { id, name }) };
            find_or_add(channels, parent, Kind::Text, parent_name).parts.push(part);
            return;
        }
        ("DirectTextChat", _) => Kind::Direct,
        ("DirectGroupTextChat", _) => Kind::Group,
        _ => Kind::Text,
    };

    // There are no private threads here, so one becomes a private channel.
    let is_private = kind == "GuildPrivateThread";
    let category = parent.filter(|_| own_kind == Kind::Text && !is_private);
    if let Some(category) = category {
        find_or_add(channels, category, Kind::Category, parent_name);
    }

    let channel = find_or_add(channels, id, own_kind, String::new());
    // A thread's file may have another name for it, from before it was renamed.
    channel.name = name;
    channel.topic = topic;
    channel.category = category.map(|id| id.to_string());
    channel.is_private = is_private;
    channel.parts.push(Part { path, thread: None });
}

fn find_or_add(channels: &mut BTreeMap<Id, Channel>, id: Id, kind: Kind, name: String) -> &mut Channel {
    channels.entry(id).or_insert_with(|| Channel { key: id.to_string(), kind, name, ..Channel::default() })
}

/// A member could have posted a file that looks like an export, with messages in other people's names.
pub(super) fn check_attachments(record: &Record, parts: &HashSet<String>) -> Result<(), Failure> {
    match record.files.iter().find_map(|file| parts.get(file.path.as_ref()?)) {
        Some(path) => Err(Failure::Failed(format!(
            "the attachment {} looks like an export; move it away",
            escape(path)
        ))),
        None => Ok(()),
    }
}

/// The files have no permissions. Unless the operator says otherwise, a channel is open to those that took part in it.
pub(super) fn set_access(outline: &mut Outline, args: &ImportArgs) -> Result<(), Failure> {
    let public = args.public.iter().map(|name| key_of(outline, name)).collect::<Result<HashSet<_>, _>>()?;

    let mut members = HashSet::new();
    for channel in outline.channels.iter_mut().filter(|channel| channel.kind == Kind::Text) {
        members.extend(channel.people.iter().cloned());
        if channel.is_private || !(args.all_public || public.contains(&channel.key)) {
            channel.deny(Subject::Everyone, Permissions::VIEW_CHANNEL);
            channel.admit(|_| true);
        }
    }
    for (key, person) in &mut outline.people {
        person.is_member = person.is_active && members.contains(key);
    }

    if outline.guild.is_some() && !args.all_public {
        eprintln!(
            "note: the export has no permissions, so roles are not imported, and a new channel that --public does not name \
             is open only to those who wrote or reacted in it"
        );
    }
    Ok(())
}

fn key_of(outline: &Outline, name: &str) -> Result<String, Failure> {
    let candidates =
        outline.channels.iter().filter(|channel| channel.kind == Kind::Text && !channel.is_private);
    let found =
        Vec::from_iter(candidates.filter(|it| it.key == name || it.name == name.trim_start_matches('#')));
    match found[..] {
        [channel] => Ok(channel.key.clone()),
        [] => Err(Failure::Usage(format!("--public {name}: the export has no such channel"))),
        _ => Err(Failure::Usage(format!("--public {name}: several channels have this name; use an id"))),
    }
}
