//! Serves the endpoints that [`api`](super::api) describes.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{ConnectInfo, FromRequest, Path, Query, Request, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use seawall_net::problem::Problem;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::api::{Affected, Apply, AuditEntry, Checked, Drain, Rollback, Snapshot, Status, Version, Weight};
use super::operations::Operations;
use super::overrides::{Edit, EditKind};
use crate::geodns;

/// The largest document, escaped as a JSON string.
const BODY_MAX: usize = 2 * 1024 * 1024;
const AUDIT_LIMIT_DEFAULT: usize = 100;
const AUDIT_LIMIT_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditQuery {
    limit: Option<usize>,
}

type Shared = State<Arc<Operations>>;

type Response<T> = Result<Json<T>, Problem>;

/// The caller's address and the body. The server has authorised the request: see `admin_port.rs`.
struct Operator(String, bytes::Bytes);

impl FromRequest<Arc<Operations>> for Operator {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &Arc<Operations>) -> Result<Operator, Problem> {
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let by = peer.map_or_else(|| "unknown".to_owned(), |peer| peer.0.to_string());
        let body = axum::body::to_bytes(request.into_body(), BODY_MAX).await.map_err(|_| {
            let message = format!("send a complete body of at most {BODY_MAX} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
        })?;
        Ok(Operator(by, body))
    }
}

impl Operator {
    fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        serde_json::from_slice(&self.1)
            .map_err(|error| Problem::bad_request(format!("invalid body: {error}")))
    }
}

pub(crate) fn router(operations: Operations) -> Router {
    Router::new()
        .route("/config", get(status))
        .route("/config/versions", get(versions))
        .route("/config/versions/{number}", get(snapshot))
        .route("/config/audit", get(audit))
        .route("/config/check", post(check))
        .route("/config/apply", post(apply))
        .route("/config/rollback", post(rollback))
        .route("/backends/drain", post(drain))
        .route("/backends/weight", post(weight))
        .route("/geodns/drain", post(drain_region))
        .method_not_allowed_fallback(|| async {
            Problem::method_not_allowed("use GET to read, POST to change")
        })
        .with_state(Arc::new(operations))
}

async fn status(State(operations): Shared) -> Json<Status> {
    Json(operations.status())
}

async fn versions(State(operations): Shared) -> Response<Vec<Version>> {
    operations.versions().await.map(Json)
}

async fn snapshot(State(operations): Shared, number: Result<Path<u64>, PathRejection>) -> Response<Snapshot> {
    let Path(number) = number.map_err(|_| Problem::bad_request("a version is a number"))?;
    operations.snapshot(number).await.map(Json)
}

async fn audit(
    State(operations): Shared,
    query: Result<Query<AuditQuery>, QueryRejection>,
) -> Response<Vec<AuditEntry>> {
    let limit = query.ok().map(|query| query.limit.unwrap_or(AUDIT_LIMIT_DEFAULT));
    let limit = limit.filter(|limit| *limit <= AUDIT_LIMIT_MAX);
    let limit =
        limit.ok_or_else(|| Problem::bad_request(format!("use ?limit=N, at most {AUDIT_LIMIT_MAX}")))?;
    operations.audit_entries(limit).await.map(Json)
}

async fn check(State(operations): Shared, call: Operator) -> Response<Checked> {
    let config = operations.check(call.json::<Apply>()?.document).await?;
    Ok(Json(Checked { config }))
}

async fn apply(State(operations): Shared, call: Operator) -> Response<Status> {
    let Apply { document, if_version } = call.json()?;
    operations.apply(document, if_version, &call.0).await.map(Json)
}

async fn rollback(State(operations): Shared, call: Operator) -> Response<Status> {
    operations.rollback(call.json::<Rollback>()?.version, &call.0).await.map(Json)
}

async fn drain(State(operations): Shared, call: Operator) -> Response<Vec<Affected>> {
    let Drain { address, pool, drained } = call.json()?;
    operations.edit(Edit { address, pool, kind: EditKind::Drain(drained) }, call.0).await.map(Json)
}

async fn drain_region(State(operations): Shared, call: Operator) -> Response<geodns::api::Status> {
    operations.drain_region(call.json()?, call.0).await.map(Json)
}

async fn weight(State(operations): Shared, call: Operator) -> Response<Vec<Affected>> {
    let Weight { address, pool, weight } = call.json()?;
    operations.edit(Edit { address, pool, kind: EditKind::Weight(weight) }, call.0).await.map(Json)
}
