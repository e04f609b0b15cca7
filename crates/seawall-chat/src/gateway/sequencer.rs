//! The sequencer: the single task that turns the event feed into log entries.
//!
//! It takes all available feed items, applies them to the cached guilds, builds entries for the local
//! sessions and appends them as one batch. Then it flushes the dirty sessions. Events of guilds without local
//! members only advance the change stream position, and are not even read. That is decided here, in
//! stream order (see `needs`), so a guild that gains its first local session misses no later event.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use seawall_cluster::ownership::{RANGES, Range};
use seawall_store::Position;
use serde_json::json;

use super::audience;
use super::entry::{EntryBody, dispatch, to_session, to_users};
use super::env::Env;
use super::flush::Flusher;
use super::journal::JournalError;
use super::log::{AppendError, Log, LogState};
use super::needs::Needs;
use super::oversize::{BatchSize, drop_largest};
use super::presence::{Presences, presence_update};
use super::ready;
use super::replica::{self, Replica, SharedGuild};
use super::reporter::PresenceReporter;
use super::sessions::Sessions;
use super::shedder::EventShedder;
use super::visibility::{self, HiddenChannels};
use crate::event::{Audience, Event, EventKind, Presence, intents};
use crate::id::Id;
use crate::owner::{FeedItem, Subscription};
use crate::storage::hk_user;

/// Maximum feed items per batch.
const BATCH_ITEMS_MAX: usize = 512;
/// Delay before retrying a failed journal append, guild load or read of payloads.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Attempts to load a guild that a local user joins. After that, the user gets the guild with its next
/// session. The whole gateway waits during the attempts.
const LOAD_ATTEMPTS_MAX: u32 = 5;
/// How often the gateway unsubscribes from the guilds and users that it no longer needs.
const INTEREST_INTERVAL: Duration = Duration::from_secs(300);

/// The only reader of the event feed.
pub(super) struct Sequencer {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) flusher: Arc<Flusher>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) replica: Arc<Replica>,
    pub(super) presences: Arc<Presences>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) shedder: Arc<EventShedder>,
    pub(super) needs: Arc<Needs>,
}

impl Sequencer {
    /// Processes the event feed until the system stops.
    pub(super) async fn run(self: Arc<Self>, mut feed: Subscription) {
        let mut effects = self.shedder.degradation().subscribe();
        let mut renewals = tokio::time::interval(INTEREST_INTERVAL);
        loop {
            let due = self.shedder.next_due().into_iter().chain(self.log.flush_deadline()).min();
            let due = due.map(|at| at.since(self.env.clock.now()));
            tokio::select! {
                first = feed.next_encoded() => {
                    let mut batch = vec![first];
                    while batch.len() < BATCH_ITEMS_MAX
                        && let Some(next) = try_next(&mut feed).await
                    {
                        batch.push(next);
                    }
                    self.process_batch(batch).await;
                }
                () = self.log.dirty.wake.notified() => {}
                () = sleep_or_pending(due) => self.release_delayed().await,
                _ = renewals.tick() => self.renew_interest(),
                _ = effects.changed() => self.flusher.on_degradation_change(),
            }
            self.flusher.flush().await;
        }
    }

    /// Appends the entries for a batch of feed items.
    pub(super) async fn process_batch(&self, batch: Vec<FeedItem>) {
        let mut batch = batch.into_iter();
        // Hold joined guilds until they have subscribers, or they could be evicted.
        let mut pinned = self.preload_joined_guilds(batch.as_mut_slice()).await;
        while batch.len() > 0 {
            let appended = {
                let _batch = self.log.batch.lock();
                let (bodies, departures) = self.translate(&mut batch);
                self.try_append(bodies, &departures).map_err(|failure| (failure.bodies, departures))
            };
            if let Err((bodies, departures)) = appended
                && !self.append_with_retry(bodies, &departures).await
            {
                return;
            }
            let positions = self.log.lock().positions.clone();
            self.replica.set_applied(&positions);
            match self.needs.read_missing(batch.as_mut_slice()).await {
                Ok(false) => {}
                Ok(true) => pinned.extend(self.preload_joined_guilds(batch.as_mut_slice()).await),
                Err(error) => {
                    tracing::debug!(%error, "cannot read the payloads of events; retrying");
                    self.flusher.flush().await;
                    if !self.env.tasks.sleep(RETRY_DELAY).await {
                        return;
                    }
                }
            }
        }
    }

    /// Appends the delayed events that are due, and queues deferred sessions.
    async fn release_delayed(&self) {
        let now = self.env.clock.now();
        self.log.release_deferred(now);
        let (typing, users) = self.shedder.take_due(now);
        let bodies = {
            let log_state = self.log.lock();
            let relevant = typing.into_iter().filter(|event| has_recipients(&log_state, event));
            let mut bodies: Vec<EntryBody> = relevant.map(|event| dispatch(event, None)).collect();
            for user in users {
                self.fan_out_presence(&log_state, &self.presences.get(user), &mut bodies);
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
                && drop_largest(&self.log, &self.sessions, &mut bodies, bytes)
            {
                continue;
            }
            // The journal has logged the error. Nothing is dispatched meanwhile, because it could not be
            // replayed.
            if !self.env.tasks.sleep(RETRY_DELAY).await {
                return false;
            }
        }
        true
    }

    fn try_append(&self, bodies: Vec<EntryBody>, departures: &[(Id, Id)]) -> Result<(), AppendError> {
        let mut log_state = self.log.lock();
        self.log.append_events(&mut log_state, bodies)?;
        log_state.index.unsubscribe(departures);
        Ok(())
    }

    /// Decodes the events that may add a local user to a guild, and loads those guilds.
    async fn preload_joined_guilds(&self, items: &mut [FeedItem]) -> Vec<SharedGuild> {
        let mut guilds = Vec::new();
        for item in items {
            if let FeedItem::Encoded { change, .. } = item
                && change.has_payload()
                && change.summary().may_add_member(|user| self.log.lock().index.has_user(user))
            {
                *item = item.clone().decode();
            }
            guilds.extend(self.preload_joined_guild(item).await);
        }
        guilds
    }

    /// Loads the guild that a local user is joining.
    async fn preload_joined_guild(&self, item: &FeedItem) -> Option<SharedGuild> {
        let FeedItem::Durable { event, .. } = item else { return None };
        let (EventKind::MemberAdd, Some(guild)) = (event.t, event.to.guild()) else { return None };
        let user = event.member()?;
        if !self.log.lock().index.has_user(user) {
            return None;
        }
        for _ in 0..LOAD_ATTEMPTS_MAX {
            match self.replica.get_or_load(guild).await {
                Ok(state) => return state,
                Err(error) => tracing::warn!(%guild, %error, "cannot load joined guild"),
            }
            if !self.env.tasks.sleep(RETRY_DELAY).await {
                return None;
            }
        }
        None
    }

    /// Converts as many feed items as fit in one record, up to one that lacks its payload. Also returns the
    /// (guild, user) pairs of members that left.
    fn translate(&self, batch: &mut std::vec::IntoIter<FeedItem>) -> (Vec<EntryBody>, Vec<(Id, Id)>) {
        let now = self.env.clock.now();
        let mut log_state = self.log.lock();
        let (mut bodies, mut departures) = (Vec::new(), Vec::new());
        let mut has_advanced = false;
        let (mut session_moves, mut token_resets, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
        let mut size = BatchSize::default();
        while size.has_capacity(&bodies)
            && let Some(next) = batch.as_slice().first()
        {
            // Once only: a guild can begin to load at any moment.
            let is_needed = match next {
                FeedItem::Encoded { change, .. } => self.needs.include(&log_state, change.summary()),
                _ => true,
            };
            if is_needed && matches!(next, FeedItem::Encoded { change, .. } if !change.has_payload()) {
                break;
            }
            let Some(item) = batch.next() else { break };
            if let Some((shard, at)) = item.position() {
                let Some(position) = log_state.positions.get_mut(shard as usize) else { continue };
                // A duplicate, redelivered after an owner change.
                if at <= *position {
                    continue;
                }
                *position = at;
                has_advanced = true;
            }
            if !is_needed {
                self.env.metrics.events_skipped.inc();
                continue;
            }
            match item.decode() {
                FeedItem::Durable { shard, at, event } => {
                    self.env.metrics.events_applied.inc();
                    self.shedder.cancel_typing(&event);
                    let left = self.translate_durable(&mut log_state, (shard, at), event, &mut bodies);
                    departures.extend(left);
                }
                FeedItem::SessionMoved { session_move, .. } => session_moves.push(session_move),
                FeedItem::TokenReset { reset, .. } => token_resets.push(reset),
                FeedItem::Progress { .. } | FeedItem::Encoded { .. } | FeedItem::GuildChanged(_) => {}
                FeedItem::Gap { shard, resume_at } => gaps.push((shard, resume_at)),
                FeedItem::Ephemeral(event) => {
                    if has_recipients(&log_state, &event)
                        && let Some(event) = self.shedder.admit_ephemeral(event, now)
                    {
                        bodies.push(dispatch(event, None));
                    }
                }
                FeedItem::Presence(presence) => {
                    if self.presences.update(&presence) && self.shedder.admit_presence(presence.user, now) {
                        self.fan_out_presence(&log_state, &presence, &mut bodies);
                    }
                }
                FeedItem::Ranges(ranges) => {
                    self.on_new_owner(&log_state, ranges.iter().map(|(range, _)| *range))
                }
                FeedItem::Owner { .. } => self.on_new_owner(&log_state, 0..RANGES),
                FeedItem::Subscribed { owner, version } => self.replica.interest.confirm(owner, version),
            }
        }
        if has_advanced {
            bodies.push(EntryBody::Progress { positions: log_state.positions.clone() });
        }
        drop(log_state);
        session_moves.iter().for_each(|session_move| self.sessions.on_session_moved(session_move));
        token_resets.iter().for_each(|reset| self.sessions.on_token_reset(reset));
        gaps.into_iter().for_each(|(shard, resume_at)| self.on_gap(shard, resume_at));
        (bodies, departures)
    }

    /// A new owner starts without presences.
    fn on_new_owner(&self, log_state: &LogState, ranges: impl Iterator<Item = usize>) {
        let mut has_moved = [false; RANGES];
        ranges.for_each(|range| has_moved[range] = true);
        let is_affected = |user: Id| has_moved[Range::of(hk_user(user)).index()];
        self.presences.mark_unconfirmed(is_affected, self.env.clock.now());
        let sessions = log_state.index.sessions.values().filter(|session| is_affected(session.user));
        sessions.for_each(|session| self.reporter.queue_report(session));
    }

    /// Keeps the owners sending typing and presence only for the cached guilds and the local users.
    fn renew_interest(&self) {
        self.replica.interest.add(self.log.lock().index.by_user.keys().copied());
        self.replica.renew_interest();
    }

    fn translate_durable(
        &self,
        log_state: &mut LogState,
        origin: (u32, Position),
        mut event: Event,
        bodies: &mut Vec<EntryBody>,
    ) -> Vec<(Id, Id)> {
        let mut departures = Vec::new();
        let Some(guild) = event.to.guild() else {
            if has_recipients(log_state, &event) {
                bodies.push(dispatch(event, Some(origin)));
            }
            return departures;
        };
        let Some(state) = self.replica.apply(guild, origin.1, &event) else { return departures };
        let mut after = Vec::new();
        if let Some(members) = log_state.index.hidden.get_mut(&guild) {
            let state = state.read();
            let changes = visibility::changes(&event, &state, guild, members);
            bodies.extend(changes.before);
            bodies.extend(audience::announce(&state, changes.revealed));
            after = changes.after;
            audience::restrict(&mut event, &state, members, self.env.clock.wall());
        }
        let (t, joined) = (event.t, event.member());
        // Users that lose the guild are already gone from `hidden`, but must still receive the event.
        if has_recipients(log_state, &event) || !after.is_empty() {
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
                self.join(log_state, &state, guild, user, bodies);
                self.announce_presence(guild, user, bodies);
            }
            (EventKind::GuildDelete, _) => self.replica.remove(guild),
            _ => {}
        }
        if log_state.index.hidden.get(&guild).is_some_and(HiddenChannels::is_empty) {
            log_state.index.hidden.remove(&guild);
        }
        departures
    }

    /// Adds a PRESENCE_UPDATE for each of the user's guilds that has subscribers here.
    fn fan_out_presence(&self, log_state: &LogState, presence: &Presence, bodies: &mut Vec<EntryBody>) {
        for guild in log_state.index.hidden.keys() {
            let Some(state) = self.replica.cached(*guild) else { continue };
            let is_member = state.read().members.contains_key(&presence.user);
            if is_member {
                bodies.push(presence_update(*guild, presence));
            }
        }
    }

    fn announce_presence(&self, guild: Id, user: Id, bodies: &mut Vec<EntryBody>) {
        let presence = self.presences.get_online(user);
        if let Some(presence) = presence
            && self.shedder.admit_presence(user, self.env.clock.now())
        {
            bodies.push(presence_update(guild, &presence));
        }
    }

    /// Handles lost events of a shard: ends all sessions and clears the guild cache, since either may be
    /// stale.
    fn on_gap(&self, shard: u32, resume_at: Position) {
        tracing::error!(shard, at = resume_at.0, "gap in the event feed, all sessions must identify again");
        let all = self.log.sessions();
        all.iter().for_each(|session| self.sessions.end(session));
        self.replica.clear();
    }

    /// Subscribes a local user's sessions to a guild that the user has joined.
    fn join(
        &self,
        log_state: &mut LogState,
        state: &SharedGuild,
        guild: Id,
        user: Id,
        bodies: &mut Vec<EntryBody>,
    ) {
        let is_new = !log_state.index.hidden.get(&guild).is_some_and(|members| members.contains_key(&user));
        if !log_state.index.has_user(user) || !is_new {
            return;
        }
        let Some(hidden) = replica::hidden_from(state, user) else { return };
        log_state.index.hidden.entry(guild).or_default().insert(user, hidden.clone());
        for session in log_state.index.by_user.get(&user).cloned().unwrap_or_default() {
            let (client_shard, session_intents) = {
                let state = session.lock();
                (state.cursor.client_shard, state.cursor.intents)
            };
            if !client_shard.contains(guild) {
                continue;
            }
            log_state.index.subscribe(guild, &session);
            if session_intents & intents::GUILDS != 0
                && let Some(d) = ready::guild_create(&self.presences, state, &session, session_intents)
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

async fn try_next(feed: &mut Subscription) -> Option<FeedItem> {
    let mut next = std::pin::pin!(feed.next_encoded());
    std::future::poll_fn(|cx| match next.as_mut().poll(cx) {
        Poll::Ready(item) => Poll::Ready(Some(item)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Whether any local session could receive the event.
fn has_recipients(log_state: &LogState, event: &Event) -> bool {
    match &event.to {
        Audience::Guild(guild) | Audience::Channel { guild, .. } => log_state.index.has_subscribers(*guild),
        Audience::Users(users) => users.iter().any(|user| log_state.index.has_user(*user)),
    }
}

#[cfg(test)]
mod tests;
