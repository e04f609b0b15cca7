//! Once-a-second housekeeping (heartbeat timeouts, session expiry, cleanup).
//!
//! One scan over all sessions is cheaper than a timer per session.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use super::env::Env;
use super::flush::Flusher;
use super::identify::IdentifyLimiter;
use super::journal_cache::JournalCache;
use super::log::Log;
use super::payload::CloseReason;
use super::presence::Presences;
use super::reporter::PresenceReporter;
use super::session::Session;
use super::sessions::Sessions;
use super::shedder::EventShedder;
use super::view_loader::ViewLoader;

/// Interval between scans.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between cleanups of session records and journals.
const CLEANUP_TICKS: u32 = 30;
/// Ticks between sweeps of the journals in the database.
const SWEEP_TICKS: u32 = 60;
/// Ticks between reports of rate-limited presence updates, which matches Discord's 5 per 20 seconds.
const DELAYED_PRESENCE_TICKS: u32 = 4;
/// How long a session record is kept after its gateway last refreshed it. It is refreshed after a quarter of
/// that, and the rest is longer than any session can wait.
const RECORD_RETENTION: Duration = Duration::from_secs(3600);

/// The periodic task, and the parts whose state it expires.
pub(super) struct Housekeeping {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) flusher: Arc<Flusher>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) views: Arc<ViewLoader>,
    pub(super) presences: Arc<Presences>,
    pub(super) reporter: Arc<PresenceReporter>,
    pub(super) shedder: Arc<EventShedder>,
    pub(super) limiter: Arc<IdentifyLimiter>,
    pub(super) journal_cache: Arc<JournalCache>,
}

impl Housekeeping {
    /// Runs housekeeping until the system stops.
    pub(super) async fn run(self: Arc<Self>) {
        let mut ticks: u32 = 0;
        while self.env.tasks.tick(TICK).await {
            ticks = ticks.wrapping_add(1);
            let now = self.env.clock.now();
            for session in self.scan_sessions(now, ticks) {
                self.sessions.expire(&session).await;
            }
            self.log.roll_journal(now);
            self.limiter.evict_expired(now);
            self.expire_presences(now);
            self.journal_cache.evict_expired(now);
            self.env.metrics.guilds.set(self.views.evict_idle_guilds() as i64);
            if ticks.is_multiple_of(CLEANUP_TICKS) {
                self.clean_up().await;
            }
            if ticks.is_multiple_of(SWEEP_TICKS) {
                self.sweep_journal_rows().await;
            }
        }
    }

    /// Closes timed-out and stalled connections. Returns the sessions that have been disconnected beyond
    /// their TTL.
    fn scan_sessions(&self, now: Mono, ticks: u32) -> Vec<Arc<Session>> {
        let all = self.log.sessions();
        let mut expired = Vec::new();
        for session in all {
            let mut state = session.lock();
            let idle = now.since(state.last_seen);
            let has_delayed_presence = ticks.is_multiple_of(DELAYED_PRESENCE_TICKS)
                && std::mem::take(&mut state.is_presence_delayed);
            match state.conn.clone() {
                Some(conn) if idle > self.env.heartbeat_timeout() => {
                    conn.close(CloseReason::Reconnect("Heartbeats have stopped."));
                }
                Some(conn)
                    if state.is_dirty && state.cursor.lsn < self.log.ring.tail() && conn.has_buffered() =>
                {
                    self.flusher.close_slow_consumer(&mut state, &conn);
                    // The client is not reading, so the close frame would never be sent.
                    conn.abort();
                }
                Some(_) => {}
                None if idle > self.env.config.session_ttl => expired.push(session.clone()),
                None => {}
            }
            drop(state);
            if has_delayed_presence {
                self.reporter.queue_report(&session);
            }
        }
        expired
    }

    /// Publishes unconfirmed users as offline. This happens when their gateway died together with the
    /// previous owner.
    pub(super) fn expire_presences(&self, now: Mono) {
        let expired = self.presences.expire_unconfirmed(now);
        if !expired.is_empty() {
            self.shedder.mark_stale(expired, now);
            self.log.dirty.wake.notify_one();
        }
    }

    /// Deletes by age alone, which covers dead gateways too: no checkpoint is older than `checkpoint_max_age` when
    /// it is written, and the retention exceeds the time for which it is then needed.
    pub(super) async fn sweep_journal_rows(&self) {
        let cutoff = self.ago(self.env.checkpoint_max_age() + self.env.journal_retention());
        if let Err(error) = self.env.storage.journals_sweep(cutoff).await {
            tracing::debug!(%error, "cannot delete old journal rows");
        }
    }

    fn ago(&self, age: Duration) -> Wall {
        Wall(self.env.clock.wall().0.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)))
    }

    async fn clean_up(&self) {
        let has_sessions = !self.log.lock().index.sessions.is_empty();
        let (storage, kept) = (&self.env.storage, RECORD_RETENTION.max(self.env.config.session_ttl * 4));
        if has_sessions
            && let Err(error) = storage.sessions_touch(&self.env.gateway, self.ago(kept / 4)).await
        {
            tracing::debug!(%error, "cannot refresh session records");
        }
        if let Err(error) = storage.sessions_sweep(self.ago(kept)).await {
            tracing::debug!(%error, "cannot delete old session records");
        }
        let wall = self.env.clock.wall();
        let (root, retention) = (self.env.journal_root.clone(), self.env.journal_retention());
        let swept = self.env.tasks.blocking(move || super::journal::sweep(&root, wall, retention)).await;
        match swept {
            Ok(Ok(removed)) if !removed.is_empty() => {
                tracing::info!(journals = removed.len(), "old journals removed");
            }
            Ok(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot list old journals");
            }
            Ok(_) | Err(_) => {}
        }
    }
}
