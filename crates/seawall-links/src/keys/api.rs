//! `/api/v1/keys`.

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::StatusCode;
use http::header::CACHE_CONTROL;
use seawall_net::body;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::deadline::Deadline;

use super::{CreateKey, IssuedKey, KeyList, RotateKey, not_found};
use crate::api::Api;

pub(crate) fn routes(routes: &mut Routes<Arc<Api>>) {
    let operation =
        Operation::new("post", "/api/v1/keys", "createKey", "Create an API key").body::<CreateKey>();
    routes.add(operation.returns::<IssuedKey>(201, "The key and its secret."), create);
    let operation = Operation::new("get", "/api/v1/keys", "listKeys", "List the API keys");
    routes.add(operation.returns::<KeyList>(200, "The keys, with revoked ones last."), list);
    let operation = Operation::new("delete", "/api/v1/keys/{id}", "revokeKey", "Revoke an API key for good");
    routes.add(operation.returns_empty(204, "It is revoked, or was already."), revoke);
    let operation =
        Operation::new("post", "/api/v1/keys/{id}/rotate", "rotateKey", "Replace an API key's secret");
    let operation = operation.optional_body::<RotateKey>();
    routes.add(operation.returns::<IssuedKey>(200, "The key and its new secret."), rotate);
}

async fn create(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let new = body::parse(&body::read(&head.headers, body, api.body_max).await?)?;
    Ok(issue(StatusCode::CREATED, super::create(&api.service, &new, deadline).await?))
}

async fn list(State(api): State<Arc<Api>>) -> Result<Json<KeyList>, Problem> {
    Ok(Json(KeyList { keys: super::list(&api.service).await? }))
}

async fn revoke(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    id: Result<Path<String>, PathRejection>,
) -> Result<StatusCode, Problem> {
    super::revoke(&api.service, &id.map_err(|_| not_found())?, deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn rotate(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    id: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let bytes = body::read(&head.headers, body, api.body_max).await?;
    let change = if bytes.is_empty() { RotateKey::default() } else { body::parse(&bytes)? };
    Ok(issue(
        StatusCode::OK,
        super::rotate(&api.service, &id.map_err(|_| not_found())?, &change, deadline).await?,
    ))
}

fn issue(status: StatusCode, key: IssuedKey) -> Response {
    (status, [(CACHE_CONTROL, "no-store")], Json(key)).into_response()
}
