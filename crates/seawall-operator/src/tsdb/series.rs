//! One series' values. Only changes are stored: its samples are its target's scrapes, each with the value that
//! was current then.

use super::blocks::Blocks;
use super::encoding::{Decoder, Encoder};
use super::labels::Labels;
use super::timeline::Scrape;

/// Prometheus's staleness marker: a NaN that no text parses to.
const STALE: u64 = 0x7ff0_0000_0000_0002;
/// How long the last sample stays current if its target is no longer scraped, as in Prometheus.
const LOOKBACK: i64 = 5 * 60_000;

#[derive(Clone, Copy)]
struct Change {
    at: i64,
    bits: u64,
}

impl Change {
    fn value(self) -> Option<f64> {
        (self.bits != STALE).then(|| f64::from_bits(self.bits))
    }
}

pub(super) struct Series {
    pub labels: Labels,
    changes: Blocks<Change>,
    /// The increase of a counter that its samples no longer show, because thinning removed a reset.
    hidden: Vec<(i64, f64)>,
    /// The last scrape that included the series.
    pub seen: i64,
}

impl Series {
    pub(super) fn new(labels: Labels) -> Series {
        Series { labels, changes: Blocks::new(), hidden: Vec::new(), seen: i64::MIN }
    }

    /// `None` marks the series as stale.
    pub(super) fn push(&mut self, at: i64, value: Option<f64>) {
        let bits = value.map_or(STALE, f64::to_bits);
        if self.changes.last().map_or(STALE, |last| last.bits) != bits {
            self.changes.push(Change { at, bits });
        }
    }

    /// Keeps, for each scrape of the thinned `timeline`, the last change up to it. A series that ended in between
    /// ends just after the scrape instead, or its last value would be lost.
    pub(super) fn thin(&mut self, timeline: &[Scrape]) {
        if self.changes.len() < 2 {
            return;
        }
        let name = self.labels.name().unwrap_or_default();
        let is_counter = ["total", "_bucket", "_count", "_sum"].iter().any(|end| name.ends_with(end));
        // The blocks are reused, or each compaction would move the whole store to the heap of its thread.
        let (changes, hidden) = (self.changes.take_all(), std::mem::take(&mut self.hidden));
        let (mut changes, mut hidden) = (changes.into_iter().peekable(), hidden.into_iter().peekable());
        let (mut previous, mut kept, mut lost) = (None, None, 0.0);
        for scrape in timeline {
            let (mut last, mut has_ended) = (None, false);
            while let Some(change) = changes.next_if(|change| change.at <= scrape.at) {
                lost += reset(&mut previous, change.value());
                (last, has_ended) = (change.value().or(last), change.value().is_none());
            }
            while let Some((_, amount)) = hidden.next_if(|entry| entry.0 <= scrape.at) {
                lost += amount;
            }
            if last.is_some() {
                lost -= reset(&mut kept, last);
                self.push(scrape.at, last);
            }
            if has_ended {
                self.push(scrape.at + i64::from(last.is_some()), None);
            }
            if is_counter && lost != 0.0 {
                self.hidden.push((scrape.at, lost));
            }
            lost = 0.0;
        }
        self.changes.shrink();
    }

    pub(super) fn move_back(&mut self, millis: i64) {
        self.seen = self.seen.saturating_sub(millis);
        self.changes.iter_mut().for_each(|change| change.at -= millis);
        self.hidden.iter_mut().for_each(|(at, _)| *at -= millis);
    }

    pub(super) fn encode(&self, encoder: &mut Encoder) {
        encoder.labels(&self.labels);
        encoder.points(self.changes.iter().map(|change| (change.at, f64::from_bits(change.bits))));
        encoder.points(self.hidden.iter().copied());
        encoder.time(self.seen);
    }

    pub(super) fn decode(decoder: &mut Decoder<'_>) -> Option<Series> {
        Some(Series {
            labels: decoder.labels()?,
            changes: decoder.points(|at, value| Change { at, bits: value.to_bits() })?.into(),
            hidden: decoder.points(|at, amount| (at, amount))?,
            seen: decoder.time()?,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        // The map entries, and the series as written, which is shorter than its labels.
        const INDEXES: usize = 200;
        size_of::<Series>()
            + INDEXES
            + self.labels.bytes()
            + self.changes.bytes()
            + 16 * self.hidden.capacity()
    }
}

/// What a counter lost by falling from `previous` to `value`, which becomes the previous value.
fn reset(previous: &mut Option<f64>, value: Option<f64>) -> f64 {
    value.and_then(|value| previous.replace(value).filter(|previous| value < *previous)).unwrap_or(0.0)
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Point {
    pub at: i64,
    pub value: f64,
    /// The number of scrapes that the point stands for; 1 unless they were thinned out.
    pub weight: f64,
}

/// Read access to a series.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(super) series: &'a Series,
    pub(super) timeline: &'a [Scrape],
}

impl<'a> View<'a> {
    pub(crate) fn labels(&self) -> &'a Labels {
        &self.series.labels
    }

    /// The value at `at`, unless the series is stale then.
    pub(crate) fn value(&self, at: i64) -> Option<f64> {
        let next = self.timeline.partition_point(|scrape| scrape.at <= at);
        let scrape = self.timeline[..next].last()?;
        if at - scrape.at > LOOKBACK && !self.is_thinned_before(next) {
            return None;
        }
        let changes = &self.series.changes;
        changes[changes.partition_point(|change| change.at <= scrape.at).checked_sub(1)?].value()
    }

    fn is_thinned_before(&self, index: usize) -> bool {
        self.timeline.get(index).is_some_and(|scrape| scrape.weight > 1)
    }

    /// Fills `points` with the samples from `start` to `end`, both included. Where thinning has left fewer than
    /// two, it widens the range to the neighbouring samples and returns true.
    pub(crate) fn points(&self, start: i64, end: i64, points: &mut Vec<Point>) -> bool {
        let mut from = self.timeline.partition_point(|scrape| scrape.at < start);
        let mut to = self.timeline.partition_point(|scrape| scrape.at <= end);
        let is_widened = to < from + 2 && self.is_thinned_before(from);
        if is_widened {
            (from, to) = (from.saturating_sub(1), from + 1);
        }
        points.clear();
        let (scrapes, changes) = (&self.timeline[from..to], &self.series.changes);
        let mut next =
            changes.partition_point(|change| change.at < scrapes.first().map_or(0, |first| first.at));
        for scrape in scrapes {
            while next < changes.len() && changes[next].at <= scrape.at {
                next += 1;
            }
            if next > 0 && changes[next - 1].bits != STALE {
                let weight = if is_widened { 1.0 } else { f64::from(scrape.weight) };
                points.push(Point { at: scrape.at, value: f64::from_bits(changes[next - 1].bits), weight });
            }
        }
        is_widened
    }

    /// The counter's increase after `start` and up to `end` that its points do not show.
    pub(crate) fn hidden_increase(&self, start: i64, end: i64) -> f64 {
        self.series.hidden.iter().filter(|(at, _)| start < *at && *at <= end).map(|entry| entry.1).sum()
    }
}
