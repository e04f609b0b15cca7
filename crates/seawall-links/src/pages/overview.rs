//! `/admin/overview`: totals, top links, tags and domains.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::REFRESH;
use seawall_net::page::{Form, Thousands};
use seawall_net::problem::Problem;

use super::stats::StatsSection;
use super::view::{self, LinkView};
use super::zone::Zone;
use super::{HOME, Page, PageError};
use crate::analytics::StatsQuery;
use crate::api::Api;
use crate::api::overview::{Group, Parameters, Ranking, ranked};
use crate::api::problems::bad_query;
use crate::summary::{self, Entry, Summary};

pub(super) const PATH: &str = "/admin/overview";
const FILTERS: [&str; 3] = ["tag", "domain", "sort"];
const PERIOD: [&str; 3] = ["period", "from", "to"];
/// Rows of the tables of tags and of domains. The API has all.
const GROUPS_MAX: usize = 20;
const COUNTING: &str = r#"<section class="card"><h1>Overview</h1>
    <p role="status">Your links are still being counted. This page reloads until they are.</p></section>"#;

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage<'a> {
    query: &'a Form,
    hides_links_of_keys: bool,
    domains: Vec<&'a str>,
    links: Thousands,
    /// The list of the selected links.
    list_path: String,
    stats: StatsSection,
    /// Each with its clicks in the period and in its lifetime.
    top: Vec<(LinkView, Thousands, Thousands)>,
    tables: Vec<Table>,
}

struct Table {
    /// The filter that a row sets.
    filter: &'static str,
    title: &'static str,
    groups: Vec<Group>,
}

impl OverviewPage<'_> {
    /// This page with one parameter changed.
    fn path_with(&self, changed: &str, value: &str) -> String {
        let kept = FILTERS.into_iter().chain(PERIOD).filter(|name| *name != changed);
        let mut parameters: Vec<(&str, &str)> = kept.map(|name| (name, self.query.text(name))).collect();
        parameters.push((changed, value));
        view::with_query(PATH, &parameters)
    }

    fn is_filtered(&self) -> bool {
        self.query.filled("tag").or(self.query.filled("domain")).is_some()
    }
}

impl Table {
    fn rows(&self) -> &[Group] {
        &self.groups[..self.groups.len().min(GROUPS_MAX)]
    }
}

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new().route(PATH, get(show))
}

async fn show(page: Page, zone: Zone) -> Result<Response, PageError> {
    let query = &page.query;
    let sort = match query.text("sort") {
        "" => None,
        "total_clicks" => Some(Ranking::TotalClicks),
        _ => return Err(bad_query("sort: choose one from the list").into()),
    };

    let mut stats = StatsSection::new(&page, PATH.to_owned(), &zone);
    stats.parameters = FILTERS.map(|name| (name, query.text(name).to_owned())).into();
    let summary = match read(&page, stats.query(&zone).map_err(Problem::from)?, sort).await {
        Err(problem) if problem.code == summary::PENDING => {
            return Ok(([(REFRESH, "1")], page.render("Overview", &COUNTING)).into_response());
        }
        summary => summary?,
    };
    stats.stats = Ok(summary.stats);

    let domains = view::domains(&page);
    let mut tables = vec![Table { filter: "tag", title: "Tags", groups: ranked(summary.tags, sort) }];
    if domains.len() > 1 {
        tables.push(Table { filter: "domain", title: "Domains", groups: ranked(summary.domains, sort) });
    }
    tables.retain(|table| !table.groups.is_empty());

    let hides_links_of_keys = view::hides_links_of_keys(&page).await;
    let row = |entry: &Entry| {
        (
            LinkView::new(&entry.link, &page.service, &zone),
            Thousands(entry.clicks),
            Thousands(entry.total_clicks),
        )
    };
    let content = OverviewPage {
        query,
        hides_links_of_keys,
        domains,
        links: Thousands(summary.all.links),
        list_path: view::with_query(HOME, &[("tag", query.text("tag")), ("domain", query.text("domain"))]),
        stats,
        top: summary.ranked.iter().filter(|entry| entry.total_clicks > 0).map(row).collect(),
        tables,
    };
    Ok(page.render("Overview", &content))
}

async fn read(page: &Page, period: StatsQuery, sort: Option<Ranking>) -> Result<Summary, Problem> {
    let parameters = Parameters {
        tag: page.query.filled("tag").map(str::to_owned),
        domain: page.query.filled("domain").map(str::to_owned),
        from: period.from,
        to: period.to,
        interval: Some(period.interval),
        time_zone: period.time_zone,
        sort,
        limit: None,
    };
    parameters.read(&page.service, &page.caller, page.deadline).await
}
