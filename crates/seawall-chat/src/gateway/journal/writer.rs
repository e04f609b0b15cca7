//! Appends batches to the journal, rolls segments and deletes expired ones.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::Position;

use super::super::entry::{Checkpoint, Entry, EntryBody};
use super::format::{LOCK, SegmentHeader, put_entry, put_preamble, put_record, segment_path};
use super::{BUFFER_BYTES_MAX, JournalError, dir};

/// The location and limits of a journal.
#[derive(Debug, Clone)]
pub struct Options {
    /// The directory that holds the journals of all gateways.
    pub root: PathBuf,
    /// This gateway's id: a few letters and digits, never reused.
    pub gateway: String,
    /// The kernel's boot id, from [`super::boot_id`].
    pub boot_id: String,
    /// The history of each shard.
    pub histories: Box<[u64]>,
    /// Age at which a segment is rolled, which keeps checkpoints recent. The gateway uses 60 s.
    pub segment_age: Duration,
    /// Size at which a segment is rolled. The gateway uses 64 MiB.
    pub segment_bytes: u64,
    /// How long a segment is kept after no checkpoint needs it. At least 10 min, longer than the session TTL.
    pub retention: Duration,
    /// The `no-journal` failpoint: entries are not written.
    pub skip_writes: bool,
}

impl Options {
    pub(super) fn header(&self, index: u64, after: u64, positions: Box<[Position]>) -> SegmentHeader {
        let is_first_history = self.histories.iter().all(|history| *history == 0);
        let histories = if is_first_history { Box::default() } else { self.histories.clone() };
        let (gateway, boot_id) = (self.gateway.clone(), self.boot_id.clone());
        SegmentHeader { gateway, boot_id, index, after, positions, histories }
    }
}

/// Approximate bytes of checkpoints per record: about a thousand sessions with hundreds of guilds each.
const CHECKPOINT_RECORD_BYTES: usize = 4 << 20;

/// Writes this gateway's journal with blocking I/O, one batch at a time.
#[derive(Debug)]
pub struct Writer {
    options: Options,
    dir: PathBuf,
    /// Closing this file releases the directory lock.
    _lock: File,
    active: Segment,
    /// Closed segments, oldest first.
    closed: VecDeque<ClosedSegment>,
    /// The LSN of the last numbered entry.
    head: u64,
    /// The change stream positions that the written and buffered entries cover.
    positions: Box<[Position]>,
    /// A reusable buffer for the next record.
    scratch: Vec<u8>,
    /// Records that were accepted while the file could not be written.
    buffered: Vec<u8>,
    /// The last write failed, and the error has been logged.
    is_failing: bool,
}

#[derive(Debug)]
struct Segment {
    index: u64,
    file: File,
    /// The length up to the end of the last complete record.
    len: u64,
    created_at: Mono,
}

#[derive(Debug)]
struct ClosedSegment {
    index: u64,
    /// The LSN of the segment's last numbered entry.
    last_lsn: u64,
    /// Since when no checkpoint in the newest segment has needed it.
    idle_since: Option<Mono>,
}

impl Writer {
    /// Creates an empty journal in its own directory.
    ///
    /// # Errors
    /// The directory cannot be written or is locked.
    pub fn create(options: Options, now: Mono, positions: &[Position]) -> Result<Writer, JournalError> {
        let dir = dir(&options.root, &options.gateway);
        let lock = lock(&dir)?;
        let header = options.header(1, 0, positions.into());
        let mut bytes = Vec::new();
        put_header(&mut bytes, &header)?;
        let active = create_segment(&dir, &header, &bytes, now)?;
        Ok(Writer {
            options,
            dir,
            _lock: lock,
            active,
            closed: VecDeque::new(),
            head: 0,
            positions: header.positions,
            scratch: Vec::new(),
            buffered: Vec::new(),
            is_failing: false,
        })
    }

    /// The LSN of the last numbered entry.
    #[must_use]
    pub fn head(&self) -> u64 {
        self.head
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes entries as one atomic batch. Numbered entries must continue from [`Writer::head`]. A batch with
    /// durable events, or view changes caused by them, must end with [`EntryBody::Progress`], which tells a
    /// reader where to continue in the change stream.
    ///
    /// # Errors
    /// Nothing was written, so none of the entries may be dispatched. Retry later: disk space may have been
    /// freed.
    pub fn append<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) -> Result<(), JournalError> {
        self.append_within(entries, 0)
    }

    /// Like [`Writer::append`], but keeps the batch in memory if the file cannot be written. Its entries may not be
    /// dispatched while [`Writer::has_buffered`].
    ///
    /// # Errors
    /// The batch is too large, or the buffer is full. Nothing has changed.
    pub fn append_or_buffer(&mut self, entries: &[Entry]) -> Result<(), JournalError> {
        self.append_within(entries, BUFFER_BYTES_MAX)
    }

    #[must_use]
    pub fn has_buffered(&self) -> bool {
        !self.buffered.is_empty()
    }

    /// Writes the buffered batches.
    ///
    /// # Errors
    /// The file still cannot be written, and they stay buffered.
    pub fn flush(&mut self) -> Result<(), JournalError> {
        if !self.has_buffered() {
            return Ok(());
        }
        self.scratch.clear();
        let written = self.write();
        self.log_transition(&written);
        written
    }

    fn append_within<'a>(
        &mut self,
        entries: impl IntoIterator<Item = &'a Entry>,
        buffer_limit: usize,
    ) -> Result<(), JournalError> {
        self.scratch.clear();
        let (mut head, mut progress) = (self.head, None);
        put_record(&mut self.scratch, |out| {
            for entry in entries {
                head += u64::from(entry.body.is_numbered());
                if let EntryBody::Progress { positions } = &entry.body {
                    progress = Some(positions);
                }
                assert_eq!(
                    entry.lsn, head,
                    "numbered entries must be consecutive, and metadata must repeat the last LSN"
                );
                put_entry(out, entry);
            }
        })?;
        let written = self.write();
        self.log_transition(&written);
        match written {
            Err(_) if self.buffered.len() < buffer_limit => self.buffered.extend_from_slice(&self.scratch),
            written => written?,
        }
        self.head = head;
        if let Some(positions) = progress {
            self.positions.clone_from(positions);
        }
        Ok(())
    }

    /// Writes the buffered records and the scratch buffer after the last complete record.
    fn write(&mut self) -> Result<(), JournalError> {
        if self.options.skip_writes {
            return Ok(());
        }
        let Segment { file, len, index, .. } = &mut self.active;
        let written = (|| {
            if self.is_failing {
                // The previous attempt may have left a partial record.
                file.set_len(*len)?;
                file.seek(SeekFrom::Start(*len))?;
            }
            file.write_all(&self.buffered)?;
            file.write_all(&self.scratch)
        })();
        written.map_err(|source| JournalError::Segment { file: segment_path(&self.dir, *index), source })?;
        *len += (self.buffered.len() + self.scratch.len()) as u64;
        self.buffered = Vec::new();
        Ok(())
    }

    /// Logs once when writes start failing, and once when they recover.
    fn log_transition<T>(&mut self, result: &Result<T, JournalError>) {
        match result {
            Err(error) if !self.is_failing => {
                let source = std::error::Error::source(error).map(ToString::to_string);
                tracing::error!(%error, source, "cannot write journal, dispatch is paused");
            }
            Ok(_) if self.is_failing => tracing::info!("journal writes recovered"),
            _ => {}
        }
        self.is_failing = result.is_err();
    }

    /// Whether the segment is old or large enough for [`Writer::roll`].
    #[must_use]
    pub fn is_due(&self, now: Mono) -> bool {
        now.since(self.active.created_at) >= self.options.segment_age
            || self.active.len >= self.options.segment_bytes
    }

    /// Starts a new segment with the checkpoints of all resumable sessions, and deletes segments that have
    /// been unneeded for the retention time.
    ///
    /// # Errors
    /// The current segment stays open, and can still be appended to if there is space.
    pub fn roll<'a>(
        &mut self,
        now: Mono,
        checkpoints: impl IntoIterator<Item = &'a Checkpoint>,
    ) -> Result<(), JournalError> {
        self.flush()?;
        // Use the written positions, not pending ones: a reader skips all events up to these.
        let header = self.options.header(self.active.index + 1, self.head, self.positions.clone());
        // A replay from the lowest checkpoint needs every entry after it.
        let mut floor = self.head;
        let mut bytes = Vec::new();
        put_header(&mut bytes, &header)?;
        let mut checkpoints = checkpoints.into_iter().peekable();
        while checkpoints.peek().is_some() {
            put_record(&mut bytes, |out| {
                let start = out.len();
                while out.len() - start < CHECKPOINT_RECORD_BYTES
                    && let Some(checkpoint) = checkpoints.next()
                {
                    floor = floor.min(checkpoint.cursor.lsn);
                    let body = EntryBody::Checkpoint(Box::new(checkpoint.clone()));
                    put_entry(out, &Entry { lsn: self.head, body });
                }
            })?;
        }
        if self.is_failing {
            // A partial record in any segment but the last would count as corruption.
            let Segment { file, len, index, .. } = &self.active;
            let io_error = |source| JournalError::Segment { file: segment_path(&self.dir, *index), source };
            file.set_len(*len).map_err(io_error)?;
        }
        let created = create_segment(&self.dir, &header, &bytes, now);
        self.log_transition(&created);
        let previous = std::mem::replace(&mut self.active, created?);
        self.closed.push_back(ClosedSegment { index: previous.index, last_lsn: self.head, idle_since: None });
        self.delete_expired(now, floor);
        Ok(())
    }

    /// Deletes only from the oldest segment on, so that no gap appears.
    fn delete_expired(&mut self, now: Mono, floor: u64) {
        for closed in &mut self.closed {
            if closed.last_lsn <= floor {
                closed.idle_since.get_or_insert(now);
            } else {
                closed.idle_since = None;
            }
        }
        let retention = self.options.retention;
        let is_expired = |c: &ClosedSegment| c.idle_since.is_some_and(|since| now.since(since) >= retention);
        while self.closed.front().is_some_and(is_expired) {
            let Some(oldest) = self.closed.pop_front() else { break };
            let file = segment_path(&self.dir, oldest.index);
            if let Err(error) = fs::remove_file(&file) {
                tracing::warn!(file = %file.display(), %error, "cannot remove old journal segment");
            }
        }
    }
}

fn lock(dir: &Path) -> Result<File, JournalError> {
    let io_error = |source| JournalError::Directory { dir: dir.to_owned(), source };
    // The journal contains private messages, so restrict it to the owning user.
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_error)?;
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(dir.join(LOCK));
    let file = file.map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(JournalError::Locked { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(io_error(source)),
    }
}

fn put_header(out: &mut Vec<u8>, header: &SegmentHeader) -> Result<(), JournalError> {
    put_preamble(out);
    put_record(out, |out| header.encode(out))
}

/// Creates a segment file in one write, replacing the leftovers of a failed attempt.
fn create_segment(
    dir: &Path,
    header: &SegmentHeader,
    bytes: &[u8],
    created_at: Mono,
) -> Result<Segment, JournalError> {
    let path = segment_path(dir, header.index);
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
    let created = opened.and_then(|mut file| {
        // A partial start would count as corruption once another segment follows.
        file.write_all(bytes).inspect_err(|_| drop(fs::remove_file(&path))).map(|()| file)
    });
    match created {
        Ok(file) => Ok(Segment { index: header.index, file, len: bytes.len() as u64, created_at }),
        Err(source) => Err(JournalError::Segment { file: path, source }),
    }
}

#[cfg(test)]
impl Writer {
    /// Makes all writes fail as on a full disk, or restores them.
    pub(in crate::gateway) fn set_disk_full(&mut self, is_full: bool) {
        let path =
            if is_full { PathBuf::from("/dev/full") } else { segment_path(&self.dir, self.active.index) };
        self.active.file = OpenOptions::new().write(true).open(path).expect("the file exists");
    }
}
