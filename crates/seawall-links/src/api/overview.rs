//! `/api/v1/overview`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::problems::bad_query;
use super::{Api, LIMIT_MAX, Link, query};
use crate::analytics::{Interval, Stats, StatsQuery};
use crate::caller::Caller;
use crate::safety;
use crate::service::Service;
use crate::summary::{self, Detail, Entry, Order, Selection, SortKey, Summary};

const TOP_DEFAULT: usize = 10;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
pub(crate) struct Parameters {
    /// Only the links with this tag.
    pub(crate) tag: Option<String>,
    /// Only the links on this domain.
    pub(crate) domain: Option<String>,
    /// A date, or a time in RFC 3339. By default 30 days or 48 hours before `to`.
    pub(crate) from: Option<String>,
    /// A date, which is included, or a time in RFC 3339. By default now.
    pub(crate) to: Option<String>,
    #[param(inline)]
    pub(crate) interval: Option<Interval>,
    /// Where days begin: a name such as `Europe/Berlin`, or an offset such as `-05:00`. By default UTC.
    pub(crate) time_zone: Option<String>,
    /// What links, tags and domains are ranked by; `clicks` by default.
    #[param(inline)]
    pub(crate) sort: Option<Ranking>,
    /// The number of top links, up to 1000; 10 by default.
    pub(crate) limit: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ranking {
    Clicks,
    TotalClicks,
}

/// Totals over the selected links that the caller may see.
#[derive(Serialize, ToSchema)]
struct Overview {
    links: u64,
    /// The sum of their statistics.
    stats: Stats,
    top_links: Vec<TopLink>,
    /// A link counts under each of its tags.
    tags: Vec<Group>,
    /// Whether tags are missing, because there are over 10,000.
    has_more_tags: bool,
    domains: Vec<Group>,
}

#[derive(Serialize, ToSchema)]
struct TopLink {
    link: Link,
    /// In the period.
    clicks: u64,
}

/// The links with one tag, or on one domain.
#[derive(Clone, Default, Serialize, ToSchema)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) links: u64,
    /// In the period.
    pub(crate) clicks: u64,
    /// In the links' lifetime, with imported ones.
    pub(crate) total_clicks: u64,
}

impl Parameters {
    pub(crate) async fn read(
        self,
        service: &Arc<Service>,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Summary, Problem> {
        let Parameters { tag, domain, from, to, interval, time_zone, sort, limit } = self;
        service.analytics.check(caller)?;

        let ranked = limit.unwrap_or(TOP_DEFAULT);
        if ranked > LIMIT_MAX {
            return Err(bad_query(format!("limit: use at most {LIMIT_MAX}, not {ranked}")));
        }
        let domain =
            domain.map(|text| safety::canonical(&text).ok_or_else(|| bad_query("domain: not a host name")));
        let tags = tag.iter().map(|tag| tag.trim().to_lowercase()).collect();
        let key = if sort == Some(Ranking::TotalClicks) { SortKey::TotalClicks } else { SortKey::Clicks };

        let query = summary::Query {
            selection: Selection { tags, domain: domain.transpose()?, ..Selection::default() },
            detail: Detail::Stats(StatsQuery { from, to, interval: interval.unwrap_or_default(), time_zone }),
            order: Order { key, is_ascending: false },
            ranked,
        };
        summary::read(service, query, caller, deadline).await
    }
}

/// Highest first. Ties stay in the order of their names.
pub(crate) fn ranked(groups: BTreeMap<String, Group>, sort: Option<Ranking>) -> Vec<Group> {
    let is_by_period = sort != Some(Ranking::TotalClicks);
    let mut groups: Vec<Group> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse((is_by_period.then_some(group.clicks), group.total_clicks)));
    groups
}

pub(super) fn routes(routes: &mut Routes<Arc<Api>>) {
    let read = Operation::new("get", "/api/v1/overview", "getOverview", "Read totals and top links");
    routes.add(read.query::<Parameters>().returns::<Overview>(200, "The overview."), show);
}

async fn show(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    parsed: Result<Query<Parameters>, QueryRejection>,
) -> Result<Json<Overview>, Problem> {
    let parameters = query(parsed)?;
    let sort = parameters.sort;
    let summary = parameters.read(&api.service, &caller, deadline).await?;

    let top_link = |entry: Entry| TopLink {
        link: Link { clicks: Some(entry.total_clicks), ..Link::new(entry.link, &api.service) },
        clicks: entry.clicks,
    };
    Ok(Json(Overview {
        links: summary.all.links,
        stats: summary.stats,
        top_links: summary.ranked.into_iter().map(top_link).collect(),
        tags: ranked(summary.tags, sort),
        has_more_tags: summary.has_more_tags,
        domains: ranked(summary.domains, sort),
    }))
}
