//! Reads a journal, this gateway's or another's, from any checkpointed LSN.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use seawall_store::Position;

use super::super::entry::{Checkpoint, Entry, EntryBody, SessionId};
use super::super::frame::Slot;
use super::super::ring::Batch;
use super::JournalError;
use super::format::{self, MAGIC, PREAMBLE_LEN, RECORD_HEADER_LEN, RecordHeader, SegmentHeader, VERSION};
use super::sweep::is_locked;

/// A journal on disk.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    /// In order, without gaps.
    segments: Vec<(PathBuf, SegmentHeader)>,
}

/// The part of a journal that its sessions may need, in memory.
#[derive(Debug)]
pub struct LoadedJournal {
    /// The newest checkpoint of every resumable session.
    pub checkpoints: HashMap<SessionId, Checkpoint>,
    /// Every entry after the lowest checkpoint.
    pub batch: Batch,
    /// The change stream positions that the entries cover.
    pub positions: Box<[Position]>,
    /// The history that each shard's positions refer to; empty if all are 0.
    pub histories: Box<[u64]>,
}

impl Reader {
    /// Reads the segment headers of a journal. `boot_id` is the current boot id.
    ///
    /// # Errors
    /// The journal is missing, corrupt, or from another boot or a newer build.
    pub fn open(dir: &Path, boot_id: &str) -> Result<Reader, JournalError> {
        let dir_error = |source| JournalError::Directory { dir: dir.to_owned(), source };
        let mut indices = Vec::new();
        for entry in fs::read_dir(dir).map_err(dir_error)? {
            indices.extend(format::index_of(&entry.map_err(dir_error)?.path()));
        }
        indices.sort_unstable();
        let newest = indices.last().copied();
        let mut segments = Vec::new();
        for index in indices {
            let file = format::segment_path(dir, index);
            let mut segment = match SegmentReader::open(&file) {
                // The writer deleted the segment after the directory was listed.
                Err(JournalError::Segment { source, .. })
                    if segments.is_empty() && source.kind() == io::ErrorKind::NotFound =>
                {
                    continue;
                }
                result => result?,
            };
            let Some(header) = segment.read_header()? else {
                if Some(index) == newest {
                    break;
                }
                return Err(segment.corrupt("missing segment header"));
            };
            if header.boot_id != boot_id {
                return Err(JournalError::OtherBoot { file });
            }
            let is_consecutive =
                segments.last().is_none_or(|(_, last): &(_, SegmentHeader)| last.index + 1 == index);
            if header.index != index || !is_consecutive {
                return Err(segment.corrupt("a segment is missing"));
            }
            segments.push((file, header));
        }
        Ok(Reader { dir: dir.to_owned(), segments })
    }

    /// Whether the journal's writer is still running.
    pub fn is_live(&self) -> Result<bool, JournalError> {
        is_locked(&self.dir).map_err(|source| JournalError::Directory { dir: self.dir.clone(), source })
    }

    /// Iterates over the numbered entries after LSN `after`, and the metadata between them. For a live
    /// journal it stops at the end of the segments that existed at `open`; continue with a new reader or the
    /// ring.
    ///
    /// # Errors
    /// The journal starts later. Errors further on are yielded as the last item.
    pub fn entries(&self, after: u64) -> Result<Entries, JournalError> {
        let from = self.segments.iter().rposition(|(_, header)| header.after <= after);
        let Some(from) = from else {
            return Err(JournalError::TooOld { dir: self.dir.clone(), after });
        };
        Ok(self.entries_from(from, after))
    }

    fn entries_from(&self, from: usize, after: u64) -> Entries {
        let segments: VecDeque<_> = self.segments.iter().skip(from).cloned().collect();
        let lsn = segments.front().map_or(after, |(_, header)| header.after);
        Entries { segments, segment: None, batch: Vec::new().into_iter(), after, lsn, has_ended: false }
    }

    /// Loads what all the journal's sessions need, since they reconnect together after a crash. If the
    /// payloads exceed `bytes_max`, only the newest are kept, and sessions that need older ones must identify
    /// again.
    pub fn load(&self, bytes_max: usize) -> Result<LoadedJournal, JournalError> {
        self.load_entries(self.read_metadata()?, bytes_max)
    }

    /// First pass: finds the resumable sessions and their checkpoints, which determine the entries to load.
    pub(super) fn read_metadata(&self) -> Result<Metadata, JournalError> {
        // The last segment may lack checkpoints if its start is torn. The previous one has them all, because
        // the writer moves on only after a complete start.
        let from = self.segments.len().saturating_sub(2);
        let positions = self.segments.last().map(|(_, header)| header.positions.clone()).unwrap_or_default();
        let mut metadata = Metadata { checkpoints: HashMap::new(), positions, head: 0 };
        for entry in self.entries_from(from, 0) {
            metadata.apply(entry?);
        }
        Ok(metadata)
    }

    /// Second pass: loads the entries. A live journal may have grown since the first pass, so newer metadata
    /// is applied too. Otherwise the new entries would be read again from the change stream.
    pub(super) fn load_entries(
        &self,
        mut metadata: Metadata,
        bytes_max: usize,
    ) -> Result<LoadedJournal, JournalError> {
        let scanned_lsn = metadata.head;
        let checkpointed = metadata.checkpoints.values().map(|checkpoint| checkpoint.cursor.lsn);
        let mut after = checkpointed.min().unwrap_or(scanned_lsn);
        let (mut slots, mut bytes) = (VecDeque::new(), 0);
        if !metadata.checkpoints.is_empty() {
            for entry in self.entries(after)? {
                let entry = entry?;
                if !entry.body.is_numbered() {
                    // Older metadata would undo later changes.
                    if entry.lsn >= scanned_lsn {
                        metadata.apply(entry);
                    }
                    continue;
                }
                bytes += entry.body.payload_len();
                slots.push_back(Arc::new(Slot::new(entry)));
                while bytes > bytes_max
                    && let Some(oldest) = slots.pop_front()
                {
                    bytes -= oldest.entry().body.payload_len();
                    after += 1;
                }
            }
        }
        let Metadata { mut checkpoints, positions, .. } = metadata;
        let before = checkpoints.len();
        checkpoints.retain(|_, checkpoint| checkpoint.cursor.lsn >= after);
        if checkpoints.len() < before {
            let (dir, sessions) = (self.dir.display(), before - checkpoints.len());
            tracing::warn!(%dir, sessions, "journal exceeds the memory limit, some sessions must identify again");
        }
        let histories = self.segments.last().map(|(_, header)| header.histories.clone()).unwrap_or_default();
        let batch = Batch::new(after, Vec::from(slots).into());
        Ok(LoadedJournal { checkpoints, batch, positions, histories })
    }
}

/// The state accumulated from a journal's metadata entries.
#[derive(Debug)]
pub(super) struct Metadata {
    checkpoints: HashMap<SessionId, Checkpoint>,
    positions: Box<[Position]>,
    /// The LSN of the last numbered entry read.
    head: u64,
}

impl Metadata {
    fn apply(&mut self, entry: Entry) {
        self.head = entry.lsn;
        match entry.body {
            EntryBody::Checkpoint(checkpoint) => {
                self.checkpoints.insert(checkpoint.cursor.session, *checkpoint);
            }
            EntryBody::SessionEnded { session } => {
                self.checkpoints.remove(&session);
            }
            EntryBody::Progress { positions } => self.positions = positions,
            EntryBody::Dispatch { .. } | EntryBody::View { .. } => {}
        }
    }
}

/// An iterator over a journal's entries. It ends after the first error.
#[derive(Debug)]
pub struct Entries {
    segments: VecDeque<(PathBuf, SegmentHeader)>,
    segment: Option<SegmentReader>,
    batch: std::vec::IntoIter<Entry>,
    /// Numbered entries up to this LSN are skipped.
    after: u64,
    /// The LSN of the last numbered entry read.
    lsn: u64,
    has_ended: bool,
}

impl Iterator for Entries {
    type Item = Result<Entry, JournalError>;

    fn next(&mut self) -> Option<Result<Entry, JournalError>> {
        if self.has_ended {
            return None;
        }
        let next = self.next_entry().transpose();
        self.has_ended = !matches!(next, Some(Ok(_)));
        next
    }
}

impl Entries {
    fn next_entry(&mut self) -> Result<Option<Entry>, JournalError> {
        loop {
            for entry in self.batch.by_ref() {
                self.lsn += u64::from(entry.body.is_numbered());
                if entry.lsn != self.lsn {
                    return Err(self.corrupt("an entry is missing"));
                }
                if entry.lsn > self.after || !entry.body.is_numbered() {
                    return Ok(Some(entry));
                }
            }
            if !self.next_batch()? {
                return Ok(None);
            }
        }
    }

    /// Reads the next batch. Returns false at the end of the journal.
    fn next_batch(&mut self) -> Result<bool, JournalError> {
        let is_last = self.segments.is_empty();
        if let Some(segment) = &mut self.segment {
            match segment.read_record()? {
                Some(payload) => {
                    let entries = format::decode_entries(&payload);
                    let entries = entries.map_err(|_| segment.corrupt("malformed batch"))?;
                    self.batch = entries.into_iter();
                    return Ok(true);
                }
                None if !is_last && segment.is_torn => {
                    return Err(segment.corrupt("truncated record before the last segment"));
                }
                None => {}
            }
        }
        let Some((file, header)) = self.segments.pop_front() else { return Ok(false) };
        let mut segment = SegmentReader::open(&file)?;
        segment.read_header()?;
        if header.after != self.lsn {
            return Err(segment.corrupt("entries are missing before this segment"));
        }
        self.segment = Some(segment);
        Ok(true)
    }

    fn corrupt(&self, reason: &'static str) -> JournalError {
        let (file, offset) = self.segment.as_ref().map(|s| (s.file.clone(), s.offset)).unwrap_or_default();
        JournalError::Corrupt { file, offset, reason }
    }
}

#[derive(Debug)]
struct SegmentReader {
    file: PathBuf,
    reader: BufReader<File>,
    offset: u64,
    /// The file ends inside a record.
    is_torn: bool,
}

impl SegmentReader {
    fn open(file: &Path) -> Result<SegmentReader, JournalError> {
        let reader =
            File::open(file).map_err(|source| JournalError::Segment { file: file.to_owned(), source })?;
        Ok(SegmentReader { file: file.to_owned(), reader: BufReader::new(reader), offset: 0, is_torn: false })
    }

    fn corrupt(&self, reason: &'static str) -> JournalError {
        JournalError::Corrupt { file: self.file.clone(), offset: self.offset, reason }
    }

    /// Reads `len` bytes, or fewer at the end of the file.
    fn read_bytes(&mut self, len: usize) -> Result<Vec<u8>, JournalError> {
        let mut bytes = Vec::new();
        let read = self.reader.by_ref().take(len as u64).read_to_end(&mut bytes);
        read.map_err(|source| JournalError::Segment { file: self.file.clone(), source })?;
        self.is_torn = bytes.len() < len;
        Ok(bytes)
    }

    /// Reads the segment header. Returns `None` if it is truncated.
    fn read_header(&mut self) -> Result<Option<SegmentHeader>, JournalError> {
        let preamble = self.read_bytes(PREAMBLE_LEN)?;
        let (magic, version) = preamble.split_at(preamble.len().min(MAGIC.len()));
        if !MAGIC.starts_with(magic) {
            return Err(self.corrupt("bad magic number"));
        }
        let Ok(version) = <[u8; 4]>::try_from(version) else { return Ok(None) };
        match u32::from_le_bytes(version) {
            VERSION => {}
            found if found > VERSION => return Err(JournalError::TooNew { file: self.file.clone(), found }),
            _ => return Err(self.corrupt("invalid format version")),
        }
        self.offset = PREAMBLE_LEN as u64;
        let Some(payload) = self.read_record()? else { return Ok(None) };
        SegmentHeader::decode(&payload).map(Some).map_err(|_| self.corrupt("malformed segment header"))
    }

    /// Reads the next record's payload. Returns `None` at the end of the file or at a torn record.
    fn read_record(&mut self) -> Result<Option<Bytes>, JournalError> {
        let header = self.read_bytes(RECORD_HEADER_LEN)?;
        let Ok(bytes) = <[u8; RECORD_HEADER_LEN]>::try_from(header.as_slice()) else {
            self.is_torn = !header.is_empty();
            return Ok(None);
        };
        let Some(RecordHeader { len, crc }) = RecordHeader::decode(bytes) else {
            return Err(self.corrupt("invalid record length"));
        };
        let payload = self.read_bytes(len)?;
        if self.is_torn {
            return Ok(None);
        }
        if crc32fast::hash(&payload) != crc {
            return Err(self.corrupt("checksum mismatch"));
        }
        self.offset += (RECORD_HEADER_LEN + len) as u64;
        Ok(Some(payload.into()))
    }
}
