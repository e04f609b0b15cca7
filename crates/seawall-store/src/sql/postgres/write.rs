//! The thread that writes to a server: connects, takes groups through `group`, commits, answers.
//!
//! ## What a refusal is worth
//!
//! Every transaction ends with COMMIT, those too in which nothing was done. What a conflict or a known key was judged by
//! may itself be on this server alone: committed while its standby was away, by a COMMIT that somebody told not to wait.
//! Ours waits for the standby, and for all that was written before it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Mono, Rng, Wall};

use super::session::{Committed, Session};
use super::transaction::{Done, Stop};
use super::{Place, chain, group, upkeep};
use crate::files::Home;
use crate::housekeeping::Due;
use crate::limits;
use crate::moving::forward;
use crate::shard::Core;
use crate::types::{Epoch, Position, Why, Written};
use crate::writer::{Job, Moved, PLANTED_PAUSE};

const SILENT: &str = "the server does not answer";

/// The writing connection of a shard.
pub(crate) struct Writing {
    core: Arc<Core>,
    place: Place,
    session: Option<Session>,
    rng: Rng,
    /// Before the next try, if it is another one.
    pause: Duration,
}

impl Writing {
    /// Connects when there is something to write.
    pub(crate) fn new(core: &Arc<Core>, place: &Place) -> Writing {
        let rng = Rng::new(core.seed);
        let (core, place, pause) = (core.clone(), place.clone(), limits::CONNECT_PAUSE_MIN);
        Writing { core, place, session: None, rng, pause }
    }

    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    /// Of two batches with one key the second hears what became of the first, so it comes in the next transaction.
    pub(crate) fn commit(&mut self, mut group: Vec<Job>) -> Result<(), Moved> {
        while !group.is_empty() {
            let mut seen = HashSet::new();
            let is_twin =
                |job: &Job| job.batch().key.as_ref().is_some_and(|idem| !seen.insert((idem.hk, idem.key)));
            let twin = group.iter().position(is_twin).unwrap_or(group.len());
            let rest = group.split_off(twin);
            if let Err(mut moved) = self.transact(group, group::apply) {
                moved.jobs.extend(rest);
                return Err(moved);
            }
            group = rest;
        }
        Ok(())
    }

    pub(crate) fn fence(&mut self, to: Epoch, job: Job) -> Result<(), Moved> {
        self.transact(vec![job], |session, _, _, until| upkeep::raise(session, to, until))
    }

    /// Takes jobs through a transaction and answers them. As long as COMMIT was not sent, whatever goes wrong is tried
    /// again on a new connection, until nobody waits any more.
    fn transact(
        &mut self,
        mut group: Vec<Job>,
        work: impl Fn(&mut Session, &Core, &[Job], Mono) -> Result<Done, Stop>,
    ) -> Result<(), Moved> {
        loop {
            group = self.core.still_wanted(group, &self.core.why_late());
            if group.is_empty() {
                return Ok(());
            }
            let session = match &mut self.session {
                Some(session) => session,
                none => match self.place.connect(&self.core) {
                    Ok(session) => {
                        *none = Some(session);
                        // This may be a standby that took over without having heard of a rollback.
                        self.stay(&mut group, false)?;
                        continue;
                    }
                    Err(error) => {
                        self.stay(&mut group, false)?;
                        self.core.failed(&chain(&error));
                        self.wait();
                        continue;
                    }
                },
            };
            group.retain(Job::begin);
            let Some(soonest) = group.iter().map(|job| job.deadline).min() else { return Ok(()) };
            let now = self.core.clock.now();
            let done = work(session, &self.core, &group, soonest.max(now + limits::GROUP_TIME_MIN));
            if done.is_err() {
                group.iter().for_each(|job| job.turn.put_back());
            }
            match done {
                Ok((answers, Some(last))) => {
                    self.finish(group, answers, last, now);
                    return Ok(());
                }
                Ok((answers, None)) => {
                    group
                        .into_iter()
                        .zip(answers)
                        .for_each(|(job, written)| self.core.answer((job.reply, written)));
                    return Ok(());
                }
                Err(Stop::Late) => self.core.failed(&SILENT),
                Err(Stop::OutOfUse(error)) => {
                    self.stay(&mut group, true)?;
                    self.core.failed(&error);
                    self.wait();
                }
                Err(Stop::Broken(error)) => {
                    tracing::warn!(
                        shard = self.core.name,
                        error,
                        "a transaction broke off and is done again"
                    );
                    self.wait();
                }
                Err(Stop::Full(error)) => {
                    self.core.failed(&error);
                    for job in std::mem::take(&mut group) {
                        self.core.answer((job.reply, Written::Rejected(Why::ReadOnly)));
                    }
                }
            }
            // Takes back what was begun.
            self.session = None;
        }
    }

    /// Takes the group away, if the file that we came through knows better where the shard is.
    fn stay(&self, group: &mut Vec<Job>, is_out_of_use: bool) -> Result<(), Moved> {
        let (core, place) = (&self.core, &self.place);
        match &core.file {
            Some(path) if forward::leads_back(core, place, is_out_of_use) => {
                Err(Moved { to: Home::File(path.clone()), jobs: std::mem::take(group) })
            }
            _ => Ok(()),
        }
    }

    /// Waits before another try, each time longer, with jitter so that not all come back at once.
    fn wait(&mut self) {
        let most = self.pause.as_micros() as u64;
        let pause = Duration::from_micros(most / 2 + self.rng.below(most / 2 + 1));
        std::thread::sleep(pause);
        self.pause = (self.pause * 2).min(limits::CONNECT_PAUSE_MAX);
    }

    /// Commits, and only then answers. Waits for that as long as the most patient of them does.
    fn finish(&mut self, group: Vec<Job>, answers: Vec<Written>, last: Position, begun: Mono) {
        let Some(session) = &mut self.session else { return };
        let core = &self.core;
        let has_changes = answers.iter().any(|w| matches!(w, Written::Committed { again: false, .. }));
        // Only what clients send: a process that cannot trust its own leases would not even start.
        let planted = core.ack_before_commit && group.iter().all(Job::has_key);
        let until =
            group.iter().map(|job| job.deadline).fold(core.clock.now() + limits::GROUP_TIME_MIN, Mono::max);
        let mut waiting: Vec<_> = group.into_iter().map(|job| job.reply).zip(answers).collect();
        if planted {
            waiting.drain(..).for_each(|answer| core.answer(answer));
            std::thread::sleep(PLANTED_PAUSE);
        }
        let committed = session.commit(until);
        let is_sure = matches!(committed, Committed::Surely);
        if is_sure {
            // Before the answers: whoever has one finds that followers know.
            core.moved_to(last);
        }
        for (reply, written) in waiting {
            core.answer((reply, if is_sure { written } else { in_doubt(written) }));
        }
        if let Committed::Unsure(error) = committed {
            let error = error.map(|error| chain(&error));
            tracing::warn!(
                shard = core.name,
                error,
                "nobody knows whether a commit will last; its callers were told"
            );
            // It may hang there for long, and must not be told to stop.
            self.session = None;
            return;
        }
        if has_changes {
            core.metrics.commits.inc();
        }
        core.metrics.commit_seconds.observe(core.clock.now().since(begun).as_secs_f64());
        core.recovered();
        self.pause = limits::CONNECT_PAUSE_MIN;
    }

    pub(crate) fn tidy(&mut self, epoch: Epoch, wall: Wall) -> usize {
        let Some(session) = &mut self.session else { return 0 };
        let until = self.core.clock.now() + limits::GROUP_TIME_MIN;
        upkeep::tidy(session, epoch, &Due::at(wall), until).unwrap_or_else(|stop| {
            match stop {
                Stop::Late => self.core.failed(&SILENT),
                // The next write goes after it.
                Stop::OutOfUse(_) => {}
                Stop::Broken(error) | Stop::Full(error) => {
                    tracing::warn!(shard = self.core.name, error, "old rows stay for now");
                }
            }
            self.session = None;
            0
        })
    }
}

/// What a caller hears when the COMMIT behind its answer may not last. A refusal that was judged by what is on disk is
/// in doubt with it.
fn in_doubt(written: Written) -> Written {
    match written {
        Written::Committed { .. } | Written::Rejected(Why::Conflict { .. } | Why::KeyReused) => {
            Written::Unknown
        }
        other => other,
    }
}
