//! Group commit on SQLite: one transaction per group, and one savepoint per batch.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;
use seawall_net::wake_batch;
use seawall_policy::Rng;

use super::checkpoint::{AUTOMATIC_FRAMES, Checkpointer};
use super::locked::lock_backoff;
use super::{configure, connect, is_busy, is_read_only, with_advice};
use crate::archive::descriptors::{self, FileId};
use crate::housekeeping::{self, Cutoffs};
use crate::job::Job;
use crate::layout::address;
use crate::shard_core::Core;
use crate::sql::location::ShardLocation;
use crate::sql::schema::{PrepareError, is_retired};
use crate::sql::{fence, group};
use crate::types::{Epoch, Position, RejectReason, WriteOutcome};
use crate::writer::{FAILPOINT_PAUSE, PendingReply, Redirect};

/// The write connection of a file.
pub(crate) struct WriteConnection {
    core: Arc<Core>,
    path: PathBuf,
    /// The file that was at `path` when the shard was opened.
    file: Option<FileId>,
    /// Dropped before the connection, so that its own is not the last to close.
    checkpointer: Checkpointer,
    connection: Option<Connection>,
    rng: Rng,
}

impl WriteConnection {
    pub(crate) fn open(core: &Arc<Core>, path: &Path) -> rusqlite::Result<WriteConnection> {
        Ok(WriteConnection { connection: Some(open(path)?), ..WriteConnection::new(core, path) })
    }

    /// Opens the file on the first write.
    pub(crate) fn new(core: &Arc<Core>, path: &Path) -> WriteConnection {
        let (checkpointer, rng) = (Checkpointer::default(), Rng::new(core.seed));
        Self {
            core: core.clone(),
            path: path.to_owned(),
            file: file_id(path),
            checkpointer,
            connection: None,
            rng,
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }

    pub(crate) fn commit(&mut self, group: Vec<Job>) -> Result<(), Redirect> {
        let group = self.begin(group)?;
        let Some(connection) = self.connection.take_if(|_| !group.is_empty()) else { return Ok(()) };
        let started = self.core.clock.now();
        if let Err(error) = super::wal::preallocate(&connection) {
            // If the disk is full or failing, the commit reports it.
            tracing::debug!(shard = self.core.name, %error, "cannot preallocate the write-ahead file");
        }
        let transaction = Transaction { core: &self.core, connection: &connection };
        match transaction.run(group) {
            Ok(()) => {
                let seconds = self.core.clock.now().since(started).as_secs_f64();
                self.core.metrics.commit_seconds.observe(seconds);
                self.core.record_write_success();
                self.checkpointer.after_commit(&connection, &self.path);
                self.connection = Some(connection);
            }
            Err(error) => {
                // Dropping the connection rolls back whatever SQLite has not; the next group reconnects.
                self.core.record_write_failure(&with_advice(&error));
            }
        }
        Ok(())
    }

    pub(crate) fn fence(&mut self, to: Epoch, job: Job) -> Result<(), Redirect> {
        let Some(job) = self.begin(vec![job])?.pop() else { return Ok(()) };
        let Some(connection) = self.connection.take() else { return Ok(()) };
        if !job.begin() {
            // Dropping the connection ends the transaction.
            return Ok(());
        }
        let result = fence::fence_shard(&connection, to).and_then(|raised| {
            connection.execute_batch("COMMIT")?;
            Ok(raised)
        });
        let outcome = match result {
            Ok(Ok(at)) => WriteOutcome::Committed { at, rows: vec![Vec::new()], again: false },
            Ok(Err(current)) => WriteOutcome::Rejected(RejectReason::Fenced { current }),
            Err(error) => {
                self.core.record_write_failure(&with_advice(&error));
                self.core.send_reply((job.reply, WriteOutcome::Unknown));
                return Ok(());
            }
        };
        self.connection = Some(connection);
        self.core.send_reply((job.reply, outcome));
        Ok(())
    }

    pub(crate) fn delete_expired(&mut self, epoch: Epoch, cutoffs: &Cutoffs) -> usize {
        let Some(connection) = &self.connection else { return 0 };
        match housekeeping::step(connection, epoch, cutoffs) {
            Ok(rows) => {
                self.checkpointer.after_commit(connection, &self.path);
                rows
            }
            Err(error) if is_busy(&error) => 0,
            Err(error) => {
                // A moved shard has nothing to delete here, and the next write follows it.
                if !matches!(address::moved_to(connection), Ok(Some(_))) && !is_retired(connection) {
                    tracing::warn!(shard = self.core.name, %error, "cannot delete expired rows");
                }
                self.connection = None;
                0
            }
        }
    }

    /// Begins the transaction and returns the jobs that are still awaited; if there are none, no transaction
    /// is open. Other processes hold the lock for one commit at a time, so retry often with short pauses.
    fn begin(&mut self, mut group: Vec<Job>) -> Result<Vec<Job>, Redirect> {
        loop {
            group = self.core.drop_expired(group, &RejectReason::Busy);
            if group.is_empty() {
                return Ok(group);
            }
            let result = match &self.connection {
                Some(connection) => connection.execute_batch("BEGIN IMMEDIATE"),
                None if self.is_deleted() => return Ok(self.reject_deleted(group)),
                None => open(&self.path).map(|connection| self.connection = Some(connection)),
            };
            match result {
                Ok(()) => match &self.connection {
                    Some(connection) if !connection.is_autocommit() => match address::moved_to(connection) {
                        Ok(None) if is_retired(connection) => return Ok(self.reject_retired(group)),
                        Ok(None) if self.is_deleted() => return Ok(self.reject_deleted(group)),
                        Ok(None) => return Ok(group),
                        Ok(Some(to)) => {
                            return Err(Redirect { to: Box::new(ShardLocation::Schema(to)), jobs: group });
                        }
                        Err(PrepareError::Engine(error)) => {
                            return Ok(self.reject_all(group, &with_advice(&error)));
                        }
                        Err(error) => return Ok(self.reject_all(group, &error)),
                    },
                    // Just reopened: begin on it.
                    _ => {}
                },
                Err(error) if is_busy(&error) => {
                    // A move may hold the lock for long on a file whose shard has already left.
                    if let Some(Ok(Some(to))) = self.connection.as_ref().map(address::moved_to) {
                        return Err(Redirect { to: Box::new(ShardLocation::Schema(to)), jobs: group });
                    }
                    if self.connection.as_ref().is_some_and(is_retired) {
                        return Ok(self.reject_retired(group));
                    }
                    self.core.metrics.lock_waits.inc();
                    std::thread::sleep(lock_backoff(&mut self.rng));
                }
                Err(error) => return Ok(self.reject_all(group, &with_advice(&error))),
            }
        }
    }

    /// SQLite goes on committing to a file that has no name, and all of that is lost when the process ends.
    fn is_deleted(&self) -> bool {
        self.file.is_some() && file_id(&self.path) != self.file
    }

    fn reject_deleted(&mut self, group: Vec<Job>) -> Vec<Job> {
        let path = self.path.display();
        let error = format!("{path} was deleted or replaced; stop this process, and use `seawall restore`");
        self.reject_all(group, &error)
    }

    /// Rejects all jobs because they belong to the shard's successors. Returns the empty group.
    fn reject_retired(&mut self, group: Vec<Job>) -> Vec<Job> {
        self.core.record_retired();
        if let Some(connection) = &self.connection
            && !connection.is_autocommit()
            && connection.execute_batch("ROLLBACK").is_err()
        {
            self.connection = None;
        }
        for job in group {
            self.core.send_reply((job.reply, WriteOutcome::Rejected(RejectReason::Busy)));
        }
        Vec::new()
    }

    /// Rejects all jobs because nothing can be written. Returns the empty group.
    fn reject_all(&mut self, group: Vec<Job>, error: &dyn std::fmt::Display) -> Vec<Job> {
        self.core.record_write_failure(error);
        self.connection = None;
        for job in group {
            self.core.send_reply((job.reply, WriteOutcome::Rejected(RejectReason::ReadOnly)));
        }
        Vec::new()
    }
}

fn file_id(path: &Path) -> Option<FileId> {
    path.metadata().ok().as_ref().map(descriptors::id)
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = connect(path, false)?;
    configure(&connection)?;
    connection.pragma_update(None, "wal_autocheckpoint", AUTOMATIC_FRAMES)?;
    Ok(connection)
}

/// A group's transaction, from just after BEGIN until the replies.
struct Transaction<'a> {
    core: &'a Core,
    connection: &'a Connection,
}

impl Transaction<'_> {
    fn run(&self, group: Vec<Job>) -> rusqlite::Result<()> {
        self.core.metrics.group_batches.observe(group.len() as f64);
        let epoch = Core::max_epoch(&group);
        let positions = group.iter().filter(|j| j.epoch == epoch).map(|j| j.work.positions()).sum::<u64>();
        let last = match fence::advance(self.connection, epoch, positions) {
            Ok(Ok(last)) => last,
            Ok(Err(current)) => return self.reject_fenced(group, current),
            Err(error) => return self.abort(group, Vec::new(), error),
        };
        let mut next = Position(last - positions);
        // Only for client writes: a process that cannot trust its own leases would not even start.
        let ack_early = self.core.ack_before_commit && group.iter().all(Job::has_key);
        let mut replies = Vec::with_capacity(group.len());
        let mut group = group.into_iter();
        while let Some(job) = group.next() {
            match self.apply(&job, epoch, &mut next) {
                Ok(outcome) => replies.push((job.reply, outcome)),
                Err(error) => {
                    replies.push((job.reply, WriteOutcome::Unknown));
                    return self.abort(group.collect(), replies, error);
                }
            }
        }
        self.finish(replies, Position(last), ack_early)
    }

    fn apply(&self, job: &Job, epoch: Epoch, next: &mut Position) -> rusqlite::Result<WriteOutcome> {
        if job.epoch != epoch {
            return Ok(WriteOutcome::Rejected(RejectReason::Fenced { current: epoch }));
        }
        let before = *next;
        *next = Position(before.0 + job.work.positions());
        if self.core.clock.now() >= job.deadline || !job.begin() {
            return Ok(WriteOutcome::Rejected(RejectReason::Busy));
        }
        group::apply(self.connection, job.batch(), before, *next, self.core.clock.wall())
    }

    fn finish(&self, replies: Vec<PendingReply>, last: Position, ack_early: bool) -> rusqlite::Result<()> {
        let is_changed = |a: &PendingReply| matches!(a.1, WriteOutcome::Committed { again: false, .. });
        if !replies.iter().any(is_changed) {
            self.connection.execute_batch("ROLLBACK")?;
            self.send_replies(replies);
            return Ok(());
        }
        let replies = if ack_early {
            self.send_replies(replies);
            std::thread::sleep(FAILPOINT_PAUSE);
            Vec::new()
        } else {
            replies
        };
        if let Err(error) = self.connection.execute_batch("COMMIT") {
            self.send_replies(replies.into_iter().map(|(reply, _)| (reply, WriteOutcome::Unknown)));
            return Err(error);
        }
        self.core.metrics.commits.inc();
        self.core.advance_to(last);
        self.send_replies(replies);
        Ok(())
    }

    fn reject_fenced(&self, group: Vec<Job>, current: Epoch) -> rusqlite::Result<()> {
        self.core.record_fenced(current);
        let fenced = WriteOutcome::Rejected(RejectReason::Fenced { current });
        self.send_replies(group.into_iter().map(|job| (job.reply, fenced.clone())));
        self.connection.execute_batch("ROLLBACK")
    }

    /// Aborts the transaction before COMMIT was sent. A full disk is a definite rejection; after any other
    /// error the outcome is unknown.
    fn abort(
        &self,
        rest: Vec<Job>,
        applied: Vec<PendingReply>,
        error: rusqlite::Error,
    ) -> rusqlite::Result<()> {
        let outcome = if is_read_only(&error) {
            WriteOutcome::Rejected(RejectReason::ReadOnly)
        } else {
            WriteOutcome::Unknown
        };
        let senders = applied.into_iter().map(|(reply, _)| reply).chain(rest.into_iter().map(|j| j.reply));
        self.send_replies(senders.map(|reply| (reply, outcome.clone())));
        Err(error)
    }

    fn send_replies(&self, replies: impl IntoIterator<Item = PendingReply>) {
        wake_batch::run(|| replies.into_iter().for_each(|reply| self.core.send_reply(reply)));
    }
}
