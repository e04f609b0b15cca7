//! Tracks visits, and what became of each warmed feed. Times are Unix seconds.

use std::collections::HashMap;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Scope};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Config, HOUR};
use crate::id::Id;

/// Maximum entries of each collection: four times the feeds of the default cache. Further visits are not recorded, and
/// further warmed feeds count as unread.
const READERS_MAX: usize = 1 << 18;

/// Why a feed was warmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = WarmingKind)]
pub enum Kind {
    Login,
    Scheduled,
    Predictive,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Login, Kind::Scheduled, Kind::Predictive];

    #[must_use]
    pub fn name(self) -> &'static str {
        ["login", "scheduled", "predictive"][self as usize]
    }

    /// Until when a read makes a feed that is warmed at `now` a hit.
    fn useful_until(self, now: u32) -> u32 {
        match self {
            Kind::Login => now + 5 * 60,
            Kind::Scheduled => now + 24 * HOUR,
            Kind::Predictive => (super::plan::coming_hour(now) + 1) * HOUR,
        }
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Hit,
    Missed,
    Unread,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    kind: &'static str,
    outcome: &'static str,
}

/// The results of one kind of warming in one process, since it started.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WarmingReport {
    pub kind: Kind,
    /// Warmed feeds that may still be read in time.
    pub pending: u64,
    /// Warmed feeds that served their reader's next request.
    pub hit: u64,
    /// Wasted: the reader came, but the feed was evicted, expired, invalidated or not built yet.
    pub missed: u64,
    /// Wasted: the reader did not come in time, or before the feed was warmed again.
    pub unread: u64,
    /// Builds that failed.
    pub failed: u64,
    /// `hit` divided by the sum of `hit`, `missed` and `unread`; null while that is 0.
    #[schema(required)]
    pub hit_share: Option<f64>,
}

#[derive(Default)]
struct Readers {
    /// The last visit of each recent reader.
    visits: HashMap<Id, u32>,
    /// Active hours that are not in the store yet.
    unsaved: Vec<(Id, u32)>,
    /// Warmed feeds that were not read yet, and until when they are useful.
    warmed: HashMap<Id, (Kind, u32)>,
}

/// The visits and warmed feeds of this process.
pub struct Ledger {
    readers: Mutex<Readers>,
    records_visits: bool,
    /// By [`Kind`] and [`Outcome`].
    outcomes: [[Counter; 4]; 3],
}

impl Ledger {
    #[must_use]
    pub fn new(config: &Config, scope: &Scope) -> Ledger {
        let family = scope.counters("warmed_feeds", "Feeds built ahead of a request, by what became of them");
        let counters = |kind: Kind| {
            ["hit", "missed", "unread", "failed"]
                .map(|outcome| family.get_or_create(&Labels { kind: kind.name(), outcome }).clone())
        };
        Ledger {
            readers: Mutex::default(),
            records_visits: config.is_on(),
            outcomes: Kind::ALL.map(counters),
        }
    }

    /// Records a request for a home feed, and whether the cache had it.
    pub fn record_visit(&self, reader: Id, is_cached: bool, now: u32) {
        let mut readers = self.readers.lock();
        if let Some((kind, until)) = readers.warmed.remove(&reader) {
            let in_time = if is_cached { Outcome::Hit } else { Outcome::Missed };
            self.count(kind, if now < until { in_time } else { Outcome::Unread });
        }
        if self.records_visits && readers.visits.len().max(readers.unsaved.len()) < READERS_MAX {
            let previous = readers.visits.insert(reader, now);
            if previous.is_none_or(|previous| previous / HOUR != now / HOUR) {
                readers.unsaved.push((reader, now / HOUR));
            }
        }
    }

    /// Runs `build`, which returns whether it succeeded, and tracks the feed.
    pub async fn track(&self, kind: Kind, reader: Id, now: u32, build: impl Future<Output = bool>) {
        // Before the build, so that a request that arrives meanwhile does not make the one after it a hit.
        self.begin(kind, reader, now);
        if !build.await
            && let Some((kind, _)) = self.readers.lock().warmed.remove(&reader)
        {
            self.count(kind, Outcome::Failed);
        }
    }

    fn begin(&self, kind: Kind, reader: Id, now: u32) {
        let warmed = &mut self.readers.lock().warmed;
        if warmed.len() >= READERS_MAX {
            self.count(kind, Outcome::Unread);
        } else if let Some((replaced, _)) = warmed.insert(reader, (kind, kind.useful_until(now))) {
            self.count(replaced, Outcome::Unread);
        }
    }

    pub(super) fn has_visited_since(&self, reader: Id, since: u32) -> bool {
        self.readers.lock().visits.get(&reader).is_some_and(|at| *at > since)
    }

    /// Counts the feeds that were not read in time, and forgets visits older than an hour.
    pub fn expire(&self, now: u32) {
        let mut readers = self.readers.lock();
        readers.visits.retain(|_, at| now < *at + HOUR);
        for (_, (kind, _)) in readers.warmed.extract_if(|_, (_, until)| *until <= now) {
            self.count(kind, Outcome::Unread);
        }
    }

    pub(super) fn take_unsaved(&self) -> Vec<(Id, u32)> {
        std::mem::take(&mut self.readers.lock().unsaved)
    }

    pub(super) fn return_unsaved(&self, hours: Vec<(Id, u32)>) {
        let unsaved = &mut self.readers.lock().unsaved;
        unsaved.extend(hours);
        unsaved.truncate(READERS_MAX);
    }

    #[must_use]
    pub fn report(&self) -> Vec<WarmingReport> {
        let readers = self.readers.lock();
        let report = |kind: Kind| {
            let [hit, missed, unread, failed] = self.outcomes[kind as usize].each_ref().map(Counter::get);
            let pending = readers.warmed.values().filter(|(warmed, _)| *warmed == kind).count() as u64;
            let total = hit + missed + unread;
            let hit_share = (total > 0).then(|| hit as f64 / total as f64);
            WarmingReport { kind, pending, hit, missed, unread, failed, hit_share }
        };
        Kind::ALL.map(report).into()
    }

    fn count(&self, kind: Kind, outcome: Outcome) {
        self.outcomes[kind as usize][outcome as usize].inc();
    }
}
