//! The admin API's endpoints for operators: routes, request bodies and response types.
//!
//! | request | response |
//! |---|---|
//! | `GET /config` | [`Status`] |
//! | `GET /config/versions` | every stored [`Version`], oldest first |
//! | `GET /config/versions/N` | [`Snapshot`] |
//! | `GET /config/audit?limit=N` | the last [`AuditEntry`] values, oldest first |
//! | `POST /config/check` with [`Apply`] | [`Checked`] |
//! | `POST /config/apply` with [`Apply`] | [`Status`] |
//! | `POST /config/rollback` with [`Rollback`] | [`Status`] |
//! | `POST /backends/drain` with [`Drain`] | every [`Affected`] backend |
//! | `POST /backends/weight` with [`Weight`] | the same |
//! | `POST /geodns/drain` with [`DrainRegion`] | [`geodns::api::Status`] |

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{ConnectInfo, FromRequest, Path, Query, Request, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use seawall_net::problem::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Operations;
use super::overrides::{Edit, EditKind};
use crate::geodns;

/// The largest document, escaped as a JSON string.
const BODY_MAX: usize = 2 * 1024 * 1024;
const AUDIT_LIMIT_DEFAULT: usize = 100;
const AUDIT_LIMIT_MAX: usize = 10_000;

/// `GET /config`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The configuration in use.
    pub version: Version,
    /// Empty if the file is the only source.
    pub config_key: String,
    /// The key's `ModifyIndex` when it was last read; `None` if it did not exist.
    pub key_index: Option<u64>,
    /// Why the key's document is not in use.
    pub key_problems: Vec<String>,
    /// Why the last reload of the file was rejected.
    pub file_problems: Vec<String>,
    /// Why the key cannot be read.
    pub registry_error: Option<String>,
    /// Why the data directory cannot be used.
    pub storage_error: Option<String>,
    /// Keys that differ in the file and change only at the next start.
    pub needs_restart: Vec<String>,
    pub overrides: Vec<Override>,
    /// The GeoDNS regions that an operator has drained.
    #[serde(default)]
    pub drained_regions: BTreeSet<String>,
}

impl Status {
    /// Whether a source holds a configuration that was rejected.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        !self.key_problems.is_empty() || !self.file_problems.is_empty()
    }
}

/// A configuration that was applied. Each balancer numbers its own, from 1.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub number: u64,
    /// When it was applied, in Unix milliseconds.
    pub time_ms: i64,
    /// `file`, `registry`, `disk` (the last good document, at a start) or `rollback`.
    pub source: String,
}

/// A version with its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub version: Version,
    /// Every key, as TOML.
    pub config: String,
    /// The registry's document that is part of it, as written.
    pub document: Option<String>,
}

impl Snapshot {
    pub(super) fn has_same_content(&self, other: &Snapshot) -> bool {
        (&self.config, &self.document) == (&other.config, &other.document)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub time_ms: i64,
    /// `apply`, `reject`, `write`, `rollback`, `drain`, `undrain`, `weight`, `withdraw` or `announce`.
    pub action: String,
    /// The caller's address, or the source: `file`, `registry` or `disk`.
    pub by: String,
    pub detail: String,
}

/// A drain or a weight that an operator has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    pub address: String,
    /// `None` means every pool.
    pub pool: Option<String>,
    /// `None` means drained.
    pub weight: Option<u32>,
}

/// As the arguments of the command that sets it.
impl fmt::Display for Override {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.weight {
            None => write!(f, "drain {}", self.address)?,
            Some(weight) => write!(f, "weight {} {weight}", self.address)?,
        }
        self.pool.iter().try_for_each(|pool| write!(f, " --pool {pool}"))
    }
}

/// A backend after a drain or a change of weight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affected {
    pub pool: String,
    pub address: String,
    pub drained: bool,
    pub weight: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Apply {
    pub document: String,
    /// Apply it only if this is the current version.
    pub if_version: Option<u64>,
}

/// The configuration that a document would give.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    pub config: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// `None` undoes the last change.
    pub version: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    pub address: String,
    pub pool: Option<String>,
    pub drained: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Weight {
    pub address: String,
    pub pool: Option<String>,
    /// `None` restores the configured weight.
    pub weight: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainRegion {
    pub region: String,
    pub drained: bool,
}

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
