use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::catalog::{Head, Target};
use crate::prune::merge_runs;
use crate::time::before;

const HOUR: i64 = 3_600_000;
/// 2026-01-01, a Thursday.
const START: i64 = 1_767_225_600_000;

/// Appends to a catalog as the archiver would.
#[derive(Default)]
struct Writer {
    catalog: Catalog,
    series: u32,
    checkpoint: u64,
    /// Writes format 1.
    is_unnumbered: bool,
    /// By how much its wall clock is ahead.
    skew: i64,
}

impl Writer {
    fn name(&self) -> String {
        if self.is_unnumbered { self.series.to_string() } else { format!("time-id-{}", self.series) }
    }

    fn snapshot(&mut self, time: Wall) {
        let (series, checkpoint) = (self.name(), self.checkpoint);
        let key = format!("snapshot-{}", time.0);
        self.catalog.snapshot_objects.insert(key.clone(), 0);
        self.catalog.snapshots.push(Manifest {
            id: key.clone(),
            key,
            time: Wall(time.0 + self.skew),
            elapsed_ms: if self.is_unnumbered { 0 } else { time.0 - START },
            series,
            checkpoint,
            ..Default::default()
        });
    }

    fn segment(&mut self, time: Wall) {
        let time = Wall(time.0 + self.skew);
        let (first, last) = (self.checkpoint + 1, self.checkpoint + 3);
        self.checkpoint = last;
        let series = self.catalog.series.entry(self.name()).or_default();
        series.segments.push(Segment { key: format!("segment-{}", time.0), first, last, time, size: 0 });
        series.head = Some(Head { checkpoint: last, time });
    }

    fn restart(&mut self, time: Wall) {
        (self.series, self.checkpoint) = (self.series + 1, 0);
        self.snapshot(time);
    }

    fn prune(&mut self, keep: &Keep, now: Wall) {
        let before = self.catalog.clone();
        let Expired { snapshots, segments } = expired(&before, keep, now);
        self.catalog.snapshots.retain(|snapshot| !snapshots.contains(&snapshot));
        for (name, segment) in segments {
            let series = self.catalog.series.get_mut(name).unwrap();
            series.segments.retain(|other| other != segment);
            series.pruned.push((segment.first, segment.last));
            series.pruned = merge_runs(std::mem::take(&mut series.pruned));
        }
        let snapshots = &self.catalog.snapshots;
        self.catalog.series.retain(|name, series| {
            !series.segments.is_empty() || snapshots.iter().any(|snapshot| snapshot.series == *name)
        });
    }

    fn reach(&self, time: Wall) -> Option<Wall> {
        self.catalog.plan(&Target { until: Some(time), snapshot: None }).ok().map(|plan| plan.time)
    }
}

#[test]
fn default_tiers_thin_out_eight_years_of_snapshots() {
    let times: Vec<Wall> = (0..8 * 365 * 24).map(|hour| Wall(START + hour * HOUR)).collect();
    let now = *times.last().unwrap();
    let kept =
        times.iter().zip(kept_by_tiers(&times, &Keep::default(), &[], now)).filter(|(_, is_kept)| *is_kept);
    let ages: Vec<i64> = kept.map(|(time, _)| (now.0 - time.0) / HOUR).collect();
    let gap_max =
        |age_max: i64| ages.windows(2).filter(|pair| pair[0] <= age_max).map(|pair| pair[0] - pair[1]).max();
    assert_eq!([24, 30 * 24, 365 * 24, i64::MAX].map(|age| gap_max(age).unwrap()), [1, 24, 7 * 24, 31 * 24]);
    assert!((83 * 30 * 24..=2557 * 24).contains(&ages[0]), "{}", ages[0]);
    assert!(ages.len() <= 25 + 30 + 53 + 84, "{}", ages.len());
}

#[test]
fn steady_archiving_keeps_seven_days_of_segments_and_a_hold() {
    let (mut writer, keep) = (Writer::default(), Keep::default());
    let at = |hour: i64| Wall(START + hour * HOUR);
    writer.catalog.holds.insert("case".into(), Hold { from: Some(at(50)), until: Some(at(55)) });
    writer.restart(at(0));
    for hour in 1..=20 * 24 {
        writer.segment(at(hour));
        writer.snapshot(at(hour));
        writer.prune(&keep, at(hour));
    }
    let spans = writer.catalog.spans();
    let continuous = spans.iter().filter(|span| span.from < span.until).map(|span| (span.from, span.until));
    assert_eq!(continuous.collect::<Vec<_>>(), [(at(50), at(56)), (at(13 * 24), at(20 * 24))]);
    assert_eq!(writer.catalog.problems(), [""; 0]);
    // Between two daily snapshots, the earlier one is restored.
    assert_eq!(writer.reach(at(100)), Some(at(96)));
}

#[test]
fn wrong_date_neither_displaces_a_daily_snapshot_nor_escapes_a_hold() {
    let at = |hour: i64| Wall(START + hour * HOUR);
    let keep = Keep { weekly: Duration::ZERO, monthly: Duration::ZERO, ..Keep::default() };
    for is_held in [false, true] {
        let mut writer = Writer::default();
        let hold = Hold { from: Some(at(30)), until: Some(at(40)) };
        writer.catalog.holds.extend(is_held.then(|| ("case".into(), hold)));
        for hour in (0..40 * 24).step_by(12) {
            writer.skew = if hour == 36 { 20 * 24 * HOUR } else { 0 };
            writer.restart(at(hour));
            writer.prune(&keep, at(hour));
        }
        let has = |hour| writer.catalog.snapshots.iter().any(|snapshot| snapshot.elapsed_ms == hour * HOUR);
        assert_eq!([36, 21 * 24, 21 * 24 + 12].map(has), [is_held, true, false]);
    }
}

#[test]
fn time_that_a_later_series_has_passed_over_is_refused_as_ambiguous() {
    let at = |hour: i64| Wall(START + hour * HOUR);
    let mut writer = Writer::default();
    writer.restart(at(0));
    writer.segment(at(10));
    writer.skew = -6 * HOUR;
    writer.restart(at(11));
    writer.segment(at(12));

    let plan = |until| writer.catalog.plan(&Target { until, snapshot: None });
    assert_eq!(
        [None, Some(at(4)), Some(at(5))].map(|until| plan(until).unwrap().snapshot.sequence()),
        [2, 1, 2]
    );
    assert!(plan(Some(at(8))).unwrap_err().to_string().contains("is ambiguous"));
}

proptest! {
    /// Steps are (hours since the last, event). Pruning runs after each, with a clock that may be far ahead.
    #[test]
    fn pruning_keeps_every_moment_in_the_window_and_in_holds(
        steps in prop::collection::vec((1..30i64, 0..10u8), 1..60),
        [archive, hourly, daily] in prop::array::uniform3(0..200u64),
        hold in prop::option::of((0..600i64, 0..100i64)),
        is_unnumbered: bool,
        skew in prop_oneof![Just(0), Just(1_000_000 * HOUR)],
    ) {
        let hours = |n: u64| Duration::from_secs(n * 3600);
        let (weekly, monthly) = (Duration::ZERO, Duration::ZERO);
        let keep = Keep { archive: hours(archive), hourly: hours(hourly), daily: hours(daily), weekly, monthly };
        let hold = hold.map(|(from, len)| (Wall(START + from * HOUR), Wall(START + (from + len) * HOUR)));
        let [mut pruned, mut complete] = [(); 2].map(|()| Writer { is_unnumbered, ..Writer::default() });
        pruned.catalog.holds.extend(hold.map(|(from, until)| ("case".into(), Hold { from: Some(from), until: Some(until) })));
        let mut now = Wall(START);
        for (index, (pause, event)) in steps.into_iter().enumerate() {
            now.0 += pause * HOUR;
            for writer in [&mut pruned, &mut complete] {
                match event {
                    _ if index == 0 => writer.restart(now),
                    0 => writer.restart(now),
                    1..4 => { writer.segment(now); writer.snapshot(now) }
                    _ => writer.segment(now),
                }
            }
            pruned.prune(&keep, Wall(now.0 + skew));
            prop_assert_eq!(pruned.catalog.problems(), [""; 0]);
        }
        for time in (START..=now.0).step_by(HOUR as usize / 2).map(Wall) {
            let is_protected = time >= before(now, keep.archive) || hold.is_some_and(|hold| contains(hold, time));
            if is_protected && complete.reach(time) == Some(time) {
                prop_assert_eq!(pruned.reach(time), Some(time));
            }
        }
        prop_assert_eq!(pruned.catalog.plan(&Target::default()).unwrap().time, now);
    }
}
