//! The runtime that runs the object store's async calls for this crate's blocking code.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::Error;

/// Idle threads take turns, so with Tokio's 10 s a file operation a second keeps every thread of a burst alive, each with
/// its own pages in the allocator.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(500);

pub(crate) fn start() -> Result<Runtime, Error> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_keep_alive(THREAD_IDLE_MAX)
        .thread_name("backup-io")
        .enable_all()
        .build()
        .map_err(|error| Error::Refused(format!("cannot start a runtime: {error}")))
}
