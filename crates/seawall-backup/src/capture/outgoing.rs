//! Pages on their way to a sink. They come from the live database, or from a temporary copy if the sink is so slow
//! that the WAL would grow too much.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use seawall_store::archive::Pages;

use super::{CaptureError, Limits};
use crate::sink::{Sink, WRITE_MAX};

pub(super) struct Outgoing {
    path: PathBuf,
    pub(super) file_len: u64,
    /// Never locked while the sink runs.
    source: Mutex<Source>,
}

enum Source {
    Live(Pages),
    /// Records of offset, length and bytes, in an unnamed file.
    Copy(BufReader<File>),
    Failed(Option<io::Error>),
}

impl Outgoing {
    pub(super) fn new(path: PathBuf, pages: Pages) -> Outgoing {
        Outgoing { path, file_len: pages.file_len(), source: Mutex::new(Source::Live(pages)) }
    }

    pub(super) fn send(
        &self,
        name: &str,
        sink: &mut dyn Sink,
        buffer: &mut Vec<u8>,
    ) -> Result<(), CaptureError> {
        sink.set_len(name, self.file_len).map_err(CaptureError::Sink)?;
        while let Some(offset) = self.read(buffer)? {
            sink.write(name, offset, buffer).map_err(CaptureError::Sink)?;
        }
        Ok(())
    }

    fn read(&self, buffer: &mut Vec<u8>) -> Result<Option<u64>, CaptureError> {
        let too_slow = |source| CaptureError::TooSlow { path: self.path.clone(), source };
        match &mut *self.source.lock() {
            Source::Live(pages) => pages.read(buffer, WRITE_MAX).map_err(CaptureError::read(&self.path)),
            Source::Copy(copy) => read_record(copy, buffer).map_err(too_slow),
            Source::Failed(error) => Err(error.take().map_or(CaptureError::Failed, too_slow)),
        }
    }

    /// Stops using the live database if its WAL has grown past the limit. If no copy can be made, the sender fails:
    /// writers come first.
    pub(super) fn enforce(&self, limits: &Limits, data: &Path) {
        let mut source = self.source.lock();
        let Source::Live(pages) = &mut *source else { return };
        if pages.wal_growth().is_ok_and(|bytes| bytes > limits.wal_growth_max) {
            tracing::debug!(file = %self.path.display(), "backup is slower than the writes; making a temporary copy");
            *source =
                copy(pages, limits, data).map_or_else(|error| Source::Failed(Some(error)), Source::Copy);
        }
    }
}

fn copy(pages: &mut Pages, limits: &Limits, data: &Path) -> io::Result<BufReader<File>> {
    let disk = rustix::fs::statvfs(data)?;
    let (free, needed) =
        (disk.f_bavail * disk.f_frsize, pages.remaining().saturating_add(limits.free_space_min));
    if free < needed {
        let reason =
            format!("it needs {} MiB of free disk space, and there are {}", needed >> 20, free >> 20);
        return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
    }
    let (mut copy, mut buffer) = (BufWriter::new(tempfile::tempfile_in(data)?), Vec::new());
    while let Some(offset) = pages.read(&mut buffer, WRITE_MAX).map_err(io::Error::other)? {
        copy.write_all(&offset.to_le_bytes())?;
        copy.write_all(&(buffer.len() as u32).to_le_bytes())?;
        copy.write_all(&buffer)?;
    }
    let mut file = copy.into_inner()?;
    file.rewind()?;
    Ok(BufReader::new(file))
}

fn read_record(copy: &mut BufReader<File>, buffer: &mut Vec<u8>) -> io::Result<Option<u64>> {
    if copy.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let (mut offset, mut len) = ([0; 8], [0; 4]);
    copy.read_exact(&mut offset)?;
    copy.read_exact(&mut len)?;
    buffer.resize(u32::from_le_bytes(len) as usize, 0);
    copy.read_exact(buffer)?;
    Ok(Some(u64::from_le_bytes(offset)))
}
