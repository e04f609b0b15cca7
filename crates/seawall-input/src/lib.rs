//! Reads user-supplied data files, as saved by editors, spreadsheets and other programs' exports.
//!
//! | module | from | to |
//! |---|---|---|
//! | [`Source`] | a file or a pipe | bytes that can be read more than once |
//! | `decode` | bytes in any supported encoding | UTF-8 |
//! | [`lines`] | UTF-8 | numbered lines of bounded length |
//! | [`layout`] | the first lines | JSON or a table; the separator and the header |
//! | `dialect` | a tab-separated table | whether it quotes or escapes |
//! | `table`, [`json`] | lines | [`Record`]s |
//! | [`values`] | cells | timestamps and numbers |
//! | [`edit`] | a configuration | the same with a key or a URL's files replaced |
//!
//! All stages stream. The reader does not guess when a file is ambiguous: it returns an [`Error`] with the
//! line, the cause and the option that resolves it. Commands that write therefore read their input twice,
//! once to validate it and once to act.

#![expect(clippy::should_implement_trait, reason = "`next` can fail, so these are not iterators")]

mod dates;
mod decode;
mod dialect;
pub mod edit;
pub mod json;
pub mod layout;
pub mod lines;
mod numbers;
mod source;
mod table;
#[cfg(test)]
mod tests;
pub mod values;

use std::rc::Rc;
use std::{fmt, io};

pub use encoding_rs::Encoding;

pub use self::source::{Source, parse_encoding, read_to_string};

/// Longest line or record, in bytes, unless a command sets another limit.
pub const LINE_MAX: usize = 64 * 1024;
/// Maximum characters of a value quoted in a message.
const QUOTED_MAX: usize = 80;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// 1-based; `None` if the error concerns the whole file.
    pub line: Option<u64>,
    pub kind: ErrorKind,
    /// The cause and the fix.
    pub message: String,
}

/// Whether reading can continue after an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// Reading cannot continue.
    Fatal,
    /// One record is malformed; the next can be read.
    Record,
    /// A line exceeds the limit. Continuing has to skip the rest of it, which may be endless.
    TooLong,
}

impl Error {
    pub fn fatal(line: u64, message: impl Into<String>) -> Error {
        Error { line: Some(line), kind: ErrorKind::Fatal, message: message.into() }
    }

    pub fn record(line: u64, message: impl Into<String>) -> Error {
        Error { line: Some(line), kind: ErrorKind::Record, message: message.into() }
    }

    fn too_long(line: u64, max: usize) -> Error {
        Error { line: Some(line), kind: ErrorKind::TooLong, message: format!("longer than {max} bytes") }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error { line: None, kind: ErrorKind::Fatal, message: error.to_string() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// Column names, or the keys of a JSON object.
#[derive(Debug, PartialEq, Eq)]
pub struct Header {
    pub line: u64,
    /// The names as written.
    pub names: Vec<String>,
    /// The names after [`normalize`].
    pub keys: Vec<String>,
}

impl Header {
    pub fn new(line: u64, names: Vec<String>) -> Header {
        Header { line, keys: names.iter().map(|name| normalize(name)).collect(), names }
    }

    /// The columns that have one of these normalized names.
    pub fn find_all(&self, keys: &[&str]) -> Vec<usize> {
        (0..self.keys.len()).filter(|index| keys.contains(&self.keys[*index].as_str())).collect()
    }

    /// Finds the column that has one of these normalized names. Multiple matches are an error, which ends
    /// with `fix`.
    pub fn find_unique(&self, keys: &[&str], role: &str, fix: &str) -> Result<Option<usize>, Error> {
        match self.find_all(keys)[..] {
            [] => Ok(None),
            [index] => Ok(Some(index)),
            [first, second, ..] => {
                let (first, second) = (quote(&self.names[first]), quote(&self.names[second]));
                Err(Error::fatal(self.line, format!("both {first} and {second} could be {role}; {fix}")))
            }
        }
    }
}

/// A row of a table or a JSON object.
#[derive(Debug)]
pub struct Record {
    /// The line on which the record starts.
    pub line: u64,
    /// Shared by consecutive records that have the same names.
    pub header: Rc<Header>,
    /// One per name, trimmed. JSON's `null` is empty; arrays and objects stay JSON.
    pub cells: Vec<String>,
}

impl Record {
    /// The cell of a column, unless the column is absent or the cell empty.
    pub fn get(&self, column: Option<usize>) -> Option<&str> {
        self.cells.get(column?).map(String::as_str).filter(|cell| !cell.is_empty())
    }
}

/// Caches a value derived from a header, until a record has a different header.
pub struct PerHeader<T>(Option<(Rc<Header>, T)>);

impl<T> Default for PerHeader<T> {
    fn default() -> PerHeader<T> {
        PerHeader::new()
    }
}

impl<T> PerHeader<T> {
    pub fn new() -> PerHeader<T> {
        PerHeader(None)
    }

    pub fn get(
        &mut self,
        header: &Rc<Header>,
        derive: impl FnOnce(&Header) -> Result<T, Error>,
    ) -> Result<&T, Error> {
        let entry = match self.0.take().filter(|(cached, _)| Rc::ptr_eq(cached, header)) {
            Some(entry) => entry,
            None => (header.clone(), derive(header)?),
        };
        Ok(&self.0.insert(entry).1)
    }
}

/// Lowercases a name and removes spaces and punctuation: `Long URL`, `long_url` and `longUrl` all become
/// `longurl`.
pub fn normalize(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Formats a value for a message: quoted, truncated, and with control characters escaped.
pub fn quote(value: &str) -> String {
    match value.char_indices().nth(QUOTED_MAX) {
        Some((end, _)) => format!("{:?}...", &value[..end]),
        None => format!("{value:?}"),
    }
}
