//! A rewindable input: a file, or standard input spooled to memory or disk.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::rc::Rc;

use encoding_rs::Encoding;
use tempfile::SpooledTempFile;

use super::Error;
use super::decode::{Decoded, UNDECODABLE};

/// Bytes of a pipe that are kept in memory; more go to a temporary file.
const SPOOL_MEMORY_MAX: usize = 4 << 20;
/// Maximum bytes spooled from a pipe.
const SPOOL_MAX: u64 = 16 << 30;
/// Largest file that is read whole: configuration, tokens, a schema, a model.
const SMALL_FILE_MAX: u64 = 64 << 20;
/// Notes kept for one input.
const NOTES_MAX: usize = 20;

/// Looks up an encoding by its name.
pub fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("use a name such as utf-8, windows-1252, windows-1251, shift_jis or gbk")
}

/// An open input. Cheap to clone.
#[derive(Clone)]
pub struct Source(Rc<Shared>);

struct Shared {
    encoding: Option<&'static Encoding>,
    bytes: RefCell<Bytes>,
    is_last_pass: Cell<bool>,
    notes: RefCell<Vec<String>>,
    on_progress: OnceCell<Box<dyn Fn(u64)>>,
}

enum Bytes {
    File(File),
    /// What has been read from the pipe so far is in the spool.
    Pipe {
        pipe: Box<dyn Read>,
        spool: SpooledTempFile,
        spooled: u64,
    },
}

impl Source {
    /// Reads a regular file. Without `encoding`, it is detected.
    pub fn file(file: File, encoding: Option<&'static Encoding>) -> Source {
        Source::new(Bytes::File(file), encoding)
    }

    /// Reads anything that cannot be rewound.
    pub fn pipe(pipe: Box<dyn Read>, encoding: Option<&'static Encoding>) -> Source {
        let spool = SpooledTempFile::new(SPOOL_MEMORY_MAX);
        Source::new(Bytes::Pipe { pipe, spool, spooled: 0 }, encoding)
    }

    /// Reads `bytes` as if from a pipe.
    pub fn from_bytes(bytes: &[u8]) -> Source {
        Source::pipe(Box::new(io::Cursor::new(bytes.to_vec())), None)
    }

    fn new(bytes: Bytes, encoding: Option<&'static Encoding>) -> Source {
        Source(Rc::new(Shared {
            encoding,
            bytes: RefCell::new(bytes),
            is_last_pass: Cell::new(false),
            notes: RefCell::default(),
            on_progress: OnceCell::new(),
        }))
    }

    /// Sets the observer, once. It is told how many bytes the current pass has read, starting with 0.
    pub fn on_progress(&self, observer: Box<dyn Fn(u64)>) {
        self.0.on_progress.get_or_init(|| observer);
    }

    fn report_progress(&self, position: u64) {
        if let Some(observer) = self.0.on_progress.get() {
            observer(position);
        }
    }

    /// Starts a pass over the text, decoded to UTF-8.
    pub fn text(&self) -> Result<Box<dyn BufRead>, Error> {
        self.report_progress(0);
        let source = self.clone();
        let on_guess = move || source.note("not UTF-8, so read as Windows-1252; use --encoding to override");
        let pass = Pass { source: self.clone(), position: 0 };
        Ok(Box::new(Decoded::new(Box::new(pass), self.0.encoding, Box::new(on_guess))?))
    }

    /// Declares that the next pass is the last, so that the rest of a pipe need not be kept.
    pub fn begin_last_pass(&self) {
        self.0.is_last_pass.set(true);
    }

    /// Records an assumption or a skipped item for the user. Duplicates are ignored.
    pub fn note(&self, note: &str) {
        let mut notes = self.0.notes.borrow_mut();
        if notes.len() > NOTES_MAX || notes.iter().any(|known| known == note) {
            return;
        }
        let note = if notes.len() == NOTES_MAX { "further notes are left out" } else { note };
        notes.push(note.to_owned());
    }

    /// Removes and returns the notes so far.
    pub fn take_notes(&self) -> Vec<String> {
        self.0.notes.take()
    }
}

/// One pass over a [`Source`] from its beginning.
struct Pass {
    source: Source,
    position: u64,
}

impl Read for Pass {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let shared = &self.source.0;
        let read = match &mut *shared.bytes.borrow_mut() {
            Bytes::File(file) => {
                file.seek(SeekFrom::Start(self.position))?;
                file.read(buffer)?
            }
            Bytes::Pipe { spool, spooled, .. } if self.position < *spooled => {
                spool.seek(SeekFrom::Start(self.position))?;
                spool.read(buffer)?
            }
            Bytes::Pipe { pipe, spool, spooled } => {
                let read = pipe.read(buffer)?;
                if read == 0 {
                    // A terminal would wait for more input after its end-of-file key.
                    *pipe = Box::new(io::empty());
                } else if !shared.is_last_pass.get() {
                    append(spool, spooled, &buffer[..read])?;
                }
                read
            }
        };
        self.position += read as u64;
        self.source.report_progress(self.position);
        Ok(read)
    }
}

fn append(spool: &mut SpooledTempFile, spooled: &mut u64, bytes: &[u8]) -> io::Result<()> {
    if *spooled > SPOOL_MAX {
        return Err(io::Error::other(format!("more than {} GiB from a pipe; pass a file", SPOOL_MAX >> 30)));
    }
    spool.seek(SeekFrom::Start(*spooled)).and_then(|_| spool.write_all(bytes)).map_err(|e| {
        io::Error::other(format!("cannot keep a temporary copy: {e}; set TMPDIR or pass a file"))
    })?;
    *spooled += bytes.len() as u64;
    Ok(())
}

/// Reads and decodes a small text file. Strips the byte order mark and converts CR-only line endings to LF.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidData, message);
    let mut bytes = Vec::new();
    let text = Decoded::new(Box::new(File::open(path)?), None, Box::new(|| ()))?;
    if text.take(SMALL_FILE_MAX + 1).read_to_end(&mut bytes)? as u64 > SMALL_FILE_MAX {
        return Err(invalid(format!("larger than {} MiB", SMALL_FILE_MAX >> 20)));
    }
    let text = String::from_utf8(bytes).map_err(|_| invalid(format!("{UNDECODABLE}; save it as UTF-8")))?;
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}
