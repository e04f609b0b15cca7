//! Click analytics.

mod types;

use seawall_policy::Wall;

use crate::caller::Caller;
use crate::link::LinkId;
use crate::visitor::Visit;

pub use types::{Count, Interval, Point, Stats, StatsError, StatsQuery};

#[derive(Debug, Default)]
pub struct Analytics {}

#[allow(clippy::unused_async, reason = "not implemented yet")]
impl Analytics {
    /// Counts one redirect of the link with the visit's code and `domain`. Called for every redirect except HEAD.
    pub fn record(&self, _visit: &Visit<'_>, _domain: Option<&str>) {}

    /// Counts a redirect at another time than now. To load a history, call it in order of time, and await
    /// [`Analytics::settle`] after every 100,000 clicks.
    pub fn record_at(&self, _visit: &Visit<'_>, _domain: Option<&str>, _at: Wall) {}

    /// Writes the clicks that this process holds and folds the whole journal, so that reads show them.
    pub async fn settle(&self) -> Result<(), StatsError> {
        Err(StatsError::Disabled)
    }

    /// Each link's lifetime clicks, in the order of `links`. `None` if analytics are off, if their store does not
    /// respond in time, or if the caller is anonymous.
    pub async fn totals(&self, links: &[LinkId], _caller: &Caller) -> Vec<Option<u64>> {
        vec![None; links.len()]
    }

    /// One link's statistics. The caller's access to the link must have been checked with `Service::get`.
    pub async fn stats(
        &self,
        _link: &LinkId,
        _query: &StatsQuery,
        _caller: &Caller,
    ) -> Result<Stats, StatsError> {
        Err(StatsError::Disabled)
    }

    /// Deletes a link's statistics, including its total. Access must have been checked as for [`Analytics::stats`].
    pub async fn erase(&self, _link: &LinkId, _caller: &Caller) -> Result<(), StatsError> {
        Err(StatsError::Disabled)
    }
}
