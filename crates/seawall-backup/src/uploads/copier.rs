//! Copies the files that this process stores or is about to delete. What it misses is left to the next round.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use futures_util::future::BoxFuture;
use seawall_net::host::chain;
use seawall_policy::retry::{self, Backoff, Next};
use seawall_policy::{Mono, Outcome, Rng};
use seawall_store::uploads::{StoredFile, UploadBackup};
use tokio::sync::watch;

use super::Uploads;
use super::pool::Pool;
use super::session::{Directory, Session, for_each, optional};
use crate::{Blocked, Error, Repository};

/// Eight minutes of 20 uploads a second.
const QUEUE_MAX: usize = 10_000;
const BATCH_MAX: usize = 64;
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Per batch, so that one unreadable file does not hold up the others for long.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a look at the backup location's claim is trusted. A former holder only adds copies.
const CLAIM_TRUSTED_FOR: Duration = Duration::from_secs(60);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a verification gives the copy of a new file.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The handle of the copying thread, which ends when this is dropped.
pub struct Copier {
    queue: SyncSender<Job>,
    status: Arc<Status>,
}

#[derive(Default)]
struct Status {
    pending: AtomicUsize,
    is_failing: AtomicBool,
}

struct Job {
    file: StoredFile,
    /// `None` if they are in the file store.
    contents: Option<Vec<u8>>,
    /// The clean-up repeats a deletion by itself, and must not be kept waiting.
    is_retried: bool,
    is_done: watch::Sender<bool>,
    status: Arc<Status>,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.status.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Copier {
    /// Makes no request until a file arrives.
    pub fn start(uploads: Uploads) -> Result<Copier, Error> {
        let session = Session::new(&uploads.config, &uploads.clock)?;
        let (queue, queued) = mpsc::sync_channel(QUEUE_MAX);
        let status = Arc::<Status>::default();

        let shared = status.clone();
        let run = move || {
            Worker { uploads: &uploads, session: &session, open: HashMap::new(), claimed_at: None }
                .run(&queued, &shared);
        };
        let thread = thread::Builder::new().name("backup-copier".to_owned()).spawn(run);
        thread.map_err(|error| Error::Refused(format!("cannot start a thread: {error}")))?;
        Ok(Copier { queue, status })
    }

    /// Waits about `timeout` at most for the queued files, unless copying is failing.
    pub fn flush(&self, timeout: Duration) {
        for _ in 0..timeout.as_millis() / FLUSH_POLL_INTERVAL.as_millis() {
            if self.status.pending.load(Ordering::Relaxed) == 0
                || self.status.is_failing.load(Ordering::Relaxed)
            {
                return;
            }
            thread::sleep(FLUSH_POLL_INTERVAL);
        }
    }

    fn submit(&self, file: StoredFile, contents: Option<Vec<u8>>, is_retried: bool) -> watch::Receiver<bool> {
        let (is_done, outcome) = watch::channel(false);
        if is_retried || !self.status.is_failing.load(Ordering::Relaxed) {
            self.status.pending.fetch_add(1, Ordering::Relaxed);
            drop(self.queue.try_send(Job {
                file,
                contents,
                is_retried,
                is_done,
                status: self.status.clone(),
            }));
        }
        outcome
    }
}

impl UploadBackup for Copier {
    fn stored(&self, file: StoredFile) {
        self.submit(file, None, true);
    }

    fn before_deletion(&self, file: StoredFile) -> BoxFuture<'static, bool> {
        let mut outcome = self.submit(file, None, false);
        Box::pin(async move { outcome.wait_for(|is_done| *is_done).await.is_ok() })
    }

    fn store(&self, file: StoredFile, contents: Vec<u8>) -> BoxFuture<'static, bool> {
        let mut outcome = self.submit(file, Some(contents), false);
        Box::pin(async move { outcome.wait_for(|is_done| *is_done).await.is_ok() })
    }
}

pub(super) fn failure_message(uploads: &Uploads) -> &'static str {
    if uploads.history().is_enabled() {
        "cannot back up uploaded files; their deletion waits, as do moves to the history tier"
    } else {
        "cannot back up uploaded files; their deletion waits"
    }
}

struct Worker<'a> {
    uploads: &'a Uploads,
    session: &'a Session,
    /// The file store and the pool, by marker. Kept for their connections.
    open: HashMap<String, (Option<Directory<'a>>, Pool<'a>)>,
    claimed_at: Option<Mono>,
}

impl Worker<'_> {
    fn run(&mut self, queue: &Receiver<Job>, status: &Status) {
        while let Ok(first) = queue.recv() {
            let batch = std::iter::once(first).chain(queue.try_iter()).take(BATCH_MAX).collect();
            self.copy_with_retries(batch, status);
            status.is_failing.store(false, Ordering::Relaxed);
        }
    }

    fn copy_with_retries(&mut self, mut batch: Vec<Job>, status: &Status) {
        let policy = retry::Policy {
            attempts: retry::ATTEMPTS_MAX,
            backoff: Backoff { base: RETRY_PAUSE_MIN, max: RETRY_PAUSE_MAX, ..Backoff::default() },
            within: RETRY_TIME_MAX,
            ..Default::default()
        };
        let started = self.uploads.clock.now();
        let mut rng = Rng::new(started.0);

        for attempt in 1..=policy.attempts {
            let Err(error) = self.copy_all(&batch) else { return };
            if !status.is_failing.swap(true, Ordering::Relaxed) {
                tracing::error!(error = chain(&error), "{}", failure_message(self.uploads));
            }
            batch.retain(|job| job.is_retried && !*job.is_done.borrow());

            let elapsed = self.uploads.clock.now().since(started);
            match policy.next(attempt, Outcome::Overloaded, true, elapsed, Duration::MAX, &mut rng) {
                Next::Again { after, .. } | Next::Elsewhere { after, .. } => thread::sleep(after),
                Next::Stop(_) => return,
            }
        }
    }

    fn copy_all(&mut self, batch: &[Job]) -> Result<(), Error> {
        // Without the claim this directory has no backups that could refer to the files. A round follows the claim.
        if batch.is_empty() || !self.may_write()? {
            let files = batch.iter().filter(|job| job.contents.is_none());
            files.for_each(|job| _ = job.is_done.send_replace(true));
            return Ok(());
        }

        for Job { file, contents, .. } in batch {
            if !self.open.contains_key(&file.marker) {
                let unknown = || Error::Refused(format!("{} has no file store", file.system));
                let source = match contents {
                    Some(_) => None,
                    None => {
                        Some(self.session.file_store(self.uploads.store(file.system).ok_or_else(unknown)?)?)
                    }
                };
                self.open.insert(
                    file.marker.clone(),
                    (source, Pool::open(self.session, file.system, &file.marker)?),
                );
            }
        }
        let failures = for_each(batch, |job| self.copy(job))?;
        failures.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
    }

    fn copy(&self, job: &Job) -> Result<(), Error> {
        let (source, pool) = &self.open[&job.file.marker];
        for key in &job.file.keys {
            if let Some(contents) = &job.contents {
                pool.add(key, job.file.history, contents)?;
            }
            // An object is absent if its upload failed, or its deletion has already copied it.
            if let Some(source) = source
                && let Some(contents) = optional(source.read(key))?
            {
                pool.add(key, job.file.history, &contents)?;
            }
        }
        job.is_done.send_replace(true);
        Ok(())
    }

    fn may_write(&mut self) -> Result<bool, Error> {
        let now = self.uploads.clock.now();
        if self.claimed_at.is_none_or(|at| now.since(at) >= CLAIM_TRUSTED_FOR) {
            let Uploads { config, data, clock, .. } = self.uploads;
            self.claimed_at = match Repository::claim(config, data, clock.clone()) {
                Ok(_) => Some(now),
                // An old clone passes the file store's claim as the original would, so its deletions must fail here.
                Err(Error::Blocked { reason, .. }) if reason != Blocked::Stale => None,
                Err(error) => return Err(error),
            };
        }
        Ok(self.claimed_at.is_some())
    }
}
