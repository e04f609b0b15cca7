//! The sequencer: the single task that turns the owner's event feed into log entries.
//!
//! It takes all available feed items, applies them to the cached guilds, builds entries for the local
//! sessions and appends them as one batch. Then it flushes the dirty sessions. Events of guilds without local
//! members only advance the change stream position.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use seawall_store::Position;
use serde_json::json;

use super::audience;
use super::entry::{EntryBody, Recipients};
use super::hub::{AppendError, Hub, HubState, to_session};
use super::journal::JournalError;
use super::oversize::BatchSize;
use super::ready;
use super::replica;
use super::visibility::{self, HiddenChannels};
use crate::event::{Audience, Event, EventKind, intents};
use crate::id::Id;
use crate::owner::{FeedItem, Subscription};

/// Maximum feed items per batch.
const BATCH_ITEMS_MAX: usize = 512;
/// Delay before retrying a failed journal append or guild load.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Attempts to load a guild that a local user joins. After that, the user gets the guild with its next
/// session. The whole gateway waits during the attempts.
const LOAD_ATTEMPTS_MAX: u32 = 5;

impl Hub {
    /// Processes the event feed until the system stops.
    pub(super) async fn run_sequencer(self: Arc<Self>, mut feed: Subscription) {
        let mut effects = self.shedder.degradation().subscribe();
        loop {
            let due = self.shedder.next_due().into_iter().chain(self.flush_deadline()).min();
            let due = due.map(|at| at.since(self.clock.now()));
            tokio::select! {
                first = feed.next() => {
                    let mut batch = vec![first];
                    while batch.len() < BATCH_ITEMS_MAX
                        && let Some(next) = try_next(&mut feed).await
                    {
                        batch.push(next);
                    }
                    self.process_batch(batch).await;
                }
                () = self.wake.notified() => {}
                () = sleep_or_pending(due) => self.release_delayed().await,
                _ = effects.changed() => self.on_degradation_change(),
            }
            self.flush().await;
        }
    }

    /// Appends the entries for a batch of feed items.
    pub(super) async fn process_batch(&self, batch: Vec<FeedItem>) {
        // Hold joined guilds until they have subscribers, or they could be evicted.
        let mut pinned = Vec::new();
        for item in &batch {
            pinned.extend(self.preload_joined_guild(item).await);
        }
        let mut batch = batch.into_iter();
        while batch.len() > 0 {
            let (bodies, departures) = self.translate(&mut batch);
            if !self.append_with_retry(bodies, &departures).await {
                return;
            }
        }
        let positions = self.state().positions.clone();
        self.replica.set_applied(&positions);
    }

    /// Appends the delayed events that are due, and queues deferred sessions.
    async fn release_delayed(&self) {
        let now = self.clock.now();
        self.release_deferred(now);
        let (typing, users) = self.shedder.take_due(now);
        let bodies = {
            let hub_state = self.state();
            let relevant = typing.into_iter().filter(|event| has_recipients(&hub_state, event));
            let mut bodies: Vec<EntryBody> = relevant.map(|event| dispatch(event, None)).collect();
            for user in users {
                self.fan_out_presence(&hub_state, &self.presences.get(user), &mut bodies);
            }
            bodies
        };
        self.append_with_retry(bodies, &[]).await;
    }

    /// Appends entries, retrying until the journal accepts them. Returns false if the system stops first.
    async fn append_with_retry(&self, mut bodies: Vec<EntryBody>, departures: &[(Id, Id)]) -> bool {
        while let Err(failure) = self.try_append(bodies, departures) {
            bodies = failure.bodies;
            if let JournalError::TooLarge { bytes } = failure.error
                && self.drop_largest(&mut bodies, bytes)
            {
                continue;
            }
            // The journal has logged the error. Nothing is dispatched meanwhile, because it could not be
            // replayed.
            if !self.tasks.sleep(RETRY_DELAY).await {
                return false;
            }
        }
        true
    }

    fn try_append(&self, bodies: Vec<EntryBody>, departures: &[(Id, Id)]) -> Result<(), AppendError> {
        let mut hub_state = self.state();
        self.append(&mut hub_state, bodies)?;
        hub_state.unsubscribe(departures);
        Ok(())
    }

    /// Loads the guild that a local user is joining.
    async fn preload_joined_guild(&self, item: &FeedItem) -> Option<replica::SharedGuild> {
        let FeedItem::Durable { event, .. } = item else { return None };
        let (EventKind::MemberAdd, Some(guild)) = (event.t, event.to.guild()) else { return None };
        let user = visibility::member_of(event)?;
        if !self.state().has_user(user) {
            return None;
        }
        for _ in 0..LOAD_ATTEMPTS_MAX {
            match self.replica.get_or_load(guild).await {
                Ok(state) => return state,
                Err(error) => {
                    tracing::warn!(%guild, %error, "cannot load joined guild")
                }
            }
            if !self.tasks.sleep(RETRY_DELAY).await {
                return None;
            }
        }
        None
    }

    /// Converts as many feed items as fit in one record. Also returns the (guild, user) pairs of members that
    /// left.
    fn translate(&self, batch: &mut std::vec::IntoIter<FeedItem>) -> (Vec<EntryBody>, Vec<(Id, Id)>) {
        let now = self.clock.now();
        let mut hub_state = self.state();
        let (mut bodies, mut departures) = (Vec::new(), Vec::new());
        let mut has_advanced = false;
        let (mut session_moves, mut token_resets, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        let mut size = BatchSize::default();
        while size.has_capacity(&bodies)
            && let Some(item) = batch.next()
        {
            if let Some((shard, at)) = item.position() {
                let Some(position) = hub_state.positions.get_mut(shard as usize) else { continue };
                // A duplicate, redelivered after an owner change.
                if at <= *position {
                    continue;
                }
                *position = at;
                has_advanced = true;
            }
            match item {
                FeedItem::Durable { shard, at, event } => {
                    self.shedder.cancel_typing(&event);
                    departures.extend(self.translate_durable(
                        &mut hub_state,
                        (shard, at),
                        event,
                        &mut bodies,
                    ));
                }
                FeedItem::SessionMoved { session_move, .. } => session_moves.push(session_move),
                FeedItem::TokenReset { reset, .. } => token_resets.push(reset),
                FeedItem::Progress { .. } => {}
                FeedItem::Gap { shard, resume_at } => gaps.push((shard, resume_at)),
                FeedItem::Ephemeral(event) => {
                    if has_recipients(&hub_state, &event)
                        && let Some(event) = self.shedder.admit_ephemeral(event, now)
                    {
                        bodies.push(dispatch(event, None));
                    }
                }
                FeedItem::Presence(presence) => {
                    self.presences.update(&presence);
                    if self.shedder.admit_presence(presence.user, now) {
                        self.fan_out_presence(&hub_state, &presence, &mut bodies);
                    }
                }
                FeedItem::Owner { epoch } => {
                    tracing::info!(epoch, "subscribed to the owner's event feed");
                    self.presences.mark_unconfirmed(now);
                    self.presences.report_all(hub_state.sessions.values());
                }
            }
        }
        if has_advanced {
            bodies.push(EntryBody::Progress { positions: hub_state.positions.clone() });
        }
        drop(hub_state);
        session_moves.iter().for_each(|session_move| self.on_session_moved(session_move));
        token_resets.iter().for_each(|reset| self.on_token_reset(reset));
        gaps.into_iter().for_each(|(shard, resume_at)| self.on_gap(shard, resume_at));
        (bodies, departures)
    }

    fn translate_durable(
        &self,
        hub_state: &mut HubState,
        origin: (u32, Position),
        mut event: Event,
        bodies: &mut Vec<EntryBody>,
    ) -> Vec<(Id, Id)> {
        let mut departures = Vec::new();
        let Some(guild) = event.to.guild() else {
            if has_recipients(hub_state, &event) {
                bodies.push(dispatch(event, Some(origin)));
            }
            return departures;
        };
        let Some(state) = self.replica.apply(guild, origin.1, &event) else { return departures };
        let mut after = Vec::new();
        if let Some(members) = hub_state.hidden.get_mut(&guild) {
            let state = state.read().unwrap_or_else(std::sync::PoisonError::into_inner);
            let changes = visibility::changes(&event, &state, guild, members);
            bodies.extend(changes.before);
            bodies.extend(audience::announce(&state, changes.revealed));
            after = changes.after;
            audience::restrict(&mut event, &state, members, self.clock.wall());
        }
        let (t, joined) = (event.t, visibility::member_of(&event));
        // Users that lose the guild are already gone from `hidden`, but must still receive the event.
        if has_recipients(hub_state, &event) || !after.is_empty() {
            bodies.push(dispatch(event, Some(origin)));
        }
        for view in &after {
            if let EntryBody::View { user, hidden: None, .. } = view {
                if t == EventKind::MemberRemove {
                    let d = json!({ "id": guild }).to_string();
                    bodies.push(to_users(vec![*user], EventKind::GuildDelete, d));
                }
                departures.push((guild, *user));
            }
        }
        bodies.extend(after);
        match (t, joined) {
            (EventKind::MemberAdd, Some(user)) => {
                self.join(hub_state, &state, guild, user, bodies);
                self.announce_presence(guild, user, bodies);
            }
            (EventKind::GuildDelete, _) => self.replica.remove(guild),
            _ => {}
        }
        if hub_state.hidden.get(&guild).is_some_and(HiddenChannels::is_empty) {
            hub_state.hidden.remove(&guild);
        }
        departures
    }

    /// Handles lost events of a shard: ends all sessions and clears the guild cache, since either may be
    /// stale.
    fn on_gap(&self, shard: u32, resume_at: Position) {
        tracing::error!(shard, at = resume_at.0, "gap in the event feed, all sessions must identify again");
        let all: Vec<_> = self.state().sessions.values().cloned().collect();
        all.iter().for_each(|session| self.end_session(session));
        self.replica.clear();
    }

    /// Subscribes a local user's sessions to a guild that the user has joined.
    fn join(
        &self,
        hub_state: &mut HubState,
        state: &replica::SharedGuild,
        guild: Id,
        user: Id,
        bodies: &mut Vec<EntryBody>,
    ) {
        let is_new = !hub_state.hidden.get(&guild).is_some_and(|members| members.contains_key(&user));
        if !hub_state.has_user(user) || !is_new {
            return;
        }
        let Some(hidden) = replica::hidden_from(state, user) else { return };
        hub_state.hidden.entry(guild).or_default().insert(user, hidden.clone());
        for session in hub_state.by_user.get(&user).cloned().unwrap_or_default() {
            let (client_shard, session_intents) = {
                let state = session.lock();
                (state.cursor.client_shard, state.cursor.intents)
            };
            if !client_shard.contains(guild) {
                continue;
            }
            hub_state.subscribe(guild, &session);
            if session_intents & intents::GUILDS != 0
                && let Some(d) = ready::guild_create(self, state, &session, session_intents)
            {
                bodies.push(to_session(session.id, EventKind::GuildCreate, d));
            }
        }
        bodies.push(EntryBody::View { user, guild, hidden: Some(hidden) });
    }
}

/// Sleeps for `delay`, or forever if it is `None`.
async fn sleep_or_pending(delay: Option<Duration>) {
    match delay {
        Some(delay) => tokio::time::sleep(delay).await,
        None => std::future::pending().await,
    }
}

/// Returns the next feed item if one is ready.
async fn try_next(feed: &mut Subscription) -> Option<FeedItem> {
    let mut next = std::pin::pin!(feed.next());
    std::future::poll_fn(|cx| match next.as_mut().poll(cx) {
        Poll::Ready(item) => Poll::Ready(Some(item)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Whether any local session could receive the event.
fn has_recipients(hub_state: &HubState, event: &Event) -> bool {
    match &event.to {
        Audience::Guild(guild) | Audience::Channel { guild, .. } => hub_state.has_subscribers(*guild),
        Audience::Users(users) => users.iter().any(|user| hub_state.has_user(*user)),
    }
}

/// Converts an event to a dispatch entry.
pub(super) fn dispatch(event: Event, origin: Option<(u32, Position)>) -> EntryBody {
    let Event { t, to, author, mentions, d } = event;
    let d = Bytes::from(String::from(Box::<str>::from(d)));
    EntryBody::Dispatch { origin, to: to.into(), t, author, mentions: mentions.into(), d }
}

pub(super) fn to_users(users: Vec<Id>, t: EventKind, d: impl Into<Bytes>) -> EntryBody {
    let to = Recipients::Users(users);
    EntryBody::Dispatch { origin: None, to, t, author: None, mentions: Box::default(), d: d.into() }
}

#[cfg(test)]
mod tests;
