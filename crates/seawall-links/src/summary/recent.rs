//! Keeps the totals of large scans for a short time, because apps and dashboards request them again and again.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Mono;

use super::{Detail, Query, Summary};
use crate::caller::Caller;

/// Fewer links are counted at each request.
const LINKS_MIN: u64 = 10_000;
/// On a busy installation, clicks take about as long to reach the statistics.
const TTL: Duration = Duration::from_secs(60);
const ENTRIES_MAX: usize = 16;
/// Each is read again before a summary is reused.
const TOP_LINKS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Recent(Mutex<VecDeque<Counted>>);

struct Counted {
    caller: Caller,
    query: Query,
    at: Mono,
    summary: Summary,
}

impl Recent {
    /// Lists of links are not kept, because they must show a new link at once.
    pub(super) fn offer(&self, query: &Query, caller: &Caller, summary: &Summary, now: Mono) {
        let is_totals = match query.detail {
            Detail::None => query.ranked == 0,
            Detail::Stats(_) => query.ranked <= TOP_LINKS_MAX,
            Detail::Visits(_) => false,
        };
        if !is_totals || summary.all.links < LINKS_MIN {
            return;
        }

        let counted =
            Counted { caller: caller.clone(), query: query.clone(), at: now, summary: summary.clone() };
        let mut all = self.0.lock();
        all.push_front(counted);
        all.truncate(ENTRIES_MAX);
    }

    pub(super) fn get(&self, query: &Query, caller: &Caller, now: Mono) -> Option<Summary> {
        let mut all = self.0.lock();
        all.retain(|counted| now < counted.at + TTL);

        let counted = all.iter().find(|counted| counted.caller == *caller && counted.query == *query)?;
        Some(counted.summary.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_totals_are_reused_and_only_by_their_caller() {
        let caller = Caller::default();
        let other = Caller { own_links_only: true, ..Caller::default() };
        let now = Mono(0);

        for (links, ranked, is_kept) in
            [(LINKS_MIN, 0, true), (LINKS_MIN - 1, 0, false), (LINKS_MIN, 1, false)]
        {
            let recent = Recent::default();
            let query = Query { ranked, ..Query::default() };
            let mut summary = Summary::default();
            summary.all.links = links;
            recent.offer(&query, &caller, &summary, now);

            assert_eq!(recent.get(&query, &caller, now).is_some(), is_kept);
            assert!(recent.get(&query, &other, now).is_none());
            assert!(recent.get(&query, &caller, now + TTL).is_none());
        }
    }
}
