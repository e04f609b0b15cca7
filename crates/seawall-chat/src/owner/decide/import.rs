//! Imported members, channels, messages and threads.

use std::collections::{BTreeMap, HashMap, HashSet};

use seawall_policy::Wall;

use super::members::{self, Joiner, member_json};
use super::{Context, LookupRow, Plan, PlanResult, RowChange, channels, event, raw};
use crate::command::ChannelFields;
use crate::error::ApiError;
use crate::event::{Audience, EventKind};
use crate::id::Id;
use crate::import::{
    CHANNEL_THREADS_MAX, Created, GUILD_THREADS_MAX, Omission, Outcome, Prepared, ThreadRef,
};
use crate::model::{Channel, Message, MessageReference, Overwrite, iso};
use crate::owner::limits::Limits;
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::state::GuildState;
use crate::storage::ThreadRow;
use crate::storage::import::{IdKind, ImportRow};
use crate::thread::{Thread, ThreadMetadata};

const AUTO_ARCHIVE_MINUTES: u32 = 1440;

/// Adds a member with its roles in one commit, because a role may hide channels.
pub(crate) fn member(
    state: &GuildState,
    cx: &mut Context<'_>,
    joiner: Joiner,
    nick: Option<String>,
    roles: Vec<Id>,
) -> PlanResult {
    let id = joiner.user.id;
    let mut plan = members::join(state, cx, joiner)?;
    if let (Some(RowChange::Member(guild, member)), Some(added)) =
        (plan.rows.first_mut(), plan.events.first_mut())
    {
        member.nick = nick;
        member.roles =
            state.roles.keys().copied().filter(|role| *role != *guild && roles.contains(role)).collect();
        added.d = raw(&member_json(*guild, member));
    }
    Ok(Plan { reply: raw(&Created { id }), ..plan })
}

/// Creates a channel with its overwrites for the present members and roles, never with those of its category.
pub(crate) fn channel(state: &GuildState, cx: &mut Context<'_>, mut fields: ChannelFields) -> PlanResult {
    let category = if let Patch::Set(id) = &fields.parent_id { state.channels.get(id) } else { None };
    let overwrites = fields.permission_overwrites.get_or_insert_default();
    overwrites.retain(|it| state.members.contains_key(&it.id) || state.roles.contains_key(&it.id));

    if overwrites.is_empty() && category.is_some_and(|it| !it.permission_overwrites.is_empty()) {
        let none = Permissions::NONE;
        overwrites.push(Overwrite { id: state.guild.id, kind: Overwrite::ROLE, allow: none, deny: none });
    }
    channels::create(state, cx, fields)
}

/// Publishes a channel's newest message, which imported messages do not do themselves.
pub(crate) fn finish(state: &GuildState, id: Id, newest: Option<Id>) -> PlanResult {
    let guild = state.guild.id;
    let mut channel = state.channels.get(&id).ok_or(ApiError::UnknownChannel)?.clone();
    channel.last_message_id = channel.last_message_id.max(newest);

    let update = event(EventKind::ChannelUpdate, Audience::Channel { guild, channel: id }, None, &channel);
    Ok(Plan::new(vec![RowChange::Channel(guild, channel)], vec![update], &()))
}

/// What the store has about a batch of messages.
#[derive(Default)]
pub(crate) struct History {
    /// Those that were imported before.
    pub(crate) messages: HashSet<Id>,
    /// The same for their threads.
    pub(crate) threads: HashSet<Id>,
    /// The times of the pins in each channel or thread that may get one.
    pub(crate) pins: HashMap<Id, Vec<i64>>,
}

/// Adds the messages that are new to a channel and its threads. `guild` is `None` in a DM.
pub(crate) fn messages(
    guild: Option<&GuildState>,
    limits: &Limits,
    channel: Id,
    history: History,
    messages: Vec<Prepared>,
) -> PlanResult {
    if let Some(state) = guild
        && !state.channels.get(&channel).ok_or(ApiError::UnknownChannel)?.has_messages()
    {
        return Err(ApiError::WrongChannelType);
    }

    let mut batch = Batch {
        guild,
        channel,
        history,
        pins_max: limits.pins_max,
        threads_left: guild.map_or(0, |state| threads_left(state, channel)),
        threads: BTreeMap::new(),
        outcome: Outcome::default(),
        plan: Plan::no_op(&()),
    };
    messages.into_iter().for_each(|message| batch.add(message));
    Ok(batch.into_plan())
}

fn threads_left(state: &GuildState, channel: Id) -> usize {
    let in_guild = GUILD_THREADS_MAX.saturating_sub(state.threads.len());
    in_guild.min(CHANNEL_THREADS_MAX.saturating_sub(state.threads_in(channel).count()))
}

struct Batch<'a> {
    guild: Option<&'a GuildState>,
    channel: Id,
    history: History,
    pins_max: usize,
    threads_left: usize,
    /// The threads that get messages.
    threads: BTreeMap<Id, Thread>,
    outcome: Outcome,
    plan: Plan,
}

impl Batch<'_> {
    fn add(&mut self, Prepared { mut message, thread, reactions }: Prepared) {
        let id = message.id;
        if !self.history.messages.insert(id) {
            self.outcome.existing += 1;
            return;
        }

        match thread {
            Some(thread) if self.history.threads.contains(&thread.id) && self.stored(thread.id).is_none() => {
                self.outcome.omissions.push((id, Omission::DeletedThread));
                return;
            }
            Some(thread) => self.move_to_thread(&mut message, thread),
            None if self.stored(id).is_some() => message.flags |= Message::HAS_THREAD,
            None => {}
        }

        let channel = message.channel_id;
        let pin = if message.pinned { self.pin(channel, id) } else { None };
        message.pinned = pin.is_some();

        let rows = &mut self.plan.rows;
        rows.push(RowChange::Import(ImportRow::Id { channel: self.channel, kind: IdKind::Message, id }));
        rows.push(RowChange::ImportedMessage(Box::new(message)));
        rows.extend(pin);
        // Reactions are shown in the order of their times, which exports lack.
        for (time, (emoji, user)) in (id.time().0..).zip(reactions) {
            rows.push(RowChange::Reaction(channel, id, emoji, user, Wall(time)));
        }
        self.outcome.imported += 1;
    }

    fn pin(&mut self, channel: Id, message: Id) -> Option<RowChange> {
        let times = self.history.pins.entry(channel).or_default();
        if times.len() >= self.pins_max {
            self.outcome.omissions.push((message, Omission::Pin));
            return None;
        }

        // Clients page through pins by their times, so no two may share one.
        let time = (message.time().0..i64::MAX).find(|time| !times.contains(time))?;
        times.push(time);
        Some(RowChange::Pin(channel, message, Some(Wall(time))))
    }

    /// A thread of this channel, as it was before the batch.
    fn stored(&self, id: Id) -> Option<&Thread> {
        self.guild?.threads.get(&id).filter(|thread| thread.parent() == self.channel)
    }

    /// Where no thread can be started, as in a DM, the message becomes a reply.
    fn move_to_thread(&mut self, message: &mut Message, wanted: ThreadRef) {
        let id = wanted.id;
        let known = self.threads.remove(&id).or_else(|| self.stored(id).cloned());
        if let Some(mut thread) = known.or_else(|| self.start_thread(wanted, message)) {
            message.channel_id = id;
            thread.message_count += 1;
            thread.channel.last_message_id = thread.channel.last_message_id.max(Some(message.id));
            self.threads.insert(id, thread);
            return;
        }

        if message.message_reference.is_none() && message.id != id {
            make_reply(message, id);
        }
        if self.guild.is_some() {
            self.outcome.omissions.push((message.id, Omission::Thread));
        }
    }

    fn start_thread(&mut self, ThreadRef { id, name }: ThreadRef, first: &Message) -> Option<Thread> {
        let state = self.guild.filter(|state| state.channel_or_thread(id).is_none())?;
        self.threads_left = self.threads_left.checked_sub(1)?;

        let channel = Channel::new(id, Channel::THREAD, Some(state.guild.id));
        let thread = Thread {
            channel: Channel { name: Some(name), parent_id: Some(self.channel), ..channel },
            owner_id: first.author.id,
            metadata: ThreadMetadata {
                archived: true,
                auto_archive_duration: AUTO_ARCHIVE_MINUTES,
                archive_timestamp: iso(first.id.time()),
                locked: false,
                create_timestamp: iso(first.id.time()),
            },
            message_count: 0,
            members: BTreeMap::new(),
        };

        self.plan.lookups.push(LookupRow::Channel(id, state.guild.id));
        self.plan.rows.push(RowChange::Thread(ThreadRow::Put(Box::new(thread.clone()))));
        self.plan.rows.push(RowChange::Import(ImportRow::Id {
            channel: self.channel,
            kind: IdKind::Thread,
            id,
        }));
        Some(thread)
    }

    fn into_plan(self) -> Plan {
        let Batch { channel, threads, outcome, mut plan, .. } = self;
        for (id, thread) in threads {
            let guild = thread.channel.guild_id.unwrap_or_default();
            let last = thread.channel.last_message_id;
            let totals = ImportRow::ThreadTotals { guild, thread: id, messages: thread.message_count, last };
            plan.rows.extend([totals, ImportRow::ThreadRoot { channel, thread: id }].map(RowChange::Import));

            let audience = Audience::Channel { guild, channel };
            plan.events.push(event(EventKind::ThreadUpdate, audience, None, &thread.json(None)));
        }
        Plan { reply: raw(&outcome), ..plan }
    }
}

pub(crate) fn make_reply(message: &mut Message, to: Id) {
    message.kind = Message::REPLY;
    message.message_reference =
        Some(MessageReference { kind: 0, message_id: Some(to), channel_id: None, guild_id: None });
}
