//! A rewindable input: a file, or standard input spooled to memory or disk.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::rc::Rc;

use clap::Args;
use encoding_rs::Encoding;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use tempfile::SpooledTempFile;

use super::Error;
use super::decode::{Decoded, UNDECODABLE};
use crate::exit::Failure;

/// Bytes of a pipe that are kept in memory; more go to a temporary file.
const SPOOL_MEMORY_MAX: usize = 4 << 20;
/// Maximum bytes spooled from a pipe.
const SPOOL_MAX: u64 = 16 << 30;
/// Largest file that is read whole: configuration, tokens, a schema, a model.
const SMALL_FILE_MAX: u64 = 64 << 20;
/// Notes kept for one input.
const NOTES_MAX: usize = 20;

/// The `--encoding` option, shared by all commands that read an input file.
#[derive(Args, Default)]
pub(crate) struct EncodingArg {
    /// File encoding, such as windows-1251; UTF-8, UTF-16 and Windows-1252 are detected automatically
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub(crate) encoding: Option<&'static Encoding>,
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("use a name such as utf-8, windows-1252, windows-1251, shift_jis or gbk")
}

/// An open input. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Source(Rc<Shared>);

struct Shared {
    name: String,
    encoding: Option<&'static Encoding>,
    bytes: RefCell<Bytes>,
    is_last_pass: Cell<bool>,
    notes: RefCell<Vec<String>>,
    progress: ProgressBar,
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
    /// Opens a file; `-` is standard input.
    pub(crate) fn open(path: &Path, encoding: &EncodingArg) -> Result<Source, Failure> {
        if path == Path::new("-") {
            return Ok(Source::pipe("standard input", Box::new(io::stdin()), encoding));
        }
        let name = path.display().to_string();
        let failed = |e: io::Error| Failure::cannot_read(path, e);
        let file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        Ok(match metadata.is_file() {
            true => Source::new(&name, Bytes::File(file), Some(metadata.len()), encoding),
            false => Source::pipe(&name, Box::new(file), encoding),
        })
    }

    /// Creates a source that reads `bytes` as if from a pipe.
    #[cfg(test)]
    pub(crate) fn from_bytes(bytes: &[u8]) -> Source {
        Source::pipe("test", Box::new(io::Cursor::new(bytes.to_vec())), &EncodingArg::default())
    }

    pub(super) fn pipe(name: &str, pipe: Box<dyn Read>, encoding: &EncodingArg) -> Source {
        let spool = SpooledTempFile::new(SPOOL_MEMORY_MAX);
        Source::new(name, Bytes::Pipe { pipe, spool, spooled: 0 }, None, encoding)
    }

    fn new(name: &str, bytes: Bytes, size: Option<u64>, encoding: &EncodingArg) -> Source {
        let template = if size.is_some() { "{bar:40} {bytes}/{total_bytes} {eta}" } else { "{bytes} read" };
        Source(Rc::new(Shared {
            name: name.to_owned(),
            encoding: encoding.encoding,
            bytes: RefCell::new(bytes),
            is_last_pass: Cell::new(false),
            notes: RefCell::default(),
            progress: progress_bar(size, template),
        }))
    }

    /// The path, or "standard input".
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Shows how far the current pass has read.
    pub(crate) fn progress(&self) -> &ProgressBar {
        &self.0.progress
    }

    /// Starts a pass over the text; see [`Decoded`].
    pub(super) fn text(&self) -> Result<Box<dyn BufRead>, Error> {
        self.0.progress.reset_eta();
        let source = self.clone();
        let on_guess = move || source.note("not UTF-8, so read as Windows-1252; use --encoding to override");
        let pass = Pass { source: self.clone(), position: 0 };
        Ok(Box::new(Decoded::new(Box::new(pass), self.0.encoding, Box::new(on_guess))?))
    }

    /// Declares that the next pass is the last, so that the rest of a pipe need not be kept.
    pub(crate) fn begin_last_pass(&self) {
        self.0.is_last_pass.set(true);
    }

    /// Records an assumption or a skipped item for the user. Duplicates are ignored.
    pub(crate) fn note(&self, note: &str) {
        let mut notes = self.0.notes.borrow_mut();
        if notes.len() < NOTES_MAX && !notes.iter().any(|known| known == note) {
            notes.push(note.to_owned());
        }
    }

    /// Prints the notes so far to standard error.
    pub(crate) fn print_notes(&self) {
        for note in self.0.notes.take() {
            self.0.progress.suspend(|| eprintln!("note: {}: {note}", self.0.name));
        }
    }

    /// Converts an input error to a `Failure` that names this input.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        Failure::Failed(match error.line {
            Some(_) => format!("{}: {error}", self.0.name),
            None => format!("cannot read {}: {error}", self.0.name),
        })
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
        shared.progress.set_position(self.position);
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

/// Creates a progress bar that is hidden unless standard error is a terminal, and is cleared when dropped.
pub(crate) fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let target = match io::stderr().is_terminal() {
        true => ProgressDrawTarget::stderr(),
        false => ProgressDrawTarget::hidden(),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::with_draw_target(length, target).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// Reads and decodes a small text file. Strips the byte order mark and converts CR-only line endings to LF.
pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidData, message);
    let mut bytes = Vec::new();
    let text = Decoded::new(Box::new(File::open(path)?), None, Box::new(|| ()))?;
    if text.take(SMALL_FILE_MAX + 1).read_to_end(&mut bytes)? as u64 > SMALL_FILE_MAX {
        return Err(invalid(format!("larger than {} MiB", SMALL_FILE_MAX >> 20)));
    }
    let text = String::from_utf8(bytes).map_err(|_| invalid(format!("{UNDECODABLE}; save it as UTF-8")))?;
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// Like [`read_to_string`], with an error that names the file.
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    read_to_string(path).map_err(|e| Failure::cannot_read(path, e))
}
