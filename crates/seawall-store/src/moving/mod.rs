//! Online shard migration: moves live shards from SQLite files to PostgreSQL, and back.
//!
//! ```text
//! tables created ──► copied ──► compared ──► switched ──► soaking ──► completed
//!       └──────────────┴───────────┘            └────────────┘
//!        cancel: drops the copy                  roll back: the same three steps in reverse
//! ```
//!
//! Triggers on the source record the key of every changed row in a change log. The copy scans each table in
//! key order, and between pages applies changes to the rows already copied. Both sides are then compared row
//! by row. The switchover locks the source, which blocks writers, applies the last changes, and in one source
//! transaction deactivates the shard and records its new address. Readers and writers follow that address
//! (`forward`).
//!
//! From then on the server captures changes and the SQLite file keeps its rows, so a rollback has little to
//! copy.
//!
//! ## Failures
//!
//! Everything before that transaction can be interrupted without affecting clients: the lock is released with
//! the process that holds it, and writers continue on the source. The next attempt resumes after the greatest
//! copied key, so no progress needs to be recorded. After that transaction, only the target is authoritative.
//!
//! The copy cannot be opened as a shard until it is complete, and the schemas of all shards are created
//! before the first one moves. A process that is pointed at the new database too early therefore fails to
//! start instead of creating empty shards.
//!
//! [`Reshard`] uses the same transfer to split shards and to move them between databases.

mod error;
pub(crate) mod file;
pub(crate) mod forward;
mod progress;
mod reshard;
mod rollback;
mod shard;
pub(crate) mod source;
pub(crate) mod table;
mod throttle;
pub(crate) mod transfer;
mod verify;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_policy::Clock;

use self::progress::OnProgress;
use self::shard::MovingShard;
use self::source::Source;
use crate::error::OpenError;
use crate::installation::{Engine, Installation};
use crate::layout::address;
use crate::limits;
use crate::sql::postgres::{self, BulkConnection};
use crate::sql::schema::Migration;

pub use self::progress::{MoveFailpoints, MoveReport, Phase, Progress};
pub use error::MoveError;
pub use reshard::{Plan, Reshard, ShardInfo, ShardState, Step};
pub use verify::{TableChecksum, VerifyReport, verify};

/// A move of all shards of the given shard sets in a data directory. All methods block, and must not be
/// called from async code.
pub struct Move {
    /// The data directory.
    pub from: PathBuf,
    /// The PostgreSQL database they move to.
    pub to: String,
    /// The database's password file, at a path that every process using the shards can read.
    pub password_file: Option<PathBuf>,
    /// The shard sets and their migrations. Sets that are not in the data directory are skipped.
    pub sets: Vec<(&'static str, &'static [Migration])>,
    /// The clock for deadlines and pauses.
    pub clock: Arc<dyn Clock>,
    /// Seed for jitter, and for the ids of shard sets that have none.
    pub seed: u64,
    /// Failpoints for drills; none by default.
    pub plants: MoveFailpoints,
}

impl Move {
    /// Moves all shards, one after another.
    ///
    /// Shards that moved before the error stay moved.
    pub fn run(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        let mut address = vec![(address::URL, self.to.clone())];
        address.extend(
            self.password_file.iter().map(|file| (address::PASSWORD_FILE, file.display().to_string())),
        );
        let reports = self.move_all(Some(&address), &mut on_progress)?;
        self.record_engine(Engine::Postgres)?;
        Ok(reports)
    }

    /// Does everything except the switchover. Changes are captured from then on, so [`Move::run`] need not
    /// copy again.
    pub fn prepare(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        self.move_all(None, &mut on_progress)
    }

    fn move_all(
        &self,
        address: Option<&[(&str, String)]>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        let shards = self.recovered_shards()?;
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            shard.transfer()?;
        }
        shards.iter().filter(|shard| !shard.has_moved).try_for_each(MovingShard::create_tombstone)?;
        let move_one = |shard: &MovingShard<'_>| match shard.has_moved {
            true => Ok(shard.unchanged_report()),
            false => match address {
                Some(address) => shard.transfer()?.run(Some(&mut transfer::Address(address)), on_progress),
                None => shard.transfer()?.run(None, on_progress),
            },
        };
        shards.iter().map(move_one).collect()
    }

    /// Streams changes from the server back to the SQLite files for `time`, so that a rollback has little
    /// left to do.
    ///
    /// All shards must have moved.
    pub fn soak(
        &self,
        time: Duration,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<(), MoveError> {
        let shards = self.recovered_shards()?;
        ensure_moved(&shards)?;
        ensure_not_completed(&shards)?;
        let mut transfers =
            shards.iter().map(MovingShard::rollback_transfer).collect::<Result<Vec<_>, _>>()?;
        transfers.iter_mut().try_for_each(|transfer| transfer.copy(&mut on_progress))?;
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            let backlogs = transfers.iter_mut().map(|transfer| transfer.stream(&mut on_progress));
            if backlogs.sum::<Result<u64, _>>()? <= limits::SWITCH_CHANGES_MAX {
                thread::sleep(limits::SOAK_PAUSE);
            }
        }
        Ok(())
    }

    /// Moves shards back into their SQLite files, including everything written since the move. The server
    /// keeps its rows until [`Move::cancel`] or the next move.
    ///
    /// Shards that moved back before the error stay in their SQLite files.
    pub fn roll_back(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        let shards = self.recovered_shards()?;
        ensure_not_completed(&shards)?;
        for shard in shards.iter().filter(|shard| shard.has_moved) {
            if BulkConnection::new(&shard.location, &self.clock)?.is_used_directly()? {
                return Err(MoveError::Named { shard: shard.name.clone() });
            }
        }
        let dir = std::path::absolute(&self.from).unwrap_or_else(|_| self.from.clone());
        let address = [(address::URL, format!("sqlite://{}", dir.display()))];
        let move_back = |shard: &MovingShard<'_>| match shard.has_moved {
            true => shard.rollback_transfer()?.run(Some(&mut transfer::Address(&address)), &mut on_progress),
            false => Ok(shard.unchanged_report()),
        };
        let reports = shards.iter().map(move_back).collect::<Result<_, _>>()?;
        self.record_engine(Engine::Sqlite)?;
        Ok(reports)
    }

    /// Makes the move final: the server stops capturing changes, and the SQLite files keep only the
    /// forwarding address.
    ///
    /// All shards must have moved.
    pub fn complete(&self) -> Result<(), MoveError> {
        let shards = self.recovered_shards()?;
        ensure_moved(&shards)?;
        shards.iter().try_for_each(MovingShard::complete)
    }

    /// Cancels the move of shards that have not switched yet, and deletes their copies. Fails if other shards
    /// of the same shard set have moved, because the shard set would be split between two locations.
    pub fn cancel(&self) -> Result<(), MoveError> {
        let shards = self.shards()?;
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            let is_sibling =
                |other: &&MovingShard<'_>| other.has_moved && other.identity.set == shard.identity.set;
            if let Some(moved) = shards.iter().find(is_sibling) {
                return Err(MoveError::HalfWay { moved: moved.name.clone(), left: shard.name.clone() });
            }
        }
        let mut copies = Vec::new();
        for shard in shards.iter().filter(|shard| !shard.has_moved) {
            let mut file = shard.lock_file()?;
            file.is_capturing(&self.to)?;
            file.stop_capture()?;
            // The shard may have switched just now.
            if !file.meta()?.0.contains_key(address::URL) {
                copies.push((shard, file));
            }
        }
        // Drop the copies last, so that a permanently lost database does not stop a SQLite file from moving
        // elsewhere.
        for (shard, _lock) in &copies {
            for location in [&shard.location].into_iter().chain(&shard.tombstone()) {
                postgres::drop_copy(location, &self.clock, shard.id)?;
            }
        }
        Ok(())
    }

    fn installation(&self) -> Result<Option<Installation>, OpenError> {
        Ok(Installation::find(&self.from, &self.clock)?)
    }

    /// Running processes follow a move without opening their sets again, so they do not record it.
    fn record_engine(&self, engine: Engine) -> Result<(), MoveError> {
        let Some(installation) = self.installation()? else { return Ok(()) };
        for shard in self.shards()? {
            installation.record_engine(shard.identity.set, engine).map_err(OpenError::from)?;
        }
        Ok(())
    }

    /// Lists the shards, after finishing any interrupted switchover.
    fn recovered_shards(&self) -> Result<Vec<MovingShard<'_>>, MoveError> {
        let mut shards = self.shards()?;
        for shard in shards.iter_mut().filter(|shard| shard.has_moved) {
            shard.has_moved = forward::finish_switchover(&shard.path, &shard.location, &self.clock)?;
        }
        Ok(shards)
    }
}

fn ensure_moved(shards: &[MovingShard<'_>]) -> Result<(), MoveError> {
    let unmoved = shards.iter().find(|shard| !shard.has_moved);
    unmoved.map_or(Ok(()), |shard| Err(MoveError::NotMoved { shard: shard.name.clone() }))
}

fn ensure_not_completed(shards: &[MovingShard<'_>]) -> Result<(), MoveError> {
    let completed = shards.iter().find(|shard| shard.is_completed);
    completed.map_or(Ok(()), |shard| Err(MoveError::Completed { shard: shard.name.clone() }))
}

#[doc(hidden)]
#[deprecated = "use `MoveFailpoints`"]
pub type MovePlants = MoveFailpoints;

#[doc(hidden)]
#[deprecated = "use `MoveReport`"]
pub type Moved = MoveReport;

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use verify::{Sum, Verified};
