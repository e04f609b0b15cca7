//! Groups on SQLite: one transaction each, a savepoint for each batch.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;
use seawall_policy::{Rng, Wall};

use super::{advised, configure, connect, is_busy, is_read_only};
use crate::files::Home;
use crate::housekeeping;
use crate::moving::forward;
use crate::shard::Core;
use crate::sql::fence;
use crate::sql::group::{self, Broken};
use crate::sql::schema::Trouble;
use crate::types::{Epoch, Position, Why, Written};
use crate::writer::{Answer, Job, Moved, PLANTED_PAUSE, lock_pause};

/// The writing connection of a file.
pub(crate) struct Writing {
    core: Arc<Core>,
    path: PathBuf,
    connection: Option<Connection>,
    rng: Rng,
}

impl Writing {
    pub(crate) fn open(core: &Arc<Core>, path: &Path) -> rusqlite::Result<Writing> {
        Ok(Writing { connection: Some(open(path)?), ..Writing::new(core, path) })
    }

    /// Opens the file when there is something to write.
    pub(crate) fn new(core: &Arc<Core>, path: &Path) -> Writing {
        Writing { core: core.clone(), path: path.to_owned(), connection: None, rng: Rng::new(core.seed) }
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }

    pub(crate) fn commit(&mut self, group: Vec<Job>) -> Result<(), Moved> {
        let group = self.begin(group)?;
        let Some(connection) = self.connection.take_if(|_| !group.is_empty()) else { return Ok(()) };
        let begun = self.core.clock.now();
        if let Err(error) = super::wal::preallocate(&connection) {
            // If the disk is full or broken, the commit will say so.
            tracing::debug!(shard = self.core.name, %error, "no room was made in the write-ahead file");
        }
        let transaction = Transaction { core: &self.core, connection: &connection };
        match transaction.run(group) {
            Ok(()) => {
                let seconds = self.core.clock.now().since(begun).as_secs_f64();
                self.core.metrics.commit_seconds.observe(seconds);
                self.core.recovered();
                self.connection = Some(connection);
            }
            Err(Broken(error)) => {
                // Dropping the connection rolls back whatever SQLite had not; the next group opens another.
                self.core.failed(&advised(&error));
            }
        }
        Ok(())
    }

    pub(crate) fn fence(&mut self, to: Epoch, job: Job) -> Result<(), Moved> {
        let Some(job) = self.begin(vec![job])?.pop() else { return Ok(()) };
        let Some(connection) = self.connection.take() else { return Ok(()) };
        if !job.begin() {
            // Dropping the connection ends the transaction.
            return Ok(());
        }
        let done = fence::fence_shard(&connection, to).and_then(|raised| {
            connection.execute_batch("COMMIT")?;
            Ok(raised)
        });
        let written = match done {
            Ok(Ok(at)) => Written::Committed { at, rows: vec![Vec::new()], again: false },
            Ok(Err(current)) => Written::Rejected(Why::Fenced { current }),
            Err(error) => {
                self.core.failed(&advised(&error));
                self.core.answer((job.reply, Written::Unknown));
                return Ok(());
            }
        };
        self.connection = Some(connection);
        self.core.answer((job.reply, written));
        Ok(())
    }

    pub(crate) fn tidy(&mut self, epoch: Epoch, wall: Wall) -> usize {
        let Some(connection) = &self.connection else { return 0 };
        match housekeeping::step(connection, epoch, wall) {
            Ok(rows) => rows,
            Err(error) if is_busy(&error) => 0,
            Err(error) => {
                // Of a shard that has moved there is nothing to tidy, and the next write goes after it.
                if !matches!(forward::of(connection), Ok(Some(_))) {
                    tracing::warn!(shard = self.core.name, %error, "old rows stay for now");
                }
                self.connection = None;
                0
            }
        }
    }

    /// Begins the transaction and gives the jobs that are still wanted; with none left it has not begun.
    /// Other processes hold the lock for a commit at a time, so it is asked for often and not for long.
    fn begin(&mut self, mut group: Vec<Job>) -> Result<Vec<Job>, Moved> {
        loop {
            group = self.core.still_wanted(group, &Why::Busy);
            if group.is_empty() {
                return Ok(group);
            }
            let begun = match &self.connection {
                Some(connection) => connection.execute_batch("BEGIN IMMEDIATE"),
                None => open(&self.path).map(|connection| self.connection = Some(connection)),
            };
            match begun {
                Ok(()) => match &self.connection {
                    Some(connection) if !connection.is_autocommit() => match forward::of(connection) {
                        Ok(None) => return Ok(group),
                        Ok(Some(to)) => return Err(Moved { to: Home::Schema(to), jobs: group }),
                        Err(Trouble::Engine(error)) => return Ok(self.refuse(group, &advised(&error))),
                        Err(error) => return Ok(self.refuse(group, &error)),
                    },
                    // Just reopened: begin on it.
                    _ => {}
                },
                Err(error) if is_busy(&error) => {
                    // A move may work for long on a file that its shard has left.
                    if let Some(Ok(Some(to))) = self.connection.as_ref().map(forward::of) {
                        return Err(Moved { to: Home::Schema(to), jobs: group });
                    }
                    self.core.metrics.lock_waits.inc();
                    std::thread::sleep(lock_pause(&mut self.rng));
                }
                Err(error) => return Ok(self.refuse(group, &advised(&error))),
            }
        }
    }

    /// Nothing can be written; none of the jobs is left.
    fn refuse(&mut self, group: Vec<Job>, error: &dyn std::fmt::Display) -> Vec<Job> {
        self.core.failed(error);
        self.connection = None;
        for job in group {
            self.core.answer((job.reply, Written::Rejected(Why::ReadOnly)));
        }
        Vec::new()
    }
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let connection = connect(path, false)?;
    configure(&connection)?;
    Ok(connection)
}

/// A group's transaction, from just after BEGIN to the answers.
struct Transaction<'a> {
    core: &'a Core,
    connection: &'a Connection,
}

impl Transaction<'_> {
    fn run(&self, group: Vec<Job>) -> Result<(), Broken> {
        self.core.metrics.group_batches.observe(group.len() as f64);
        let epoch = Core::reign(&group);
        let positions = group.iter().filter(|j| j.epoch == epoch).map(|j| j.work.positions()).sum::<u64>();
        let last = match fence::advance(self.connection, epoch, positions) {
            Ok(Ok(last)) => last,
            Ok(Err(current)) => return self.fenced(group, current),
            Err(error) => return self.break_off(group, Vec::new(), error.into()),
        };
        let mut next = Position(last - positions);
        // Only what clients send: a process that cannot trust its own leases would not even start.
        let planted = self.core.ack_before_commit && group.iter().all(Job::has_key);
        let mut answers = Vec::with_capacity(group.len());
        let mut group = group.into_iter();
        while let Some(job) = group.next() {
            match self.apply(&job, epoch, &mut next) {
                Ok(written) => answers.push((job.reply, written)),
                Err(broken) => {
                    answers.push((job.reply, Written::Unknown));
                    return self.break_off(group.collect(), answers, broken);
                }
            }
        }
        self.finish(answers, Position(last), planted)
    }

    fn apply(&self, job: &Job, epoch: Epoch, next: &mut Position) -> Result<Written, Broken> {
        if job.epoch != epoch {
            return Ok(Written::Rejected(Why::Fenced { current: epoch }));
        }
        let before = *next;
        *next = Position(before.0 + job.work.positions());
        if self.core.clock.now() >= job.deadline || !job.begin() {
            return Ok(Written::Rejected(Why::Busy));
        }
        group::apply(self.connection, job.batch(), before, *next, self.core.clock.wall())
    }

    fn finish(&self, answers: Vec<Answer>, last: Position, planted: bool) -> Result<(), Broken> {
        let is_changed = |a: &Answer| matches!(a.1, Written::Committed { again: false, .. });
        if !answers.iter().any(is_changed) {
            self.connection.execute_batch("ROLLBACK")?;
            self.answer(answers);
            return Ok(());
        }
        let answers = if planted {
            self.answer(answers);
            std::thread::sleep(PLANTED_PAUSE);
            Vec::new()
        } else {
            answers
        };
        if let Err(error) = self.connection.execute_batch("COMMIT") {
            self.answer(answers.into_iter().map(|(reply, _)| (reply, Written::Unknown)).collect());
            return Err(error.into());
        }
        self.core.metrics.commits.inc();
        self.core.moved_to(last);
        self.answer(answers);
        Ok(())
    }

    fn fenced(&self, group: Vec<Job>, current: Epoch) -> Result<(), Broken> {
        self.core.fenced(current);
        self.answer(
            group.into_iter().map(|j| (j.reply, Written::Rejected(Why::Fenced { current }))).collect(),
        );
        Ok(self.connection.execute_batch("ROLLBACK")?)
    }

    /// The transaction cannot go on, and COMMIT was not sent. A full disk is a plain refusal; after
    /// anything else nobody should rely on what the disk holds.
    fn break_off(&self, rest: Vec<Job>, begun: Vec<Answer>, broken: Broken) -> Result<(), Broken> {
        let verdict = || {
            if is_read_only(&broken.0) { Written::Rejected(Why::ReadOnly) } else { Written::Unknown }
        };
        let replies = begun.into_iter().map(|(reply, _)| reply).chain(rest.into_iter().map(|j| j.reply));
        self.answer(replies.map(|reply| (reply, verdict())).collect());
        Err(broken)
    }

    fn answer(&self, answers: Vec<Answer>) {
        for answer in answers {
            self.core.answer(answer);
        }
    }
}
