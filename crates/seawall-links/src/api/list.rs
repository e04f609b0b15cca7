//! Handlers that return lists.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::problems::bad_query;
use super::{Api, DomainList, HotLink, HotLinks, ListPage, problem, query};
use crate::caller::Caller;
use crate::link::{LinkId, LinkState};
use crate::service::{Filter, Page};
use crate::storage::Cursor;

pub const LIMIT_DEFAULT: usize = 100;
/// Maximum page size. 1,000 links with maximum-length URLs are 8 MB, below the store's result size limit.
pub const LIMIT_MAX: usize = 1000;
/// Maximum number of hot links returned.
const HOT_MAX: usize = 20;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// 1 to 1000; 100 by default.
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// Words that each occur in the code, the URL, the title or a tag; or one short URL.
    q: Option<String>,
    tag: Option<String>,
    domain: Option<String>,
    /// The id of the API key that owns the links.
    owner: Option<String>,
    #[param(inline)]
    state: Option<LinkState>,
    /// Implied by a filter, and for a key that sees only its own links. Otherwise the order is stable but arbitrary.
    #[param(inline)]
    sort: Option<Sort>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Sort {
    Newest,
}

pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    parsed: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Json<ListPage>, Problem> {
    let ListQuery { limit, after, q, tag, domain, owner, state, sort } = query(parsed)?;
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(bad_query(format!("limit: use 1 to {LIMIT_MAX}, not {limit}")));
    }
    if owner.as_deref().is_some_and(|id| !crate::keys::is_id(id)) {
        return Err(bad_query("owner: use the id of an API key"));
    }
    let bad_cursor = || bad_query("after: use the `next` of an earlier page with the same parameters");
    let has_filter = q.is_some() || tag.is_some() || domain.is_some() || owner.is_some() || state.is_some();
    let service = &api.service;
    let is_one_owner = caller.own_links_only && caller.key_id.is_some();
    let page = if has_filter || sort.is_some() || is_one_owner {
        let canonical = |text: String| {
            crate::safety::canonical(&text).ok_or_else(|| bad_query("domain: not a host name"))
        };
        let filter = Filter {
            url: String::new(),
            text: q.unwrap_or_default(),
            tag,
            domain: domain.map(canonical).transpose()?,
            state,
            owner,
        };
        let after = after
            .map(|text| service.cursors.parse(&text, Cursor::parse).ok_or_else(bad_cursor))
            .transpose()?;
        service.search(&filter, after, limit, &caller, deadline).await
    } else {
        if after.as_deref().and_then(Cursor::parse).is_some() {
            return Err(bad_cursor());
        }
        let after = after
            .map(|text| service.cursors.parse(&text, LinkId::parse).ok_or_else(bad_cursor))
            .transpose()?;
        service.list(after, limit, &caller, deadline).await
    };
    let Page { links, next } = page.map_err(problem)?;
    let partial = caller.key_id.is_none() && !caller.sees_totals(service).await?;
    Ok(Json(ListPage {
        links: crate::analytics::api::with_clicks(links, service, &caller).await,
        next,
        partial,
    }))
}

pub(super) async fn domains(State(api): State<Arc<Api>>, caller: Caller) -> Json<DomainList> {
    let is_allowed = |domain: &&str| caller.domain.as_ref().is_none_or(|only| only == domain);
    Json(DomainList { domains: api.service.domains.all().filter(is_allowed).map(str::to_owned).collect() })
}

pub(super) async fn hot_links(
    State(api): State<Arc<Api>>,
    caller: Caller,
) -> Result<Json<HotLinks>, Problem> {
    let sees_totals = caller.sees_totals(&api.service).await?;
    let mut links = Vec::new();
    for (code, share) in api.service.cache.hot_keys(HOT_MAX) {
        if let Some(id) = LinkId::parse(&code).filter(|_| !sees_totals) {
            let found =
                api.service.storage.find_all(&id.code, None).await.map_err(|error| problem(error.into()))?;
            // The share is of the code on all domains.
            if found.0.is_empty()
                || !found.0.iter().all(|link| caller.may_access(link, api.service.clock.wall()))
            {
                continue;
            }
        }
        links.push(HotLink { code: code.to_string(), share });
    }

    // A share of all visits would reveal how often the hidden links are visited.
    let listed: f64 = links.iter().map(|link| link.share).sum();
    if !sees_totals && listed > 0.0 {
        links.iter_mut().for_each(|link| link.share /= listed);
    }
    Ok(Json(HotLinks { links }))
}
