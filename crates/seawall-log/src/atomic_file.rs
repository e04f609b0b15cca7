//! Atomically replaced, checksummed files, such as a Raft vote or snapshot. A crash leaves the old or the new
//! file, and corruption is detected.
//!
//! A 16-byte trailer follows the content: magic, format, and a CRC32C over everything. Reuse the same name,
//! so that a temporary file left by a crash is overwritten by the next write.

use std::io::{self, BufWriter, Read, Write};

use super::disk::{Disk, File, create_atomically};
use super::error::OpenError;

const MAGIC: [u8; 8] = *b"whole\n\x9D\0";

const FORMAT: u16 = 1;

const TRAILER_BYTES: usize = 16;

/// Bytes written and checked at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Creates or replaces the file `name`. On success the new content is durable. After an error the file has
/// the old or the new content, and the next [`open`] shows which.
pub fn replace<D: Disk>(
    disk: &D,
    name: &str,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    create_atomically(disk, &format!("{name}.new"), name, |file| {
        let mut body = BufWriter::with_capacity(CHUNK_BYTES, ChecksumWriter { file, length: 0, checksum: 0 });
        fill(&mut body)?;
        body.flush()?;
        let ChecksumWriter { length, checksum, .. } = *body.get_ref();
        let mut trailer = [0; TRAILER_BYTES];
        trailer[..8].copy_from_slice(&MAGIC);
        trailer[8..10].copy_from_slice(&FORMAT.to_le_bytes());
        let checksum = crc32c::crc32c_append(checksum, &trailer[..12]);
        trailer[12..].copy_from_slice(&checksum.to_le_bytes());
        file.write_at(&trailer, length)
    })
}

struct ChecksumWriter<'a, F> {
    file: &'a F,
    length: u64,
    checksum: u32,
}

impl<F: File> Write for ChecksumWriter<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.length)?;
        self.length += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens the file `name` after verifying its checksum, or returns `None` if it does not exist. The content is
/// durable.
pub fn open<D: Disk>(disk: &D, name: &str) -> Result<Option<AtomicFileReader<D::File>>, OpenError> {
    let path = disk.path(name);
    let checked = disk.sync().and_then(|()| disk.open(name)).and_then(check);
    match checked {
        Ok(CheckResult::Valid(reader)) => Ok(Some(reader)),
        Ok(CheckResult::TooNew(found)) => Err(OpenError::TooNew { path, found, known: FORMAT }),
        Ok(CheckResult::Damaged) => Err(OpenError::Unreadable { path }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Disk { path, source }),
    }
}

/// Opens the file `name` without verifying it, for content with its own checksum that the consumer checks.
pub fn open_unchecked<D: Disk>(disk: &D, name: &str) -> Result<Option<AtomicFileReader<D::File>>, OpenError> {
    let path = disk.path(name);
    let opened = disk.open(name).and_then(|file| Ok((file.size()?, file)));
    match opened {
        Ok((size, file)) => match size.checked_sub(TRAILER_BYTES as u64) {
            Some(length) => Ok(Some(AtomicFileReader { file, at: 0, length })),
            None => Err(OpenError::Unreadable { path }),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Disk { path, source }),
    }
}

enum CheckResult<F> {
    Valid(AtomicFileReader<F>),
    TooNew(u16),
    Damaged,
}

fn check<F: File>(file: F) -> io::Result<CheckResult<F>> {
    let Some(length) = file.size()?.checked_sub(TRAILER_BYTES as u64) else {
        return Ok(CheckResult::Damaged);
    };
    let mut reader = AtomicFileReader { file, at: 0, length };
    let (mut chunk, mut checksum) = (vec![0; CHUNK_BYTES], 0);
    loop {
        match reader.read(&mut chunk)? {
            0 => break,
            read => checksum = crc32c::crc32c_append(checksum, &chunk[..read]),
        }
    }
    reader.at = 0;
    let mut trailer = [0; TRAILER_BYTES];
    reader.file.read_at(&mut trailer, length)?;
    let checksum = crc32c::crc32c_append(checksum, &trailer[..12]);
    let format = u16::from_le_bytes([trailer[8], trailer[9]]);
    Ok(if trailer[..8] != MAGIC || trailer[12..] != checksum.to_le_bytes() {
        CheckResult::Damaged
    } else if format > FORMAT {
        CheckResult::TooNew(format)
    } else {
        CheckResult::Valid(reader)
    })
}

/// Reads the content of an atomically replaced file, without the trailer.
#[derive(Debug)]
pub struct AtomicFileReader<F> {
    file: F,
    at: u64,
    length: u64,
}

impl<F> AtomicFileReader<F> {
    /// Its length in bytes.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.length
    }
}

impl<F: File> Read for AtomicFileReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(usize::try_from(self.length - self.at).unwrap_or(usize::MAX));
        self.file.read_at(&mut buffer[..count], self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

#[doc(hidden)]
#[deprecated = "use `AtomicFileReader`"]
pub type Whole<F> = AtomicFileReader<F>;
