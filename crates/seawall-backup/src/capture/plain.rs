//! Files other than live databases. Seawall either replaces them atomically or appends to them, so an open descriptor
//! and a length preserve a file's content at a checkpoint.

use std::fs::File;
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_store::archive::descriptors;

use super::CaptureError;
use super::listing::{self, Stamp};
use crate::sink::{Sink, WRITE_MAX};

/// Smaller files are read at once, because there can be more of them than a process may have open.
const IN_MEMORY_BYTES_MAX: u64 = 64 << 10;
/// For all files of a checkpoint.
pub(super) const MEMORY_BUDGET: u64 = 16 << 20;

/// A file at a checkpoint.
#[derive(Clone)]
pub(super) struct Plain {
    path: PathBuf,
    content: Content,
    pub(super) len: u64,
}

#[derive(Clone)]
enum Content {
    Read(Arc<[u8]>),
    Open(Arc<File>),
}

impl Plain {
    pub(super) fn open(data: &Path, name: &str, stamp: &Stamp, budget: &mut u64) -> io::Result<Plain> {
        let path = data.join(name);
        let file = match descriptors::find(stamp.id) {
            Some(file) => file,
            None if listing::is_database(name) => descriptors::keep(&path)?,
            None => Arc::new(File::open(&path)?),
        };
        let mut plain = Plain { path, content: Content::Open(file), len: stamp.len };
        if !listing::is_append_only(name) && stamp.len <= IN_MEMORY_BYTES_MAX.min(*budget) {
            *budget -= stamp.len;
            let mut bytes = Vec::new();
            plain.read(0, &mut bytes)?;
            (plain.len, plain.content) = (bytes.len() as u64, Content::Read(bytes.into()));
        }
        Ok(plain)
    }

    /// The file's length now.
    pub(super) fn current_len(&self) -> Result<u64, CaptureError> {
        match &self.content {
            Content::Read(_) => Ok(self.len),
            Content::Open(file) => (&**file).seek(SeekFrom::End(0)).map_err(CaptureError::read(&self.path)),
        }
    }

    /// Sends the bytes from offset `from` on.
    pub(super) fn send(
        &self,
        name: &str,
        mut from: u64,
        sink: &mut dyn Sink,
        buffer: &mut Vec<u8>,
    ) -> Result<(), CaptureError> {
        while from < self.len {
            self.read(from, buffer).map_err(CaptureError::read(&self.path))?;
            // Another program has truncated its file. The next checkpoint has it again.
            if buffer.is_empty() {
                break;
            }
            sink.write(name, from, buffer).map_err(CaptureError::Sink)?;
            from += buffer.len() as u64;
        }
        sink.set_len(name, from).map_err(CaptureError::Sink)
    }

    /// Replaces `buffer` with as many bytes as a sink takes at once, or fewer at the end.
    pub(super) fn read(&self, from: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.resize((self.len - from).min(WRITE_MAX as u64) as usize, 0);
        let (wanted, mut filled) = (buffer.len(), 0);
        match &self.content {
            Content::Read(bytes) => buffer.copy_from_slice(&bytes[from as usize..][..wanted]),
            Content::Open(file) => {
                while filled < buffer.len() {
                    match file.read_at(&mut buffer[filled..], from + filled as u64) {
                        Ok(0) => buffer.truncate(filled),
                        Ok(count) => filled += count,
                        Err(error) if error.kind() == ErrorKind::Interrupted => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(())
    }
}
