//! Looks up and lists short URLs and domains.

use axum::Json;
use axum::extract::Path;
use seawall_net::problem::Problem;
use seawall_policy::Wall;
use serde_json::{Value, json};

use super::parameters::Paging;
use super::{Call, date, statistics, visits_summary};
use crate::api::problems::bad_query;
use crate::api::{LIMIT_MAX, problem};
use crate::compat::Client;
use crate::link::{LinkId, StoredLink};
use crate::service::Filter;
use crate::storage::{Cursor, Index, StorageError};
use crate::summary::{Order, Query, RANKED_MAX, Selection, SortKey};

const PAGE_DEFAULT: usize = 10;

pub(super) fn short_url(link: &StoredLink, clicks: u64, client: &Client) -> Value {
    let settings = &link.settings;
    json!({
        "shortCode": link.id.code.as_str(),
        "shortUrl": client.service.domains.short_url(&link.id),
        "longUrl": link.url,
        "dateCreated": date(link.created_at),
        "domain": link.id.domain,
        "title": link.title,
        "tags": link.tags,
        "meta": {
            "validSince": settings.not_before_ms.map(Wall).map(date),
            "validUntil": settings.expires_at_ms.map(Wall).map(date),
            "maxVisits": settings.max_visits,
        },
        "crawlable": false,
        "forwardQuery": settings.forward_query,
        "hasRedirectRules": !settings.rules.is_empty(),
        "visitsSummary": visits_summary(clicks),
        // For clients of Shlink 3.
        "visitsCount": clicks,
    })
}

/// Also serves `CODE/visits`, because clients do not escape the slashes in a code.
pub(super) async fn show(
    call: Call,
    Path((_, slug)): Path<(String, String)>,
) -> Result<Json<Value>, Problem> {
    let visited = slug.strip_suffix("/visits");
    let link = call.client.find(visited.unwrap_or(&slug), call.domain()?.as_deref()).await?;
    if visited.is_some() {
        return statistics::link_visits(&call, link.id).await;
    }

    let entry = call.client.with_clicks(link).await?;
    Ok(Json(short_url(&entry.link, entry.total_clicks, &call.client)))
}

pub(super) async fn list(call: Call) -> Result<Json<Value>, Problem> {
    let paging = Paging::of(&call.query, Some(PAGE_DEFAULT))?;
    let ranked = paging.end().min(RANKED_MAX);
    let query = Query { selection: selection(&call)?, order: order(&call)?, ranked, ..Query::default() };
    if let Some(filter) = counted_filter(&query)
        && let Some(total) = count(&call.client, &filter).await.map_err(|error| problem(error.into()))?
    {
        return Ok(Json(json!({"shortUrls": newest(&call.client, &filter, total, &paging).await?})));
    }

    let summary = call.client.summary(query).await?;

    let total = summary.all.links as usize;
    if paging.end().min(total) > RANKED_MAX {
        let message =
            format!("page: this list ends after {RANKED_MAX} links; narrow it, or use /api/v1/links");
        return Err(bad_query(message));
    }

    let entries = summary.ranked.iter().skip(paging.start());
    let page =
        paging.wrap(entries.map(|entry| short_url(&entry.link, entry.total_clicks, &call.client)), total)?;
    Ok(Json(json!({"shortUrls": page})))
}

/// `None` unless the store has both the order and the length of this list.
fn counted_filter(query: &Query) -> Option<Filter> {
    let Selection { tags, domain, .. } = &query.selection;
    let rest = Selection { tags: Vec::new(), needs_all_tags: false, domain: None, ..query.selection.clone() };

    let is_counted = query.order == Order::default() && tags.len() <= 1 && rest == Selection::default();
    is_counted.then(|| Filter { tag: tags.first().cloned(), domain: domain.clone(), ..Filter::default() })
}

/// `None` if that takes a summary.
async fn count(client: &Client, filter: &Filter) -> Result<Option<usize>, StorageError> {
    let Client { service, caller, .. } = client;
    let owner = caller.key_id.as_deref().filter(|_| caller.own_links_only);
    let required = [filter.domain.as_deref(), caller.domain.as_deref()];

    let Some(counts) = service.storage.count_by_domain(owner, filter.tag.as_deref()).await? else {
        if filter.tag.is_some() || required != [None, None] {
            return Ok(None);
        }
        let index = owner.map_or(Index::All, Index::Owner);
        return service.storage.count_links(index).await.map(Some);
    };

    let mut total = 0_i64;
    for (domain, links) in counts {
        let host = if domain.is_empty() { service.domains.all().next() } else { Some(domain.as_str()) };
        if required.iter().all(|required| required.is_none() || *required == host) {
            total += links;
        }
    }
    Ok(usize::try_from(total).ok())
}

/// The list that apps open with. It reads no link after the page, which a summary would.
async fn newest(client: &Client, filter: &Filter, total: usize, paging: &Paging) -> Result<Value, Problem> {
    let Client { service, caller, deadline, .. } = client;
    let wanted = paging.count(total)?;

    let mut links: Vec<StoredLink> = Vec::new();
    let mut skipped = paging.start();
    let mut after = None;
    while links.len() < wanted {
        if deadline.is_past(service.clock.now()) {
            return Err(problem(StorageError::Busy.into()));
        }

        let limit = (skipped + wanted - links.len()).min(LIMIT_MAX);
        let page = service.search(filter, after, limit, caller, *deadline).await.map_err(problem)?;
        let passed = skipped.min(page.links.len());
        skipped -= passed;
        links.extend(page.links.into_iter().skip(passed));

        after = page.next.and_then(|next| service.cursors.parse(&next, Cursor::parse));
        if after.is_none() {
            break;
        }
    }

    let ids: Vec<LinkId> = links.iter().map(|link| link.id.clone()).collect();
    let clicks = service.analytics.lifetime_clicks(&ids, caller).await?;
    paging.wrap(links.iter().zip(clicks).map(|(link, clicks)| short_url(link, clicks, client)), total)
}

fn selection(call: &Call) -> Result<Selection, Problem> {
    call.refuse(&["excludeTags", "apiKeyName"])?;
    let tags: Vec<String> = call.list("tags").iter().map(|tag| tag.to_lowercase()).collect();
    let has_dates = call.query.filled("startDate").or(call.query.filled("endDate")).is_some();

    Ok(Selection {
        text: call.query.text("searchTerm").to_owned(),
        needs_all_tags: call.choice("tagsMode", ["any", "all"])? && !tags.is_empty(),
        tags,
        domain: call.domain()?,
        created: has_dates.then_some(call.times()?),
        needs_visits_left: call.choice("excludeMaxVisitsReached", ["false", "true"])?,
        needs_time_left: call.choice("excludePastValidUntil", ["false", "true"])?,
    })
}

fn order(call: &Call) -> Result<Order, Problem> {
    let (field, is_ascending) = call.order("dateCreated-DESC");
    let key = match field {
        "dateCreated" => SortKey::Created,
        "shortCode" => SortKey::Code,
        "longUrl" => SortKey::Url,
        "title" => SortKey::Title,
        "visits" | "nonBotVisits" => SortKey::TotalClicks,
        _ => return Err(bad_query("orderBy: use dateCreated, shortCode, longUrl, title or visits")),
    };
    Ok(Order { key, is_ascending })
}

pub(super) async fn domains(call: Call) -> Json<Value> {
    let Client { service, caller, .. } = &call.client;
    let redirects =
        json!({"baseUrlRedirect": null, "regular404Redirect": null, "invalidShortUrlRedirect": null});

    let all = service.domains.all().enumerate();
    let allowed = all.filter(|(_, domain)| caller.domain.as_deref().is_none_or(|only| only == *domain));
    let data: Value = allowed
        .map(|(at, domain)| json!({"domain": domain, "isDefault": at == 0, "redirects": redirects}))
        .collect();
    Json(json!({"domains": {"data": data, "defaultRedirects": redirects}}))
}
