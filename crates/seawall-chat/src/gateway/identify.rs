//! Handles IDENTIFY: opens a new session.
//!
//! ```text
//! check token and limits ─ watch user ─ load guilds ─ register session ─ write record ─ READY, guilds ─ uncork
//!                          └ no join is missed now    └ views, checkpoint; dirty and corked from here on
//! ```
//! READY and each GUILD_CREATE get their sequence number before their payload is built. An event in between
//! is already in the payload and is also dispatched afterwards, which is harmless.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join;
use parking_lot::Mutex;
use seawall_net::host::chain;
use seawall_policy::Mono;

use super::adopt::Adopter;
use super::backlog::Missed;
use super::catch_up::CatchUp;
use super::connection::{Connection, Phase};
use super::cursor::SessionCursor;
use super::entry::{Checkpoint, EntryBody, SessionId};
use super::env::Env;
use super::log::Log;
use super::payload::ClientPresence;
use super::payload::{CloseReason, Identify};
use super::presence::Presences;
use super::ready;
use super::replica::Replica;
use super::reporter::PresenceReporter;
use super::session::Session;
use super::sessions::{HandshakeOutcome, Sessions, storage_unavailable};
use super::view_loader::{PinnedGuild, ViewLoader};
use crate::event::intents;
use crate::id::Id;
use crate::model::{Channel, User};
use crate::storage::SessionRecord;

/// Intents that Discord grants on request only.
const PRIVILEGED: u64 = intents::GUILD_MEMBERS | intents::GUILD_PRESENCES | intents::MESSAGE_CONTENT;
/// Guilds written before yielding to other tasks.
const YIELD_EVERY: usize = 16;
const IDENTIFY_WINDOW: Duration = Duration::from_secs(5);

/// Decides whether a user may open a session now.
#[derive(Default)]
pub(super) struct IdentifyLimiter {
    /// Per user, the start of the current window and the IDENTIFYs in it.
    counts: Mutex<HashMap<Id, (Mono, u32)>>,
    is_draining: AtomicBool,
    /// Counts the IDENTIFYs of all processes.
    pub(super) cluster: std::sync::OnceLock<Arc<crate::api::ClusterLimits>>,
}

impl IdentifyLimiter {
    /// Counts an IDENTIFY and returns whether it is allowed.
    fn allow(&self, user: Id, max: u32, now: Mono) -> bool {
        if self.is_draining.load(Ordering::Acquire) {
            return false;
        }
        let mut counts = self.counts.lock();
        let count = counts.entry(user).or_insert((now, 0));
        if now.since(count.0) >= IDENTIFY_WINDOW {
            *count = (now, 0);
        }
        count.1 += 1;
        count.1 <= max
    }

    /// Drops the counters whose window has passed.
    pub(super) fn evict_expired(&self, now: Mono) {
        let mut counts = self.counts.lock();
        counts.retain(|_, (since, _)| now.since(*since) < IDENTIFY_WINDOW);
    }

    /// Rejects every further IDENTIFY.
    pub(super) fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Release);
    }
}

/// Opens new sessions.
pub(super) struct IdentifyHandler {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) views: Arc<ViewLoader>,
    pub(super) replica: Arc<Replica>,
    pub(super) presences: Arc<Presences>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) limiter: Arc<IdentifyLimiter>,
    pub(super) adopter: Arc<Adopter>,
    /// The `resume_gateway_url` of clients that connect directly.
    pub(super) url: String,
}

impl IdentifyHandler {
    pub(super) async fn identify(
        &self,
        conn: &Arc<Connection>,
        request: Identify,
        resume_url: Option<&str>,
    ) -> Result<HandshakeOutcome, CloseReason> {
        if !self.env.config.privileged_intents && request.intents & PRIVILEGED != 0 {
            return Err(CloseReason::DisallowedIntents);
        }
        let found = self.env.storage.user_of_token(&request.token).await.map_err(storage_unavailable)?;
        let Some((user, token_hash)) = found else { return Err(CloseReason::AuthenticationFailed) };
        if !self.limiter.allow(user.id, self.env.config.identify_max, self.env.clock.now()) {
            return Ok(HandshakeOutcome::Invalid);
        }
        if let Some(cluster) = self.limiter.cluster.get()
            && !cluster.allow_identify(user.id).await
        {
            return Ok(HandshakeOutcome::Invalid);
        }
        let watch = self.views.watch(user.id);
        let guilds =
            self.views.load_guilds(user.id, request.client_shard).await.map_err(storage_unavailable)?;
        let directs = async {
            if !request.client_shard.is_first() || user.bot {
                return Ok(Vec::new());
            }
            self.env.storage.directs_of(user.id).await.map_err(storage_unavailable)
        };
        let catch_up =
            async { CatchUp::load(&self.adopter, token_hash, &request).await.map(|c| c.map(Box::new)) };
        // Boxed, so that the rare catch-up does not enlarge the task of every connection.
        let (directs, mut catch_up) = Box::pin(try_join(directs, catch_up)).await?;
        let (session, missed) =
            self.create_session(conn, &request, user.id, token_hash, &guilds, catch_up.as_deref_mut())?;
        let ready_seq = session.lock().cursor.seq - missed.len() as u64;
        drop(watch);
        let record = SessionRecord {
            id: session.id.to_string(),
            user: user.id,
            token_hash,
            gateway: self.env.gateway.clone(),
            generation: 0,
            created: self.env.clock.wall(),
        };
        let saving = async {
            self.env.storage.session_put(&record).await?;
            if request.presence == ClientPresence::default() {
                return Ok(());
            }
            self.env
                .storage
                .session_set_presence(&record.id, &record.gateway, request.presence.encode())
                .await
        };
        if let Err(error) = saving.await {
            self.sessions.end(&session);
            return Err(storage_unavailable(error));
        }
        self.log.committed().await.inspect_err(|_| self.sessions.end(&session))?;
        self.sessions.recheck_token(&session, &request.token).await?;
        self.send_ready(conn, &session, &user, &directs, resume_url.unwrap_or(&self.url)).await;
        self.sessions.send_missed(conn, &session, ready_seq, missed).await;
        // A client that did not get READY identifies again, and needs the record then.
        if let Some(catch_up) = catch_up
            && !conn.is_peer_closed().await
            && let Err(error) = Box::pin(self.env.storage.interrupted_delete(&catch_up.session)).await
        {
            tracing::debug!(%error, "cannot delete the record of an interrupted session");
        }
        self.env.metrics.identifies.inc();
        self.reporter.queue_report(&session);
        Ok(HandshakeOutcome::Established(session))
    }

    /// Also returns the dispatches to send after the guilds.
    fn create_session(
        &self,
        conn: &Arc<Connection>,
        request: &Identify,
        user: Id,
        token_hash: [u8; 32],
        guilds: &[PinnedGuild],
        catch_up: Option<&mut CatchUp>,
    ) -> Result<(Arc<Session>, Vec<Missed>), CloseReason> {
        let id = SessionId(seawall_net::random::bytes().map_err(|error| {
            tracing::error!(error = %chain(&error), "cannot generate a session id");
            CloseReason::Reconnect("The service is not available; try again.")
        })?);
        let mut log_state = self.log.lock_between_batches();
        let view = self.views.track_view(&mut log_state, user, request.client_shard, guilds);
        let guild_creates =
            if request.intents & intents::GUILDS == 0 { 0 } else { view.guilds().len() as u64 };
        let cursor = SessionCursor {
            session: id,
            user,
            intents: request.intents,
            client_shard: request.client_shard,
            seq: 1 + guild_creates,
            lsn: log_state.head(),
            view,
            skip: None,
        };
        let checkpoint = Checkpoint { token_hash, generation: 0, cursor };
        let journal_full = |_| CloseReason::Reconnect("The journal is full; try again.");
        let missed = catch_up.map(|catch_up| catch_up.finish(&self.log.ring, &log_state)).unwrap_or_default();
        let ((checkpoint, cursor), entries) = if missed.is_empty() {
            let entry = EntryBody::Checkpoint(Box::new(checkpoint.clone()));
            ((checkpoint.clone(), checkpoint.cursor), vec![entry])
        } else {
            (self.log.append_missed(&mut log_state, checkpoint, &missed).map_err(journal_full)?, Vec::new())
        };
        let session =
            Session::new(checkpoint, request.large_threshold, request.presence.clone(), self.env.clock.now());
        {
            let mut state = session.lock();
            session.connect(&mut state, conn, self.env.clock.now());
            (state.floor, state.cursor) = (cursor.seq, cursor);
            state.is_dirty = true;
            state.is_corked = true;
        }
        self.log.register(&mut log_state, &session, entries).map_err(journal_full)?;
        Ok((session, missed))
    }

    /// Sends READY and each GUILD_CREATE.
    async fn send_ready(
        &self,
        conn: &Arc<Connection>,
        session: &Arc<Session>,
        user: &User,
        directs: &[Channel],
        url: &str,
    ) {
        let (client_shard, session_intents, view) = {
            let state = session.lock();
            (state.cursor.client_shard, state.cursor.intents, state.acks.rewind(&state.cursor).view)
        };
        let guilds: Vec<Id> = view.guilds().map(|(guild, _)| guild).collect();
        let d = ready::ready(user, session, client_shard, &guilds, directs, url);
        conn.send(&ready::dispatch("READY", 1, &d.to_string()));
        if session_intents & intents::GUILDS != 0 {
            for (n, guild) in guilds.iter().enumerate() {
                let state = self.replica.cached(*guild);
                let d = state
                    .and_then(|state| ready::guild_create(&self.presences, &state, session, session_intents));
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
    }
}
