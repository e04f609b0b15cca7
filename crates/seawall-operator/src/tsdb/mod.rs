//! The operator's time series, in memory.
//!
//! Most of a process's series rarely change, so a target has one list of scrape times, and a series stores only
//! its changes: a constant is stored once for the whole retention. Old scrapes are thinned out (`timeline`),
//! in a way that keeps the increase of counters exact (`series`). `history` carries the store over a restart.

mod blocks;
mod encoding;
mod exposition;
mod history;
pub(crate) mod labels;
mod series;
mod snapshot;
mod target;
#[cfg(test)]
mod tests;
mod timeline;
mod write_queue;

use std::collections::BTreeMap;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

pub(crate) use self::history::History;
pub use self::labels::{Labels, NAME};
pub(crate) use self::series::{Point, View};
use self::target::Target;
use self::write_queue::WriteQueue;

/// The memory that a series needs at the coarsest resolution, with long labels.
const BYTES_PER_SERIES: u64 = 4096;
const COMPACTION_INTERVAL: i64 = 60_000;
/// At this level only the last minute is complete, and a few samples cover the rest.
const COARSENESS_MAX: u32 = 10;
/// When room runs out, series are removed after this long without a sample.
const IDLE_WHEN_FULL: i64 = 10 * 60_000;
/// When the clock is set back, the history moves with it and ends this long before the present. The true gap is
/// unknown, and one that is too short would inflate rates.
const CLOCK_STEP_GAP: i64 = 60_000;

/// `[operator.series]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Above this, old samples are thinned out further. It also limits the series, to one per 4 KiB.
    #[serde(with = "seawall_policy::size")]
    pub memory_max: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config { memory_max: 256 << 20 }
    }
}

/// One series' value at one time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Sample {
    pub labels: Labels,
    pub value: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub series: usize,
    /// Series in the targets' last scrapes that a limit kept out.
    pub dropped: usize,
    /// An estimate, as of the last compaction.
    pub bytes: usize,
}

/// The store. [`Tsdb::query`] and [`Tsdb::query_range`] read it.
#[derive(Default)]
pub struct Tsdb {
    config: Config,
    store: RwLock<Store>,
    queue: WriteQueue,
}

#[derive(Default)]
pub(crate) struct Store {
    targets: BTreeMap<Labels, Target>,
    compacted: i64,
    coarseness: u32,
    bytes: usize,
}

impl Tsdb {
    pub fn new(config: Config) -> Tsdb {
        Tsdb { config, ..Tsdb::default() }
    }

    /// Adds a scrape of `target`, in the Prometheus text format, and its series `up`. `None` or malformed text is
    /// a failed scrape: `up` is 0, and the target's other series become stale.
    pub fn record(&self, target: &Labels, at: Wall, exposition: Option<&str>) {
        self.writer().record(target, at, exposition);
    }

    /// Adds computed samples, such as a recording rule's. Series that `source` had before and now lacks become
    /// stale. `source` only names the set; it is not added to the labels.
    pub fn append(&self, source: &Labels, at: Wall, samples: &[Sample]) {
        self.writer().append(source, at, samples);
    }

    pub fn usage(&self) -> Usage {
        let store = self.read();
        let dropped = store.targets.values().map(|target| target.dropped).sum();
        Usage { series: store.len(), dropped, bytes: store.bytes }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Store> {
        self.store.read()
    }

    fn series_max(&self) -> usize {
        (self.config.memory_max / BYTES_PER_SERIES) as usize
    }

    fn writer(&self) -> Writer<'_> {
        Writer { tsdb: self, store: self.store.write() }
    }
}

/// Holds the store's write lock, so that no query runs between several writes.
pub(crate) struct Writer<'a> {
    tsdb: &'a Tsdb,
    store: RwLockWriteGuard<'a, Store>,
}

impl Writer<'_> {
    /// See [`Tsdb::record`].
    pub(crate) fn record(&mut self, target: &Labels, at: Wall, exposition: Option<&str>) {
        self.write(target, at, &mut |series, room| {
            // `up` is exempt from the limit: without it, a dead process would raise no alert.
            let up = series.index(target.with(NAME, "up"), &mut 1);
            let parsed = exposition.map(|text| series.parse(target, text, room));
            if let (Some(Err(error)), false) = (&parsed, series.is_malformed) {
                tracing::warn!(%target, error, "malformed metrics");
            }
            series.is_malformed = matches!(parsed, Some(Err(_)));
            let succeeded = matches!(parsed, Some(Ok(_)));
            let mut values = parsed.and_then(Result::ok).unwrap_or_default();
            values.splice(..0, up.map(|up| (up, f64::from(succeeded))));
            series.commit(at.0, &values);
        });
    }

    fn append(&mut self, source: &Labels, at: Wall, samples: &[Sample]) {
        self.write(source, at, &mut |series, room| {
            let indexed = |sample: &Sample| Some((series.index(sample.labels.clone(), room)?, sample.value));
            let values: Vec<_> = samples.iter().filter_map(indexed).collect();
            series.commit(at.0, &values);
        });
    }

    /// Marks all series of a target that is no longer scraped as stale, `up` included. Its history stays.
    pub(crate) fn remove(&mut self, target: &Labels, at: Wall) {
        self.append(target, at, &[]);
    }

    fn write(&mut self, key: &Labels, at: Wall, write: &mut dyn FnMut(&mut Target, &mut usize)) {
        let Writer { tsdb, store } = self;
        let series_max = tsdb.series_max();
        if (at.0 - store.compacted).abs() >= COMPACTION_INTERVAL {
            store.compact(at.0, tsdb.config.memory_max as usize, series_max);
        }
        let mut room = series_max.saturating_sub(store.len());
        let target = store.targets.entry(key.clone()).or_default();
        match target.last_scrape().map(|last| last - at.0) {
            // The clock was set back. Waiting for it to catch up would leave the operator without current data.
            Some(ahead) if ahead > 10_000 => target.move_back(ahead + CLOCK_STEP_GAP),
            Some(ahead) if ahead >= 0 => return,
            _ => {}
        }
        target.dropped = 0;
        write(target, &mut room);
    }
}

impl Store {
    fn len(&self) -> usize {
        self.targets.values().map(Target::len).sum()
    }

    fn compact(&mut self, now: i64, memory_max: usize, series_max: usize) {
        self.compacted = now;
        if self.bytes < memory_max / 3 {
            self.coarseness = self.coarseness.saturating_sub(1);
        }
        let is_full = self.len() > series_max / 10 * 9;
        loop {
            for target in self.targets.values_mut() {
                let idle = if is_full || target.dropped > 0 { IDLE_WHEN_FULL } else { timeline::RETENTION };
                target.compact(now, self.coarseness, now - idle);
            }
            self.targets.retain(|_, target| target.len() > 0);
            self.bytes = self.targets.values().map(Target::bytes).sum();
            if self.bytes <= memory_max || self.coarseness == COARSENESS_MAX {
                return;
            }
            self.coarseness += 1;
        }
    }

    /// Visits the series of the metric `name`, or all series. A target's are in order of their names.
    pub(crate) fn visit<'a>(&'a self, name: Option<&str>, visit: &mut dyn FnMut(View<'a>)) {
        self.targets.values().for_each(|target| target.visit(name, visit));
    }
}
