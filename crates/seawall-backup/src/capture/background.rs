//! The thread that keeps the databases' WALs short, whatever the sinks do.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_store::archive::{Follower, Pages, ReadError};

use super::listing::Stamp;
use super::outgoing::Outgoing;
use super::{CaptureError, Limits};

/// A saturated writer appends about 4 MiB in this time.
const BUSY_PERIOD: Duration = Duration::from_millis(20);
const IDLE_PERIOD: Duration = Duration::from_millis(100);

/// Dropping it ends the thread.
pub(super) struct Background {
    shared: Arc<Shared>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

struct Shared {
    data: PathBuf,
    limits: Limits,
    /// Held while waiting for `databases`. Mutexes are not fair, and the thread would starve a checkpoint.
    queue: Mutex<()>,
    databases: Mutex<Databases>,
    outgoing: Mutex<Vec<Weak<Outgoing>>>,
}

/// The followed databases.
pub(super) struct Databases {
    pub(super) followers: BTreeMap<String, (Stamp, Follower)>,
    /// The data directory. Only the capture that has locked it maintains its followers.
    directory: Option<File>,
    is_locked: bool,
}

impl Databases {
    /// Returns whether the database is being written to.
    pub(super) fn maintain(&mut self, name: &str) -> bool {
        if let Some(directory) = self.directory.as_ref().filter(|_| !self.is_locked) {
            // On a file system without locks, assume that there is no other capture.
            self.is_locked = !matches!(directory.try_lock(), Err(TryLockError::WouldBlock));
        }
        let Some((_, follower)) = self.followers.get_mut(name).filter(|_| self.is_locked) else {
            return false;
        };
        follower.maintain().unwrap_or_else(|error| {
            // If the error lasts, the next checkpoint reports it.
            tracing::debug!(file = name, %error, "cannot maintain the write-ahead log");
            matches!(error, ReadError::Busy)
        })
    }
}

impl Background {
    pub(super) fn start(data: &Path, limits: Limits) -> Result<Background, CaptureError> {
        let directory = Some(File::open(data).map_err(CaptureError::read(data))?);
        let databases = Mutex::new(Databases { followers: BTreeMap::new(), directory, is_locked: false });
        let (queue, outgoing) = Default::default();
        let shared = Arc::new(Shared { data: data.to_owned(), limits, queue, databases, outgoing });
        let ((stop, stopped), work) = (mpsc::channel(), shared.clone());
        let run = move || {
            let mut period = BUSY_PERIOD;
            while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                period = if work.step() { BUSY_PERIOD } else { IDLE_PERIOD };
            }
        };
        let thread =
            thread::Builder::new().name("backup-wal".into()).spawn(run).map_err(CaptureError::Thread)?;
        Ok(Background { shared, thread: Some((stop, thread)) })
    }

    /// Whether the thread has panicked. The capture must then end, because nothing moves its pins.
    pub(super) fn has_failed(&self) -> bool {
        self.thread.as_ref().is_none_or(|(_, thread)| thread.is_finished())
    }

    pub(super) fn databases(&self) -> MutexGuard<'_, Databases> {
        self.shared.databases()
    }

    /// Bounds the WAL growth that `pages` cause.
    pub(super) fn watch(&self, name: &str, pages: Pages) -> Arc<Outgoing> {
        let outgoing = Arc::new(Outgoing::new(self.shared.data.join(name), pages));
        self.shared.outgoing.lock().push(Arc::downgrade(&outgoing));
        outgoing
    }

    /// Releases the databases, and lets another capture take over.
    pub(super) fn stop_following(&self) {
        let mut databases = self.databases();
        databases.followers.clear();
        // Closing is not enough while a child process that is being started shares the descriptor.
        drop(databases.directory.take().map(|directory| directory.unlock()));
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

impl Shared {
    fn databases(&self) -> MutexGuard<'_, Databases> {
        let _turn = self.queue.lock();
        self.databases.lock()
    }

    /// Returns whether anything is being written or sent.
    fn step(&self) -> bool {
        let outgoing = {
            let mut all = self.outgoing.lock();
            all.retain(|outgoing| outgoing.strong_count() > 0);
            all.clone()
        };
        for outgoing in outgoing.iter().filter_map(Weak::upgrade) {
            outgoing.enforce(&self.limits, &self.data);
        }
        let names: Vec<String> = self.databases().followers.keys().cloned().collect();
        let active = names.iter().filter(|name| self.databases().maintain(name)).count();
        active + outgoing.len() > 0
    }
}
