//! Tells push notifications which users this gateway is serving.

use serde::{Deserialize, Serialize};

use super::Hub;
use crate::id::Id;

/// A user's connected session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Connected {
    pub(crate) user: Id,
    pub(crate) session: String,
    /// The time since it connected or sent a heartbeat.
    pub(crate) silent_ms: i64,
}

impl Hub {
    /// For each of `users` that has a connection here, the session that was heard from last. Sessions that are
    /// away do not count.
    pub(crate) fn connected(&self, users: &[Id]) -> Vec<Connected> {
        let (log, now) = (&self.housekeeping.log, self.housekeeping.env.clock.now());
        let of_user = |user: &Id| {
            let sessions = log.lock().index.by_user.get(user)?.clone();
            let connected = sessions.iter().filter_map(|session| {
                let state = session.lock();
                (state.conn.is_some() && !state.presence.is_afk).then_some((state.last_seen, session.id))
            });
            let (last_seen, session) = connected.max_by_key(|(last_seen, _)| *last_seen)?;
            let silent_ms = now.since(last_seen).as_millis().try_into().unwrap_or(i64::MAX);
            Some(Connected { user: *user, session: session.to_string(), silent_ms })
        };
        users.iter().filter_map(of_user).collect()
    }
}
