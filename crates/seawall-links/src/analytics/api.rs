//! `/api/v1/links/{code}/stats`.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::{Interval, Stats, StatsError, StatsQuery};
use crate::api::{Api, Link, OnDomain, problem, problems, query};
use crate::caller::Caller;
use crate::link::{LinkId, StoredLink};
use crate::service::Service;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct Parameters {
    /// The link's domain, unless it is the default one.
    domain: Option<String>,
    /// A date, or a time in RFC 3339. By default 30 days or 48 hours before `to`.
    from: Option<String>,
    /// A date, which is included, or a time in RFC 3339. By default now.
    to: Option<String>,
    #[param(inline)]
    interval: Option<Interval>,
    /// Where days begin: a name such as `Europe/Berlin`, or an offset such as `-05:00`. By default UTC.
    time_zone: Option<String>,
    #[param(inline)]
    format: Option<Format>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Format {
    Json,
    Csv,
}

pub(crate) fn routes(routes: &mut Routes<Arc<Api>>) {
    let path = "/api/v1/links/{code}/stats";
    let read = Operation::new("get", path, "getLinkStats", "Read a link's statistics").query::<Parameters>();
    routes.add(read.returns::<Stats>(200, "The statistics; with `format=csv`, as `text/csv`."), show);
    let delete =
        Operation::new("delete", path, "deleteLinkStats", "Delete a link's statistics").query::<OnDomain>();
    routes.add(delete.returns_empty(204, "They are deleted, and the link counts from zero."), erase);
}

async fn show(
    State(api): State<Arc<Api>>,
    caller: Caller,
    code: Result<Path<String>, PathRejection>,
    parsed: Result<Query<Parameters>, QueryRejection>,
) -> Result<Response, Problem> {
    let Parameters { domain, from, to, interval, time_zone, format } = query(parsed)?;
    let code = code.map_err(|_| problems::link_not_found())?;
    let id = api.service.domains.id(&code, domain.as_deref()).map_err(problem)?;
    api.service.get(&id, &caller).await.map_err(problem)?;
    let query = StatsQuery { from, to, interval: interval.unwrap_or_default(), time_zone };
    let stats = api.service.analytics.stats(&id, &query, &caller).await?;
    Ok(match format {
        None | Some(Format::Json) => Json(stats).into_response(),
        Some(Format::Csv) => {
            let attachment = format!("attachment; filename=\"{}-stats.csv\"", id.code.file_stem());
            let headers = [(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, &attachment)];
            (headers, stats.to_csv()).into_response()
        }
    })
}

async fn erase(State(api): State<Arc<Api>>, caller: Caller, id: LinkId) -> Result<StatusCode, Problem> {
    api.service.get(&id, &caller).await.map_err(problem)?;
    api.service.analytics.erase(&id, &caller).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The links as the API shows them, with their clicks.
pub(crate) async fn with_clicks(links: Vec<StoredLink>, service: &Service, caller: &Caller) -> Vec<Link> {
    let ids: Vec<LinkId> = links.iter().map(|link| link.id.clone()).collect();
    let totals = service.analytics.totals(&ids, caller).await;
    links.into_iter().zip(totals).map(|(link, clicks)| Link { clicks, ..Link::new(link, service) }).collect()
}

impl From<StatsError> for Problem {
    fn from(error: StatsError) -> Problem {
        let message = error.to_string();
        match error {
            StatsError::Disabled => Problem::new(StatusCode::NOT_FOUND, "analytics_disabled", message),
            StatsError::Anonymous => Problem::new(StatusCode::FORBIDDEN, "credential_required", message),
            StatsError::BadQuery(_) => problems::bad_query(message),
            StatsError::Unavailable => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "analytics_unavailable", message).retry_after(1)
            }
        }
    }
}
