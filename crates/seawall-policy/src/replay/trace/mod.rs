//! A streaming parser for traces.
//!
//! A trace is JSON Lines or CSV with a header, detected from the first line. The fields of a [`Record`] are
//! found by name; other columns and keys are ignored:
//!
//! | field | names | format |
//! |---|---|---|
//! | start time | `time`, `ts`, `at` | RFC 3339, or seconds since 1970 or any other origin |
//! | outcome | `outcome` | the name of an [`Outcome`](crate::Outcome) |
//! | or status | `status` | an HTTP status, classified as in the balancer |
//! | latency | `latency`, `took`, `duration` | a number if the name ends in `_ms`, `_s`, `_us` or `_ns`; else `"12ms"` |
//! | attempts | `tries` | default 1 |
//! | priority | `priority` | `p0` to `p4`; default `p0` |
//! | idempotency | `method` | POST, PATCH and unknown methods are not idempotent; idempotent if absent |
//!
//! The balancer's access log is a valid trace. Its lines for requests rejected without an upstream call
//! (`"outcome":"refused"`) are counted and skipped. Blank lines and lines starting with `#` are skipped too.
//!
//! An invalid line is an error, because a trace with its failures silently dropped makes every policy look
//! good. The caller decides whether to continue.

mod csv;
mod fields;
mod json;
mod reorder;
mod time;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use self::fields::{Call, Fields};
pub use self::reorder::OUT_OF_ORDER_MAX;
use self::reorder::ReorderBuffer;
use self::time::Timestamp;
use super::Record;
use crate::{Mono, Wall, duration};

/// Maximum line length in bytes.
pub const LINE_MAX: usize = 64 * 1024;
/// Maximum number of distinct keys in a trace. A replay keeps a breaker or rate limit for each.
pub const KEYS_MAX: usize = 10_000;
/// Maximum key length in bytes: the longest path in the balancer's access log.
pub const KEY_LEN_MAX: usize = 512;

/// Error for an invalid trace line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LineError {
    reason: String,
    /// Whether the line was the CSV header, in which case no later line can be parsed.
    pub is_header: bool,
}

/// Parses lines into records, ordered by start time.
#[derive(Debug, Default)]
pub struct Reader {
    key_field: Option<String>,
    format: Option<Format>,
    buffer: ReorderBuffer,
    keys: HashSet<Arc<str>>,
    /// Whether the first timestamp was a date. All others must match.
    uses_dates: Option<bool>,
    start: Option<i64>,
    rejected: u64,
}

#[derive(Debug)]
enum Format {
    Json,
    Csv(csv::Header),
}

impl Reader {
    /// Creates a reader that produces records without keys.
    #[must_use]
    pub fn new() -> Reader {
        Reader::default()
    }

    /// Creates a reader that takes each record's key from the column or JSON key `name`.
    #[must_use]
    pub fn by(name: &str) -> Reader {
        Reader { key_field: Some(name.to_owned()), ..Reader::default() }
    }

    /// Parses one line, with or without its line ending. Returns the earliest record once more than
    /// [`OUT_OF_ORDER_MAX`] are buffered.
    ///
    /// # Errors
    /// [`LineError`]; the line is then ignored.
    pub fn line(&mut self, line: &[u8]) -> Result<Option<Record>, LineError> {
        if line.len() > LINE_MAX {
            return Err(line_error(format!("longer than {LINE_MAX} bytes; is it a trace?")));
        }
        let Ok(line) = str::from_utf8(line) else { return Err(line_error("not UTF-8 text".to_owned())) };
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() || line.starts_with('#') {
            return Ok(None);
        }
        let key_field = self.key_field.as_deref();
        let fields = match &self.format {
            Some(Format::Csv(header)) => header.row(line),
            Some(Format::Json) => json::read(line, key_field),
            None if line.starts_with('{') => {
                self.format = Some(Format::Json);
                json::read(line, key_field)
            }
            None => {
                let header = csv::Header::read(line, key_field)
                    .map_err(|reason| LineError { reason, is_header: true })?;
                self.format = Some(Format::Csv(header));
                return Ok(None);
            }
        };
        self.fields(&fields.map_err(line_error)?).map_err(line_error)
    }

    fn fields(&mut self, fields: &Fields<'_>) -> Result<Option<Record>, String> {
        let Call { timestamp, took, outcome, tries, idempotent, priority, key } = fields.read()?;
        let Some(outcome) = outcome else {
            self.rejected += 1;
            return Ok(None);
        };
        self.check_clock(timestamp)?;
        let key = self.key(key)?;
        let record = Record { at: Mono::default(), outcome, took, tries, idempotent, priority, key };
        match self.buffer.push(timestamp.us, record) {
            Ok(first) => Ok(first.map(|first| self.with_relative_time(first))),
            Err(lag_us) => {
                let lag = duration::format(Duration::from_micros(lag_us.unsigned_abs()));
                Err(format!(
                    "time: out of order by {lag}, beyond the reorder buffer of {OUT_OF_ORDER_MAX} \
                         calls; sort the trace by time"
                ))
            }
        }
    }

    /// Returns the next buffered record. Call this repeatedly after the last line.
    pub fn rest(&mut self) -> Option<Record> {
        let first = self.buffer.pop()?;
        Some(self.with_relative_time(first))
    }

    /// The wall-clock start of the first call, if the trace uses dates. Available once the first record is
    /// returned.
    #[must_use]
    pub fn start(&self) -> Option<Wall> {
        self.start.filter(|_| self.uses_dates == Some(true)).map(|us| Wall(us.div_euclid(1_000)))
    }

    /// Number of lines for requests that were rejected without an upstream call.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.rejected
    }

    fn with_relative_time(&mut self, (us, record): (i64, Record)) -> Record {
        let since = us.saturating_sub(*self.start.get_or_insert(us));
        Record { at: Mono::default() + Duration::from_micros(since.unsigned_abs()), ..record }
    }

    /// Mixing dates and relative times would put decades between two calls.
    fn check_clock(&mut self, timestamp: Timestamp) -> Result<(), String> {
        if *self.uses_dates.get_or_insert(timestamp.is_date) == timestamp.is_date {
            return Ok(());
        }
        Err(match timestamp.is_date {
            true => "time: a date, but earlier lines have relative seconds; use one format".to_owned(),
            false => "time: relative seconds, but earlier lines have dates; use one format".to_owned(),
        })
    }

    fn key(&mut self, key: Option<String>) -> Result<Option<Arc<str>>, String> {
        let Some(key_field) = &self.key_field else { return Ok(None) };
        let key = key.ok_or_else(|| format!("{key_field}: missing; every call needs the grouping field"))?;
        if let Some(known) = self.keys.get(key.as_str()) {
            return Ok(Some(known.clone()));
        }
        if key.len() > KEY_LEN_MAX {
            return Err(format!("{key_field}: longer than {KEY_LEN_MAX} bytes"));
        }
        if self.keys.len() == KEYS_MAX {
            return Err(format!("{key_field}: more than {KEYS_MAX} distinct values; group by another field"));
        }
        let key: Arc<str> = key.into();
        self.keys.insert(key.clone());
        Ok(Some(key))
    }
}

fn line_error(reason: String) -> LineError {
    LineError { reason, is_header: false }
}

#[doc(hidden)]
#[deprecated = "use `LineError`"]
pub type Bad = LineError;
