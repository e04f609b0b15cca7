//! Taking shards to another database while they are read and written.
//!
//! ```text
//! for all shards:   tables made ──► then for each:   copied ──► compared ──► switched
//!                                                     changes are noted, and taken over all the time
//! ```
//!
//! Triggers in the old file note which rows anybody changes. The copy goes through each table in the order of its keys, and
//! in between takes over what was changed behind it. Then both sides are compared row by row. For the switch the file is
//! locked, so that writers wait; the last changes are taken over; and one transaction of the file gives its tables other
//! names and leaves the new address there. Whoever works on the file follows it.
//!
//! ## What may go wrong
//!
//! Everything before that transaction can be broken off at any point, and nobody notices: the lock ends with the process
//! that holds it, and writers go on where they were. The next try goes on behind the greatest key that has arrived, so
//! no step is written down anywhere. After that transaction there is one truth, and it is elsewhere.
//!
//! The copy is no shard to anybody until all of it is there, and the places for all shards are made before the first one
//! moves. So a process that is told too early to use the new database refuses, instead of beginning there anew.

pub(crate) mod forward;
pub(crate) mod source;
pub(crate) mod table;
mod verify;

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_policy::placement::spread::Spread;
use seawall_policy::{Clock, Mono, Rng};

use self::source::{Changed, Reach, Source};
use self::table::bytes;
use crate::error::OpenError;
use crate::files::Migration;
use crate::limits;
use crate::sql::postgres::{self, Arrival, Place, ServerError, Visit};
use crate::sql::schema::{Identity, Said, Trouble};
use crate::value::Row;

pub use verify::{Sum, Verified, verify};

/// A move of all shards that a data folder has of some sets.
pub struct Move {
    /// The data folder.
    pub from: PathBuf,
    /// The PostgreSQL database they move to.
    pub to: String,
    /// The file with the password for it, as every process that uses the shards finds it.
    pub password_file: Option<PathBuf>,
    /// The sets and their tables. Those that the folder does not have are passed over.
    pub sets: Vec<(&'static str, &'static [Migration])>,
    /// Deadlines and pauses.
    pub clock: Arc<dyn Clock>,
    /// For jitter, and for the ids of sets that have none.
    pub seed: u64,
    /// Faults for drills; none by default.
    pub plants: MovePlants,
}

/// Faults planted on purpose, so that a test or drill can be seen to find them.
#[derive(Debug, Clone, Copy, Default)]
pub struct MovePlants {
    /// What changed since the last look is left behind at the switch.
    pub leave_changes: bool,
}

/// How far a shard is.
#[derive(Debug, Clone, Copy)]
pub struct Progress<'a> {
    /// Its name: `links-0`.
    pub shard: &'a str,
    /// What is being done.
    pub phase: Phase,
    /// Rows done in this phase.
    pub rows: u64,
    /// Rows there are, when they were last counted.
    pub of: u64,
}

/// What is done with a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Its rows are copied.
    Copying,
    /// Both sides are compared.
    Comparing,
    /// Only what changed meanwhile is left, and writers are to wait for it.
    Switching,
}

/// What became of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Moved {
    /// Its name.
    pub shard: String,
    /// Rows copied and compared; none if an earlier try had moved it.
    pub rows: u64,
    /// How long writers waited.
    pub pause: Duration,
}

/// Why a move or a comparison ended. Where nothing else is said the shard is still where it was, and the same move goes on from there.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// Nothing to move.
    #[error("{} has no shards to move; name the folder that `seawall up` was given with --data", path.display())]
    Nothing {
        /// The folder.
        path: PathBuf,
    },
    /// The other place cannot be used.
    #[error("cannot use {to}: {why}")]
    Place {
        /// Its URL.
        to: String,
        /// What is wrong with it.
        why: String,
    },
    /// One side cannot be used, or is not what it should be.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The server did not do a step.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The file did not.
    #[error("the file failed; {}", crate::sql::sqlite::advice(.0))]
    File(#[from] rusqlite::Error),
    /// A value no portable table has.
    #[error("{} has a value that cannot be read: {what}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// It moves, or has moved, to another place.
    #[error("{shard} is moving to {to}, or has moved there; go on with that, or take it back with --cancel")]
    Elsewhere {
        /// The file.
        shard: String,
        /// The other place.
        to: String,
    },
    /// Somebody else is at it.
    #[error("{shard} is being moved by another process; wait for it, or end it")]
    Another {
        /// The shard.
        shard: String,
    },
    /// It cannot be taken back any more.
    #[error("{moved} has moved already, and {left} can only follow: move on")]
    HalfWay {
        /// One that has moved.
        moved: String,
        /// One of the same set that has not.
        left: String,
    },
    /// A row arrived changed, or not at all.
    #[error(
        "{shard} stays where it is: {row} is not the same on both sides; look who else writes there, and the same command copies it anew"
    )]
    Differs {
        /// The shard.
        shard: String,
        /// The row.
        row: String,
    },
    /// The set's tables were changed while it moved.
    #[error("{shard} was brought up to date while it moved; the same command begins anew")]
    Migrated {
        /// The shard.
        shard: String,
    },
    /// Writers went on where they were.
    #[error(
        "the database took more than {:?} for the last changes of {shard}; try again when it has less to do",
        limits::SWITCH_TIME_MAX
    )]
    Slow {
        /// The shard.
        shard: String,
    },
    /// The shard is elsewhere, and only its name is not right yet. Whoever follows it sets that right too.
    #[error("{shard} has moved, but the last step is left; the same command does it")]
    Unfinished {
        /// The shard.
        shard: String,
        /// What was in the way.
        #[source]
        source: OpenError,
    },
    /// Writers were always faster.
    #[error("{shard} changes faster than the changes can be taken over; try again when there is less to do")]
    Behind {
        /// The shard.
        shard: String,
    },
    /// Whoever was told of the progress wanted no more.
    #[error("broken off; the same command goes on with it")]
    Stopped,
}

impl From<Trouble> for MoveError {
    fn from(trouble: Trouble) -> MoveError {
        match trouble {
            Trouble::Engine(error) => error.into(),
            Trouble::Verdict(verdict) => verdict.into(),
        }
    }
}

/// Told of all progress; may have the move end.
type Tell<'t> = dyn FnMut(&Progress<'_>) -> ControlFlow<()> + 't;

impl Move {
    /// Moves all shards, one after another. Blocks; must not be called from async code.
    ///
    /// # Errors
    /// See [`MoveError`]; shards that moved before it stay moved.
    pub fn run(
        &self,
        mut tell: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Moved>, MoveError> {
        let shards = self.shards()?;
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            shard.way()?;
        }
        shards.iter().map(|shard| shard.go(&mut tell)).collect()
    }

    /// Takes back what has not moved yet, and deletes its copy. Not possible where other shards of the same set have moved:
    /// whoever looked for all of them in one place would miss some.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub fn cancel(&self) -> Result<(), MoveError> {
        let shards = self.shards()?;
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            let is_sibling = |other: &&Shard<'_>| other.has_moved && other.identity.set == shard.identity.set;
            if let Some(moved) = shards.iter().find(is_sibling) {
                return Err(MoveError::HalfWay { moved: moved.name.clone(), left: shard.name.clone() });
            }
        }
        let mut copies = Vec::new();
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            let mut source = shard.source()?;
            source.is_noted(&self.to)?;
            if source.take_back()? {
                copies.push(shard);
            }
        }
        // Last: a database that is gone for good keeps no file from moving elsewhere.
        copies.iter().try_for_each(|shard| Ok(postgres::withdraw(&shard.place, &self.clock, shard.id)?))
    }

    /// The shards of the folder.
    fn shards(&self) -> Result<Vec<Shard<'_>>, MoveError> {
        let server = forward::server(&self.to, self.password_file.as_deref());
        let server = server.map_err(|why| MoveError::Place { to: self.to.clone(), why })?;
        let mut shards = Vec::new();
        for (set, migrations) in &self.sets {
            let path = |index: u32| self.from.join(format!("{set}-{index}.db"));
            if !path(0).exists() {
                continue;
            }
            let first = Source::open(&path(0), self.seed)?.said()?;
            let count = u32::try_from(first.number("shards")).unwrap_or(0);
            let all = (0..count).map(|index| Source::open(&path(index), self.seed)?.said());
            let all = all.collect::<Result<Vec<Said>, MoveError>>()?;
            // As many bits as every reader of JSON takes; the same for all shards, whichever was begun with.
            let drawn = (Rng::new(self.seed).next_u64() >> 11).cast_signed();
            let id = all.iter().map(|said| said.number("id")).find(|id| *id >= 0).unwrap_or(drawn);
            for (index, said) in (0..count).zip(&all) {
                let spread = spread(said);
                let identity = Identity { set, index, shards: count, spread };
                said.check(&path(index).display().to_string(), &identity, migrations)?;
                let moved_to = said.0.get(forward::URL);
                if let Some(to) = moved_to.filter(|to| **to != self.to) {
                    let shard = path(index).display().to_string();
                    return Err(MoveError::Elsewhere { shard, to: to.clone() });
                }
                shards.push(Shard {
                    job: self,
                    name: format!("{set}-{index}"),
                    path: path(index),
                    place: Place { server: server.clone(), schema: format!("{set}_{index}") },
                    identity,
                    id,
                    schema: said.number("schema"),
                    migrations,
                    has_moved: moved_to.is_some(),
                });
            }
        }
        if shards.is_empty() {
            return Err(MoveError::Nothing { path: self.from.clone() });
        }
        Ok(shards)
    }
}

/// How a shard says that its set's keys are spread.
fn spread(said: &Said) -> Spread {
    let is = |spread: &Spread| said.0.get("spread").is_some_and(|found| found == spread.as_str());
    // Those made before there was a choice do not say.
    [Spread::Ranges, Spread::RingCrc32].into_iter().find(is).unwrap_or_default()
}

/// A shard that is to move.
struct Shard<'m> {
    job: &'m Move,
    name: String,
    path: PathBuf,
    place: Place,
    identity: Identity,
    id: i64,
    /// The version of its tables.
    schema: i64,
    migrations: &'static [Migration],
    has_moved: bool,
}

impl Shard<'_> {
    fn source(&self) -> Result<Source, MoveError> {
        Source::open(&self.path, self.job.seed)
    }

    /// Nothing moves that differs.
    fn same(&self, odd: Option<String>) -> Result<(), MoveError> {
        odd.map_or(Ok(()), |row| Err(MoveError::Differs { shard: self.name.clone(), row }))
    }

    /// Brings changes to the other side.
    fn take_over(&self, arrival: &mut Arrival, changed: &[(usize, Changed)]) -> Result<(), MoveError> {
        match changed.iter().all(|(_, changed)| changed.keys.is_empty()) {
            true => Ok(()),
            false => self.same(arrival.take_over(changed, None)?.err()),
        }
    }

    /// Both sides, ready for rows.
    fn way(&self) -> Result<Way<'_>, MoveError> {
        let (mut source, clock) = (self.source()?, &self.job.clock);
        // Before anything is begun: an address that is wrong leaves no trace.
        let mut visit = Visit::new(&self.place, clock)?;
        // Another may also have moved it since we looked: its copy is the shard now.
        if !visit.hold()? || source.said()?.0.contains_key(forward::URL) {
            return Err(MoveError::Another { shard: self.name.clone() });
        }
        if !source.is_noted(&self.job.to)? {
            // What was copied while nobody noted changes is worth nothing.
            postgres::withdraw(&self.place, clock, self.id)?;
            source.begin(&self.job.to, self.id, self.schema)?;
        }
        let known = self.migrations.iter().take_while(|m| i64::from(m.version) <= self.schema).count();
        let migrations = &self.migrations[..known];
        let opened = Arrival::open(visit, &self.identity, self.id, migrations, &source.tables);
        if matches!(opened, Err(OpenError::Occupied { .. })) {
            // It moves to another place, if anywhere.
            source.take_back()?;
        }
        let mut arrival = opened?;
        // An earlier try may have come far in any table.
        let reach = (0..source.tables.len()).map(|table| {
            let last = arrival.last(table)?;
            Ok(last.map_or(Reach::Nothing, Reach::UpTo))
        });
        let reach = reach.collect::<Result<_, MoveError>>()?;
        Ok(Way { shard: self, source, arrival, reach })
    }

    fn go(&self, tell: &mut Tell<'_>) -> Result<Moved, MoveError> {
        let mut moved = Moved { shard: self.name.clone(), rows: 0, pause: Duration::ZERO };
        if self.has_moved {
            // Perhaps the very last step is left.
            let finished = postgres::finish(&self.place, &self.job.clock);
            finished.map_err(|source| MoveError::Unfinished { shard: self.name.clone(), source })?;
            return Ok(moved);
        }
        let mut way = self.way()?;
        // Notes that come back are worked off again.
        way.source.sync_commits(false)?;
        let mut all = || {
            way.copy(tell)?;
            moved.rows = way.compare(tell)?;
            moved.pause = way.switch(tell)?;
            Ok(())
        };
        let done = all();
        if matches!(done, Err(MoveError::Differs { .. })) {
            // The next try makes another copy.
            way.source.take_back()?;
        }
        done.map(|()| moved)
    }
}

/// A shard under way.
struct Way<'s> {
    shard: &'s Shard<'s>,
    source: Source,
    arrival: Arrival,
    /// How far each table was copied.
    reach: Vec<Reach>,
}

impl Way<'_> {
    fn copy(&mut self, tell: &mut Tell<'_>) -> Result<(), MoveError> {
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
                let copy = |source: &Source, arrival: &mut Arrival| {
                    let page = source.page(table, last.as_ref(), None)?;
                    arrival.add(table, &page.rows)?;
                    Ok(page)
                };
                let page = match is_chased {
                    true => self.step_held(copy)?,
                    false => self.step(|way| copy(&way.source, &mut way.arrival))?,
                };
                rows += page.rows.len() as u64;
                // What is added behind the last page is noted; who went after it would never end.
                let end = page.rows.last().filter(|_| !page.is_last);
                last = end.map(|row| self.source.tables[table].key_of(row));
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
                    let (source, of) = (&way.source, &way.source.tables[table]);
                    let (page, end, noted) = source.snapshot(|| {
                        let page = source.page(table, after.as_ref(), last.as_ref())?;
                        let end = page.rows.last().filter(|_| !page.is_last).map(|row| of.key_of(row));
                        let noted = source.noted(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
                        Ok((page, end, noted))
                    })?;
                    let noted: HashSet<Vec<u8>> = noted.iter().map(bytes).collect();
                    let rows = way.arrival.fit(table, &page.rows);
                    let there = way.arrival.part(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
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
        let Way { shard, source, arrival, reach } = self;
        arrival.wait_until(shard.job.clock.now() + limits::MOVE_STEP_TIME_MAX);
        let changed = source.snapshot(|| changes(source, reach, limits::SWITCH_CHANGES_MAX as usize))?;
        shard.take_over(arrival, &changed)?;
        if !changed.is_empty() && !source.transaction(|source| source.forget(&changed))? {
            return Err(MoveError::Behind { shard: shard.name.clone() });
        }
        Ok(())
    }

    /// The same while writers wait.
    fn take_some_held(&mut self) -> Result<(), MoveError> {
        let (shard, reach) = (self.shard, self.reach.clone());
        self.step_held(|source, arrival| {
            let changed = changes(source, &reach, limits::SWITCH_CHANGES_MAX as usize)?;
            shard.take_over(arrival, &changed)?;
            match source.forget(&changed)? {
                true => Ok(()),
                false => Err(MoveError::Behind { shard: shard.name.clone() }),
            }
        })
    }

    fn switch(&mut self, tell: &mut Tell<'_>) -> Result<Duration, MoveError> {
        self.arrival.wait_until(Mono(u64::MAX));
        self.arrival.analyze()?;
        for _ in 0..limits::SWITCH_TRIES_MAX {
            // Half of what may be left: the others come while we get there.
            let left = self.catch_up(limits::SWITCH_CHANGES_MAX / 2)?;
            self.tell(tell, Phase::Switching, 0, left)?;
            if let Some(pause) = self.hand_over()? {
                return Ok(pause);
            }
        }
        Err(MoveError::Behind { shard: self.shard.name.clone() })
    }

    /// Takes over the last changes while writers wait, and leaves the file. `None`: there were too many, and writers go on
    /// where they were.
    fn hand_over(&mut self) -> Result<Option<Duration>, MoveError> {
        let Way { shard, source, arrival, reach } = self;
        let job = shard.job;
        source.sync_commits(true)?;
        let begun = source.transaction(|source| {
            let begun = job.clock.now();
            arrival.wait_until(begun + limits::SWITCH_TIME_MAX);
            if source.said()?.number("schema") != shard.schema {
                return Err(MoveError::Migrated { shard: shard.name.clone() });
            }
            let mut changed = changes(source, reach, limits::MOVE_ROWS_MAX)?;
            let count: usize = changed.iter().map(|(_, changed)| changed.keys.len()).sum();
            if count as u64 > limits::SWITCH_CHANGES_MAX || !changed.iter().all(|(_, changed)| changed.is_all)
            {
                return Ok(None);
            }
            if job.plants.leave_changes {
                changed.clear();
            }
            let taken = arrival.take_over(&changed, Some(source.head()?));
            let is_late = job.clock.now() >= begun + limits::SWITCH_TIME_MAX;
            if is_late && taken.is_err() {
                return Err(MoveError::Slow { shard: shard.name.clone() });
            }
            shard.same(taken?.err())?;
            source.leave(&job.to, job.password_file.as_deref())?;
            Ok(Some(begun))
        })?;
        let Some(begun) = begun else { return Ok(None) };
        let pause = job.clock.now().since(begun);
        let finished = postgres::finish(&shard.place, &job.clock);
        finished.map_err(|source| MoveError::Unfinished { shard: shard.name.clone(), source })?;
        Ok(Some(pause))
    }

    /// Works, and rests as long: whoever uses the shard meanwhile has half of the time to himself. Not while changes
    /// pile up: each rest would be more to move.
    fn step<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, MoveError>) -> Result<T, MoveError> {
        let clock = self.shard.job.clock.clone();
        let begun = clock.now();
        self.arrival.wait_until(begun + limits::MOVE_STEP_TIME_MAX);
        let done = work(self)?;
        if self.source.backlog()? <= limits::SWITCH_CHANGES_MAX {
            thread::sleep(clock.now().since(begun));
        }
        Ok(done)
    }

    /// Works while writers wait. Then they have half as long to themselves: however fast they are, less is left each time.
    fn step_held<T>(
        &mut self,
        work: impl FnOnce(&Source, &mut Arrival) -> Result<T, MoveError>,
    ) -> Result<T, MoveError> {
        let Way { shard, source, arrival, .. } = self;
        let (clock, mut begun) = (&shard.job.clock, None);
        let done = source.transaction(|source| {
            let now = *begun.insert(clock.now());
            arrival.wait_until(now + limits::SWITCH_TIME_MAX);
            work(source, arrival)
        })?;
        thread::sleep(begun.map_or(Duration::ZERO, |begun| clock.now().since(begun)) / 2);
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
fn changes(source: &Source, reach: &[Reach], most: usize) -> Result<Vec<(usize, Changed)>, MoveError> {
    let mut all = Vec::new();
    for (table, reach) in reach.iter().enumerate() {
        if let Some(changed) = source.changed(table, reach, most)? {
            all.push((table, changed));
        }
    }
    Ok(all)
}
