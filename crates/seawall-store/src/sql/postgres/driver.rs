//! Drives one connection's I/O on the calling thread, with a deadline on every wait.
//!
//! No task is spawned, for two reasons. The thread sees server notices before the response they belong to:
//! "committed locally, but not replicated" arrives as a warning ahead of a COMMIT that looks successful. And
//! no runtime has to outlive a system.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::Stream;
use seawall_policy::{Clock, Mono};
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client};

use super::backend_key::announced_pid;
use super::server::{Primary, Server, ServerError};
use crate::limits;

/// How often the deadline is checked while waiting for the server.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The deadline passed, or a standby was promoted, before the server responded.
#[derive(Debug)]
pub(super) struct TimedOut;

type Messages = Pin<Box<dyn Stream<Item = Result<AsyncMessage, tokio_postgres::Error>> + Send>>;

pub(super) struct Driver {
    pub(super) link: Link,
    /// `None` only while dropping.
    runtime: Option<Runtime>,
}

/// The connection, and what has arrived on it besides responses.
pub(super) struct Link {
    /// `None` once the connection has closed.
    messages: Option<Messages>,
    /// The server, for logs.
    name: String,
    /// The process id announced at login.
    pub(super) pid: Option<i32>,
    /// Whether a warning arrived since the last reset.
    pub(super) has_warning: bool,
    /// Whether one of this connection's own notifications has come back.
    pub(super) has_echo: bool,
    /// Whether another connection's notification arrived since the last reset.
    pub(super) is_notified: bool,
    /// Whether a wait timed out after at least [`limits::POLL_TIME_MAX`].
    pub(super) is_silent: bool,
    /// When the server last responded.
    pub(super) responded_at: Mono,
    /// The error with which the server ended the connection while no request was pending.
    pub(super) goodbye: Option<tokio_postgres::Error>,
    /// The server's timeline, if it is the primary among several hosts; otherwise 0.
    pub(super) timeline: i64,
    primary: Option<Arc<Primary>>,
    clock: Arc<dyn Clock>,
}

impl Driver {
    pub(super) fn connect(server: &Server, clock: &Arc<dyn Clock>) -> Result<(Client, Driver), ServerError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| server.no_runtime(error))?;
        let (client, mut connection, timeline) = runtime.block_on(server.connect(&**clock))?;
        let link = Link {
            messages: Some(Box::pin(futures_util::stream::poll_fn(move |cx| connection.poll_message(cx)))),
            name: server.to_string(),
            pid: announced_pid(&client),
            has_warning: false,
            has_echo: false,
            is_notified: false,
            is_silent: false,
            responded_at: clock.now(),
            goodbye: None,
            timeline,
            primary: server.primary().cloned(),
            clock: clock.clone(),
        };
        Ok((client, Driver { link, runtime: Some(runtime) }))
    }

    /// Drives I/O until `work` completes, the deadline passes or the server is superseded.
    pub(super) fn drive<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = T>>,
        deadline: Mono,
    ) -> Result<T, TimedOut> {
        let Driver { link, runtime } = self;
        let started = link.clock.now();
        runtime.as_ref().ok_or(TimedOut)?.block_on(async {
            while !link.is_superseded() {
                let tick = tokio::time::sleep(DEADLINE_CHECK_INTERVAL.min(deadline.since(link.clock.now())));
                let mut tick = pin!(tick);
                let step = std::future::poll_fn(|cx| {
                    link.poll(cx);
                    if let Poll::Ready(output) = work.as_mut().poll(cx) {
                        return Poll::Ready(Some(output));
                    }
                    tick.as_mut().poll(cx).map(|()| None)
                });
                match step.await {
                    Some(output) => {
                        link.responded_at = link.clock.now();
                        return Ok(output);
                    }
                    None if link.clock.now() >= deadline => break,
                    None => {}
                }
            }
            link.is_silent = link.clock.now().since(started) >= limits::POLL_TIME_MAX;
            Err(TimedOut)
        })
    }

    /// Waits for a notification, the end of the connection, `wake` or the timeout.
    pub(super) fn wait_for_notification(&mut self, wake: &Notify, timeout: Duration) {
        let Driver { link, runtime: Some(runtime), .. } = self else { return };
        runtime.block_on(async {
            let mut woken = pin!(tokio::time::timeout(timeout, wake.notified()));
            std::future::poll_fn(|cx| {
                link.poll(cx);
                let has_news = link.is_notified || link.messages.is_none();
                if has_news { Poll::Ready(()) } else { woken.as_mut().poll(cx).map(drop) }
            })
            .await;
        });
    }

    /// Processes what arrived while the connection was idle, such as the server's goodbye. Does not wait.
    pub(super) fn catch_up(&mut self) {
        let Driver { link, runtime: Some(runtime), .. } = self else { return };
        runtime.block_on(async {
            // Yielding makes the runtime poll its sockets.
            tokio::task::yield_now().await;
            link.poll(&mut Context::from_waker(Waker::noop()));
        });
    }

    /// Whether the server closed the connection or is superseded, so that its other connections are suspect.
    pub(super) fn is_lost(&self) -> bool {
        self.link.messages.is_none() || self.link.is_superseded()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // If the client is gone and nothing is pending, this sends Terminate, so that the server logs no error.
        self.link.poll(&mut Context::from_waker(Waker::noop()));
        self.link.messages = None;
        // An ordinary drop panics inside another runtime, where a system may close the store.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Link {
    /// Whether a promoted standby has taken the server's place.
    pub(super) fn is_superseded(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.supersedes(self.timeline))
    }

    /// Starts a hold if `error` announces a shutdown.
    pub(super) fn note(&self, error: &tokio_postgres::Error) {
        if let Some(primary) = self.primary.as_ref().filter(|_| !self.is_superseded()) {
            primary.note(error, self.clock.now());
        }
    }

    /// Drives pending I/O. Drops a closed connection, so that its pending queries fail.
    fn poll(&mut self, cx: &mut Context<'_>) {
        while let Some(messages) = &mut self.messages {
            match messages.as_mut().poll_next(cx) {
                Poll::Ready(Some(Ok(AsyncMessage::Notice(notice)))) => {
                    self.has_warning |= log_notice(&self.name, &notice);
                }
                Poll::Ready(Some(Ok(AsyncMessage::Notification(notification)))) => {
                    let is_own = Some(notification.process_id()) == self.pid;
                    self.has_echo |= is_own;
                    self.is_notified |= !is_own;
                }
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(Some(Err(error))) => {
                    self.messages = None;
                    self.note(&error);
                    self.goodbye = error.code().is_some().then_some(error);
                }
                Poll::Ready(None) => self.messages = None,
                Poll::Pending => return,
            }
        }
    }
}

/// Logs a server notice, and returns whether it is a warning.
fn log_notice(server: &str, notice: &DbError) -> bool {
    let (message, detail) = (notice.message(), notice.detail());
    let is_warning = !matches!(
        notice.parsed_severity(),
        Some(Severity::Notice | Severity::Debug | Severity::Info | Severity::Log)
    );
    // A ROLLBACK after a failed pipeline may find that the pipeline's COMMIT has ended the transaction.
    if is_warning && *notice.code() != SqlState::NO_ACTIVE_SQL_TRANSACTION {
        tracing::warn!(server, message, detail, "database warning");
    } else {
        tracing::debug!(server, message, detail, "database notice");
    }
    is_warning
}
