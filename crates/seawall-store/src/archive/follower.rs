//! Records which pages of a live file change.
//!
//! ## Why no frame is missed
//!
//! The follower takes a new pin, records the frames up to the last commit, and only then drops its old pin. Frames
//! that it has not recorded are therefore never backfilled, and a WAL that has any cannot be reset.
//!
//! Under sustained writes the WAL would never be reset at all. So the follower runs the WAL checkpoints, which the
//! writers otherwise run between two commits. It holds the write lock from before it drops its pin until it has the
//! next, so that no commit falls in between. It never waits for long readers, which would stall the writers.
//!
//! A reset that these rules do not explain counts as a change to every page.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use super::page_set::PageSet;
use super::pages::{Database, Pages};
use super::pin::{Pin, Pool, Pooled};
use super::wal_index::{Header, Position, WalIndex};
use super::{ReadError, descriptors};
use crate::limits;
use crate::sql::sqlite::is_busy;

/// The WAL size at which the follower runs a WAL checkpoint: 32 MiB. Twice the writers' threshold, which makes up for
/// handing over the write lock.
const RESET_FRAMES: u32 = 2 * limits::CHECKPOINT_PAGES as u32;
/// Growth before the next attempt, if a reader prevented the reset.
const RETRY_FRAMES: u32 = 1024;
/// At 1 GiB, a follower that cannot get the write lock drops its pin, so that the writers can reset the WAL.
const PINNED_FRAMES_MAX: u32 = 256 << 10;

/// About 0.2 s in all. A busy writer releases the lock only for moments, so the pauses are short.
const LOCK_TRIES_MAX: u32 = 2_000;
const LOCK_PAUSE: Duration = Duration::from_micros(50);

/// How long writers may have to wait for recent readers to finish: about 4 ms.
const BACKFILL_TRIES_MAX: u32 = 5;
const BACKFILL_PAUSE: Duration = Duration::from_millis(1);

/// The root pages of the tables that change in an idle system: leases, and the positions that their renewals advance.
/// A restored directory needs none of these changes. Each table normally fits its root page; any other page counts as data.
const BOOKKEEPING_PAGES: &str = "
    SELECT rootpage FROM sqlite_schema WHERE type = 'table' AND (
        name IN ('sw_shard', 'sw_cursor', 'cluster_leases')
        OR sql LIKE '%holder %renewed_at %layout %' -- made by seawall_cluster::ownership_migration
    )";

/// Follows one SQLite file in WAL mode, whichever processes write to it.
pub struct Follower {
    pool: Arc<Pool>,
    database: Database,
    /// The pin, and the position that was recorded just after it was taken.
    pin: Option<(Pooled, Position)>,
    /// Counts the pins of readers.
    readers: Arc<()>,
    /// Frames up to here are in `changed`.
    recorded: Position,
    /// `None` stands for all pages.
    changed: Option<PageSet>,
    /// What [`Follower::maintain`] saw last.
    seen: Header,
    last_attempt: Option<Header>,
    /// The salts of a WAL that must stay unpinned.
    abandoned: Option<[u8; 8]>,
}

/// Whether `file` is a SQLite database in WAL mode.
pub fn is_in_wal_mode(file: &File) -> std::io::Result<bool> {
    let mut header = [0; 19];
    match file.read_exact_at(&mut header, 0) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        result => result.map(|()| header.starts_with(b"SQLite format 3\0") && header[18] == 2),
    }
}

impl Follower {
    /// Opens the file at `path`, which must be the one with this `id`. At first all pages count as changed.
    pub fn open(path: &Path, id: descriptors::FileId) -> Result<Follower, ReadError> {
        let is_replaced = || !fs::metadata(path).is_ok_and(|metadata| descriptors::id(&metadata) == id);
        let opened = Follower::open_any(path);
        if is_replaced() { Err(ReadError::Busy) } else { opened }
    }

    fn open_any(path: &Path) -> Result<Follower, ReadError> {
        // SQLite keeps its other files next to the target of a symbolic link.
        let path = fs::canonicalize(path)?;
        let sibling = |suffix: &str| {
            let mut name = path.clone().into_os_string();
            name.push(suffix);
            descriptors::keep(name.as_ref())
        };
        let pool = Pool::new(path.clone());
        // The first read creates those files, and an open connection keeps them from being deleted.
        let pin = pool.pin()?;
        let database = Database {
            file: descriptors::keep(&path)?,
            wal: sibling("-wal")?,
            index: WalIndex(sibling("-shm")?),
            page_bytes: pin.pragma_query_value(None, "page_size", |row| row.get::<_, u32>(0))? as usize,
        };
        let recorded = database.index.position()?;
        Ok(Follower {
            pool,
            database,
            pin: None,
            readers: Arc::default(),
            recorded,
            changed: None,
            seen: recorded.header,
            last_attempt: None,
            abandoned: None,
        })
    }

    /// Pins the WAL and keeps it short. Call it many times a second while the file is written to. Returns whether there
    /// was a commit since the last call.
    ///
    /// Only one follower of a file may call this, or each would prevent the resets of the other. Without it, all pages
    /// count as changed after each reset.
    pub fn maintain(&mut self) -> Result<bool, ReadError> {
        let result = self.try_maintain();
        if result.as_ref().is_err_and(|error| !matches!(error, ReadError::Busy)) {
            // Writers must not depend on a follower that does not work.
            self.pin = None;
        }
        result
    }

    fn try_maintain(&mut self) -> Result<bool, ReadError> {
        let now = self.database.index.position()?;
        let is_active = std::mem::replace(&mut self.seen, now.header) != now.header;
        if self.abandoned == Some(now.header.salts) {
            return Ok(is_active);
        }
        let should_move = self.pin.as_ref().is_none_or(|(_, pinned)| {
            let is_behind = (pinned.header, pinned.is_backfilled) != (now.header, now.is_backfilled);
            // A pin on a backfilled WAL makes every automatic checkpoint sort all frames before it gives up. Any other
            // pin stays while writers are active, because each move would have them backfill up to it.
            is_behind && (pinned.is_backfilled || !is_active)
        });
        if should_move {
            self.move_pin()?;
        }
        let retry_at = self.last_attempt.filter(|last| last.salts == now.header.salts);
        let due_at = retry_at.map_or(RESET_FRAMES, |last| last.frames + RETRY_FRAMES);
        if now.header.frames >= due_at && Arc::strong_count(&self.readers) == 1 {
            self.last_attempt = Some(now.header);
            self.backfill()?;
        }
        Ok(is_active)
    }

    fn move_pin(&mut self) -> Result<(), ReadError> {
        let pin = self.pool.pin()?;
        let position = self.database.index.position()?;
        self.record(&position)?;
        self.pin = Some((pin, position));
        Ok(())
    }

    /// Backfills the whole WAL, so that the next writer resets it.
    fn backfill(&mut self) -> Result<(), ReadError> {
        let checkpointer = self.pool.get()?;
        let Some(_lock) = self.lock()? else {
            self.move_pin()?;
            if self.recorded.header.frames >= PINNED_FRAMES_MAX {
                (self.pin, self.abandoned) = (None, Some(self.recorded.header.salts));
            }
            return Ok(());
        };
        self.record(&self.database.index.position()?)?;
        self.pin = None;
        let frames = i64::from(self.recorded.header.frames);
        for _ in 0..BACKFILL_TRIES_MAX {
            // Returns -1 if a writer's own checkpoint is running.
            let backfilled =
                checkpointer.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| row.get::<_, i64>(2));
            // After an error, such as a full disk, the pin is still needed.
            let Ok(backfilled) = backfilled else { break };
            if backfilled == frames || (0..frames - i64::from(RETRY_FRAMES)).contains(&backfilled) {
                break;
            }
            sleep(BACKFILL_PAUSE);
        }
        drop(checkpointer);
        self.move_pin()
    }

    fn lock(&self) -> Result<Option<Pooled>, ReadError> {
        let connection = self.pool.get()?;
        for _ in 0..LOCK_TRIES_MAX {
            match connection.execute_batch("BEGIN IMMEDIATE") {
                Ok(()) => return Ok(Some(connection)),
                Err(error) if is_busy(&error) => sleep(LOCK_PAUSE),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// How many frames of the WAL with `header` are recorded. `None` if some may have been missed.
    fn recorded_frames(&self, header: &Header) -> Option<u32> {
        let before = self.recorded;
        if header.salts == before.header.salts {
            Some(before.header.frames).filter(|frames| *frames <= header.frames)
        } else {
            (self.pin.is_some() && before.is_backfilled && header.follows(&before.header)).then_some(0)
        }
    }

    /// Records the pages of the frames up to `now`.
    fn record(&mut self, now: &Position) -> Result<(), ReadError> {
        let header = now.header;
        match (self.recorded_frames(&header), &mut self.changed) {
            (Some(after), Some(changed)) => {
                let mut last = header.frames;
                while last > after {
                    last = self.database.index.visit_block(after, last, |_, page| changed.insert(page))?;
                }
                // Without a pin from before these frames, they may have been overwritten while they were read.
                if header.frames > after && self.database.index.position()?.header.salts != header.salts {
                    self.changed = None;
                }
            }
            _ => self.changed = None,
        }
        self.recorded = *now;
        Ok(())
    }

    /// Whether data may have changed since the last [`Follower::take_changes`]. Lease renewals do not count, and are
    /// taken together with the next change that does.
    pub fn has_changes(&self) -> Result<bool, ReadError> {
        let header = self.position()?.header;
        let Some(changed) = &self.changed else { return Ok(true) };
        let Some(after) = self.recorded_frames(&header) else { return Ok(true) };
        if changed.first(0).is_none() && after == header.frames {
            return Ok(false);
        }

        // A file whose schema cannot be read is still backed up.
        let bookkeeping = self.bookkeeping_pages().unwrap_or_default();
        let mut has_changes = !changed.is_within(&bookkeeping);
        let mut last = header.frames;
        while last > after && !has_changes {
            last = self
                .database
                .index
                .visit_block(after, last, |_, page| has_changes |= !bookkeeping.contains(&page))?;
        }
        Ok(has_changes || self.position()?.header.salts != header.salts)
    }

    fn bookkeeping_pages(&self) -> Result<Vec<u32>, ReadError> {
        let connection = self.pool.get()?;
        let mut statement = connection.prepare_cached(BOOKKEEPING_PAGES)?;
        Ok(statement.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    /// Takes a pin for reading a [`Follower::position`] that is read afterwards.
    pub fn pin(&self) -> Result<Pin, ReadError> {
        Pin::new(&self.pool, &self.readers)
    }

    /// The last commit.
    pub fn position(&self) -> Result<Position, ReadError> {
        self.database.index.position()
    }

    /// Whether there was no commit after `position`.
    pub fn is_at(&self, position: &Position) -> Result<bool, ReadError> {
        Ok(self.database.index.header()? == Some(position.header))
    }

    /// Prepares [`Follower::take_changes`], which then cannot fail, and returns all pages as of `position`. No
    /// [`Follower::maintain`] may come between reading the position and taking the changes.
    pub fn read_at(&mut self, pin: &Pin, position: &Position) -> Result<Pages, ReadError> {
        self.record(position)?;
        let pages = match position.header.pages {
            0 => (self.database.file.metadata()?.len() / self.database.page_bytes as u64) as u32,
            pages => pages,
        };
        Ok(Pages::new(&self.database, pin, position, pages, PageSet::up_to(pages)))
    }

    /// The part of `all`, the last result of [`Follower::read_at`], that changed since the previous call.
    pub fn take_changes(&mut self, pin: &Pin, all: &Pages) -> Option<Pages> {
        let pages = (all.file_len() / self.database.page_bytes as u64) as u32;
        let changed = self.changed.replace(PageSet::default()).unwrap_or_else(|| PageSet::up_to(pages));
        changed.first(0).map(|_| Pages::new(&self.database, pin, &self.recorded, pages, changed))
    }
}
