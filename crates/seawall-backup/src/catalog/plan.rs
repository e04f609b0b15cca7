//! Chooses the snapshot and the segments for a restore.

use seawall_policy::Wall;

use super::{Catalog, Manifest, Segment, Span};
use crate::{Error, time};

const LATEST: Wall = Wall(i64::MAX);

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
        let span = match &target.snapshot {
            Some(id) => spans.iter().find(|span| has_snapshot(span, id)),
            // Spans overlap while a restored copy runs beside the original. The last to start wins a tie.
            None => spans.iter().filter(|span| span.from <= until).max_by_key(|span| span.until.min(until)),
        };
        let Some(span) = span else {
            return refuse(match (self.unreadable.values().next(), &target.snapshot, spans.first()) {
                (Some(error), ..) => error.clone(),
                (_, Some(id), _) => format!("there is no snapshot {id:?}; see `seawall backup list`"),
                (_, _, Some(oldest)) => format!("the oldest backup is from {}, after {until}", oldest.from),
                (_, _, None) => "there is no complete snapshot".to_owned(),
            });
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
            if target.until.is_some() && spans.iter().all(|span| span.until < until) {
                return refuse(format!(
                    "the backups end at {time}, before {until}; omit --until to restore that"
                ));
            }
        }
        let segments = span.segments_between(snapshot, time).into_iter().cloned().collect();
        Ok(Plan { snapshot: snapshot.clone(), segments, time })
    }

    /// Describes damage that may hide a moment after the end of `span`, up to `until`.
    fn damage_between(&self, spans: &[Span<'_>], span: &Span<'_>, until: Wall) -> Option<String> {
        let hides = |broken: &&Span<'_>| {
            let end = self.generations.get(&broken.snapshots[0].generation).and_then(|found| found.end());
            // A later snapshot of the same generation ends the damage.
            let is_overtaken =
                broken.snapshots[0].generation == span.snapshots[0].generation && broken.last < span.last;
            broken.is_broken
                && !is_overtaken
                && broken.until < until
                && end.is_some_and(|end| end.time >= span.until)
        };
        let gap = spans.iter().find(hides).map(Span::describe_gap);
        let unreadable =
            self.unreadable.iter().find(|(key, _)| match key.split('/').collect::<Vec<_>>()[..] {
                // A name's time is rounded down to the second.
                ["snapshots", name] => {
                    time::of_id(name).is_none_or(|time| time.0 + 1000 > span.until.0 && time <= until)
                }
                ["archive", generation, _] => generation == span.snapshots[0].generation,
                _ => false,
            });
        let started_before = |name: &str| time::of_id(name).is_none_or(|start| start <= until);
        let orphan = self.orphans().find(|(name, end)| *end > span.until && started_before(name));
        gap.or(unreadable.map(|(_, error)| error.clone()))
            .or(orphan.map(|(name, _)| format!("the snapshot that archive/{name} follows is missing")))
    }
}
