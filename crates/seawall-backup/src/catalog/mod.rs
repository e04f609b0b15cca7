//! What a repository holds, and which moments it can restore.

mod load;
mod order;
mod plan;

use std::collections::BTreeMap;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use crate::ownership::Note;
use crate::time::rfc3339;

pub(crate) use load::DocumentCache;
pub use plan::{Plan, Target};

pub(crate) const VERIFIED: &str = "verified.json";

/// The contents of a repository.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// In the order in which they were taken, whatever their times.
    pub snapshots: Vec<Manifest>,
    pub(crate) series: BTreeMap<String, Series>,
    /// Of the claim.
    pub(crate) note: Option<Note>,
    /// By name.
    pub holds: BTreeMap<String, Hold>,
    pub verified: Option<Verified>,
    /// JSON objects that are damaged or too new, by key, with the error.
    pub(crate) unreadable: BTreeMap<String, String>,
    /// The size of each snapshot's data, by key, with or without a manifest.
    pub(crate) snapshot_objects: BTreeMap<String, u64>,
}

/// Describes a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub id: String,
    #[serde(with = "rfc3339")]
    pub time: Wall,
    /// A snapshot from `seawall backup run` has a series of its own, without segments.
    #[serde(rename = "generation")]
    pub series: String,
    pub checkpoint: u64,
    /// If it was taken beside an archiver, whose sequence number it then shares: that one's latest checkpoint.
    #[serde(default)]
    pub follows: Option<u64>,
    /// The location's clock, which counts only time that is proven to have passed. 0 in format 1.
    #[serde(default)]
    pub elapsed_ms: i64,
    /// The key of its data.
    pub key: String,
    /// The size of the files, before compression.
    pub bytes: u64,
    pub stored_bytes: u64,
    pub encrypted: bool,
    pub storage_class: Option<String>,
    /// The version of the build that wrote it.
    pub version: String,
}

/// A snapshot or a segment, and the checkpoints that it must hold.
pub(crate) struct Stored<'a> {
    pub(crate) key: &'a str,
    pub(crate) size: u64,
    pub(crate) series: &'a str,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Manifest {
    pub(crate) fn stored(&self) -> Stored<'_> {
        let Manifest { key, series, checkpoint, .. } = self;
        Stored { key, size: self.stored_bytes, series, first: *checkpoint, last: *checkpoint }
    }

    pub(crate) fn own_key(&self) -> String {
        format!("snapshots/{}.json", self.id)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Series {
    /// Sorted by their first checkpoint. They may overlap, after a repeated upload or while they are merged.
    pub(crate) segments: Vec<Segment>,
    pub(crate) head: Option<Head>,
    /// First and last numbers of runs of checkpoints that pruning deleted.
    pub(crate) pruned: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) key: String,
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The time of the last checkpoint.
    pub(crate) time: Wall,
    pub(crate) size: u64,
}

impl Segment {
    pub(crate) fn stored<'a>(&'a self, series: &'a str) -> Stored<'a> {
        Stored { key: &self.key, size: self.size, series, first: self.first, last: self.last }
    }
}

/// States that `checkpoint` was uploaded, and was still current at `time`. Without it, the loss of a series'
/// last segments would look like an idle system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) checkpoint: u64,
    #[serde(with = "rfc3339")]
    pub(crate) time: Wall,
}

impl Series {
    pub(crate) fn head_key(name: &str) -> String {
        format!("archive/{name}/head.json")
    }

    pub(crate) fn pruned_key(name: &str) -> String {
        format!("archive/{name}/pruned.json")
    }

    /// The last checkpoint that is known to have been uploaded.
    fn end(&self) -> Option<Head> {
        let segments =
            self.segments.iter().map(|segment| Head { checkpoint: segment.last, time: segment.time });
        segments.chain(self.head).max()
    }

    fn is_pruned(&self, checkpoint: u64) -> bool {
        self.pruned.iter().any(|(first, last)| (first..=last).contains(&&checkpoint))
    }

    /// The fewest segments that follow `checkpoint` without a gap.
    pub(crate) fn chain(&self, mut checkpoint: u64) -> Vec<&Segment> {
        let (mut chain, mut rest) = (Vec::new(), &self.segments[..]);
        loop {
            let (adjoining, later) = rest.split_at(rest.partition_point(|s| s.first <= checkpoint + 1));
            match adjoining.iter().max_by_key(|segment| segment.last) {
                Some(next) if next.last > checkpoint => {
                    chain.push(next);
                    (checkpoint, rest) = (next.last, later);
                }
                _ => return chain,
            }
        }
    }
}

/// A legal hold: pruning keeps every snapshot and restorable moment in the period. An absent end is open.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    #[serde(with = "rfc3339::optional")]
    pub from: Option<Wall>,
    #[serde(with = "rfc3339::optional")]
    pub until: Option<Wall>,
}

/// The last successful test restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// When it ran.
    #[serde(with = "rfc3339")]
    pub time: Wall,
    /// The snapshot that it started from.
    pub snapshot: String,
    /// The moment that it restored.
    #[serde(with = "rfc3339")]
    pub restored_to: Wall,
}

/// A period in which every moment can be restored. It is a single moment if no segment follows a snapshot.
#[derive(Debug, Clone, Serialize)]
pub struct Span<'a> {
    #[serde(with = "rfc3339")]
    pub from: Wall,
    #[serde(with = "rfc3339")]
    pub until: Wall,
    /// Whether it ends because the next segment is lost.
    pub is_broken: bool,
    /// Oldest first; at least one.
    #[serde(skip)]
    pub(crate) snapshots: Vec<&'a Manifest>,
    #[serde(skip)]
    pub(crate) segments: Vec<&'a Segment>,
    /// The number of its last checkpoint.
    #[serde(skip)]
    pub(crate) last: u64,
}

impl<'a> Span<'a> {
    fn starting_at(snapshot: &'a Manifest, series: Option<&'a Series>) -> Span<'a> {
        let segments = series.map(|found| found.chain(snapshot.checkpoint)).unwrap_or_default();
        let (last, mut until) =
            segments.last().map_or((snapshot.checkpoint, snapshot.time), |end| (end.last, end.time));
        let mut is_broken = false;
        if let Some((series, end)) = series.and_then(|found| Some((found, found.end()?))) {
            is_broken = end.checkpoint > last && !series.is_pruned(last + 1);
            if end.checkpoint == last {
                until = until.max(end.time);
            }
        }
        Span { from: snapshot.time, until, is_broken, snapshots: vec![snapshot], segments, last }
    }

    /// The newest snapshot at or before `time`, or else the first.
    pub(crate) fn base(&self, time: Wall) -> &'a Manifest {
        self.snapshots.iter().rfind(|snapshot| snapshot.time <= time).unwrap_or(&self.snapshots[0])
    }

    /// The segments that lead from `base` to `time`.
    pub(crate) fn segments_between(&self, base: &Manifest, time: Wall) -> Vec<&'a Segment> {
        let after_base = &self.segments[self.segments.partition_point(|s| s.last <= base.checkpoint)..];
        // The first segment that ends later may still begin earlier.
        let needed = after_base.partition_point(|segment| segment.time <= time) + 1;
        after_base.iter().take(needed).copied().collect()
    }
}

impl Catalog {
    /// The restorable periods, in the order in which they began.
    #[must_use]
    pub fn spans(&self) -> Vec<Span<'_>> {
        let mut spans: Vec<Span<'_>> = Vec::new();
        for snapshot in &self.snapshots {
            let reaches_it = |span: &&mut Span<'_>| {
                span.snapshots[0].series == snapshot.series && snapshot.checkpoint <= span.last
            };
            match spans.iter_mut().find(reaches_it) {
                Some(span) => {
                    span.until = span.until.max(snapshot.time);
                    span.snapshots.push(snapshot);
                }
                None => spans.push(Span::starting_at(snapshot, self.series.get(&snapshot.series))),
            }
        }
        spans
    }

    /// The location's clock at the newest snapshot.
    #[must_use]
    pub fn elapsed_ms(&self) -> i64 {
        self.snapshots.last().map_or(0, |snapshot| snapshot.elapsed_ms)
    }

    /// The size of all snapshots and segments.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        let segments = self.series.values().flat_map(|series| &series.segments);
        self.snapshot_objects.values().sum::<u64>() + segments.map(|segment| segment.size).sum::<u64>()
    }

    /// The damage that shows without reading any snapshot or segment.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems: Vec<String> = self.unreadable.values().cloned().collect();
        problems.extend(self.snapshot_problems());
        problems.extend(self.spans().iter().filter(|span| span.is_broken).map(Span::describe_gap));
        problems.extend(
            self.orphans().map(|(name, _)| format!("the snapshot that archive/{name} follows is missing")),
        );
        problems
    }

    /// The snapshots whose data is missing or has the wrong size.
    pub(crate) fn snapshot_problems(&self) -> Vec<String> {
        let problem = |snapshot: &Manifest| {
            let (key, expected, manifest) = (&snapshot.key, snapshot.stored_bytes, snapshot.own_key());
            match self.snapshot_objects.get(key) {
                None => Some(format!("{manifest} describes {key}, which is missing")),
                Some(&size) if size == expected => None,
                Some(size) => {
                    Some(format!("{manifest} describes {key}, which has {size} of {expected} bytes"))
                }
            }
        };
        self.snapshots.iter().filter_map(problem).collect()
    }

    /// The series that have no snapshot, each with its last time.
    fn orphans(&self) -> impl Iterator<Item = (&str, Wall)> {
        self.series.iter().filter_map(|(name, series)| {
            let has_snapshot = self.snapshots.iter().any(|snapshot| snapshot.series == *name);
            Some((name.as_str(), series.end().filter(|_| !has_snapshot)?.time))
        })
    }
}

impl Span<'_> {
    fn describe_gap(&self) -> String {
        let (series, missing) = (&self.snapshots[0].series, self.last + 1);
        format!("the segment with checkpoint {missing} of archive/{series} is missing, after {}", self.until)
    }
}
