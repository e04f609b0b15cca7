//! The thread that keeps the databases' WALs short, whatever the sinks do.
//!
//! It sets no timer while there is no database to follow, as on a host whose systems all use PostgreSQL.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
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
    /// A message wakes the thread, and dropping the sender ends it.
    thread: Option<(SyncSender<()>, JoinHandle<()>)>,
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
        let (wake, woken) = mpsc::sync_channel(1);
        let work = shared.clone();
        let run = move || run_steps(&woken, || work.step());
        let thread =
            thread::Builder::new().name("backup-wal".into()).spawn(run).map_err(CaptureError::Thread)?;
        Ok(Background { shared, thread: Some((wake, thread)) })
    }

    /// Call it after adding a follower.
    pub(super) fn wake(&self) {
        if let Some((wake, _)) = &self.thread {
            // A full channel already has a wake-up, and `has_failed` reports a closed one.
            _ = wake.try_send(());
        }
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
        if let Some((wake, thread)) = self.thread.take() {
            drop(wake);
            drop(thread.join());
        }
    }
}

impl Shared {
    fn databases(&self) -> MutexGuard<'_, Databases> {
        let _turn = self.queue.lock();
        self.databases.lock()
    }

    /// Returns the time until the next step, or `None` if none is needed until a follower is added.
    fn step(&self) -> Option<Duration> {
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
        if active + outgoing.len() > 0 {
            return Some(BUSY_PERIOD);
        }

        // Read again, after the followers: the last one may have left pages behind since the start of this step.
        let has_work = !names.is_empty() || !self.outgoing.lock().is_empty();
        has_work.then_some(IDLE_PERIOD)
    }
}

/// Runs `step` after each wake-up, and again for as long as it returns a pause. Ends when the sender is dropped.
fn run_steps(woken: &Receiver<()>, mut step: impl FnMut() -> Option<Duration>) {
    let mut pause = None;
    loop {
        let received = match pause {
            Some(pause) => woken.recv_timeout(pause),
            None => woken.recv().map_err(RecvTimeoutError::from),
        };
        pause = match received {
            Ok(()) => Some(BUSY_PERIOD),
            Err(RecvTimeoutError::Timeout) => step(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_without_databases_needs_no_further_step() {
        let data = tempfile::tempdir().unwrap();
        let background = Background::start(data.path(), Limits::default()).unwrap();
        assert_eq!(background.shared.step(), None);
    }

    #[test]
    fn each_wake_up_resumes_the_steps_until_one_needs_no_successor() {
        let (wake, woken) = mpsc::sync_channel(1);
        let (stepped, steps) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut pauses = [Some(Duration::ZERO), None].into_iter().cycle();
            run_steps(&woken, || {
                stepped.send(()).unwrap();
                pauses.next().flatten()
            });
        });

        for _ in 0..2 {
            wake.send(()).unwrap();
            assert_eq!(steps.iter().take(2).count(), 2);
        }
        drop(wake);
        thread.join().unwrap();
        assert_eq!(steps.try_iter().count(), 0);
    }
}
