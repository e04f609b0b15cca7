//! Reads the selected links and their clicks, and adds them up.

use std::collections::BTreeMap;
use std::hash::RandomState;

use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::{Detail, Query, SCAN_TIMEOUT, Selection};
use crate::analytics::{Period, Stats, Sums, Visits};
use crate::api::{Group, LIMIT_MAX, problem};
use crate::caller::Caller;
use crate::link::{LinkId, StoredLink};
use crate::service::{Filter, Page, Service};
use crate::storage::Cursor;

/// Tags that a summary tells apart.
pub(crate) const TAGS_MAX: usize = 10_000;

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) link: StoredLink,
    /// In the period of [`Detail::Stats`].
    pub(crate) clicks: u64,
    pub(crate) total_clicks: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Summary {
    pub(crate) all: Group,
    pub(crate) ranked: Vec<Entry>,
    /// By their names in lower case.
    pub(crate) tags: BTreeMap<String, Group>,
    /// Whether there are more than [`TAGS_MAX`]. The counts of those in `tags` are complete.
    pub(crate) has_more_tags: bool,
    pub(crate) domains: BTreeMap<String, Group>,
    /// Empty without [`Detail::Stats`].
    pub(crate) stats: Stats,
    /// Empty without [`Detail::Visits`].
    pub(crate) visits: Visits,
}

impl Summary {
    fn add(&mut self, entry: Entry, domain: String) {
        let named = |name: &String| Group { name: name.clone(), ..Group::default() };
        let count = |group: &mut Group| {
            group.links += 1;
            group.clicks += entry.clicks;
            group.total_clicks = group.total_clicks.saturating_add(entry.total_clicks);
        };

        count(&mut self.all);
        count(self.domains.entry(domain).or_insert_with_key(named));
        for tag in &entry.link.tags {
            let key = tag.to_lowercase();
            if self.tags.len() < TAGS_MAX || self.tags.contains_key(&key) {
                count(self.tags.entry(key).or_insert_with(|| named(tag)));
            } else {
                self.has_more_tags = true;
            }
        }
        self.ranked.push(entry);
    }

    /// Sorts only the links that are kept, which are usually few.
    fn keep_first(&mut self, query: &Query, shuffle: &RandomState) {
        let compare = |a: &Entry, b: &Entry| query.order.compare(a, b, shuffle);
        if (1..self.ranked.len()).contains(&query.ranked) {
            self.ranked.select_nth_unstable_by(query.ranked, compare);
        }

        self.ranked.truncate(query.ranked);
        self.ranked.sort_unstable_by(compare);
    }
}

pub(super) async fn run(service: &Service, query: &Query, caller: &Caller) -> Result<Summary, Problem> {
    let analytics = &service.analytics;
    let now = service.clock.wall();
    let period = match &query.detail {
        Detail::Stats(stats) => Some(Period::of(stats, now)?),
        Detail::None | Detail::Visits(_) => None,
    };
    let shuffle = RandomState::new();

    let mut sums = period.as_ref().map(Sums::new);
    let mut summary = Summary::default();
    let mut after = None;
    loop {
        let Page { mut links, next } = page(service, &query.selection, after, caller).await?;
        links.retain(|link| query.selection.contains(link, &service.domains, now));

        let ids: Vec<LinkId> = links.iter().map(|link| link.id.clone()).collect();
        let totals = analytics.lifetime_clicks(&ids, caller).await?;
        let clicks = match &mut sums {
            Some(sums) => analytics.add_stats(&ids, sums, caller).await?,
            None => vec![0; ids.len()],
        };
        if let Detail::Visits(times) = &query.detail {
            analytics.add_visits(&ids, times, &mut summary.visits, caller).await?;
        }

        for ((link, clicks), total_clicks) in links.into_iter().zip(clicks).zip(totals) {
            let domain = service.domains.host(&link.id).to_owned();
            // Clicks may have been folded between the two reads.
            summary.add(Entry { link, clicks, total_clicks: total_clicks.max(clicks) }, domain);
        }
        if next.is_none() || summary.ranked.len() > 2 * query.ranked {
            summary.keep_first(query, &shuffle);
        }

        if next.is_none() {
            let stats = sums.map(Sums::finish).unwrap_or_default();
            summary.stats = Stats { total_clicks: summary.all.total_clicks, ..stats };
            return Ok(summary);
        }
        if service.summaries.tasks.is_stopping() {
            return Err(Problem::unavailable("the server is stopping"));
        }
        after = next;
    }
}

/// Searches if that lets the store skip links. Otherwise its own order is the fastest.
async fn page(
    service: &Service,
    selection: &Selection,
    after: Option<String>,
    caller: &Caller,
) -> Result<Page, Problem> {
    let deadline = Deadline::after(service.clock.now(), SCAN_TIMEOUT);
    let bad_cursor = || Problem::internal("a page of links has an invalid cursor");
    let tag = selection.tags.first().filter(|_| selection.needs_all_tags || selection.tags.len() == 1);
    let is_one_owner = caller.own_links_only && caller.key_id.is_some();
    let domain = selection.domain.clone().or_else(|| caller.domain.clone());

    let page = if is_one_owner || tag.is_some() || domain.is_some() || !selection.text.is_empty() {
        let filter = Filter { text: selection.text.clone(), tag: tag.cloned(), domain, ..Filter::default() };
        let after = after.map(|text| service.cursors.parse(&text, Cursor::parse).ok_or_else(bad_cursor));
        service.search(&filter, after.transpose()?, LIMIT_MAX, caller, deadline).await
    } else {
        let after = after.map(|text| service.cursors.parse(&text, LinkId::parse).ok_or_else(bad_cursor));
        service.list(after.transpose()?, LIMIT_MAX, caller, deadline).await
    };
    page.map_err(problem)
}
