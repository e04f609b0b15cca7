//! Taking shards to another database while they are read and written, and back.
//!
//! ```text
//! tables made ──► copied ──► compared ──► switched ──► soaking ──► completed
//!      └────────────┴────────────┘           └────────────┘
//!        cancel: the copy goes                 roll back: the same three steps the other way
//! ```
//!
//! Triggers at the source note which rows anybody changes. The copy goes through each table in the order of its keys, and
//! in between takes over what was changed behind it. Then both sides are compared row by row. For the switch the source is
//! locked, so that writers wait; the last changes are taken over; and one transaction of the source puts the shard out of use
//! there and leaves the new address. Whoever works on it follows (`forward`).
//!
//! From then on the server notes changes and the file keeps its rows, so the way back begins with nearly all of it copied.
//!
//! ## What may go wrong
//!
//! Everything before that transaction can be broken off at any point, and nobody notices: the lock ends with the process
//! that holds it, and writers go on where they were. The next try goes on behind the greatest key that has arrived, so
//! no step is written down anywhere. After that transaction there is one truth, and it is elsewhere.
//!
//! The copy is no shard to anybody until all of it is there, and the places for all shards are made before the first one
//! moves. So a process that is told too early to use the new database refuses, instead of beginning there anew.

mod back;
mod error;
mod file;
pub(crate) mod forward;
mod shard;
pub(crate) mod source;
pub(crate) mod table;
mod throttle;
mod verify;
pub(crate) mod way;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_policy::placement::spread::Spread;

use self::shard::Shard;
use self::source::Source;
use crate::files::Migration;
use crate::limits;
use crate::sql::postgres::{self, Visit};
use crate::sql::schema::Said;

pub use error::MoveError;
pub use verify::{Sum, Verified, verify};

/// A move of all shards that a data folder has of some sets. All its steps block, and must not be called from async code.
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
    /// It has moved, and what changes is taken back to its file.
    Streaming,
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

/// Told of all progress; may have the move end.
type Tell<'t> = dyn FnMut(&Progress<'_>) -> ControlFlow<()> + 't;

impl Move {
    /// Moves all shards, one after another.
    ///
    /// # Errors
    /// See [`MoveError`]; shards that moved before it stay moved.
    pub fn run(
        &self,
        mut tell: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Moved>, MoveError> {
        let mut address = vec![(forward::URL, self.to.clone())];
        address.extend(
            self.password_file.iter().map(|file| (forward::PASSWORD_FILE, file.display().to_string())),
        );
        self.go(Some(&address), &mut tell)
    }

    /// Does all but the switch. Changes are noted from then on, so [`Move::run`] need not copy again.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub fn prepare(
        &self,
        mut tell: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Moved>, MoveError> {
        self.go(None, &mut tell)
    }

    fn go(&self, address: Option<&[(&str, String)]>, tell: &mut Tell<'_>) -> Result<Vec<Moved>, MoveError> {
        let shards = self.settled()?;
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            shard.way()?;
        }
        let go = |shard: &Shard<'_>| {
            if shard.has_moved { Ok(shard.untouched()) } else { shard.way()?.go(address, tell) }
        };
        shards.iter().map(go).collect()
    }

    /// For so long, takes what changes on the server back to the files, so that a rollback has little left to do.
    ///
    /// # Errors
    /// See [`MoveError`]; all shards must have moved.
    pub fn soak(
        &self,
        time: Duration,
        mut tell: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<(), MoveError> {
        let shards = self.settled()?;
        have_moved(&shards)?;
        can_come_back(&shards)?;
        let mut ways = shards.iter().map(Shard::way_back).collect::<Result<Vec<_>, _>>()?;
        ways.iter_mut().try_for_each(|way| way.copy(&mut tell))?;
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            let left = ways.iter_mut().map(|way| way.stream(&mut tell)).sum::<Result<u64, _>>()?;
            if left <= limits::SWITCH_CHANGES_MAX {
                thread::sleep(limits::SOAK_PAUSE);
            }
        }
        Ok(())
    }

    /// Brings the shards that have moved back into their files, with all that was written since. The server keeps its rows
    /// until [`Move::cancel`] or the next move.
    ///
    /// # Errors
    /// See [`MoveError`]; shards that came back before it stay there.
    pub fn roll_back(
        &self,
        mut tell: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<Moved>, MoveError> {
        let shards = self.settled()?;
        can_come_back(&shards)?;
        for shard in shards.iter().filter(|shard| shard.has_moved) {
            if Visit::new(&shard.place, &self.clock)?.is_named()? {
                return Err(MoveError::Named { shard: shard.name.clone() });
            }
        }
        let folder = std::path::absolute(&self.from).unwrap_or_else(|_| self.from.clone());
        let address = [(forward::URL, format!("sqlite://{}", folder.display()))];
        let go = |shard: &Shard<'_>| match shard.has_moved {
            true => shard.way_back()?.go(Some(&address), &mut tell),
            false => Ok(shard.untouched()),
        };
        shards.iter().map(go).collect()
    }

    /// Gives up the way back: the server notes changes no longer, and the files keep nothing but the address.
    ///
    /// # Errors
    /// See [`MoveError`]; all shards must have moved.
    pub fn complete(&self) -> Result<(), MoveError> {
        let shards = self.settled()?;
        have_moved(&shards)?;
        shards.iter().try_for_each(Shard::complete)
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
            let mut file = shard.file()?;
            file.is_noted(&self.to)?;
            file.stop_noting()?;
            // It may have left just before.
            if !file.said()?.0.contains_key(forward::URL) {
                copies.push((shard, file));
            }
        }
        // Last: a database that is gone for good keeps no file from moving elsewhere.
        copies
            .iter()
            .try_for_each(|(shard, _held)| Ok(postgres::withdraw(&shard.place, &self.clock, shard.id)?))
    }

    /// The shards, after the last step of any switch that was broken off.
    fn settled(&self) -> Result<Vec<Shard<'_>>, MoveError> {
        let mut shards = self.shards()?;
        for shard in shards.iter_mut().filter(|shard| shard.has_moved) {
            shard.has_moved = forward::settle(&shard.path, &shard.place, &self.clock)?;
        }
        Ok(shards)
    }
}

fn have_moved(shards: &[Shard<'_>]) -> Result<(), MoveError> {
    let stayed = shards.iter().find(|shard| !shard.has_moved);
    stayed.map_or(Ok(()), |shard| Err(MoveError::NotMoved { shard: shard.name.clone() }))
}

fn can_come_back(shards: &[Shard<'_>]) -> Result<(), MoveError> {
    let completed = shards.iter().find(|shard| shard.is_completed);
    completed.map_or(Ok(()), |shard| Err(MoveError::Completed { shard: shard.name.clone() }))
}

/// How a shard says that its set's keys are spread.
fn spread(said: &Said) -> Spread {
    let is = |spread: &Spread| said.0.get("spread").is_some_and(|found| found == spread.as_str());
    // Those made before there was a choice do not say.
    [Spread::Ranges, Spread::RingCrc32].into_iter().find(is).unwrap_or_default()
}
