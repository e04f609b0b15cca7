//! Holds compressed changes on the local disk until they are uploaded.
//!
//! The files have no name, so their space returns when the last entry is dropped or the process dies.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use seawall_net::telemetry::Gauge;

use crate::Error;
use crate::capture::CaptureError;
use crate::disk::free_bytes;
use crate::format::RecordWriter;
use crate::sink::Sink;

/// The most that may wait, in about 250 files. The spool also takes at most half of the disk's free space.
const BYTES_MAX: u64 = 4 << 30;
const FILE_BYTES: u64 = 16 << 20;

pub(super) struct Spool {
    directory: PathBuf,
    /// The file being appended to, and its length.
    current: Option<(Arc<File>, u64)>,
    /// The bytes of all entries that are not uploaded.
    waiting: Gauge,
}

/// The changes of one checkpoint, as a zstd frame.
pub(super) struct Entry {
    file: Arc<File>,
    offset: u64,
    pub(super) len: u64,
}

impl Spool {
    pub(super) fn new(directory: PathBuf, waiting: Gauge) -> Spool {
        waiting.set(0);
        Spool { directory, current: None, waiting }
    }

    /// Whether the uploads keep up.
    pub(super) fn is_short(&self) -> bool {
        (self.waiting.get() as u64) < 4 * FILE_BYTES
    }

    /// Stores what `write` puts into the sink, if anything.
    pub(super) fn append<T>(
        &mut self,
        write: impl FnOnce(&mut dyn Sink) -> Result<T, CaptureError>,
    ) -> Result<(T, Option<Entry>), Error> {
        let failed = Error::file("spool changes in", &self.directory);
        let mut sink = Lazy { spool: self, records: None };
        let result = match write(&mut sink) {
            Err(CaptureError::Sink(error)) => return Err(failed(error)),
            result => result?,
        };
        let Some(records) = sink.records else { return Ok((result, None)) };
        let entry = records.finish().map_err(failed)?.entry;
        self.current = Some((entry.file.clone(), entry.offset + entry.len));
        self.waiting.inc_by(entry.len as i64);
        Ok((result, Some(entry)))
    }

    fn appender(&mut self) -> io::Result<Appender> {
        let (file, offset) = match self.current.take().filter(|(_, len)| *len < FILE_BYTES) {
            Some(current) => current,
            None => (Arc::new(tempfile::tempfile_in(&self.directory)?), 0),
        };
        let waiting = self.waiting.get() as u64;
        let limit = BYTES_MAX.min(free_bytes(&self.directory).saturating_add(waiting) / 2);
        Ok(Appender { entry: Entry { file, offset, len: 0 }, room: limit.saturating_sub(waiting) })
    }
}

impl Entry {
    pub(super) fn copy_to(&self, output: &mut dyn Write) -> io::Result<()> {
        let mut buffer = vec![0; self.len.min(256 << 10) as usize];
        let mut done = 0;
        while done < self.len {
            let len = buffer.len().min((self.len - done) as usize);
            self.file.read_exact_at(&mut buffer[..len], self.offset + done)?;
            output.write_all(&buffer[..len])?;
            done += len as u64;
        }
        Ok(())
    }
}

struct Appender {
    entry: Entry,
    /// The limit of the entry's length.
    room: u64,
}

impl Write for Appender {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.entry.len + data.len() as u64 > self.room {
            return Err(io::Error::other("the spool would exceed 4 GiB or half of the free space"));
        }
        self.entry.file.write_all_at(data, self.entry.offset + self.entry.len)?;
        self.entry.len += data.len() as u64;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts a frame at the first change, so that an idle tick costs nothing.
struct Lazy<'a> {
    spool: &'a mut Spool,
    records: Option<RecordWriter<Appender>>,
}

impl Lazy<'_> {
    fn records(&mut self) -> io::Result<&mut RecordWriter<Appender>> {
        match &mut self.records {
            Some(records) => Ok(records),
            none => Ok(none.insert(RecordWriter::new(self.spool.appender()?)?)),
        }
    }
}

impl Sink for Lazy<'_> {
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        self.records()?.write(path, offset, data)
    }

    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()> {
        self.records()?.set_len(path, len)
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.records()?.remove(path)
    }
}
