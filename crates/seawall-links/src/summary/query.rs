//! Which links a summary covers, and what it says about them.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;

use seawall_policy::Wall;

use super::Entry;
use crate::analytics::StatsQuery;
use crate::domains::Domains;
use crate::link::StoredLink;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) selection: Selection,
    pub(crate) detail: Detail,
    pub(crate) order: Order,
    /// How many links to return, from the start of `order`.
    pub(crate) ranked: usize,
}

/// A link must meet every condition that is set. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// As in a search.
    pub(crate) text: String,
    /// In lower case. One of them suffices, unless `needs_all_tags`.
    pub(crate) tags: Vec<String>,
    pub(crate) needs_all_tags: bool,
    /// A canonical host name.
    pub(crate) domain: Option<String>,
    pub(crate) created: Option<RangeInclusive<i64>>,
    pub(crate) needs_visits_left: bool,
    pub(crate) needs_time_left: bool,
}

/// What to read besides lifetime clicks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Detail {
    #[default]
    None,
    Stats(StatsQuery),
    /// Between these times, in milliseconds since 1970.
    Visits(RangeInclusive<i64>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) key: SortKey,
    pub(crate) is_ascending: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SortKey {
    #[default]
    Created,
    Code,
    Url,
    Title,
    /// In the period of [`Detail::Stats`].
    Clicks,
    TotalClicks,
    Random,
}

impl Selection {
    /// Checks everything but `text`.
    pub(super) fn contains(&self, link: &StoredLink, domains: &Domains, now: Wall) -> bool {
        let has = |tag: &String| link.tags.iter().any(|own| own.to_lowercase() == *tag);
        let has_tags =
            if self.needs_all_tags { self.tags.iter().all(has) } else { self.tags.iter().any(has) };

        (has_tags || self.tags.is_empty())
            && self.domain.as_ref().is_none_or(|domain| domain == domains.host(&link.id))
            && self.created.as_ref().is_none_or(|times| times.contains(&link.created_at.0))
            && (!self.needs_visits_left || link.settings.max_visits.is_none_or(|max| link.visits < max))
            && (!self.needs_time_left || link.settings.expires_at_ms.is_none_or(|at| now.0 < at))
    }
}

impl Order {
    /// No two links tie, so the pages of a ranking do not overlap.
    pub(super) fn compare(self, a: &Entry, b: &Entry, shuffle: &RandomState) -> Ordering {
        let by_key = match self.key {
            SortKey::Created => a.link.created_at.cmp(&b.link.created_at),
            SortKey::Code => Ordering::Equal,
            SortKey::Url => a.link.url.cmp(&b.link.url),
            SortKey::Title => a.link.title.cmp(&b.link.title),
            SortKey::Clicks => (a.clicks, a.total_clicks).cmp(&(b.clicks, b.total_clicks)),
            SortKey::TotalClicks => a.total_clicks.cmp(&b.total_clicks),
            SortKey::Random => shuffle.hash_one(&a.link.id).cmp(&shuffle.hash_one(&b.link.id)),
        };
        let ascending = by_key
            .then_with(|| a.link.id.code.cmp(&b.link.id.code))
            .then_with(|| a.link.id.domain.cmp(&b.link.id.domain));

        if self.is_ascending { ascending } else { ascending.reverse() }
    }
}
