//! What the operator needs to know about a database with regions. It names a database by its home.

use futures_util::future::BoxFuture;

use super::Files;
use crate::sql::postgres::{AppliedHold, Server, ServerError};

/// Why [`Files::probe_write`] failed.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The configuration lacks the database.
    #[error("store.homes names no such database")]
    Unknown,
    /// The server commits, but this process rejects writes.
    #[error(
        "writes are held for a region beyond the lag bound; repair it, or set store.lag.action = \"alert\""
    )]
    Held,
    /// The commit failed, or was not confirmed in time.
    #[error(transparent)]
    Server(#[from] ServerError),
}

#[doc(hidden)]
impl Files {
    /// `None` unless this process has opened a shard of the database.
    #[must_use]
    pub fn applied_hold(&self, home: &str) -> Option<AppliedHold> {
        Some(self.inner.databases.lag(self.server_at(home)?)?.applied_hold())
    }

    /// Commits a write outside the shards, and returns the primary's timeline.
    pub fn probe_write<'a>(&'a self, home: &'a str) -> BoxFuture<'a, Result<u64, ProbeError>> {
        Box::pin(async move {
            let server = self.server_at(home).ok_or(ProbeError::Unknown)?;
            let timeline = server.probe_write(&*self.inner.options.clock).await?;
            if self.inner.databases.lag(server).is_some_and(|lag| lag.holds_writes()) {
                return Err(ProbeError::Held);
            }
            Ok(timeline.cast_unsigned())
        })
    }

    fn server_at(&self, home: &str) -> Option<&Server> {
        self.inner.servers.as_ref()?.all.iter().find(|server| server.home() == Some(home))
    }
}
