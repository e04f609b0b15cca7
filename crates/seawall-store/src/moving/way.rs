//! One shard from one side to the other, whichever engines they are: copy, compare, switch.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::ControlFlow;
use std::thread;
use std::time::Duration;

use seawall_policy::Mono;

use super::shard::Shard;
use super::source::{Changed, Head, Reach, Source};
use super::table::bytes;
use super::throttle::Throttle;
use super::{MoveError, Moved, Phase, Progress, Tell, forward};
use crate::limits;
use crate::value::{Row, Rows};

/// The side that a shard moves to. Nobody else uses it before [`Target::finish`]; its tables have the source's numbers.
pub(crate) trait Target {
    /// Bounds all that follows, where somebody else is waited for.
    fn wait_until(&mut self, _until: Mono) {}

    /// Has the planner know the tables before anybody depends on it, where plans go by that.
    fn analyze(&mut self) -> Result<(), MoveError> {
        Ok(())
    }

    /// Rows of the other side as they are kept here.
    fn fit<'r>(&self, table: usize, rows: &'r [Row]) -> Cow<'r, [Row]>;

    /// The greatest key that is here. Rows come in the order of their keys, so it tells how far an earlier try got.
    fn last(&mut self, table: usize) -> Result<Option<Row>, MoveError>;

    /// Adds the next rows of a table.
    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError>;

    /// Takes over rows that were changed, all in one durable transaction, and with them the head if it is given. What was
    /// written is read again; the answer is the first row that is not as it was sent.
    fn take_over(
        &mut self,
        all: &[(usize, Changed)],
        head: Option<Head>,
    ) -> Result<Option<String>, MoveError>;

    /// The rows behind one key up to another.
    fn part(&mut self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Rows, MoveError>;

    /// Puts the shard into use here, once the source has left it by this switch.
    fn finish(&mut self, switch: i64) -> Result<(), MoveError>;
}

/// A shard under way.
pub(super) struct Way<'s, S, T> {
    shard: &'s Shard<'s>,
    source: S,
    target: T,
    /// The version of the tables on both sides.
    schema: i64,
    /// How far each table was copied.
    reach: Vec<Reach>,
    throttle: Throttle,
}

impl<'s, S: Source, T: Target> Way<'s, S, T> {
    pub(super) fn new(
        shard: &'s Shard<'s>,
        source: S,
        mut target: T,
        schema: i64,
    ) -> Result<Self, MoveError> {
        // An earlier try may have come far in any table.
        let reach = (0..source.tables().len())
            .map(|table| Ok(target.last(table)?.map_or(Reach::Nothing, Reach::UpTo)));
        let reach = reach.collect::<Result<_, MoveError>>()?;
        // Notes that come back are worked off again.
        source.sync_commits(false)?;
        Ok(Way { shard, source, target, schema, reach, throttle: Throttle::default() })
    }

    /// Copies and compares; where there is an address to leave behind, switches too.
    pub(super) fn go(
        mut self,
        address: Option<&[(&str, String)]>,
        tell: &mut Tell<'_>,
    ) -> Result<Moved, MoveError> {
        let mut all = || {
            self.copy(tell)?;
            let rows = self.compare(tell)?;
            let pause = address.map_or(Ok(Duration::ZERO), |address| self.switch(address, tell))?;
            Ok(Moved { shard: self.shard.name.clone(), rows, pause })
        };
        let done = all();
        if matches!(done, Err(MoveError::Differs { .. })) {
            // The next try makes another copy.
            self.source.stop_noting()?;
        }
        done
    }

    /// Takes over some of what has changed in a shard that was copied; gives how much is left.
    pub(super) fn stream(&mut self, tell: &mut Tell<'_>) -> Result<u64, MoveError> {
        self.take_some()?;
        let left = self.source.backlog()?;
        self.tell(tell, Phase::Streaming, 0, left).map(|()| left)
    }

    pub(super) fn copy(&mut self, tell: &mut Tell<'_>) -> Result<(), MoveError> {
        let counts = self.source.counts()?;
        let of = counts.iter().sum();
        let mut rows = 0;
        for (table, had) in counts.into_iter().enumerate() {
            let mut last = match &self.reach[table] {
                Reach::UpTo(key) => Some(key.clone()),
                Reach::Nothing | Reach::All => None,
            };
            let before = rows;
            loop {
                // Rows that are added behind the last one, as events are, would be followed for as long as they come: writers wait
                // for the rest.
                let is_chased = rows - before > had + limits::MOVE_BACKLOG_MAX;
                let copy = |source: &S, target: &mut T| {
                    let page = source.page(table, last.as_ref(), None)?;
                    target.add(table, &page.rows)?;
                    Ok((page.rows.len() as u64, page))
                };
                let (count, page) = match is_chased {
                    true => self.step_held(copy)?,
                    false => self.step(|way| copy(&way.source, &mut way.target))?,
                };
                rows += count;
                // What is added behind the last page is noted; who went after it would never end.
                let end = page.rows.last().filter(|_| !page.is_last);
                last = end.map(|row| self.source.tables()[table].key_of(row));
                self.reach[table] = last.clone().map_or(Reach::All, Reach::UpTo);
                if !is_chased || page.is_last {
                    self.catch_up(limits::MOVE_BACKLOG_MAX)?;
                }
                self.tell(tell, Phase::Copying, rows, of)?;
                if page.is_last {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Compares all rows with their copies. Those that were changed and not taken over yet are left out; their turn comes. So
    /// does that of rows that are added behind the last one meanwhile: who went after them might never end.
    fn compare(&mut self, tell: &mut Tell<'_>) -> Result<u64, MoveError> {
        self.catch_up(limits::SWITCH_CHANGES_MAX)?;
        let of = self.source.counts()?.iter().sum();
        let mut rows = 0;
        for table in 0..self.reach.len() {
            let (last, mut after) = (self.source.last(table)?, None::<Row>);
            loop {
                self.catch_up(limits::MOVE_BACKLOG_MAX)?;
                let (count, end) = self.step(|way| {
                    let (source, of) = (&way.source, &way.source.tables()[table]);
                    let (page, end, noted) = source.snapshot(|| {
                        let page = source.page(table, after.as_ref(), last.as_ref())?;
                        let end = page.rows.last().filter(|_| !page.is_last).map(|row| of.key_of(row));
                        let noted = source.noted(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
                        Ok((page, end, noted))
                    })?;
                    let noted: HashSet<Vec<u8>> = noted.iter().map(bytes).collect();
                    let rows = way.target.fit(table, &page.rows);
                    let there = way.target.part(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
                    way.shard.same(of.differing(&rows, &there, |key| noted.contains(&bytes(key))))?;
                    Ok((rows.len(), end))
                })?;
                (rows, after) = (rows + count as u64, end);
                self.tell(tell, Phase::Comparing, rows, of)?;
                // Of a table that was empty there is no last one, and nothing to go after.
                if after.is_none() || last.is_none() {
                    break;
                }
            }
        }
        Ok(rows)
    }

    /// Takes over changes until no more than `most` are left; gives how many. Writers who are faster wait for the next steps.
    fn catch_up(&mut self, most: u64) -> Result<u64, MoveError> {
        let is_far_behind = self.source.backlog()? > limits::MOVE_BACKLOG_MAX;
        let (mut before, mut held) = (u64::MAX, if is_far_behind { limits::CATCH_UP_STEPS_HELD } else { 0 });
        for _ in 0..limits::CATCH_UP_STEPS_MAX {
            let is_held = held > 0;
            if is_held {
                self.take_some_held()?
            } else {
                self.take_some()?
            }
            let left = self.source.backlog()?;
            if left <= most {
                return Ok(left);
            }
            held = match is_held {
                true => held - 1,
                false if left >= before => limits::CATCH_UP_STEPS_HELD,
                false => 0,
            };
            before = left;
        }
        Err(MoveError::Behind { shard: self.shard.name.clone() })
    }

    /// Takes over the first changes of each table. Fewer than a page has rows: a table that grew by a page for each one that
    /// is copied would be many times its size at the end.
    fn take_some(&mut self) -> Result<(), MoveError> {
        let Way { shard, source, target, reach, .. } = self;
        target.wait_until(shard.job.clock.now() + limits::MOVE_STEP_TIME_MAX);
        let changed = source.snapshot(|| changes(source, reach, limits::SWITCH_CHANGES_MAX as usize))?;
        shard.take_over(target, &changed)?;
        if !changed.is_empty() && !source.forget_now(&changed)? {
            return Err(MoveError::Behind { shard: shard.name.clone() });
        }
        Ok(())
    }

    /// The same while writers wait.
    fn take_some_held(&mut self) -> Result<(), MoveError> {
        let (shard, reach) = (self.shard, self.reach.clone());
        self.step_held(|source, target| {
            let changed = changes(source, &reach, limits::SWITCH_CHANGES_MAX as usize)?;
            shard.take_over(target, &changed)?;
            match source.forget(&changed)? {
                true => Ok((limits::SWITCH_CHANGES_MAX, ())),
                false => Err(MoveError::Behind { shard: shard.name.clone() }),
            }
        })?;
        Ok(())
    }

    fn switch(&mut self, address: &[(&str, String)], tell: &mut Tell<'_>) -> Result<Duration, MoveError> {
        self.target.wait_until(Mono(u64::MAX));
        self.target.analyze()?;
        for _ in 0..limits::SWITCH_TRIES_MAX {
            // Half of what may be left: the others come while we get there.
            let left = self.catch_up(limits::SWITCH_CHANGES_MAX / 2)?;
            self.tell(tell, Phase::Switching, 0, left)?;
            if let Some(pause) = self.hand_over(address)? {
                return Ok(pause);
            }
        }
        Err(MoveError::Behind { shard: self.shard.name.clone() })
    }

    /// Takes over the last changes while writers wait, and leaves the source. `None`: there were too many, and writers go on
    /// where they were.
    fn hand_over(&mut self, address: &[(&str, String)]) -> Result<Option<Duration>, MoveError> {
        let Way { shard, source, target, schema, reach, .. } = self;
        let job = shard.job;
        source.sync_commits(true)?;
        let switched = source.transaction(|source| {
            let begun = job.clock.now();
            target.wait_until(begun + limits::SWITCH_TIME_MAX);
            if source.said()?.number("schema") != *schema {
                return Err(MoveError::Migrated { shard: shard.name.clone() });
            }
            let mut changed = changes(source, reach, limits::MOVE_ROWS_MAX)?;
            let count: usize = changed.iter().map(|(_, changed)| changed.keys.len()).sum();
            if count as u64 > limits::SWITCH_CHANGES_MAX || !changed.iter().all(|(_, changed)| changed.is_all)
            {
                return Ok(None);
            }
            if !source.forget(&changed)? {
                return Err(MoveError::Behind { shard: shard.name.clone() });
            }
            if job.plants.leave_changes {
                changed.clear();
            }
            let mut head = source.head()?;
            // A try that fails leaves its number at the target, and in backups of it: the next must have another.
            head.switch = head.switch.max(job.clock.wall().0);
            let taken = target.take_over(&changed, Some(head));
            let is_late = job.clock.now() >= begun + limits::SWITCH_TIME_MAX;
            if is_late && taken.is_err() {
                return Err(MoveError::Slow { shard: shard.name.clone() });
            }
            shard.same(taken?)?;
            source.leave(&[address, &[(forward::SWITCH, head.switch.to_string())]].concat())?;
            Ok(Some((begun, head.switch)))
        })?;
        let Some((begun, switch)) = switched else { return Ok(None) };
        let unfinished =
            |source| MoveError::Unfinished { shard: shard.name.clone(), source: Box::new(source) };
        target.wait_until(job.clock.now() + limits::MOVE_STEP_TIME_MAX);
        target.finish(switch).map_err(unfinished)?;
        Ok(Some(job.clock.now().since(begun)))
    }

    /// Works, and rests as long: whoever uses the shard meanwhile has half of the time to himself. Not while changes
    /// pile up: each rest would be more to move.
    fn step<R>(&mut self, work: impl FnOnce(&mut Self) -> Result<R, MoveError>) -> Result<R, MoveError> {
        let clock = self.shard.job.clock.clone();
        let begun = clock.now();
        self.target.wait_until(begun + limits::MOVE_STEP_TIME_MAX);
        let done = work(self)?;
        if self.source.backlog()? <= limits::SWITCH_CHANGES_MAX {
            thread::sleep(clock.now().since(begun));
        }
        Ok(done)
    }

    /// Works while writers wait. Then they have some time to themselves, by how many rows the work says it moved.
    fn step_held<R>(
        &mut self,
        work: impl FnOnce(&S, &mut T) -> Result<(u64, R), MoveError>,
    ) -> Result<(u64, R), MoveError> {
        let Way { shard, source, target, throttle, .. } = self;
        let (clock, mut begun) = (&shard.job.clock, None);
        let done = source.transaction(|source| {
            let now = *begun.insert(clock.now());
            target.wait_until(now + limits::SWITCH_TIME_MAX);
            throttle.hold(source.backlog()?);
            let (moved, done) = work(source, target)?;
            throttle.release(moved, source.backlog()?);
            Ok((moved, done))
        })?;
        thread::sleep(throttle.rest(begun.map_or(Duration::ZERO, |begun| clock.now().since(begun))));
        Ok(done)
    }

    fn tell(&self, tell: &mut Tell<'_>, phase: Phase, rows: u64, of: u64) -> Result<(), MoveError> {
        match tell(&Progress { shard: &self.shard.name, phase, rows, of }) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(MoveError::Stopped),
        }
    }
}

/// What is noted of all tables, as far as they were copied; so much at most of each.
fn changes(source: &impl Source, reach: &[Reach], most: usize) -> Result<Vec<(usize, Changed)>, MoveError> {
    let mut all = Vec::new();
    for (table, reach) in reach.iter().enumerate() {
        if let Some(changed) = source.changed(table, reach, most)? {
            all.push((table, changed));
        }
    }
    Ok(all)
}

impl Shard<'_> {
    /// Nothing moves that differs.
    fn same(&self, odd: Option<String>) -> Result<(), MoveError> {
        odd.map_or(Ok(()), |row| Err(MoveError::Differs { shard: self.name.clone(), row }))
    }

    /// Brings changes to the other side.
    fn take_over(&self, target: &mut impl Target, changed: &[(usize, Changed)]) -> Result<(), MoveError> {
        match changed.iter().all(|(_, changed)| changed.keys.is_empty()) {
            true => Ok(()),
            false => self.same(target.take_over(changed, None)?),
        }
    }
}
