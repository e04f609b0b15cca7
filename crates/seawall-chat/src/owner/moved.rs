//! Prepares commands and writes whose messages may have moved to the history tier.

use std::collections::{BTreeMap, BTreeSet};

use seawall_store::Op;

use super::actors::ActorKey;
use super::decide::RowChange;
use crate::bots::{BotRequest, Input};
use crate::command::{Command, Purge};
use crate::id::Id;
use crate::storage::import::ImportRow;
use crate::storage::{ChannelLocation, Storage, StorageError};
use crate::thread::ThreadRequest;

/// Waits for the tier before a command is queued. In the actor, the wait would delay all of the guild's new messages.
pub(super) async fn prepare_command(
    storage: &Storage,
    actor_key: ActorKey,
    command: &Command,
) -> Result<(), StorageError> {
    let location = match actor_key {
        ActorKey::Guild(guild) => ChannelLocation::Guild(guild),
        ActorKey::Direct(_) => ChannelLocation::Direct,
        ActorKey::User(_) | ActorKey::Name(_) | ActorKey::Cleanup => return Ok(()),
    };
    let Some((channel, messages)) = named_by(command) else { return Ok(()) };

    // Any other command may yet be refused, and must not move anything until then.
    if matches!(command, Command::Purge(_)) {
        Box::pin(storage.recall(location, channel, messages)).await
    } else {
        Box::pin(storage.prefetch(location, channel, messages)).await
    }
}

/// Brings the messages that `rows` change back to SQL. Returns statements for the start of their batch, which make it
/// conflict if one has moved again.
pub(super) async fn prepare_write(
    storage: &Storage,
    location: ChannelLocation,
    rows: &[RowChange],
) -> Result<Vec<Op>, StorageError> {
    if !storage.has_tier() {
        return Ok(Vec::new());
    }

    let mut changed: BTreeMap<Id, BTreeSet<Id>> = BTreeMap::new();
    let mut guards = Vec::new();
    for row in rows {
        let Some((channel, message)) = changed_by(row) else { continue };
        let is_first = changed.entry(channel).or_default().insert(message);

        // The other statements either insert the message or conflict without it.
        if is_first
            && matches!(row, RowChange::Reaction(..) | RowChange::ReactionRemoved(..) | RowChange::Import(_))
        {
            guards.push(Storage::not_moved(location, channel, message));
        }
    }

    for (channel, messages) in changed {
        Box::pin(storage.recall(location, channel, messages)).await?;
    }
    Ok(guards)
}

/// The channel and message of a change. An imported message counts, so that a duplicate of a moved one conflicts.
fn changed_by(row: &RowChange) -> Option<(Id, Id)> {
    match row {
        RowChange::MessageEdited(message) | RowChange::ImportedMessage(message) => {
            Some((message.channel_id, message.id))
        }
        RowChange::MessageDeleted(channel, message)
        | RowChange::Pin(channel, message, _)
        | RowChange::Reaction(channel, message, ..)
        | RowChange::ReactionRemoved(channel, message, ..)
        | RowChange::Import(ImportRow::ThreadRoot { channel, thread: message }) => Some((*channel, *message)),
        _ => None,
    }
}

/// The channel and the existing messages that a command names.
fn named_by(command: &Command) -> Option<(Id, BTreeSet<Id>)> {
    let one = |channel: Id, message: Id| Some((channel, BTreeSet::from([message])));
    match command {
        Command::CreateMessage { channel, message } => one(*channel, message.reply_to?),
        Command::UpdateMessage { channel, message, .. }
        | Command::DeleteMessage { channel, message }
        | Command::Pin { channel, message, .. }
        | Command::AddReaction { channel, message, .. }
        | Command::RemoveReactions { channel, message, .. }
        | Command::Thread { channel, request: ThreadRequest::Start { message: Some(message), .. } }
        | Command::Purge(Purge::Mentions { channel, message, .. }) => one(*channel, *message),
        Command::Bot { channel, request } => match &**request {
            BotRequest::Change { message, .. }
            | BotRequest::Invoke { input: Input::Component { message, .. }, .. } => one(*channel, *message),
            _ => None,
        },
        Command::Purge(Purge::Messages { channel, ids }) => Some((*channel, ids.iter().copied().collect())),
        Command::Purge(Purge::Reactions { channel, keys }) => {
            Some((*channel, keys.iter().map(|key| key.message).collect()))
        }
        _ => None,
    }
}
