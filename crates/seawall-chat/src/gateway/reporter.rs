//! Reports each session's presence to its user's owner.
//!
//! Each range has its own queue with one report in flight. That keeps a session's reports in order, and an owner that
//! does not respond delays only its own users.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use seawall_cluster::ownership::Range;
use seawall_policy::Rng;
use tokio::sync::Notify;

use super::env::Env;
use super::session::Session;
use crate::command::{Command, CommandRequest};
use crate::owner::Client;
use crate::storage::hk_user;

/// Reports in flight to one owner. Few, so that a reconnect storm does not crowd out messages.
const IN_FLIGHT_MAX: usize = 4;
/// Timeout of one report. A failed report is retried.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The queue of presence reports, and the task that sends them.
pub(super) struct PresenceReporter {
    env: Arc<Env>,
    owner: Client,
    /// Sessions whose presence must be reported. Each appears at most once.
    pending: Mutex<BTreeMap<Range, VecDeque<Arc<Session>>>>,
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
        self.pending().entry(Range::of(hk_user(session.user))).or_default().push_back(session.clone());
        self.wake.notify_one();
    }

    /// Reports presences until the system stops.
    pub(super) async fn run(self: Arc<Self>, mut rng: Rng) {
        // The owner of each range that has a report in flight.
        let (mut busy, mut reports) = (HashMap::new(), FuturesUnordered::new());
        loop {
            for (range, session) in self.take_due(&mut busy) {
                let (reporter, key) = (&self, u128::from(rng.next_u64()).to_le_bytes());
                reports.push(async move {
                    if reporter.report_one(&session, key).await.is_err() {
                        reporter.queue_report(&session);
                        reporter.env.tasks.sleep(RETRY_DELAY).await;
                        return (range, false);
                    }
                    (range, true)
                });
            }
            tokio::select! {
                biased;
                Some((range, is_reported)) = reports.next() => {
                    busy.remove(&range);
                    if !is_reported && self.env.tasks.is_stopping() {
                        return;
                    }
                }
                () = self.wake.notified() => {}
                _ = self.env.tasks.stopping(), if busy.is_empty() => return,
            }
        }
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<Range, VecDeque<Arc<Session>>>> {
        self.pending.lock()
    }

    /// Takes the reports that may start now, and adds their ranges to `busy`.
    fn take_due(&self, busy: &mut HashMap<Range, Option<u32>>) -> Vec<(Range, Arc<Session>)> {
        let (view, mut due) = (self.owner.ownership().view(), Vec::new());
        self.pending().retain(|range, queue| {
            let owner = view.owner(*range).map(|owner| owner.number());
            if !busy.contains_key(range)
                && busy.values().filter(|other| **other == owner).count() < IN_FLIGHT_MAX
            {
                busy.insert(*range, owner);
                due.extend(queue.pop_front().map(|session| (*range, session)));
            }
            !queue.is_empty()
        });
        due
    }

    async fn report_one(&self, session: &Session, key: [u8; 16]) -> Result<(), crate::error::ApiError> {
        let unsaved = {
            let mut state = session.lock();
            state.is_report_queued = false;
            (std::mem::take(&mut state.is_presence_unsaved) && !state.is_ended)
                .then(|| state.presence.encode())
        };
        // First, so that what others have seen also holds after a takeover.
        if let Some(presence) = unsaved {
            let saved = self
                .env
                .storage
                .session_set_presence(&session.id.to_string(), &self.env.gateway, presence)
                .await;
            saved.inspect_err(|_| session.lock().is_presence_unsaved = true)?;
        }
        let (status, activities) = {
            let state = session.lock();
            if state.is_ended {
                ("offline", Vec::new())
            } else {
                (state.presence.status, state.presence.activities.to_vec())
            }
        };
        let command = Command::Presence {
            gateway: self.env.gateway.clone(),
            session: session.id.to_string(),
            status: status.to_owned(),
            activities,
        };
        let timeout_ms = REPORT_TIMEOUT.as_millis() as u64;
        let request =
            CommandRequest { requester: Some(session.user), command, key, timeout_ms, reason: None };
        self.owner.submit(request).await.map(|_| ())
    }
}
