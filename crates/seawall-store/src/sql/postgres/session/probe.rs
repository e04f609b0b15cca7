//! Finds out, without waiting, whether a connection still works after a timeout.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use seawall_policy::Mono;

use super::Session;

/// Then the connection is closed, which also makes the server abandon a statement that is still running.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// A connection with an empty query behind whatever it had sent.
pub(in crate::sql::postgres) struct Probe {
    /// It holds the client, so it is dropped before the session.
    response: BoxFuture<'static, Result<(), tokio_postgres::Error>>,
    session: Box<Session>,
    pub(in crate::sql::postgres) sent_at: Mono,
}

pub(in crate::sql::postgres) enum ProbeState {
    Waiting(Probe),
    Passed(Box<Session>),
    Failed,
}

impl Probe {
    /// The end of the session's last transaction must have been sent. The query leaves with the first check.
    pub(in crate::sql::postgres) fn new(session: Session, now: Mono) -> Probe {
        let client = session.client.clone();
        let response = async move { client.batch_execute("").await }.boxed();
        Probe { response, session: Box::new(session), sent_at: now }
    }

    pub(in crate::sql::postgres) fn check(mut self, now: Mono) -> ProbeState {
        let response = self.response.as_mut().now_or_never().or_else(|| {
            self.session.driver.catch_up();
            self.response.as_mut().now_or_never()
        });

        if let Some(Err(error)) = &response {
            self.session.note_error(error);
            return ProbeState::Failed;
        }
        if self.session.is_lost() || now.since(self.sent_at) >= WAIT_MAX {
            return ProbeState::Failed;
        }
        if response.is_none() {
            return ProbeState::Waiting(self);
        }

        self.session.driver.link.is_silent = false;
        ProbeState::Passed(self.session)
    }
}
