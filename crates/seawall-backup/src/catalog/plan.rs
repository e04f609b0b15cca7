//! Chooses the snapshot and the segments for a restore. Times only label positions; `order` says which is the newest.

use seawall_policy::Wall;
use seawall_store::claim::RENEW_INTERVAL;

use super::{Catalog, Manifest, Segment, Series, Span};
use crate::{Error, time};

const LATEST: Wall = Wall(i64::MAX);
/// How old the head of an idle archiver can be.
const IDLE_LAG_MS: i64 = RENEW_INTERVAL.as_millis() as i64 + 15_000;

/// What to restore. The default is the newest moment.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// The newest moment that is not later than this.
    pub until: Option<Wall>,
    /// Start from this snapshot. Without `until`, restore exactly it.
    pub snapshot: Option<String>,
}

/// How to reach a target.
#[derive(Debug, Clone)]
pub struct Plan {
    pub snapshot: Manifest,
    pub(crate) segments: Vec<Segment>,
    /// The moment that is restored. It is earlier than the target if that is in no span.
    pub time: Wall,
}

impl Plan {
    /// The bytes to download.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.snapshot.stored_bytes + self.segments.iter().map(|segment| segment.size).sum::<u64>()
    }
}

impl Catalog {
    /// Plans a restore. Refuses if damage hides a moment that would be closer to the target than the one it can reach.
    pub fn plan(&self, target: &Target) -> Result<Plan, Error> {
        let (spans, until) = (self.spans(), target.until.unwrap_or(LATEST));
        let refuse = |message: String| Err(Error::Refused(message));
        let has_snapshot =
            |span: &Span<'_>, id: &str| span.snapshots.iter().any(|snapshot| snapshot.id == id);
        let tip = spans.iter().max_by_key(|span| span.order());
        let span = match (&target.snapshot, target.until) {
            (Some(id), _) => spans.iter().find(|span| has_snapshot(span, id)),
            (None, Some(until)) => self.span_at(&spans, until)?,
            (None, None) => tip,
        };
        let Some(span) = span else {
            return refuse(
                match (
                    self.unreadable.values().next(),
                    &target.snapshot,
                    spans.iter().min_by_key(|span| span.from),
                ) {
                    (Some(error), ..) => error.clone(),
                    (_, Some(id), _) => format!(
                        "there is no snapshot {id:?}; give a whole id from `seawall backup list`, or none for the newest"
                    ),
                    (_, _, Some(oldest)) => {
                        format!("the oldest backup is from {}, after {until}", oldest.from)
                    }
                    (_, _, None) => "there is no complete snapshot".to_owned(),
                },
            );
        };
        let named = span.snapshots.iter().find(|snapshot| Some(&snapshot.id) == target.snapshot.as_ref());
        let snapshot = named.copied().unwrap_or_else(|| span.base(until));
        if named.is_some() && target.until.is_none() {
            return Ok(Plan { snapshot: snapshot.clone(), segments: Vec::new(), time: snapshot.time });
        }
        if snapshot.time > until {
            return refuse(format!("snapshot {} is from {}, after {until}", snapshot.id, snapshot.time));
        }
        let time = span.until.min(until);
        if time < until {
            if let Some(damage) = self.damage_between(&spans, span, until) {
                return refuse(format!("{damage}; the last intact moment before it needs --until {time}"));
            }
            // Most likely a wrong time zone, and the newest moment would include the mistake that is to be undone.
            let mut newest = spans.iter().filter(|other| other.sequence() >= span.sequence());
            if target.until.is_some() && newest.all(|other| self.reach(other) < until) {
                return refuse(format!(
                    "the backups end at {time}, before {until}; omit --until to restore that"
                ));
            }
        }
        let segments = span.segments_between(snapshot, time).into_iter().cloned().collect();
        Ok(Plan { snapshot: snapshot.clone(), segments, time })
    }

    /// The span with the moment that is closest to `until` and not after it. Of several, the latest series wins.
    fn span_at<'a>(&self, spans: &'a [Span<'a>], until: Wall) -> Result<Option<&'a Span<'a>>, Error> {
        let begun = || spans.iter().filter(|span| span.from <= until);
        let Some(closest) = begun().max_by_key(|span| (self.reach(span).min(until), span.sequence())) else {
            return Ok(None);
        };

        // Either the clock was set back, and it is unknown which reading was right, or `closest` was superseded.
        let overlapping =
            begun().rfind(|span| span.sequence() > closest.sequence() && span.until >= closest.from);
        if let Some(later) = overlapping {
            return Err(Error::Refused(format!(
                "{until} is ambiguous, because a clock was set back or two copies ran at once; add --snapshot {} for \
                 the backups that are closest to that time, or use --until {} for those that were written after them",
                closest.base(until).id,
                later.until
            )));
        }
        let same_writer = begun().filter(|span| span.sequence() == closest.sequence());
        Ok(same_writer.max_by_key(|span| (span.until.min(until), span.snapshots[0].order())))
    }

    /// The latest time for which the end of `span` is the best answer. An idle archiver reports only now and then.
    fn reach(&self, span: &Span<'_>) -> Wall {
        let note = self.note.as_ref().filter(|note| note.series == span.snapshots[0].series);
        let is_open = note.and_then(|note| note.head).is_some_and(|head| head.checkpoint <= span.last);
        Wall(span.until.0 + if is_open { IDLE_LAG_MS } else { 0 })
    }

    /// Describes damage that may hide a moment after the end of `span`, up to `until`.
    fn damage_between(&self, spans: &[Span<'_>], span: &Span<'_>, until: Wall) -> Option<String> {
        let end_of_span = (span.sequence(), span.until);
        let lacks_newest_series =
            until == LATEST && self.note.as_ref().is_some_and(|note| note.sequence > span.sequence());
        let hides = |broken: &&Span<'_>| {
            let end = self.series.get(&broken.snapshots[0].series).and_then(|found| found.end());
            // A later snapshot of the same series ends the damage.
            let is_overtaken =
                broken.snapshots[0].series == span.snapshots[0].series && broken.last < span.last;
            broken.is_broken
                && !is_overtaken
                && broken.until < until
                && end.is_some_and(|end| (broken.sequence(), end.time) >= end_of_span)
        };
        let gap = spans.iter().find(hides).map(Span::describe_gap);
        let unreadable =
            self.unreadable.iter().find(|(key, _)| match key.split('/').collect::<Vec<_>>()[..] {
                // A name's time is rounded down to the second.
                ["snapshots", name] => {
                    lacks_newest_series
                        || time::of_id(name).is_none_or(|time| time.0 + 1000 > span.until.0 && time <= until)
                }
                ["archive", series, _] => series == span.snapshots[0].series,
                _ => false,
            });
        let started_before = |name: &str| time::of_id(name).is_none_or(|start| start <= until);
        let orphan = self
            .orphans()
            .find(|(name, end)| (Series::sequence(name), *end) > end_of_span && started_before(name));
        gap.or(unreadable.map(|(_, error)| error.clone()))
            .or(orphan.map(|(name, _)| format!("the snapshot that archive/{name} follows is missing")))
    }
}
