//! The records in a snapshot or a segment: a checkpoint header, then its changes to files.
//!
//! ```text
//! record = kind (1 byte), number (8), length of name (2), length of data (4), name, data     little-endian
//!
//! kind          name         number        data
//! 1 checkpoint  series       its number    format (4), milliseconds since 1970 (8)
//! 2 write       path         offset        the bytes
//! 3 set length  path         length
//! 4 remove      path
//! ```

use std::io::{self, BufWriter, Read, Write};

use seawall_policy::Wall;

use super::VERSION;
use crate::Error;
use crate::sink::{Sink, WRITE_MAX};

const CHECKPOINT: u8 = 1;
const WRITE: u8 = 2;
const SET_LEN: u8 = 3;
const REMOVE: u8 = 4;
/// The fastest regular level: compression competes with the systems for CPU.
const ZSTD_LEVEL: i32 = 1;

/// Identifies a state of the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) series: String,
    pub(crate) number: u64,
    pub(crate) time: Wall,
}

/// Writes records as one zstd frame.
pub(crate) struct RecordWriter<W: Write>(BufWriter<zstd::Encoder<'static, W>>);

impl<W: Write> RecordWriter<W> {
    pub(crate) fn new(output: W) -> io::Result<RecordWriter<W>> {
        Ok(RecordWriter(BufWriter::new(zstd::Encoder::new(output, ZSTD_LEVEL)?)))
    }

    pub(crate) fn checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let data = [&VERSION.to_le_bytes()[..], &checkpoint.time.0.to_le_bytes()].concat();
        self.record(CHECKPOINT, &checkpoint.series, checkpoint.number, &data)
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        self.0.into_inner().map_err(io::IntoInnerError::into_error)?.finish()
    }

    fn record(&mut self, kind: u8, name: &str, number: u64, data: &[u8]) -> io::Result<()> {
        let name_len = u16::try_from(name.len()).map_err(io::Error::other)?;
        let lengths = [&name_len.to_le_bytes()[..], &(data.len() as u32).to_le_bytes()];
        let parts = [&[kind][..], &number.to_le_bytes(), lengths[0], lengths[1], name.as_bytes(), data];
        parts.into_iter().try_for_each(|part| self.0.write_all(part))
    }
}

impl<W: Write> Sink for RecordWriter<W> {
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return self.record(WRITE, path, offset, data);
        }
        let mut pieces = (offset..).step_by(WRITE_MAX).zip(data.chunks(WRITE_MAX));
        pieces.try_for_each(|(offset, piece)| self.record(WRITE, path, offset, piece))
    }

    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()> {
        self.record(SET_LEN, path, len, &[])
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.record(REMOVE, path, 0, &[])
    }
}

pub(crate) enum Record<'a> {
    Checkpoint(Checkpoint),
    Write { path: &'a str, offset: u64, data: &'a [u8] },
    SetLen { path: &'a str, len: u64 },
    Remove { path: &'a str },
}

/// Reads the records of one object.
pub(crate) struct RecordReader<'a> {
    input: io::BufReader<Box<dyn Read + 'a>>,
    key: String,
    buffer: Vec<u8>,
}

impl<'a> RecordReader<'a> {
    pub(crate) fn new(key: &str, input: Box<dyn Read + 'a>) -> RecordReader<'a> {
        RecordReader { input: io::BufReader::new(input), key: key.to_owned(), buffer: Vec::new() }
    }

    /// `None` at the end of an intact object.
    pub(crate) fn read(&mut self) -> Result<Option<Record<'_>>, Error> {
        let key = &self.key;
        let damaged = |error| Error::from_io(error, |error| Error::damaged(key, error));
        if io::BufRead::fill_buf(&mut self.input).map_err(damaged)?.is_empty() {
            return Ok(None);
        }
        let [kind] = read_array(&mut self.input).map_err(damaged)?;
        let number = u64::from_le_bytes(read_array(&mut self.input).map_err(damaged)?);
        let name_len = usize::from(u16::from_le_bytes(read_array(&mut self.input).map_err(damaged)?));
        let data_len = u32::from_le_bytes(read_array(&mut self.input).map_err(damaged)?) as usize;
        if data_len > WRITE_MAX {
            return Err(Error::damaged(key, "a record is too long"));
        }
        self.buffer.resize(name_len + data_len, 0);
        self.input.read_exact(&mut self.buffer).map_err(damaged)?;
        let (name, mut data) = self.buffer.split_at(name_len);
        let name = str::from_utf8(name).map_err(|error| Error::damaged(key, error))?;
        // A backup must not be able to write outside the directory that it is restored to.
        if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(Error::damaged(key, format!("it holds the invalid name {name:?}")));
        }
        Ok(Some(match kind {
            CHECKPOINT => {
                let found = u32::from_le_bytes(read_array(&mut data).map_err(damaged)?);
                if found > VERSION {
                    return Err(Error::TooNew { key: key.clone(), found });
                }
                let time = Wall(i64::from_le_bytes(read_array(&mut data).map_err(damaged)?));
                Record::Checkpoint(Checkpoint { series: name.to_owned(), number, time })
            }
            WRITE => Record::Write { path: name, offset: number, data },
            SET_LEN => Record::SetLen { path: name, len: number },
            REMOVE => Record::Remove { path: name },
            _ => return Err(Error::damaged(key, "it holds an unknown kind of record")),
        }))
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}
