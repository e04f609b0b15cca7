//! The order of backups, in which no wall clock has a part.
//!
//! Each series gets the next *sequence number* from the location's claim, which passes only to a later generation or to
//! a directory that is not behind. So the highest number is the tip of the lineage, whatever a former holder still
//! uploads. Series of format 1 have no number: they come first, ordered by their times.

use seawall_policy::Wall;

use super::{Manifest, Series, Span};
use crate::{Error, time};

/// Compares states of a data directory; the later one is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Order {
    Unnumbered { time: Wall, checkpoint: u64 },
    Numbered { sequence: u64, checkpoint: u64, elapsed_ms: i64 },
}

impl Series {
    /// A name such as `20261120T140307Z-9f2c41d0-17`.
    pub(crate) fn new_name(time: Wall, sequence: u64) -> Result<String, Error> {
        Ok(format!("{}-{sequence}", time::new_id(time)?))
    }

    /// The sequence number in a name, or 0.
    pub(crate) fn sequence(name: &str) -> u64 {
        name.split('-').nth(2).and_then(|number| number.parse().ok()).unwrap_or(0)
    }
}

impl Manifest {
    /// The sequence number of its series; 0 in format 1.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        Series::sequence(&self.series)
    }

    pub(crate) fn order(&self) -> Order {
        self.order_of(self.checkpoint, self.time)
    }

    /// The order of a checkpoint of the same series.
    fn order_of(&self, checkpoint: u64, time: Wall) -> Order {
        match self.sequence() {
            0 => Order::Unnumbered { time, checkpoint },
            sequence => Order::Numbered {
                sequence,
                checkpoint: self.follows.unwrap_or(checkpoint),
                elapsed_ms: self.elapsed_ms + (time.0 - self.time.0),
            },
        }
    }
}

impl Span<'_> {
    pub(crate) fn sequence(&self) -> u64 {
        self.snapshots[0].sequence()
    }

    /// The order of its end.
    pub(crate) fn order(&self) -> Order {
        self.base(self.until).order_of(self.last, self.until)
    }
}
