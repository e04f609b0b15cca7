//! The cursor of an association list.

use std::fmt;
use std::str::FromStr;

use crate::call::Time;
use crate::edges::EdgeSlice;
use crate::id::Id;

/// The sort key of the last association of a page, written `MICROS-ID2`. It needs neither that association nor its
/// position, so no write invalidates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EdgeCursor {
    pub(crate) time: Time,
    pub(crate) id2: Id,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid cursor; use one from an earlier page")]
pub(crate) struct InvalidCursor;

impl EdgeCursor {
    /// `None` after a short page, which is the last.
    pub(crate) fn after(page: &EdgeSlice, limit: u32) -> Option<EdgeCursor> {
        let last = page.iter().last().filter(|_| page.len >= limit as usize)?;
        Some(EdgeCursor { time: last.time, id2: last.id2 })
    }
}

impl fmt::Display for EdgeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.time.as_micros(), self.id2)
    }
}

impl FromStr for EdgeCursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<EdgeCursor, InvalidCursor> {
        let (micros, id2) = text.split_once('-').ok_or(InvalidCursor)?;
        let micros = micros.parse::<u64>().ok().filter(|micros| *micros <= Time::MAX.as_micros());
        Ok(EdgeCursor {
            time: Time::from_micros(micros.ok_or(InvalidCursor)?),
            id2: id2.parse().map_err(|_| InvalidCursor)?,
        })
    }
}
