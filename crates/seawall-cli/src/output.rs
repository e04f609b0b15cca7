//! Replaces the standard printing macros throughout this crate.
//!
//! Those panic when the reader has gone, as after `| head`, which would stop a change to a cluster halfway. With these,
//! the command continues. It fails at its end if its output was lost for another reason, such as a full disk.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

use crate::exit::Failure;

macro_rules! print {
    ($($format:tt)+) => { $crate::output::to_stdout(format_args!($($format)+)) };
}

macro_rules! println {
    ($($format:tt)+) => { print!("{}\n", format_args!($($format)+)) };
}

macro_rules! eprint {
    ($($format:tt)+) => { $crate::output::to_stderr(format_args!($($format)+)) };
}

macro_rules! eprintln {
    ($($format:tt)+) => { eprint!("{}\n", format_args!($($format)+)) };
}

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();

pub(crate) fn to_stdout(text: Arguments<'_>) {
    if let Err(error) = write_stdout(text.to_string().as_bytes()) {
        FIRST_ERROR.get_or_init(|| error);
    }
}

pub(crate) fn to_stderr(text: Arguments<'_>) {
    // There is nowhere left to report a failure.
    drop(io::stderr().write_all(text.to_string().as_bytes()));
}

/// Writes and flushes. Returns false if the pipe is closed.
pub(crate) fn write_stdout(bytes: &[u8]) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        result => result.map(|()| true),
    }
}

/// Fails if the macros could not write something that a reader still wanted.
pub(crate) fn check() -> Result<(), Failure> {
    FIRST_ERROR.get().map_or(Ok(()), |error| Err(failure(error)))
}

pub(crate) fn failure(error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot write to standard output: {error}"))
}
