//! Once-a-second housekeeping (heartbeat timeouts, session expiry, cleanup) and the drain at shutdown.
//!
//! One scan over all sessions is cheaper than a timer per session.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use super::connection::{Connection, Phase};
use super::handler::RECONNECT;
use super::hub::Hub;
use super::payload::CloseReason;
use super::session::Session;
use crate::storage::{SessionMove, TokenReset};

/// Interval between scans.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between cleanups of session records and journals.
const CLEANUP_TICKS: u32 = 30;
/// Ticks between reports of rate-limited presence updates, which matches Discord's 5 per 20 seconds.
const DELAYED_PRESENCE_TICKS: u32 = 4;
/// How long a session record is kept after its gateway last refreshed it. Longer than any session can wait.
const RECORD_RETENTION: Duration = Duration::from_secs(3600);
/// Clients are asked to reconnect in this many waves, to spread the load on the balancer and the other
/// gateways.
const DRAIN_WAVES: u32 = 10;
/// Interval between checks for clients that connected after the last wave.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Hub {
    /// Runs housekeeping until the system stops.
    pub(super) async fn run_housekeeping(self: Arc<Self>) {
        let mut ticks: u32 = 0;
        while self.tasks.sleep(TICK).await {
            ticks = ticks.wrapping_add(1);
            let now = self.clock.now();
            for session in self.scan_sessions(now, ticks) {
                self.expire(&session).await;
            }
            self.roll_journal(now);
            self.expire_identify_counts(now);
            self.expire_presences(now);
            self.journal_cache.evict_expired(now);
            self.metrics.guilds.set(self.evict_idle_guilds() as i64);
            if ticks.is_multiple_of(CLEANUP_TICKS) {
                self.clean_up().await;
            }
        }
    }

    /// Evicts guilds without subscribers and returns the number still cached. Holds the hub's lock so that no
    /// session subscribes meanwhile; a session about to subscribe pins its guilds.
    pub(super) fn evict_idle_guilds(&self) -> usize {
        let hub_state = self.state();
        self.replica.evict_idle(self.config.guilds_idle_max, |guild| hub_state.hidden.contains_key(&guild))
    }

    /// Closes timed-out and stalled connections. Returns the sessions that have been disconnected beyond
    /// their TTL.
    fn scan_sessions(&self, now: Mono, ticks: u32) -> Vec<Arc<Session>> {
        let all: Vec<_> = self.state().sessions.values().cloned().collect();
        let mut expired = Vec::new();
        for session in all {
            let mut state = session.lock();
            let idle = now.since(state.last_seen);
            let has_delayed_presence = ticks.is_multiple_of(DELAYED_PRESENCE_TICKS)
                && std::mem::take(&mut state.is_presence_delayed);
            match state.conn.clone() {
                Some(conn) if idle > self.heartbeat_timeout() => {
                    conn.close(CloseReason::Reconnect("Heartbeats have stopped."));
                }
                Some(conn)
                    if state.is_dirty && state.cursor.lsn < self.ring.tail() && conn.has_buffered() =>
                {
                    self.close_slow_consumer(&mut state, &conn);
                    // The client is not reading, so the close frame would never be sent.
                    conn.abort();
                }
                Some(_) => {}
                None if idle > self.config.session_ttl => expired.push(session.clone()),
                None => {}
            }
            drop(state);
            if has_delayed_presence {
                self.presences.queue_report(&session);
            }
        }
        expired
    }

    async fn expire(&self, session: &Arc<Session>) {
        self.end_session(session);
        let id = session.id.to_string();
        let record = self.storage.session(&id).await;
        // Keep the record if another gateway has taken the session over.
        if record.is_ok_and(|record| record.is_some_and(|record| record.gateway == self.gateway)) {
            self.delete_record(session).await;
        }
    }

    async fn clean_up(&self) {
        if let Err(error) = self.storage.sessions_touch(&self.gateway).await {
            tracing::debug!(%error, "cannot refresh session records");
        }
        let wall = self.clock.wall();
        let record_retention = RECORD_RETENTION.max(self.config.session_ttl * 4);
        let cutoff =
            Wall(wall.0.saturating_sub(i64::try_from(record_retention.as_millis()).unwrap_or(i64::MAX)));
        if let Err(error) = self.storage.sessions_sweep(cutoff).await {
            tracing::debug!(%error, "cannot delete old session records");
        }
        let (root, retention) = (self.journal_root.clone(), self.journal_retention());
        let swept = self.tasks.blocking(move || super::journal::sweep(&root, wall, retention)).await;
        match swept {
            Ok(Ok(removed)) if !removed.is_empty() => {
                tracing::info!(journals = removed.len(), "old journals removed");
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot list old journals"),
            Ok(Ok(_)) | Err(_) => {}
        }
    }

    /// Releases a session that another gateway has taken over.
    pub(super) fn on_session_moved(&self, session_move: &SessionMove) {
        if session_move.gateway == self.gateway {
            return;
        }
        let Some(session) = session_move.session.parse().ok().and_then(|id| self.session(id)) else { return };
        // The session may have moved back since.
        if session.lock().generation < session_move.generation {
            self.release_session(&session);
        }
    }

    /// Ends the sessions opened with a revoked token. Their records are left to the cleanup, since that token
    /// cannot resume them.
    pub(super) fn on_token_reset(&self, reset: &TokenReset) {
        let all = self.state().by_user.get(&reset.user).cloned().unwrap_or_default();
        for session in all.iter().filter(|session| session.token_hash != reset.token_hash) {
            self.end_with(session, CloseReason::AuthenticationFailed);
        }
    }

    /// Ends a session, closing its connection with this reason.
    pub(super) fn end_with(&self, session: &Arc<Session>, close: CloseReason) {
        let conn = session.lock().conn.clone();
        if let Some(conn) = conn {
            conn.close(close);
        }
        self.end_session(session);
    }

    /// At shutdown, asks clients to reconnect in waves.
    pub(super) async fn drain(self: Arc<Self>) {
        let grace = self.tasks.stopping().await;
        self.is_draining.store(true, Ordering::Release);
        let conns: Vec<Arc<Connection>> =
            self.state().sessions.values().filter_map(|session| session.lock().conn.clone()).collect();
        if !conns.is_empty() {
            tracing::info!(connections = conns.len(), "asking clients to reconnect");
        }
        // Reserve the last third of the grace period for slow clients.
        let interval = grace * 2 / 3 / DRAIN_WAVES;
        for wave in conns.chunks(conns.len().div_ceil(DRAIN_WAVES as usize).max(1)) {
            wave.iter().for_each(|conn| conn.send(RECONNECT));
            tokio::time::sleep(interval).await;
            wave.iter().for_each(|conn| {
                conn.close(CloseReason::Reconnect("Reconnect."));
            });
        }
        // Keep disconnecting clients that resumed or identified meanwhile, until the process exits.
        loop {
            let remaining: Vec<_> =
                self.state().sessions.values().filter_map(|session| session.lock().conn.clone()).collect();
            for conn in remaining.iter().filter(|conn| conn.phase() == Phase::Open) {
                conn.send(RECONNECT);
                conn.close(CloseReason::Reconnect("Reconnect."));
            }
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Clock;

    use super::*;
    use crate::gateway::fixture::{Fixture, connect, identify, try_resume};

    #[tokio::test]
    async fn clients_that_resume_during_drain_are_disconnected() {
        let fixture = Fixture::new().await;
        let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
        let (conn, client) = connect().await;
        let session = identify(&hub, &conn, &ann).await;
        drop(client);
        session.disconnect(&mut session.lock(), &conn, fixture.clock.now());
        fixture.host.tasks.stop(Duration::ZERO);
        let reconnects = async {
            for _ in 0..2 {
                let (conn, mut client) = connect().await;
                assert!(try_resume(&hub, &conn, &ann, &session, 1).await);
                assert_eq!(client.next().await.unwrap()["op"], 7);
                assert_eq!(client.next().await, Err(4000));
            }
        };
        tokio::select! {
            biased;
            () = hub.clone().drain() => panic!("drain returned early"),
            () = reconnects => {}
        }
    }
}
