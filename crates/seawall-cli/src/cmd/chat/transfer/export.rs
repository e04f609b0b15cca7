//! `seawall chat export`: writes a guild to a directory. Every file name is made of ids.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use http::{StatusCode, Uri};
use indicatif::ProgressBar;
use seawall_chat::id::Id;
use seawall_chat::import::{Author, ExportedGuild, ExportedMessage, ThreadRef};
use seawall_chat::model::{self, User};
use seawall_chat::permissions::{self, Permissions};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::Api;
use super::outline::{
    Channel, FileRef, Guild, Kind, MANIFEST, Manifest, Outline, Overwrite, Part, Person, Record, Subject,
    VERSION,
};
use crate::cmd::terminal;
use crate::exit::Failure;
use crate::input::progress_bar;

#[derive(Args)]
pub(crate) struct ExportArgs {
    /// Guild id
    guild: Id,
    /// Directory to create
    directory: PathBuf,
    /// Include the DMs and group DMs between the guild's members
    #[arg(long)]
    direct_messages: bool,
}

#[derive(Deserialize)]
struct Attachment {
    id: Id,
    filename: String,
    description: Option<String>,
    size: u64,
    url: String,
}

#[derive(Deserialize)]
struct Account {
    id: Id,
    deactivated_at: Option<String>,
}

pub(crate) fn export(api: &Api, args: &ExportArgs) -> Result<ExitCode, Failure> {
    api.limits()?;
    let guild: ExportedGuild = api.get(&format!("/export/guilds/{}", args.guild))?;

    crate::private::new_files();
    let directory = &args.directory;
    for path in [directory.clone(), directory.join("messages"), directory.join("files")] {
        fs::create_dir(&path).map_err(|error| Failure::cannot_write(&path, error))?;
    }

    let progress = progress_bar(None, "{human_pos} messages");
    let mut export = Export { api, directory, outline: Outline::default(), progress, files: 0, missing: 0 };
    export.add_guild(guild)?;
    if args.direct_messages {
        export.add_directs()?;
    }
    export.mark_active()?;
    export.finish()
}

struct Export<'a> {
    api: &'a Api,
    directory: &'a Path,
    outline: Outline,
    progress: ProgressBar,
    files: u64,
    missing: u64,
}

impl Export<'_> {
    fn add_guild(
        &mut self,
        ExportedGuild { guild, roles, members, mut channels, threads }: ExportedGuild,
    ) -> Result<(), Failure> {
        let everyone =
            roles.iter().find(|role| role.id == guild.id).map_or(Permissions::NONE, |role| role.permissions);
        self.outline.guild = Some(Guild { key: guild.id.to_string(), name: guild.name, everyone });
        self.outline.roles = roles.into_iter().filter(|role| role.id != guild.id).collect();
        for member in members {
            let person =
                Person { is_member: true, nick: member.nick, roles: member.roles, ..person(&member.user) };
            self.outline.people.insert(member.user.id.to_string(), person);
        }

        channels.sort_by_key(|channel| (channel.kind != model::Channel::CATEGORY, channel.position));
        for channel in channels {
            let mut parts = vec![self.write_part(channel.id, None)?];
            for thread in threads.iter().filter(|thread| thread.parent_id == Some(channel.id)) {
                let name = thread.name.clone().unwrap_or_default();
                parts.push(self.write_part(thread.id, Some(ThreadRef { id: thread.id, name }))?);
            }

            let granted =
                permissions::in_channel(everyone, &channel.permission_overwrites, guild.id, &[], Id(0));
            let is_private = !granted.has(Permissions::VIEW_CHANNEL);
            self.outline.channels.push(Channel { parts, is_private, ..describe(channel) });
        }
        Ok(())
    }

    fn add_directs(&mut self) -> Result<(), Failure> {
        let people = &self.outline.people;
        let is_member = |key: &str| people.get(key).is_some_and(|person| person.is_member);
        let mut directs = BTreeMap::new();
        for member in people.keys().filter(|key| is_member(key.as_str())) {
            let mut after = Id(0);
            loop {
                let page: Vec<model::Channel> =
                    self.api.get(&format!("/export/users/{member}/directs?after={after}"))?;
                let Some(last) = page.last() else { break };
                after = last.id;
                directs.extend(page.into_iter().map(|direct| (direct.id, describe(direct))));
            }
        }

        directs.retain(|id, direct| {
            let is_kept = direct.people.iter().all(|key| is_member(key.as_str()));
            if !is_kept {
                self.progress
                    .suspend(|| eprintln!("skipped: {id}: DM with a person who is not in the guild"));
            }
            is_kept
        });

        for (id, direct) in directs {
            let parts = vec![self.write_part(id, None)?];
            self.outline.channels.push(Channel { parts, ..direct });
        }
        Ok(())
    }

    fn mark_active(&mut self) -> Result<(), Failure> {
        let mut after = Id(0);
        loop {
            let page: Vec<Account> = self.api.get(&format!("/users?after={after}"))?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.id;
            for account in page {
                if let Some(person) = self.outline.people.get_mut(&account.id.to_string()) {
                    person.is_active = account.deactivated_at.is_none();
                }
            }
        }
    }

    /// Writes the messages of a channel or thread as a JSON list, one to a line.
    fn write_part(&mut self, channel: Id, thread: Option<ThreadRef>) -> Result<Part, Failure> {
        let part = Part { path: format!("messages/{channel}.json"), thread };
        let path = self.directory.join(&part.path);
        let failed = |error: std::io::Error| Failure::cannot_write(&path, error);
        let mut file = File::create(&path).map_err(failed)?;

        let mut after = Id(0);
        let mut text = b"[".to_vec();
        loop {
            let page: Vec<ExportedMessage> =
                self.api.get(&format!("/export/channels/{channel}/messages?after={after}"))?;
            if page.is_empty() {
                text.extend(b"\n]\n");
                return file.write_all(&text).map(|()| part).map_err(failed);
            }

            for exported in page {
                let separator = if after == Id(0) { "\n" } else { ",\n" };
                text.extend(separator.bytes());
                after = exported.message.id;
                serde_json::to_writer(&mut text, &self.record(exported)?).map_err(Failure::internal)?;
                self.progress.inc(1);
            }
            file.write_all(&std::mem::take(&mut text)).map_err(failed)?;
        }
    }

    fn record(
        &mut self,
        ExportedMessage { mut message, reactions }: ExportedMessage,
    ) -> Result<Record, Failure> {
        let is_webhook = message.origin.webhook_id.is_some() && message.origin.application_id.is_none();
        let author = if is_webhook {
            Author::Webhook(message.author.username)
        } else {
            Author::User(self.add_person(&message.author))
        };

        let mut files = Vec::new();
        for attachment in message.attachments {
            let attachment: Attachment = serde_json::from_value(attachment).map_err(Failure::internal)?;
            message
                .embeds
                .iter_mut()
                .chain(&mut message.components)
                .for_each(|part| refer_by_name(part, &attachment));
            files.push(self.save(message.id, attachment)?);
        }

        Ok(Record {
            edited_at: message.edited_timestamp,
            is_pinned: message.pinned,
            reply_to: message.message_reference.and_then(|reference| reference.message_id),
            flags: message.flags,
            embeds: message.embeds,
            components: message.components,
            reactions: reactions.into_iter().map(|(emoji, user)| (emoji, self.add_person(&user))).collect(),
            files,
            ..Record::new(message.id, author, message.content)
        })
    }

    /// Returns the user's key.
    fn add_person(&mut self, user: &User) -> String {
        self.outline.people.entry(user.id.to_string()).or_insert_with(|| person(user));
        user.id.to_string()
    }

    fn save(&mut self, message: Id, attachment: Attachment) -> Result<FileRef, Failure> {
        let Attachment { id, filename, description, size, url } = attachment;
        let uri: Uri = url.parse().map_err(Failure::internal)?;
        let response =
            self.api.download(None, uri.path_and_query().map_or("/", |path| path.as_str()), size)?;

        let name = format!("files/{message}-{id}");
        if response.status() == StatusCode::OK {
            let path = self.directory.join(&name);
            fs::write(&path, response.body()).map_err(|error| Failure::cannot_write(&path, error))?;
            self.files += 1;
        } else {
            self.progress
                .suspend(|| eprintln!("skipped: {name}: the server responded with {}", response.status()));
            self.missing += 1;
        }
        Ok(FileRef { name: filename, description, path: Some(name), url: None, size })
    }

    /// The manifest is written last, so that an interrupted export cannot be imported.
    fn finish(self) -> Result<ExitCode, Failure> {
        let Export { api, directory, outline, progress, files, missing } = self;
        let channels = outline.channels.len();
        let manifest =
            serde_json::to_vec_pretty(&Manifest { version: VERSION, outline }).map_err(Failure::internal)?;
        let path = directory.join(MANIFEST);
        fs::write(&path, manifest).map_err(|error| Failure::cannot_write(&path, error))?;

        let messages = progress.position();
        progress.finish_and_clear();
        let totals = json!({ "messages": messages, "files": files, "channels": channels });
        let text = || format!("exported {messages} messages, {files} files and {channels} channels");
        terminal::print(api.is_json(), &totals, text)?;

        if missing > 0 {
            return Err(Failure::Failed(format!("the export lacks {missing} files")));
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn person(user: &User) -> Person {
    Person {
        name: user.username.clone(),
        display_name: user.global_name.clone(),
        is_bot: user.bot,
        ..Person::default()
    }
}

fn describe(channel: model::Channel) -> Channel {
    let overwrite = |it: &model::Overwrite| {
        let subject = match it.kind {
            model::Overwrite::MEMBER => Subject::Person(it.id.to_string()),
            _ if Some(it.id) == channel.guild_id => Subject::Everyone,
            _ => Subject::Role(it.id),
        };
        Overwrite { subject, allow: it.allow, deny: it.deny }
    };
    let kind = match channel.kind {
        model::Channel::DM => Kind::Direct,
        model::Channel::VOICE => Kind::Voice,
        model::Channel::CATEGORY => Kind::Category,
        _ if channel.guild_id.is_none() => Kind::Group,
        _ => Kind::Text,
    };

    Channel {
        key: channel.id.to_string(),
        kind,
        overwrites: channel.permission_overwrites.iter().map(overwrite).collect(),
        people: channel.recipients.iter().map(|user| user.id.to_string()).collect(),
        name: channel.name.unwrap_or_default(),
        topic: channel.topic,
        category: channel.parent_id.map(|id| id.to_string()),
        nsfw: channel.nsfw,
        slow_seconds: channel.rate_limit_per_user,
        ..Channel::default()
    }
}

/// Replaces an attachment's address in an embed or component, where it would expire.
fn refer_by_name(part: &mut Value, attachment: &Attachment) {
    match part {
        Value::String(url) if *url == attachment.url => {
            *url = format!("attachment://{}", attachment.filename)
        }
        Value::Array(list) => list.iter_mut().for_each(|part| refer_by_name(part, attachment)),
        Value::Object(fields) => fields.values_mut().for_each(|part| refer_by_name(part, attachment)),
        _ => {}
    }
}
