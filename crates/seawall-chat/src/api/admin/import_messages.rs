//! Validates imported messages, adds their users' profiles, and divides them into commits.

use std::collections::{BTreeSet, HashMap};

use seawall_policy::placement::hash;

use super::AdminRequest;
use super::import::{decode, location};
use crate::api::channels;
use crate::api::context::{HandlerResult, Reply};
use crate::attachments;
use crate::command::Command;
use crate::error::ApiError;
use crate::id::Id;
use crate::import::{
    Author, BATCH_MAX, Entry, FILES_MAX, Omission, Outcome, Prepared, Step, ThreadRef, clean_name,
};
use crate::model::{Message, Origin, User, iso, new_user, parse_timestamp};
use crate::owner::decide::import::make_reply;
use crate::owner::decide::mentions::parse_mentions;
use crate::storage::Subject;
use crate::storage::import::IdKind;

/// Below the store's limits for the statements of a batch, and for the one event that holds its messages.
const COMMIT_STATEMENTS_MAX: usize = 1000;
const COMMIT_BYTES_MAX: usize = 200 << 10;
/// A message's row, the record of its import, and its pin.
const MESSAGE_STATEMENTS: usize = 3;
/// A thread has four statements. It counts for more, because the guild waits while its location is committed.
const THREAD_STATEMENTS: usize = 20;
const WEBHOOK_NAME_MAX: usize = 80;

pub(super) async fn find(ctx: &AdminRequest, channel: Id, ids: Vec<Id>) -> HandlerResult {
    check_length("ids", ids.len(), BATCH_MAX)?;
    let location = location(ctx, channel).await?;
    let ids = BTreeSet::from_iter(ids);
    Reply::json(&ctx.api.storage.imported_ids(location, channel, IdKind::Message, ids).await?)
}

pub(super) async fn add(ctx: &AdminRequest, channel: Id, entries: Vec<Entry>) -> HandlerResult {
    check_length("entries", entries.len(), BATCH_MAX)?;
    entries.iter().try_for_each(check_files)?;
    let users = ctx.api.storage.users(&user_ids(&entries)).await?;
    let users: HashMap<Id, User> = users.into_iter().map(|user| (user.id, user)).collect();

    let mut outcome = Outcome::default();
    let mut prepared = Vec::new();
    for mut entry in entries {
        let id = entry.id;
        let omissions = entry.clean(ctx.api.clock.wall()).and_then(|mut omissions| {
            prepared.push(prepare(channel, entry, &users, &mut omissions)?);
            Ok(omissions)
        });
        outcome
            .omissions
            .extend(omissions.unwrap_or_else(|whole| vec![whole]).into_iter().map(|it| (id, it)));
    }

    let expired = remove_expired(ctx, &mut prepared).await?;
    outcome.omissions.extend(expired.into_iter().map(|id| (id, Omission::Expired)));

    let newest = prepared.iter().map(|it| it.message.id).max();
    if let Some(newest) = newest {
        mark_direct_read(ctx, channel, newest).await?;
    }
    for messages in into_commits(prepared) {
        let command = Command::Import(Box::new(Step::Messages { channel, messages }));
        let part: Outcome = decode(&ctx.submit(command).await?)?;
        outcome.imported += part.imported;
        outcome.existing += part.existing;
        outcome.omissions.extend(part.omissions);
    }
    Reply::json(&outcome)
}

fn check_length(field: &str, length: usize, max: usize) -> Result<(), ApiError> {
    if length > max {
        return Err(ApiError::field(
            field,
            "BASE_TYPE_MAX_LENGTH",
            format!("Must be {max} or fewer in length."),
        ));
    }
    Ok(())
}

fn check_files(entry: &Entry) -> Result<(), ApiError> {
    if entry.files.iter().any(|file| attachments::key(file).is_none()) {
        return Err(ApiError::field(
            "files",
            "ATTACHMENT_NOT_FOUND",
            "Each must be the response to an upload.",
        ));
    }
    check_length("files", entry.files.len(), FILES_MAX)
}

fn user_ids(entries: &[Entry]) -> Vec<Id> {
    let mut ids = BTreeSet::new();
    for entry in entries {
        if let Author::User(id) = entry.author {
            ids.insert(id);
        }
        ids.extend(entry.reactions.iter().map(|(_, user)| *user));
        ids.extend(parse_mentions(&entry.content).users);
    }
    Vec::from_iter(ids)
}

/// The sweeps for an account's retention do not return to the times that they have covered.
async fn remove_expired(ctx: &AdminRequest, messages: &mut Vec<Prepared>) -> Result<Vec<Id>, ApiError> {
    let authors: BTreeSet<Id> = messages.iter().map(|it| it.message.author.id).collect();
    let mut expired = Vec::new();
    for author in authors {
        let Some(policy) = ctx.api.storage.retention(Subject::User(author)).await? else { continue };
        let cutoff = policy.cutoff(ctx.api.clock.wall());
        let removed = messages.extract_if(.., |it| it.message.author.id == author && it.message.id < cutoff);
        expired.extend(removed.map(|it| it.message.id));
    }
    Ok(expired)
}

/// A guild needs none of this: there, what was written before a member joined counts as read.
async fn mark_direct_read(ctx: &AdminRequest, channel: Id, newest: Id) -> Result<(), ApiError> {
    let location = location(ctx, channel).await?;
    if location.guild().is_none() {
        let direct = ctx.api.storage.direct(channel).await?.ok_or(ApiError::UnknownChannel)?;
        for user in direct.recipients {
            ctx.api.storage.ack(user.id, location, channel, newest, false).await?;
        }
    }
    Ok(())
}

fn prepare(
    channel: Id,
    mut entry: Entry,
    users: &HashMap<Id, User>,
    omissions: &mut Vec<Omission>,
) -> Result<Prepared, Omission> {
    let (author, webhook_id) = match &entry.author {
        Author::User(id) => (users.get(id).ok_or(Omission::DeletedAuthor)?.clone(), None),
        Author::Webhook(name) => {
            // A snowflake from 2015, which no account has.
            let id = Id(hash::of(name.as_bytes()) >> 8);
            let name = clean_name(name, WEBHOOK_NAME_MAX).unwrap_or_else(|| "Webhook".to_owned());
            (new_user(id, name, None, true), Some(id))
        }
    };

    let deleted = entry.reactions.extract_if(.., |(_, user)| !users.contains_key(user));
    omissions.extend(deleted.map(|_| Omission::DeletedReactor));
    for part in entry.embeds.iter_mut().chain(&mut entry.components) {
        attachments::resolve_references(part, &entry.files);
    }

    let mut message = Message {
        id: entry.id,
        channel_id: channel,
        author,
        mentions: parse_mentions(&entry.content)
            .users
            .iter()
            .filter_map(|id| users.get(id))
            .cloned()
            .collect(),
        content: entry.content,
        timestamp: iso(entry.id.time()),
        edited_timestamp: entry.edited_at.as_deref().and_then(parse_timestamp).map(iso),
        tts: false,
        mention_everyone: false,
        mention_roles: Vec::new(),
        attachments: entry.files,
        embeds: entry.embeds,
        components: entry.components,
        reactions: Vec::new(),
        pinned: entry.is_pinned,
        kind: Message::DEFAULT,
        flags: entry.flags,
        nonce: None,
        message_reference: None,
        referenced_message: None,
        is_reference_unavailable: false,
        origin: Origin { webhook_id, ..Origin::default() },
        thread: None,
    };
    if let Some(target) = entry.reply_to {
        make_reply(&mut message, target);
    }
    Ok(Prepared { message, thread: entry.thread.map(with_clean_name), reactions: entry.reactions })
}

fn with_clean_name(thread: ThreadRef) -> ThreadRef {
    let name = clean_name(&thread.name, *channels::NAME.end()).unwrap_or_else(|| "Thread".to_owned());
    ThreadRef { id: thread.id, name }
}

#[derive(Default)]
struct Commit {
    messages: Vec<Prepared>,
    statements: usize,
    bytes: usize,
}

impl Commit {
    fn statements_with(&self, next: &Prepared) -> usize {
        let is_new_thread = next.thread.is_some() && self.messages.iter().all(|it| it.thread != next.thread);
        let parts = next.reactions.len() + next.message.attachments.len();
        self.statements + MESSAGE_STATEMENTS + parts + if is_new_thread { THREAD_STATEMENTS } else { 0 }
    }
}

fn into_commits(messages: Vec<Prepared>) -> Vec<Vec<Prepared>> {
    let mut commits = Vec::new();
    let mut open = Commit::default();
    for next in messages {
        let bytes = serde_json::to_vec(&next.message).map_or(0, |json| json.len());
        if open.statements_with(&next) > COMMIT_STATEMENTS_MAX || open.bytes + bytes > COMMIT_BYTES_MAX {
            commits.push(std::mem::take(&mut open).messages);
        }

        open.statements = open.statements_with(&next);
        open.bytes += bytes;
        open.messages.push(next);
    }

    commits.push(open.messages);
    commits.retain(|messages| !messages.is_empty());
    commits
}
