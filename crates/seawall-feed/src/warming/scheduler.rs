//! Saves visits to the store, and turns the stored activity into a daily plan. Times are Unix seconds.

use futures_util::StreamExt;
use futures_util::stream::iter;

use super::plan::{Habits, Plan};
use super::{Config, Kind, Ledger};
use crate::id::Id;
use crate::storage::{RangeSet, Scan, Storage, StorageError};

/// Concurrent writes, so that the store can commit them together.
const CONCURRENCY: usize = 32;
/// Maximum readers considered at once: 40 MB while a plan is made.
const READERS_MAX: usize = 1 << 20;
/// A reader that visited this recently, in seconds, has a feed that their own requests keep fresh.
const RECENT_VISIT: u32 = 5 * 60;

/// Writes the hours in which readers have become active, and returns how many. After a failure, the rest is kept for
/// the next call.
pub async fn save_activity(storage: &Storage, ledger: &Ledger) -> u64 {
    let mut unsaved = ledger.take_unsaved();
    let total = unsaved.len();
    while !unsaved.is_empty() {
        let rest = unsaved.len().saturating_sub(CONCURRENCY);
        let writes: Vec<_> =
            unsaved[rest..].iter().map(|(user, hour)| storage.add_activity(*user, *hour)).collect();
        let results: Vec<_> = iter(writes).buffer_unordered(CONCURRENCY).collect().await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            tracing::debug!(%error, "cannot save the readers' activity; will retry");
            break;
        }
        unsaved.truncate(rest);
    }
    let saved = total - unsaved.len();
    ledger.return_unsaved(unsaved);
    saved as u64
}

/// Yields the feeds to warm. It reads a range's activity once a day, and when the range is gained.
pub struct Scheduler {
    config: Config,
    storage: Storage,
    plan: Plan,
    /// The ranges that the plan includes.
    planned: RangeSet,
}

impl Scheduler {
    #[must_use]
    pub fn new(config: Config, storage: Storage) -> Scheduler {
        Scheduler { config, storage, plan: Plan::default(), planned: RangeSet::EMPTY }
    }

    /// Takes the next feed in `owned` that is due, if any.
    pub async fn next(
        &mut self,
        owned: RangeSet,
        ledger: &Ledger,
        now: u32,
    ) -> Result<Option<(Kind, Id)>, StorageError> {
        if !self.plan.covers(now) {
            (self.plan, self.planned) = (Plan::new(self.config, now), RangeSet::EMPTY);
        }
        if self.planned != owned {
            let gained = self.read_habits(owned.without(&self.planned)).await?;
            self.plan.retain(&owned);
            self.plan.add(gained);
            self.planned = owned;
        }
        while let Some((kind, reader)) = self.plan.next(now) {
            if !ledger.has_visited_since(reader, now.saturating_sub(RECENT_VISIT))
                && self.storage.deletion(reader).await?.is_none()
            {
                return Ok(Some((kind, reader)));
            }
        }
        Ok(None)
    }

    /// Also deletes the activity of readers that have been away for the whole retention period.
    async fn read_habits(&self, ranges: RangeSet) -> Result<Vec<Habits>, StorageError> {
        let (mut scan, mut readers) = (Scan::new(ranges), Vec::<Habits>::new());
        while readers.len() < READERS_MAX
            && let Some(page) = self.storage.scan_activity(&mut scan).await?
        {
            for day in page {
                let known = readers.pop_if(|habits| habits.reader == day.user);
                let mut habits = known.unwrap_or_else(|| Habits::new(day.user));
                habits.add(&self.plan, day);
                readers.push(habits);
            }
        }
        for habits in readers.iter().filter(|habits| habits.active_hours == 0) {
            if let Err(error) = self.storage.trim_activity(habits.reader, self.plan.first_day()).await {
                tracing::debug!(%error, "cannot delete expired activity; the next plan will");
                break;
            }
        }
        Ok(readers)
    }
}
