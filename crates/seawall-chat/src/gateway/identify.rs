//! Handles IDENTIFY: opens a new session.
//!
//! ```text
//! check token and limits ─ watch user ─ load guilds ─ register session ─ write record ─ READY, guilds ─ uncork
//!                          └ no join is missed now    └ views, checkpoint; dirty and corked from here on
//! ```
//! READY and each GUILD_CREATE get their sequence number before their payload is built. An event in between
//! is already in the payload and is also dispatched afterwards, which is harmless.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_net::host::chain;

use super::connection::{Connection, Phase};
use super::cursor::{ClientShard, SessionCursor};
use super::entry::{Checkpoint, EntryBody, SessionId};
use super::hub::Hub;
use super::payload::{CloseReason, Identify};
use super::ready;
use super::replica::{self, SharedGuild};
use super::session::Session;
use super::view::View;
use crate::event::intents;
use crate::id::Id;
use crate::model::{Channel, User};
use crate::storage::{SessionRecord, StorageError};

/// Intents that Discord grants on request only.
const PRIVILEGED: u64 = intents::GUILD_MEMBERS | intents::GUILD_PRESENCES | intents::MESSAGE_CONTENT;
/// Guilds written before yielding to other tasks.
const YIELD_EVERY: usize = 16;

/// A guild that a new session is about to subscribe to. Holding its state prevents eviction.
pub(super) type PinnedGuild = (Id, Option<SharedGuild>);

/// The result of IDENTIFY or RESUME.
pub(super) enum HandshakeOutcome {
    /// The client has a session.
    Established(Arc<Session>),
    /// INVALID_SESSION: the client may try again with IDENTIFY.
    Invalid,
}

/// Logs a storage error and returns the close reason that makes the client retry.
pub(super) fn storage_unavailable(error: &StorageError) -> CloseReason {
    tracing::warn!(error = %chain(error), "storage read failed, asking the client to reconnect");
    CloseReason::Reconnect("The service is not available; try again.")
}

impl Hub {
    /// Opens a session on a connection.
    pub(super) async fn identify(
        &self,
        conn: &Arc<Connection>,
        request: Identify,
    ) -> Result<HandshakeOutcome, CloseReason> {
        if !self.config.privileged_intents && request.intents & PRIVILEGED != 0 {
            return Err(CloseReason::DisallowedIntents);
        }
        let found = self.storage.user_of_token(&request.token).await.map_err(|e| storage_unavailable(&e))?;
        let Some((user, token_hash)) = found else { return Err(CloseReason::AuthenticationFailed) };
        if self.is_draining() || !self.allow_identify(user.id) {
            return Ok(HandshakeOutcome::Invalid);
        }
        let watch = WatchGuard::new(self, user.id);
        let guilds =
            self.load_guilds(user.id, request.client_shard).await.map_err(|e| storage_unavailable(&e))?;
        let receives_directs = request.client_shard.is_first() && !user.bot;
        let directs = if receives_directs {
            self.storage.directs_of(user.id).await.map_err(|e| storage_unavailable(&e))?
        } else {
            vec![]
        };
        let session = self.create_session(conn, &request, user.id, token_hash, &guilds)?;
        drop(watch);
        let record = SessionRecord {
            id: session.id.to_string(),
            user: user.id,
            token_hash,
            gateway: self.gateway.clone(),
            generation: 0,
            created: self.clock.wall(),
        };
        if let Err(error) = self.storage.session_put(&record).await {
            self.end_session(&session);
            return Err(storage_unavailable(&error));
        }
        self.recheck_token(&session, &request.token).await?;
        self.send_ready(conn, &session, &user, &directs).await;
        self.metrics.identifies.inc();
        self.presences.queue_report(&session);
        Ok(HandshakeOutcome::Established(session))
    }

    /// Checks the token again after the session is registered. A token reset before that would have missed
    /// the session.
    ///
    /// # Errors
    /// The token is invalid or cannot be checked. The session has been ended.
    pub(super) async fn recheck_token(&self, session: &Arc<Session>, token: &str) -> Result<(), CloseReason> {
        let close = match self.storage.user_of_token(token).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => CloseReason::AuthenticationFailed,
            Err(error) => storage_unavailable(&error),
        };
        self.end_with(session, close);
        Err(close)
    }

    /// Loads a user's guilds and waits until the sequencer has processed everything committed so far, so that
    /// the client does not get a snapshot followed by the events it already contains. Hold the result until
    /// [`Hub::track_view`] has run.
    pub(super) async fn load_guilds(
        &self,
        user: Id,
        client_shard: ClientShard,
    ) -> Result<Vec<PinnedGuild>, StorageError> {
        let mut guilds = self.storage.guilds_of(user).await?;
        guilds.retain(|guild| client_shard.contains(*guild));
        let shards: BTreeSet<u32> = guilds.iter().map(|guild| self.storage.shard_of_guild(*guild)).collect();
        let mut pinned = Vec::with_capacity(guilds.len());
        for guild in guilds {
            pinned.push((guild, self.replica.get_or_load(guild).await?));
        }
        for shard in shards {
            let newest = self.storage.position(shard).await?;
            // Ignore a timeout: without an owner no events arrive, and the loaded state is the best
            // available.
            self.replica.wait_applied(shard, newest).await;
        }
        Ok(pinned)
    }

    /// Creates the session and registers it.
    fn create_session(
        &self,
        conn: &Arc<Connection>,
        request: &Identify,
        user: Id,
        token_hash: [u8; 32],
        guilds: &[PinnedGuild],
    ) -> Result<Arc<Session>, CloseReason> {
        let id = SessionId(seawall_net::random::bytes().map_err(|error| {
            tracing::error!(error = %chain(&error), "cannot generate a session id");
            CloseReason::Reconnect("The service is not available; try again.")
        })?);
        let mut hub_state = self.state();
        let view = self.track_view(&mut hub_state, user, request.client_shard, guilds);
        let guild_creates =
            if request.intents & intents::GUILDS == 0 { 0 } else { view.guilds().len() as u64 };
        let cursor = SessionCursor {
            session: id,
            user,
            intents: request.intents,
            client_shard: request.client_shard,
            seq: 1 + guild_creates,
            lsn: hub_state.head(),
            view,
            skip: None,
        };
        let checkpoint = Checkpoint { token_hash, generation: 0, cursor };
        let entry = EntryBody::Checkpoint(Box::new(checkpoint.clone()));
        let session =
            Session::new(checkpoint, request.large_threshold, request.presence.clone(), self.clock.now());
        {
            let mut state = session.lock();
            session.connect(&mut state, conn, self.clock.now());
            state.is_dirty = true;
            state.is_corked = true;
        }
        self.register(&mut hub_state, &session, vec![entry])
            .map_err(|_| CloseReason::Reconnect("The journal is full; try again."))?;
        Ok(session)
    }

    /// Computes a user's current view of its loaded guilds, and maintains it from now on.
    pub(super) fn track_view(
        &self,
        hub_state: &mut super::hub::HubState,
        user: Id,
        client_shard: ClientShard,
        guilds: &[PinnedGuild],
    ) -> View {
        let joined = hub_state
            .hidden
            .iter()
            .filter(|(guild, members)| client_shard.contains(**guild) && members.contains_key(&user));
        let mut all: Vec<Id> =
            joined.map(|(guild, _)| *guild).chain(guilds.iter().map(|pinned| pinned.0)).collect();
        all.sort_unstable();
        all.dedup();
        let mut view = Vec::new();
        for guild in all {
            let state = self.replica.cached(guild);
            let Some(hidden) = state.and_then(|state| replica::hidden_from(&state, user)) else { continue };
            hub_state.hidden.entry(guild).or_default().insert(user, hidden.clone());
            view.push((guild, hidden));
        }
        View::new(view)
    }

    /// Sends READY and each GUILD_CREATE, then uncorks the session.
    async fn send_ready(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        user: &User,
        directs: &[Channel],
    ) {
        let (client_shard, session_intents, view) = {
            let state = session.lock();
            (state.cursor.client_shard, state.cursor.intents, state.acks.rewind(&state.cursor).view)
        };
        let guilds: Vec<Id> = view.guilds().map(|(guild, _)| guild).collect();
        let d = ready::ready(user, session, client_shard, &guilds, directs, &self.url);
        conn.send(&ready::dispatch("READY", 1, &d.to_string()));
        if session_intents & intents::GUILDS != 0 {
            for (n, guild) in guilds.iter().enumerate() {
                let state = self.replica.cached(*guild);
                let d = state.and_then(|state| ready::guild_create(self, &state, session, session_intents));
                let seq = n as u64 + 2;
                match d {
                    Some(d) => conn.send(&ready::dispatch("GUILD_CREATE", seq, &d)),
                    // The user has just left the guild, but its sequence number is already assigned.
                    None => {
                        conn.send(&ready::dispatch("GUILD_DELETE", seq, &format!(r#"{{"id":"{guild}"}}"#)))
                    }
                }
                // The write buffer is bounded, and one guild can fill it.
                if conn.has_buffered() {
                    conn.drained().await;
                } else if n % YIELD_EVERY == YIELD_EVERY - 1 {
                    tokio::task::yield_now().await;
                }
                if conn.phase() != Phase::Open {
                    break;
                }
            }
        }
        conn.drained().await;
        session.lock().is_corked = false;
        self.push_dirty([session.clone()]);
    }
}

/// Maintains a user's views while a session is being opened.
pub(super) struct WatchGuard<'a> {
    hub: &'a Hub,
    user: Id,
}

impl<'a> WatchGuard<'a> {
    pub(super) fn new(hub: &'a Hub, user: Id) -> WatchGuard<'a> {
        hub.state().watch(user);
        WatchGuard { hub, user }
    }
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        self.hub.state().unwatch(self.user);
    }
}
