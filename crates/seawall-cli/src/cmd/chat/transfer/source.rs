//! Recognises an export's format, checks its files, and reads its messages.

use std::collections::HashSet;

use seawall_chat::import::Author;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::archive::Archive;
use super::import::ImportArgs;
use super::outline::{Channel, Kind, MANIFEST, Manifest, Outline, Part, Person, Record, VERSION};
use super::report::Report;
use super::threads::NewestThreads;
use super::{discord, discord_message, json, slack, slack_message};
use crate::cmd::terminal::escape;
use crate::exit::Failure;
use crate::input::progress_bar;

/// People, and channels with DMs, in one export.
const OUTLINE_ITEMS_MAX: usize = 500_000;
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

pub(super) const MALFORMED: &str = "malformed message";
pub(super) const NOTICE: &str = "system notice, such as a join";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Slack,
    Discord,
    Seawall,
}

pub(super) struct Source {
    pub(super) archive: Archive,
    /// The prefix of the export's files in the archive.
    pub(super) root: String,
    format: Format,
}

/// One element of a file of messages.
#[derive(Default)]
pub(super) struct Item {
    /// Its file and its number there, for the report.
    pub(super) label: String,
    pub(super) record: Option<Record>,
    /// Why it has no record, or what its record lacks.
    pub(super) skipped: Vec<&'static str>,
    /// What it says about its people, in case the export has no list of them or leaves some out.
    pub(super) people: Vec<(String, Person)>,
}

impl Item {
    /// Both Slack and DiscordChatExporter may count more reactions than they list users for.
    pub(super) fn check_reactors(&mut self, reaction: &Value) {
        if reaction["count"].as_u64() > Some(json::items(&reaction["users"]).count() as u64) {
            self.skipped.push("reactions whose users the export does not list");
        }
    }
}

impl Source {
    pub(super) fn new(archive: Archive) -> Source {
        let (format, root) = match (archive.root_with(MANIFEST), archive.root_with(slack::USERS)) {
            (Some(root), _) => (Format::Seawall, root.to_owned()),
            (None, Some(root)) => (Format::Slack, root.to_owned()),
            (None, None) => (Format::Discord, String::new()),
        };
        Source { archive, root, format }
    }

    /// The key under which the server records something. The spelling is stored.
    pub(super) fn key(&self, kind: &str, key: &str) -> String {
        let format = match self.format {
            Format::Slack => "slack",
            Format::Discord => "discord",
            Format::Seawall => "seawall",
        };
        format!("{format} {kind} {key}")
    }

    /// The first pass.
    pub(super) fn outline(&self, args: &ImportArgs, report: &Report) -> Result<Outline, Failure> {
        if self.format != Format::Discord && (args.all_public || !args.public.is_empty()) {
            let message = "this export says which channels are public; remove --public and --all-public";
            return Err(Failure::Usage(message.to_owned()));
        }

        let mut outline = match self.format {
            Format::Slack => slack::outline(self, &args.path, report)?,
            Format::Discord => discord::outline(&self.archive, report)?,
            Format::Seawall => self.manifest()?,
        };
        self.survey(&mut outline)?;
        if self.format == Format::Discord {
            discord::set_access(&mut outline, args)?;
        }
        Ok(outline)
    }

    fn manifest(&self) -> Result<Outline, Failure> {
        let bytes = self.archive.bytes(&format!("{}{MANIFEST}", self.root), MANIFEST_BYTES_MAX)?;
        let invalid =
            |error: serde_json::Error| Failure::Failed(escape(&format!("cannot read {MANIFEST}: {error}")));
        let version = serde_json::from_slice::<Manifest<IgnoredAny>>(&bytes).map_err(invalid)?.version;
        if version != VERSION {
            return Err(Failure::Failed(format!(
                "{MANIFEST} has version {version}; this build reads {VERSION}"
            )));
        }

        let mut outline = serde_json::from_slice::<Manifest<Outline>>(&bytes).map_err(invalid)?.outline;
        for part in outline.channels.iter_mut().flat_map(|channel| &mut channel.parts) {
            part.path.insert_str(0, &self.root);
        }
        Ok(outline)
    }

    /// Reads all messages, to count them and to find their people and threads.
    fn survey(&self, outline: &mut Outline) -> Result<(), Failure> {
        let mut paths = HashSet::new();
        for part in outline.channels.iter().flat_map(|channel| &channel.parts) {
            if !paths.insert(part.path.clone()) {
                return Err(Failure::Failed(format!(
                    "two channels claim the messages in {}",
                    escape(&part.path)
                )));
            }
        }

        let progress = progress_bar(None, "checking: {human_pos} messages");
        let mut threads = NewestThreads::default();
        for (index, Channel { kind, parts, people, messages, .. }) in outline.channels.iter_mut().enumerate()
        {
            self.read(parts, &mut |item| {
                progress.inc(1);
                *messages += 1;
                for (key, person) in item.people {
                    outline.people.entry(key).or_insert(person);
                }
                if let (Kind::Text, Some(Record { thread: Some(thread), .. })) = (*kind, &item.record) {
                    threads.add(thread.id);
                }
                if let Some(record) = item.record.filter(|_| self.format == Format::Discord) {
                    discord::check_attachments(&record, &paths)?;
                    people.extend(people_of(&record).cloned());
                }
                check_count("people", outline.people.len())
            })?;
            threads.end_channel(index);
        }

        threads.assign(&mut outline.channels);
        Ok(())
    }

    pub(super) fn read(
        &self,
        parts: &[Part],
        sink: &mut dyn FnMut(Item) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for part in parts {
            let mut number = 0_u64;
            json::each(&self.archive, &part.path, &mut |element| {
                number += 1;
                let mut item = Item { label: format!("{}, message {number}", part.path), ..Item::default() };
                match self.parse(part, element, &mut item) {
                    Ok(record) => item.record = Some(record),
                    Err(reason) => item.skipped.push(reason),
                }
                sink(item)
            })?;
        }
        Ok(())
    }

    fn parse(&self, part: &Part, element: &str, item: &mut Item) -> Result<Record, &'static str> {
        let message: Value = serde_json::from_str(element).map_err(|_| MALFORMED)?;
        let directory = part.path.trim_end_matches(|c: char| c != '/');
        let mut record = match self.format {
            Format::Slack => slack_message::parse(self, directory, &message, item)?,
            Format::Discord => discord_message::parse(directory, &message, item)?,
            Format::Seawall => {
                let mut record: Record = serde_json::from_value(message).map_err(|_| MALFORMED)?;
                for path in record.files.iter_mut().filter_map(|file| file.path.as_mut()) {
                    path.insert_str(0, &self.root);
                }
                record
            }
        };

        let has_parts = record.files.len() + record.embeds.len() + record.components.len() > 0;
        if record.content.trim().is_empty() && !has_parts {
            return Err("message without text or files, such as a poll or a call");
        }

        match &part.thread {
            // A forum's post. The web client reaches an archived thread through the message that it starts from.
            Some(thread) if thread.id == record.id => {
                record.content.insert_str(0, &format!("**{}**\n", thread.name))
            }
            Some(thread) => record.thread = Some(thread.clone()),
            None => {}
        }
        Ok(record)
    }
}

/// The author and those that reacted.
fn people_of(record: &Record) -> impl Iterator<Item = &String> {
    let author = if let Author::User(key) = &record.author { Some(key) } else { None };
    author.into_iter().chain(record.reactions.iter().map(|(_, key)| key))
}

pub(super) fn check_count(what: &str, count: usize) -> Result<(), Failure> {
    if count > OUTLINE_ITEMS_MAX {
        return Err(Failure::Failed(format!("the export has more than {OUTLINE_ITEMS_MAX} {what}")));
    }
    Ok(())
}
