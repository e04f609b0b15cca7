//! Handlers for one link.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::{HeaderValue, StatusCode};
use seawall_net::problem::Problem;
use seawall_net::{body, idempotency};
use seawall_policy::deadline::Deadline;

use super::{Api, CreateLink, Link, problem};
use crate::caller::Caller;
use crate::link::LinkId;
use crate::service::ShortenRequest;

impl CreateLink {
    pub(crate) fn to_request<'a>(&'a self, key: Option<&'a str>, caller: Caller) -> ShortenRequest<'a> {
        let (alias, domain) = (self.alias.as_deref(), self.domain.as_deref());
        ShortenRequest { url: &self.url, alias, domain, key, properties: self.properties(), caller }
    }
}

pub(super) async fn create(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let key = idempotency::key(&head.headers)?;
    let create: CreateLink = body::parse(&body::read(&head.headers, body, api.body_max).await?)?;
    let shortened = api.service.shorten(create.to_request(key, caller), deadline).await.map_err(problem)?;
    let mut response = (StatusCode::CREATED, Json(Link::new(shortened.link, &api.service))).into_response();
    if shortened.replayed {
        response.headers_mut().insert(idempotency::REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

pub(super) async fn show(
    State(api): State<Arc<Api>>,
    caller: Caller,
    id: LinkId,
) -> Result<Json<Link>, Problem> {
    let link = api.service.get(&id, &caller).await.map_err(problem)?;
    Ok(Json(crate::analytics::api::with_clicks(vec![link], &api.service, &caller).await.remove(0)))
}

pub(super) async fn update(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    id: LinkId,
    request: Request,
) -> Result<Json<Link>, Problem> {
    let (head, body) = request.into_parts();
    let update = body::parse(&body::read(&head.headers, body, api.body_max).await?)?;
    let link = api.service.update(&id, &update, &caller, deadline).await.map_err(problem)?;
    Ok(Json(Link::new(link, &api.service)))
}

pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    id: LinkId,
) -> Result<StatusCode, Problem> {
    api.service.delete(&id, &caller, deadline).await.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn restore(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    id: LinkId,
) -> Result<Json<Link>, Problem> {
    let link = api.service.restore(&id, &caller, deadline).await.map_err(problem)?;
    Ok(Json(Link::new(link, &api.service)))
}
