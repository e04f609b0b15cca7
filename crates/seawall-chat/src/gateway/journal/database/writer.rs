//! Encodes the journal into a buffer, and cuts that into rows. It does no I/O.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use seawall_policy::Mono;
use seawall_store::Position;

use super::super::format::put_record;
use super::super::{BUFFER_BYTES_MAX, JournalError, Options};
use super::{put_backlog_item, put_entry_item, put_header_item};
use crate::gateway::backlog::Backlog;
use crate::gateway::entry::{Checkpoint, Entry, EntryBody, SessionId};
use crate::storage::{JOURNAL_ROW_BYTES, JournalRow};

/// How often positions are written while no event has a recipient here. An adopter reads the change stream from
/// them, which is kept for a minute.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(in crate::gateway) struct Writer {
    options: Options,
    /// The bytes after `taken`.
    buffer: BytesMut,
    /// The end of the last row.
    taken: u64,
    head: u64,
    positions: Box<[Position]>,
    /// `positions` are newer than those in the stream.
    has_unwritten_progress: bool,
    progress_checked_at: Mono,
    /// The offset and start time of the current segment.
    segment: (u64, Mono),
    /// For each segment whose checkpoints are still in the buffer, its offset and theirs after the last byte.
    incomplete: VecDeque<(u64, u64)>,
    complete_segment: u64,
    backlogs: HashMap<SessionId, Backlog>,
}

impl Writer {
    pub(in crate::gateway) fn new(options: Options, now: Mono, positions: &[Position]) -> Writer {
        let mut writer = Writer {
            options,
            buffer: BytesMut::new(),
            taken: 0,
            head: 0,
            positions: positions.into(),
            has_unwritten_progress: false,
            progress_checked_at: now,
            segment: (0, now),
            incomplete: VecDeque::new(),
            complete_segment: 0,
            backlogs: HashMap::new(),
        };
        // Only a record that is too large can fail, and a header is not.
        drop(writer.roll(now, &[]));
        writer
    }

    /// The LSN of the last numbered entry.
    pub(in crate::gateway) fn head(&self) -> u64 {
        self.head
    }

    /// The offset after the last appended byte.
    pub(in crate::gateway) fn end(&self) -> u64 {
        self.taken + self.buffer.len() as u64
    }

    /// The backlog that ends at sequence number `seq`, if the session has one.
    pub(in crate::gateway) fn backlog(&self, session: SessionId, seq: u64) -> Option<&Backlog> {
        self.backlogs.get(&session).filter(|backlog| backlog.last_seq() == seq)
    }

    /// Buffers entries as one atomic batch. Positions alone wait for the next batch.
    ///
    /// # Errors
    /// Nothing has changed.
    pub(in crate::gateway) fn append(&mut self, entries: &[Entry]) -> Result<(), JournalError> {
        if let [Entry { body: EntryBody::Progress { positions }, .. }] = entries {
            self.positions.clone_from(positions);
            self.has_unwritten_progress = true;
            return Ok(());
        }
        // A session that has ended because it lost events must not look resumable. There is one such entry for each.
        if !matches!(entries, [Entry { body: EntryBody::SessionEnded { .. }, .. }]) {
            self.check_capacity()?;
        }
        self.put(|writer, out| entries.iter().for_each(|entry| writer.put_with_backlog(out, entry)))?;
        for entry in entries {
            self.head = entry.lsn;
            if let EntryBody::Progress { positions } = &entry.body {
                self.positions.clone_from(positions);
            }
        }
        Ok(())
    }

    /// Buffers a checkpoint, and the backlog that leads up to it.
    pub(in crate::gateway) fn append_backlog(
        &mut self,
        checkpoint: Checkpoint,
        backlog: Backlog,
    ) -> Result<(), JournalError> {
        let session = checkpoint.cursor.session;
        let entry = Entry { lsn: self.head, body: EntryBody::Checkpoint(Box::new(checkpoint)) };
        self.put(|_, out| {
            put_backlog_item(out, &backlog);
            put_entry_item(out, &entry);
        })?;
        self.backlogs.insert(session, backlog);
        Ok(())
    }

    /// Fails while the database is too far behind.
    pub(in crate::gateway) fn check_capacity(&self) -> Result<(), JournalError> {
        if self.buffer.len() < BUFFER_BYTES_MAX { Ok(()) } else { Err(JournalError::Behind) }
    }

    /// Buffers the positions if they have waited long enough.
    pub(in crate::gateway) fn append_progress(&mut self, now: Mono) -> Result<(), JournalError> {
        if now.since(self.progress_checked_at) < PROGRESS_INTERVAL {
            return Ok(());
        }
        self.progress_checked_at = now;
        if self.has_unwritten_progress { self.append(&[]) } else { Ok(()) }
    }

    pub(in crate::gateway) fn is_due(&self, now: Mono) -> bool {
        let (offset, started_at) = self.segment;
        now.since(started_at) >= self.options.segment_age || self.end() - offset >= self.options.segment_bytes
    }

    /// Starts a segment with the checkpoints of all resumable sessions.
    pub(in crate::gateway) fn roll(
        &mut self,
        now: Mono,
        checkpoints: &[Checkpoint],
    ) -> Result<(), JournalError> {
        self.check_capacity()?;
        let (offset, header) =
            (self.end(), self.options.header(self.segment.0, self.head, self.positions.clone()));
        self.has_unwritten_progress = false;
        self.put(|_, out| put_header_item(out, &header))?;
        self.segment = (offset, now);
        let mut needed = HashMap::new();
        for checkpoint in checkpoints {
            let entry = Entry { lsn: self.head, body: EntryBody::Checkpoint(Box::new(checkpoint.clone())) };
            self.put(|writer, out| writer.put_with_backlog(out, &entry))?;
            let (session, seq) = (checkpoint.cursor.session, checkpoint.cursor.seq);
            needed.extend(self.backlog(session, seq).map(|backlog| (session, backlog.clone())));
        }
        self.backlogs = needed;
        self.incomplete.push_back((offset, self.end()));
        Ok(())
    }

    /// Removes the next row from the buffer.
    pub(in crate::gateway) fn take_row(&mut self) -> Option<JournalRow> {
        let data = self.buffer.chunks(JOURNAL_ROW_BYTES).next()?.to_vec();
        self.buffer.advance(data.len());
        if self.buffer.is_empty() {
            // Free the memory of a burst.
            self.buffer = BytesMut::new();
        }
        self.taken += data.len() as u64;
        while let Some(&(offset, end)) = self.incomplete.front()
            && end <= self.taken
        {
            self.complete_segment = offset;
            self.incomplete.pop_front();
        }
        Some(JournalRow { end: self.taken, segment: self.complete_segment, data })
    }

    /// Encodes an entry. A checkpoint that a backlog leads up to is always preceded by it.
    fn put_with_backlog(&self, out: &mut Vec<u8>, entry: &Entry) {
        if let EntryBody::Checkpoint(checkpoint) = &entry.body
            && let Some(backlog) = self.backlog(checkpoint.cursor.session, checkpoint.cursor.seq)
        {
            put_backlog_item(out, backlog);
        }
        put_entry_item(out, entry);
    }

    /// Buffers one record, which starts with the positions that were waiting.
    fn put(&mut self, items: impl FnOnce(&Writer, &mut Vec<u8>)) -> Result<(), JournalError> {
        let mut record = Vec::new();
        put_record(&mut record, |out| {
            if self.has_unwritten_progress {
                let body = EntryBody::Progress { positions: self.positions.clone() };
                put_entry_item(out, &Entry { lsn: self.head, body });
            }
            items(self, out);
        })?;
        self.has_unwritten_progress = false;
        self.buffer.extend_from_slice(&record);
        Ok(())
    }
}
