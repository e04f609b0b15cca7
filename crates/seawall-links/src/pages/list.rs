//! `/admin`: the form for a new link, and the list of links.

use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;
use seawall_net::access::Level;
use seawall_net::page::{Form, Thousands};

use super::shorten::ShortenForm;
use super::view::{self, LinkView, STATES};
use super::zone::Zone;
use super::{HOME, Page, PageError};
use crate::api::problems::bad_query;
use crate::link::LinkId;
use crate::service::Filter;
use crate::storage::Cursor;
use crate::{keys, safety};

const PAGE_SIZE: usize = 25;
const FILTERS: [&str; 5] = ["q", "tag", "domain", "state", "owner"];

#[derive(Template)]
#[template(path = "list.html")]
struct ListPage<'a> {
    /// The link that the form has just created.
    created: Option<LinkView>,
    /// `None` for a user who may only read.
    shorten: Option<ShortenForm<'a>>,
    query: &'a Form,
    is_filtered: bool,
    is_admin: bool,
    hides_links_of_keys: bool,
    /// The name of the key in the filter.
    owner: Option<String>,
    domains: Vec<&'a str>,
    /// Each link with its clicks, if they are known.
    rows: Vec<(LinkView, Option<Thousands>)>,
    first: Option<String>,
    next: Option<String>,
}

impl ListPage<'_> {
    /// Suggestions for the filter. The store has no list of all tags.
    fn tags(&self) -> BTreeSet<&String> {
        self.rows.iter().flat_map(|(link, _)| &link.tags).collect()
    }
}

pub(super) async fn show(page: Page, zone: Zone) -> Result<Response, PageError> {
    let Page { service, caller, query, .. } = &page;
    let after = query
        .filled("after")
        .map(|text| service.cursors.parse(text, Cursor::parse).ok_or_else(|| bad_query("no such page")));
    let found = service.search(&filter(query)?, after.transpose()?, PAGE_SIZE, caller, page.deadline).await?;
    let ids: Vec<LinkId> = found.links.iter().map(|link| link.id.clone()).collect();
    let totals = service.analytics.totals(&ids, caller).await.into_iter().map(|total| total.map(Thousands));
    let created = match query.filled("created").and_then(LinkId::parse) {
        // It may have been deleted since.
        Some(id) => service.get(&id, caller).await.ok(),
        None => None,
    };
    let filters = FILTERS.map(|name| (name, query.text(name)));
    let page_after = |after: &str| view::with_query(HOME, &[&filters[..], &[("after", after)]].concat());
    let blank = Form::default();
    let content = ListPage {
        created: created.map(|link| LinkView::new(&link, service, &zone)),
        shorten: (page.level >= Level::Write)
            .then(|| ShortenForm::blank(&page, &blank, &zone))
            .transpose()?,
        query,
        is_admin: page.level >= Level::Admin,
        is_filtered: filters.iter().any(|(_, value)| !value.is_empty()),
        hides_links_of_keys: view::hides_links_of_keys(&page).await,
        owner: view::key_name(&page, query.filled("owner")).await,
        domains: view::domains(&page),
        rows: found.links.iter().map(|link| LinkView::new(link, service, &zone)).zip(totals).collect(),
        first: query.filled("after").map(|_| page_after("")),
        next: found.next.map(|next| page_after(&next)),
    };
    Ok(page.render("Links", &content))
}

fn filter(query: &Form) -> Result<Filter, PageError> {
    let domain = |text| safety::canonical(text).ok_or_else(|| bad_query("domain: not a host name"));
    let state = |text| {
        let found = STATES.iter().find(|(_, name, _)| *name == text);
        found.map(|(state, ..)| *state).ok_or_else(|| bad_query("state: choose one from the list"))
    };
    let owner =
        |id: &str| keys::is_id(id).then(|| id.to_owned()).ok_or_else(|| bad_query("owner: no such key"));
    Ok(Filter {
        url: String::new(),
        text: query.text("q").to_owned(),
        tag: query.filled("tag").map(str::to_owned),
        domain: query.filled("domain").map(domain).transpose()?,
        state: query.filled("state").map(state).transpose()?,
        owner: query.filled("owner").map(owner).transpose()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_that_stopped_early_can_be_continued() {
        let page = ListPage {
            created: None,
            shorten: None,
            query: &Form::parse(b"q=rare").unwrap(),
            is_filtered: true,
            is_admin: false,
            hides_links_of_keys: false,
            owner: None,
            domains: Vec::new(),
            rows: Vec::new(),
            first: None,
            next: Some("/next".to_owned()),
        };
        let html = page.to_string();
        assert!(
            html.contains(r#"href="/next">Keep searching"#) && !html.contains("No link matches"),
            "{html}"
        );
    }
}
