//! Visits and tags.

use axum::Json;
use axum::extract::Path;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::parameters::Paging;
use super::{Call, date, visits_summary};
use crate::analytics::{CountedVisit, Visits};
use crate::api::Group;
use crate::api::problems::bad_query;
use crate::link::LinkId;
use crate::summary::{Detail, Query, Selection, TAGS_MAX};

type Reply = Result<Json<Value>, Problem>;

pub(super) async fn totals(call: Call) -> Reply {
    let clicks = call.client.summary(Query::default()).await?.all.total_clicks;
    Ok(Json(
        json!({"visits": {"nonOrphanVisits": visits_summary(clicks), "orphanVisits": visits_summary(0)}}),
    ))
}

pub(super) async fn link_visits(call: &Call, id: LinkId) -> Reply {
    let paging = Paging::of(&call.query, None)?;
    let mut visits = Visits::default();
    call.client.service.analytics.add_visits(&[id], &call.times()?, &mut visits, &call.client.caller).await?;
    page_of(&visits, &paging)
}

pub(super) async fn all_visits(call: Call) -> Reply {
    visits_of(&call, Vec::new(), call.domain()?).await
}

pub(super) async fn tag_visits(call: Call, Path((_, tag)): Path<(String, String)>) -> Reply {
    visits_of(&call, vec![tag.to_lowercase()], call.domain()?).await
}

pub(super) async fn domain_visits(call: Call, Path((_, domain)): Path<(String, String)>) -> Reply {
    let host = call.host(&domain)?;
    let is_allowed = call.client.caller.domain.as_ref().is_none_or(|only| *only == host);
    if !is_allowed || call.client.service.domains.configured(&host).is_err() {
        return Err(Problem::not_found("there is no such domain").with_code("domain_not_found"));
    }
    visits_of(&call, Vec::new(), Some(host)).await
}

async fn visits_of(call: &Call, tags: Vec<String>, domain: Option<String>) -> Reply {
    let paging = Paging::of(&call.query, None)?;
    let is_by_tag = !tags.is_empty();
    let selection = Selection { tags, domain, ..Selection::default() };
    let query = Query { selection, detail: Detail::Visits(call.times()?), ..Query::default() };

    let summary = call.client.summary(query).await?;
    if is_by_tag && summary.all.links == 0 {
        return Err(Problem::not_found("no link has this tag").with_code("tag_not_found"));
    }
    page_of(&summary.visits, &paging)
}

fn page_of(visits: &Visits, paging: &Paging) -> Reply {
    let page = paging.wrap(visits.list(paging.start()).map(visit), visits.count())?;
    Ok(Json(json!({"visits": page})))
}

fn visit(visit: CountedVisit<'_>) -> Value {
    let location = visit.country.map(|code| {
        json!({
            "countryCode": code, "countryName": code, "regionName": "", "cityName": "",
            "latitude": 0.0, "longitude": 0.0, "timezone": "", "isEmpty": false,
        })
    });
    json!({
        "date": date(visit.hour),
        "referer": visit.referrer.map(|host| format!("https://{host}/")).unwrap_or_default(),
        "visitLocation": location,
        "userAgent": "",
        "potentialBot": false,
        "visitedUrl": null,
    })
}

pub(super) async fn tags(call: Call) -> Reply {
    call.refuse(&["withStats"])?;
    list_tags(&call, |tag| tag.name.into()).await
}

pub(super) async fn tag_totals(call: Call) -> Reply {
    list_tags(&call, |tag| {
        json!({"tag": tag.name, "shortUrlsCount": tag.links, "visitsSummary": visits_summary(tag.total_clicks)})
    })
    .await
}

async fn list_tags(call: &Call, encode: fn(Group) -> Value) -> Reply {
    let paging = Paging::of(&call.query, None)?;
    let (field, is_ascending) = call.order("tag-ASC");
    let key: fn(&Group) -> u64 = match field {
        "tag" => |_| 0,
        "shortUrlsCount" => |tag| tag.links,
        "visits" | "nonBotVisits" => |tag| tag.total_clicks,
        _ => return Err(bad_query("orderBy: use tag, shortUrlsCount or visits")),
    };

    let mut summary = call.client.summary(Query::default()).await?;
    if summary.has_more_tags {
        return Err(bad_query(format!("there are over {TAGS_MAX} tags, which is too many to list")));
    }

    let wanted = call.query.text("searchTerm").to_lowercase();
    summary.tags.retain(|name, _| name.contains(&wanted));
    let mut tags: Vec<Group> = summary.tags.into_values().collect();
    tags.sort_by_key(key);
    if !is_ascending {
        tags.reverse();
    }

    let total = tags.len();
    let page = paging.wrap(tags.into_iter().skip(paging.start()).map(encode), total)?;
    Ok(Json(json!({"tags": page})))
}
