//! Reports each session's presence to the owner process.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seawall_policy::Rng;
use tokio::sync::Notify;

use super::env::Env;
use super::session::Session;
use crate::command::{Command, CommandRequest};
use crate::owner::Client;

/// Timeout of one report. A failed report is retried.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The queue of presence reports, and the task that sends them.
pub(super) struct PresenceReporter {
    env: Arc<Env>,
    owner: Client,
    /// Sessions whose presence must be reported. Each appears at most once.
    pending: Mutex<Vec<Arc<Session>>>,
    wake: Notify,
}

impl PresenceReporter {
    pub(super) fn new(env: Arc<Env>, owner: Client) -> PresenceReporter {
        PresenceReporter { env, owner, pending: Mutex::default(), wake: Notify::new() }
    }

    /// Queues a report for a session that has changed its presence or ended.
    pub(super) fn queue_report(&self, session: &Arc<Session>) {
        let mut state = session.lock();
        if std::mem::replace(&mut state.is_report_queued, true) {
            return;
        }
        drop(state);
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).push(session.clone());
        self.wake.notify_one();
    }

    /// Reports presences until the system stops.
    pub(super) async fn run(self: Arc<Self>, mut rng: Rng) {
        loop {
            let pending = std::mem::take(&mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner));
            for session in &pending {
                if self.report_one(session, &mut rng).await.is_err() {
                    self.queue_report(session);
                    if !self.env.tasks.sleep(RETRY_DELAY).await {
                        return;
                    }
                }
            }
            if pending.is_empty() {
                tokio::select! {
                    () = self.wake.notified() => {}
                    _ = self.env.tasks.stopping() => return,
                }
            }
        }
    }

    async fn report_one(&self, session: &Session, rng: &mut Rng) -> Result<(), crate::error::ApiError> {
        let (status, activities) = {
            let mut state = session.lock();
            state.is_report_queued = false;
            if state.is_ended {
                ("offline", Vec::new())
            } else {
                (state.presence.status, state.presence.activities.clone())
            }
        };
        let command = Command::Presence {
            gateway: self.env.gateway.clone(),
            session: session.id.to_string(),
            status: status.to_owned(),
            activities,
        };
        let mut key = [0; 16];
        key[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
        key[8..].copy_from_slice(&rng.next_u64().to_le_bytes());
        let timeout_ms = REPORT_TIMEOUT.as_millis() as u64;
        let request = CommandRequest { requester: Some(session.user), command, key, timeout_ms };
        self.owner.submit(request).await.map(|_| ())
    }
}
