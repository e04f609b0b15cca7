//! Reads one shard's change stream, and adds each message to the pending rows of the users that it notifies.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::Position;
use seawall_store::limits::BATCH_OPS_MAX;

use super::settings_cache::SettingsCache;
use super::{Push, recipients};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;
use crate::model::Message;
use crate::storage::push::{Pending, cursor_advance};
use crate::storage::{Change, ChangeReader, ChangeStreamError, StorageError, Summary};

/// The flags of messages that notify no user.
const SILENT: u64 = Message::SUPPRESS_NOTIFICATIONS | Message::EPHEMERAL | Message::LOADING;

/// How often the cursor is saved while no message notifies. The shard keeps the events after it.
const CURSOR_INTERVAL: Duration = Duration::from_secs(30);

const _: () = assert!(recipients::RECIPIENTS_MAX < BATCH_OPS_MAX);

pub(super) struct Collector<'a> {
    push: &'a Push,
    shard: u32,
    reader: ChangeReader,
    settings: SettingsCache,
    read_to: Position,
    /// The stored cursor. No event between it and `read_to` notifies.
    saved: Position,
    saved_at: Mono,
}

pub(super) struct Step {
    pub(super) has_added: bool,
    /// The stream may have more changes.
    pub(super) has_more: bool,
}

impl Collector<'_> {
    pub(super) async fn new(push: &Push, shard: u32) -> Result<Collector<'_>, StorageError> {
        let saved = push.storage.push_begin(shard).await?;
        let reader = push.storage.change_reader(shard);
        let settings = SettingsCache::default();
        Ok(Collector {
            push,
            shard,
            reader,
            settings,
            read_to: saved,
            saved,
            saved_at: push.host.clock.now(),
        })
    }

    /// Processes one page of changes. After an error, start again with a new collector.
    pub(super) async fn step(&mut self) -> Result<Step, StorageError> {
        let (push, shard, from) = (self.push, self.shard, self.read_to);
        let newest = *push.storage.changed(shard).borrow();
        let may_notify = |change: Summary<'_>| self.settings.may_notify(change);
        let page = self.reader.read(from, &may_notify).await;
        let (changes, through) = match page {
            Ok(page) => page,
            Err(ChangeStreamError::Read(error)) => return Err(error),
            Err(ChangeStreamError::TooOld { oldest }) => {
                tracing::warn!(shard, "changes are past retention; their messages notify no user");
                self.settings = SettingsCache::default();
                (Vec::new(), oldest)
            }
        };
        let mut rows = HashMap::<(Id, Id), Pending>::new();
        let mut is_cut_short = false;
        for change in &changes {
            let at = change.position();
            self.settings.observe(change.summary());
            self.settings.load_for(&push.storage, change.summary()).await?;
            let is_needed = self.settings.may_notify(change.summary());
            // The settings were loaded after the page was read.
            is_cut_short = is_needed && !change.has_payload();
            if is_cut_short {
                break;
            }

            if is_needed
                && let Some(Change::Event(event)) = change.decode()?
                && let Some((message, users)) = self.recipients(at, &event).await?
            {
                is_cut_short = rows.len() + users.len() >= BATCH_OPS_MAX;
                if is_cut_short {
                    break;
                }
                let (channel, guild, now) = (message.channel_id, event.to.guild(), push.host.clock.wall());
                for user in users {
                    let messages = rows.get(&(channel, user)).map_or(0, |row| row.messages) + 1;
                    let (message, session, [first_at, last_at, due_at]) =
                        (message.id, String::new(), [now; 3]);
                    let row = Pending {
                        channel,
                        user,
                        guild,
                        message,
                        messages,
                        first_at,
                        last_at,
                        session,
                        due_at,
                    };
                    rows.insert((channel, user), row);
                }
            }
            self.read_to = at;
        }
        if !is_cut_short {
            self.read_to = through;
        }
        let now = push.host.clock.now();
        if !rows.is_empty() || (self.read_to > self.saved && now.since(self.saved_at) >= CURSOR_INTERVAL) {
            let ops = rows.values().map(Pending::add).chain([cursor_advance(self.saved, self.read_to)]);
            push.storage.push_commit(shard, ops.collect()).await?;
            (self.saved, self.saved_at) = (self.read_to, now);
            push.metrics.messages.inc_by(rows.values().map(|row| row.messages.cast_unsigned()).sum());
        }
        let has_more = is_cut_short || (from < self.read_to && self.read_to < newest);
        Ok(Step { has_added: !rows.is_empty(), has_more })
    }

    async fn recipients(
        &mut self,
        at: Position,
        event: &Event,
    ) -> Result<Option<(Message, BTreeSet<Id>)>, StorageError> {
        if event.t != EventKind::MessageCreate {
            return Ok(None);
        }
        let message = match serde_json::from_str::<Message>(event.d.get()) {
            Ok(message) if message.flags & SILENT != 0 => return Ok(None),
            Ok(message) => message,
            Err(error) => {
                tracing::error!(%error, "a malformed message notifies no user");
                return Ok(None);
            }
        };
        let users = match &event.to {
            Audience::Users(users) => users.iter().copied().filter(|id| *id != message.author.id).collect(),
            Audience::Channel { guild, channel } => {
                let settings = self.settings.get(&self.push.storage, *guild).await?;
                let is_in_thread = message.channel_id != *channel;
                if !is_in_thread && settings.watchers.is_empty() && !recipients::has_mentions(&message) {
                    return Ok(None);
                }

                let replica = &self.push.hub.replica;
                // The state must include the members and roles that the message was checked against.
                replica.observe_write(Some((self.shard, at)));
                let Some(guild) = replica.guild(*guild).await? else { return Ok(None) };
                let guild = guild.read();
                let (users, is_too_wide) =
                    recipients::in_guild(&guild, settings, &message, self.push.host.clock.wall());
                self.push.metrics.too_wide.inc_by(is_too_wide.into());
                users
            }
            Audience::Guild(_) => return Ok(None),
        };
        Ok(Some((message, users)))
    }
}
