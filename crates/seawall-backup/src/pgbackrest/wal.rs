//! The archived write-ahead log (WAL): its timelines, and the segments that a recovery needs.
//!
//! PostgreSQL takes a missing segment for the end of the log and promotes, and `pgbackrest verify` does not report
//! one either. So Seawall works out from the archive's listing how far a recovery has to get.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use seawall_policy::Wall;

use super::Backup;

/// The name of a WAL segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Segment {
    pub(super) timeline: u32,
    /// The upper 32 bits of its positions.
    high: u32,
    /// Its number among the segments with the same `high`.
    low: u32,
}

impl Segment {
    pub(super) fn parse(name: &str) -> Option<Segment> {
        let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
        (name.len() == 24).then_some(Segment { timeline: part(0)?, high: part(8)?, low: part(16)? })
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08X}{:08X}{:08X}", self.timeline, self.high, self.low)
    }
}

/// Parses a position in the log, such as `1/3000050`.
pub(super) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

fn parse_history(text: &str) -> Vec<(u32, u64)> {
    let entry = |line: &str| {
        let mut fields = line.split_whitespace();
        Some((fields.next()?.parse().ok()?, parse_lsn(fields.next()?)?))
    };
    text.lines().filter_map(entry).collect()
}

/// A timeline that a promotion or a restore began.
struct Timeline {
    /// When its history file was archived.
    began: Wall,
    /// Its ancestors, oldest first, each with the position at which it was left.
    ancestors: Vec<(u32, u64)>,
}

/// The WAL of one major version of a server.
pub(super) struct Archive {
    segments: BTreeSet<Segment>,
    timelines: BTreeMap<u32, Timeline>,
    /// A segment has `1 << shift` bytes.
    shift: u32,
}

impl Archive {
    /// An empty archive with the segment size that `backups` show; 16 MiB if several fit.
    pub(super) fn new(backups: &[&Backup]) -> Archive {
        let fits = |shift: &u32| backups.iter().all(|b| (b.lsn.0 as u32) >> shift == b.wal.0.low);
        let shift = std::iter::once(24).chain(20..=30).find(fits).unwrap_or(24);
        Archive { segments: BTreeSet::new(), timelines: BTreeMap::new(), shift }
    }

    /// Adds a file of the listing, if it is a whole segment: `DIRECTORY/SEGMENT-CHECKSUM.gz`.
    pub(super) fn add_file(&mut self, path: &str) {
        let name = path.rsplit('/').next().and_then(|name| name.split_once('-'));
        self.segments.extend(name.and_then(|(name, _)| Segment::parse(name)));
    }

    pub(super) fn add_timeline(&mut self, id: u32, began: Wall, history: &str) {
        self.timelines.insert(id, Timeline { began, ancestors: parse_history(history) });
    }

    /// Whether `history` is that of another timeline with the same number. A copy that has not archived yet can have
    /// the number that a failover of the original has taken since.
    pub(super) fn contradicts(&self, timeline: u32, history: &str) -> bool {
        self.ancestors(timeline) != parse_history(history)
    }

    pub(super) fn has_timeline(&self, timeline: u32) -> bool {
        self.timelines.contains_key(&timeline)
    }

    /// The ancestors of `timeline` whose history file is missing. Timeline 1 has none.
    pub(super) fn ancestors_without_history(&self, timeline: u32) -> impl Iterator<Item = u32> {
        self.ancestors(timeline).iter().map(|(id, _)| *id).filter(|id| *id > 1 && !self.has_timeline(*id))
    }

    pub(super) fn last_of(&self, timeline: u32) -> Option<Segment> {
        self.segments.iter().rfind(|segment| segment.timeline == timeline).copied()
    }

    pub(super) fn forget_timelines(&mut self, is_forgotten: impl Fn(u32) -> bool) {
        self.timelines.retain(|id, _| !is_forgotten(*id));
    }

    /// The timeline that the server was on at `time`. `backup` is the last one before then.
    pub(super) fn timeline_at(&self, time: Wall, backup: &Backup) -> u32 {
        let begun = self.timelines.iter().filter(|(_, timeline)| timeline.began <= time);
        let mut current = begun.map(|(id, _)| *id).fold(backup.wal.0.timeline, u32::max);
        // After a failover, the last segment of the old timeline is archived only as the first of the new one.
        for (id, timeline) in &self.timelines {
            if let Some(&(parent, fork)) = timeline.ancestors.last()
                && parent == current
                && self
                    .segments
                    .range(self.segment(parent, fork >> self.shift)..)
                    .next()
                    .is_none_or(|s| s.timeline != parent)
            {
                current = *id;
            }
        }
        current
    }

    /// Whether `backup` can be recovered along `timeline`. One from a branch that a restore abandoned cannot.
    pub(super) fn leads_to(&self, backup: &Backup, timeline: u32) -> bool {
        let own = backup.wal.1.timeline;
        own == timeline
            || self.ancestors(timeline).iter().any(|&(id, fork)| id == own && backup.lsn.1 <= fork)
    }

    /// The last segment that a recovery of `backup` along `timeline` reads. The error is the first that is missing.
    pub(super) fn end(&self, backup: &Backup, timeline: u32) -> Result<Segment, Segment> {
        let on_path = self.segments.iter().filter(|s| self.on_path(timeline, self.number(**s)) == **s);
        let last = on_path.map(|segment| self.number(*segment)).fold(self.number(backup.wal.1), u64::max);
        let mut needed = (self.number(backup.wal.0)..=last).map(|number| self.on_path(timeline, number));
        needed.find(|segment| !self.segments.contains(segment)).map_or(Ok(self.on_path(timeline, last)), Err)
    }

    /// The first missing segment of those without which `backup` cannot be restored at all.
    pub(super) fn missing_for(&self, backup: &Backup) -> Option<Segment> {
        let numbers = self.number(backup.wal.0)..=self.number(backup.wal.1);
        numbers.map(|number| self.segment(backup.wal.0.timeline, number)).find(|s| !self.segments.contains(s))
    }

    /// Whether `segment` is missing, ends by `position`, and is read by a recovery of `backup` along `timeline`.
    pub(super) fn lacks(&self, segment: Segment, backup: &Backup, timeline: u32, position: u64) -> bool {
        let number = self.number(segment);
        (self.number(backup.wal.0)..position >> self.shift).contains(&number)
            && self.on_path(timeline, number) == segment
            && !self.segments.contains(&segment)
    }

    /// A recycled file has the name of `segment` and an older one's contents. Bytes 8 to 16 are its position.
    pub(super) fn is_contents_of(&self, segment: Segment, contents: &[u8]) -> bool {
        contents.len() == 1 << self.shift
            && contents[8..16] == (self.number(segment) << self.shift).to_ne_bytes()
    }

    fn ancestors(&self, timeline: u32) -> &[(u32, u64)] {
        self.timelines.get(&timeline).map_or(&[], |timeline| &timeline.ancestors)
    }

    /// The segment in which a timeline is left is read from the next one.
    fn on_path(&self, timeline: u32, number: u64) -> Segment {
        let ancestor = self.ancestors(timeline).iter().find(|(_, fork)| number < fork >> self.shift);
        self.segment(ancestor.map_or(timeline, |(id, _)| *id), number)
    }

    fn number(&self, segment: Segment) -> u64 {
        (u64::from(segment.high) << (32 - self.shift)) + u64::from(segment.low)
    }

    fn segment(&self, timeline: u32, number: u64) -> Segment {
        let lsn = number << self.shift;
        Segment { timeline, high: (lsn >> 32) as u32, low: (lsn as u32) >> self.shift }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::Kind;
    use super::super::stamp::Stamp;
    use super::*;

    /// A full backup within one segment of 16 MiB.
    pub(in crate::pgbackrest) fn backup(timeline: u32, number: u64) -> Backup {
        let segment = Archive::new(&[]).segment(timeline, number);
        Backup {
            label: String::new(),
            kind: Kind::Full,
            started: Wall(0),
            time: Wall(0),
            database_bytes: 0,
            stored_bytes: 0,
            holds: BTreeMap::new(),
            verified: None,
            prior: None,
            is_wal_start: false,
            has_page_errors: false,
            archive: String::new(),
            wal: (segment, segment),
            lsn: ((number << 24) + 40, (number << 24) + 80),
            stamp: Stamp::trusting(Wall(0)),
            found: Default::default(),
            take_over: Default::default(),
        }
    }

    fn archive(segments: &[(u32, u64)]) -> Archive {
        let mut archive = Archive::new(&[]);
        for &(timeline, number) in segments {
            archive.add_file(&format!("dir/{}-0a1b.gz", archive.segment(timeline, number)));
        }
        archive
    }

    #[test]
    fn gap_is_found_across_a_4_gib_boundary() {
        let end = |segments| {
            archive(segments).end(&backup(1, 255), 1).map(|s| s.to_string()).map_err(|s| s.to_string())
        };
        assert_eq!(end(&[(1, 3), (1, 255), (1, 256), (1, 257)]), Ok("000000010000000100000001".to_owned()));
        assert_eq!(end(&[(1, 255), (1, 257)]), Err("000000010000000100000000".to_owned()));
        assert_eq!(end(&[]), Err("0000000100000000000000FF".to_owned()));
    }

    #[test]
    fn only_whole_segments_on_the_way_from_the_backup_are_lacking() {
        let mut archive = archive(&[(1, 2), (3, 7)]);
        archive.add_timeline(3, Wall(100), "1\t0/4000100\tfailover\n2\t0/6000100\tfailover\n");
        let all = (1..=3).flat_map(|timeline| (1..=10).map(move |number| (timeline, number)));
        let is_lacking = |&(timeline, number): &(u32, u64)| {
            archive.lacks(archive.segment(timeline, number), &backup(1, 2), 3, 0x900_0100)
        };
        assert_eq!(Vec::from_iter(all.filter(is_lacking)), [(1, 3), (2, 4), (2, 5), (3, 6), (3, 8)]);
        assert_eq!(Vec::from_iter(archive.ancestors_without_history(3)), [2]);
    }

    #[test]
    fn recycled_or_short_file_is_not_taken_for_its_segment() {
        let archive = archive(&[]);
        let mut contents = vec![0; 1 << 24];
        contents[8..16].copy_from_slice(&(5_u64 << 24).to_ne_bytes());
        assert!(archive.is_contents_of(archive.segment(1, 5), &contents));
        assert!(!archive.is_contents_of(archive.segment(1, 9), &contents));
        assert!(!archive.is_contents_of(archive.segment(1, 5), &contents[..8192]));
    }

    #[test]
    fn segment_size_follows_from_the_backups() {
        let large = Backup { lsn: (5 << 26, 5 << 26), ..backup(1, 5) };
        assert_eq!((Archive::new(&[&large]).shift, Archive::new(&[&backup(1, 0)]).shift), (26, 24));
    }

    #[test]
    fn failover_is_followed_even_for_an_earlier_time() {
        let mut archive = archive(&[(1, 1), (1, 2), (2, 3), (2, 4)]);
        archive.add_file("dir/000000010000000000000003.partial-0a1b.gz");
        archive.add_timeline(2, Wall(100), "1\t0/3000100\tno recovery target specified\n");
        assert_eq!(archive.timeline_at(Wall(99), &backup(1, 1)), 2);
        assert_eq!(archive.end(&backup(1, 1), 2), Ok(archive.segment(2, 4)));
    }

    #[test]
    fn branch_abandoned_by_a_restore_serves_only_its_own_times() {
        let mut archive = archive(&[(1, 1), (1, 2), (1, 3), (1, 4), (2, 2)]);
        archive.add_timeline(2, Wall(100), "1\t0/2000100\tbefore 2026-01-01 00:00:00+00\n");
        let (early, abandoned) = (backup(1, 1), backup(1, 3));
        assert_eq!([Wall(100), Wall(99)].map(|time| archive.timeline_at(time, &abandoned)), [2, 1]);
        assert!(archive.leads_to(&early, 2) && !archive.leads_to(&abandoned, 2));
        assert_eq!(archive.end(&early, 2), Ok(archive.segment(2, 2)));
    }
}
