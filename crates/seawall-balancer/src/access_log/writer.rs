//! Opens the access log file, reopens it after rotation, and appends to it.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::is_stdout;
use super::line::Line;

/// Mode of a new file. It records client addresses and paths, so it is not world-readable.
const MODE: u32 = 0o640;

/// Appends to one file at a time.
#[derive(Default)]
pub(super) struct Writer {
    output: Option<Output>,
    /// Whether the last write failed, so that the error is logged once rather than per batch.
    failing: bool,
}

enum Output {
    Stdout,
    File(LogFile),
}

struct LogFile {
    path: PathBuf,
    file: File,
    /// Device and inode, which identify the file across renames.
    id: (u64, u64),
    /// The last line lacks its newline: a write was interrupted, in this process or an earlier one.
    torn: bool,
}

impl Writer {
    /// Ensures that the next write goes to the file currently at `path`.
    pub(super) fn open(&mut self, path: &Path) -> io::Result<()> {
        let unchanged = match &self.output {
            Some(Output::Stdout) => is_stdout(path),
            Some(Output::File(file)) => file.path == path && file.is_current(),
            None => path.as_os_str().is_empty(),
        };
        if !unchanged {
            self.output = None;
            self.output =
                Some(if is_stdout(path) { Output::Stdout } else { Output::File(LogFile::open(path)?) });
        }
        Ok(())
    }

    /// Writes the lines and returns how many were lost.
    pub(super) fn write(&mut self, lines: &[Box<Line>]) -> u64 {
        let mut lost = 0;
        // A configuration reload may change the path in the middle of a batch.
        for group in lines.chunk_by(|a, b| a.path() == b.path()) {
            match self.write_group(group) {
                Ok(()) if self.failing => {
                    self.failing = false;
                    tracing::info!("access log writes recovered");
                }
                Ok(()) => {}
                Err(e) => {
                    lost += group.len() as u64;
                    if !self.failing {
                        self.failing = true;
                        let path = group[0].path().display();
                        tracing::error!(%path, error = %e, "cannot write the access log, dropping lines");
                    }
                }
            }
        }
        lost
    }

    fn write_group(&mut self, group: &[Box<Line>]) -> io::Result<()> {
        self.open(group[0].path())?;
        let mut bytes = Vec::new();
        group.iter().try_for_each(|line| line.write(&mut bytes))?;
        match &mut self.output {
            Some(Output::File(file)) => file.append(&bytes),
            Some(Output::Stdout) => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush()),
            None => Ok(()),
        }
    }
}

impl LogFile {
    fn open(path: &Path) -> io::Result<LogFile> {
        // Opening a FIFO blocks until it has a reader, which would also block process exit.
        if std::fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
            return Err(io::Error::other("it is a named pipe; use a file, or - for standard output"));
        }
        let is_new = !path.exists();
        let mut file = OpenOptions::new().read(true).append(true).create(true).mode(MODE).open(path)?;
        if is_new {
            // The server's umask removes group access, but log collectors need it to read this file.
            drop(file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(MODE)));
        }
        let metadata = file.metadata()?;
        let torn = metadata.is_file() && metadata.len() > 0 && {
            let mut last = [0];
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
            last != *b"\n"
        };
        Ok(LogFile { path: path.to_owned(), file, id: file_id(&metadata), torn })
    }

    fn is_current(&self) -> bool {
        std::fs::metadata(&self.path).is_ok_and(|metadata| file_id(&metadata) == self.id)
    }

    /// Uses a single write, so that several processes can share a file.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.torn {
            self.file.write_all(b"\n")?;
        }
        self.torn = true;
        self.file.write_all(bytes)?;
        self.torn = false;
        Ok(())
    }
}

fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}
