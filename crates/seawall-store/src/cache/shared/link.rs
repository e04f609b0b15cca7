//! The Redis connection, shared by all requests, and maintained and checked by a background task.
//!
//! Requests never wait for a connection: without one, the tier is skipped. A connection on which a call timed
//! out is replaced, because its server may be frozen or no longer the master. Calls in flight on the old
//! connection continue.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::{Cmd, ErrorKind, RedisError, Value};
use seawall_net::tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connect::{CONNECT_TIMEOUT, Connection, connect};
use super::problem::Problem;
use super::url::Url;

/// Pause between connections, so that a server that drops each one is not hammered.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Pause between health checks. A permission can be granted or revoked while the connection stays open.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Receives the reason why Redis is unusable, or `None` when it works.
pub(in crate::cache) type Observer = Box<dyn Fn(Option<String>) + Send + Sync>;

/// Holds the current connection, if any.
pub(super) struct Link {
    url: Url,
    password_file: PathBuf,
    state: Mutex<LinkState>,
    is_lost: Notify,
    health: Mutex<Health>,
}

#[derive(Default)]
struct LinkState {
    /// Incremented per connection, so that only the current one can be reported lost.
    generation: u64,
    connection: Option<Connection>,
}

#[derive(Default)]
struct Health {
    /// `None` until the first check.
    last: Option<Result<(), Problem>>,
    observer: Option<Observer>,
}

impl Link {
    pub(super) fn new(url: Url, password_file: PathBuf) -> Link {
        Link { url, password_file, state: Mutex::default(), is_lost: Notify::new(), health: Mutex::default() }
    }

    /// The current connection and its generation.
    pub(super) fn current(&self) -> Option<(u64, Connection)> {
        let state = lock(&self.state);
        state.connection.clone().map(|connection| (state.generation, connection))
    }

    /// Discards the connection after a timeout, or an error that indicates the wrong server.
    pub(super) fn mark_lost(&self, generation: u64) {
        let mut state = lock(&self.state);
        if state.generation == generation && state.connection.take().is_some() {
            self.is_lost.notify_one();
        }
    }

    /// Calls `observer` now and after each change of health. It replaces the previous one.
    pub(super) fn observe(&self, observer: Observer) {
        let mut health = lock(&self.health);
        health.observer = Some(observer);
        health.notify();
    }

    /// Connects, runs `checks` every second and reconnects, until shutdown.
    pub(super) async fn maintain(&self, checks: &[Cmd], call_timeout: Duration, tasks: &Tasks) {
        let working = async {
            loop {
                match connect(&self.url, &self.password_file).await {
                    Ok(connection) => {
                        self.install(connection);
                        self.check_until_lost(checks, call_timeout.max(CONNECT_TIMEOUT)).await;
                    }
                    Err(problem) => self.report(Err(problem)),
                }
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        };
        tokio::select! {
            _ = working => {}
            _ = tasks.stopping() => {}
        }
    }

    fn install(&self, connection: Connection) {
        let mut state = lock(&self.state);
        state.generation += 1;
        state.connection = Some(connection);
    }

    async fn check_until_lost(&self, checks: &[Cmd], check_timeout: Duration) {
        while let Some((generation, mut connection)) = self.current() {
            let checking = async {
                for check in checks {
                    connection.call::<Value>(check).await?;
                }
                Ok(())
            };
            let (result, is_lost) = match timeout(check_timeout, checking).await {
                Ok(Ok(())) => (Ok(()), false),
                Ok(Err(error)) => (Err(Problem::from(&error)), needs_reconnect(&error)),
                Err(_) => (Err(Problem::silent()), true),
            };
            self.report(result);
            if is_lost {
                self.mark_lost(generation);
            }
            let _ = timeout(CHECK_INTERVAL, self.is_lost.notified()).await;
        }
    }

    fn report(&self, result: Result<(), Problem>) {
        let cause = |result: &Result<(), Problem>| result.as_ref().err().map(|problem| problem.cause);
        let mut health = lock(&self.health);
        if health.last.as_ref().map(cause) == Some(cause(&result)) {
            return;
        }
        match &result {
            Ok(()) => tracing::info!("redis is reachable"),
            Err(problem) => tracing::warn!(%problem, "cannot use redis, falling back to the source"),
        }
        health.last = Some(result);
        health.notify();
    }
}

impl Health {
    fn notify(&self) {
        if let (Some(observer), Some(last)) = (&self.observer, &self.last) {
            observer(last.as_ref().err().map(Problem::to_string));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the connection must be replaced: it broke, it is not logged in, or its server is now a replica, is
/// loading data or has lost its cluster.
pub(super) fn needs_reconnect(error: &RedisError) -> bool {
    error.is_io_error()
        || error.is_connection_dropped()
        || matches!(error.kind(), ErrorKind::ClusterConnectionNotFound | ErrorKind::AuthenticationFailed)
        || matches!(error.code(), Some("READONLY" | "MASTERDOWN" | "LOADING" | "CLUSTERDOWN" | "NOAUTH"))
}
