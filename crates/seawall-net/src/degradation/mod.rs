//! Graceful degradation in a running system. The [`Driver`] evaluates the policy. At the operator's endpoint,
//! `GET /-/degradation` reports the level, and `PUT` pins it.
//!
//! The state belongs to one process, so a standby responds too. The server lets only operators
//! reach [`PATH`], on every port.

mod driver;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::routing::get;
use axum::{Json, Router};
use seawall_policy::degradation::{Core, UnknownLevel};
use seawall_policy::{Clock, Mono};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::driver::{Driver, STEP_INTERVAL, Signals, describe_levels};
use crate::body;
use crate::host::Host;
use crate::problem::Problem;

/// The endpoint's path.
pub const PATH: &str = "/-/degradation";

/// Maximum request body, in bytes. A valid one has about 30.
const BODY_MAX: usize = 4096;

/// A system's degradation state. A system without shards ignores `shard`, which is then 0.
pub trait Controller: Send + Sync + 'static {
    /// The number of shards, if each has its own level.
    fn shard_count(&self) -> Option<u32> {
        None
    }

    /// The current state of one shard.
    fn shard_report(&self, shard: u32) -> Report;

    /// Pins a shard's level, or unpins it with `None`.
    ///
    /// # Errors
    /// The level does not exist.
    fn pin_shard(&self, shard: u32, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel>;
}

/// The body of `PUT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PinRequest {
    /// 0 is normal operation; null unpins. Required, so that an empty object does not unpin.
    #[serde(deserialize_with = "Option::deserialize")]
    pub level: Option<u8>,
    /// Required if each shard has its own level, and refused otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
}

/// The response to both methods. With shards, the other fields repeat the first shard at the highest level.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The highest active level; 0 is normal operation.
    pub level: u8,
    /// The pinned level, if any.
    pub pinned: Option<u8>,
    /// Every level, lowest first.
    pub levels: Vec<LevelReport>,
    /// One report for each shard, indexed by shard number.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<Report>,
}

/// The state of one level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The level's number.
    pub level: u8,
    /// The level's name.
    pub name: String,
    /// Whether its effects apply.
    pub active: bool,
    /// The reason for the last change, with the signal values at that time.
    pub reason: String,
}

impl From<&Core> for Report {
    fn from(core: &Core) -> Report {
        let levels = core.statuses().map(|status| LevelReport {
            level: status.level,
            name: status.name.to_owned(),
            active: status.active,
            reason: status.why.to_owned(),
        });
        Report {
            level: core.level(),
            pinned: core.pinned_level(),
            levels: levels.collect(),
            shards: Vec::new(),
        }
    }
}

/// The degradation state, with the JSON keys of the `ladder` routes.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Ladder)]
pub struct LadderReport {
    /// The highest active level; 0 is normal operation.
    level: u8,
    /// The pinned level, if any.
    #[schema(required)]
    pinned: Option<u8>,
    /// Every level, lowest first.
    #[schema(inline)]
    rungs: Vec<LadderLevel>,
}

#[derive(Debug, Serialize, ToSchema)]
struct LadderLevel {
    level: u8,
    name: String,
    active: bool,
    /// The reason for the last change.
    why: String,
}

impl From<Report> for LadderReport {
    fn from(report: Report) -> LadderReport {
        let convert =
            |LevelReport { level, name, active, reason }| LadderLevel { level, name, active, why: reason };
        LadderReport {
            level: report.level,
            pinned: report.pinned,
            rungs: report.levels.into_iter().map(convert).collect(),
        }
    }
}

struct Endpoint {
    controller: Box<dyn Controller>,
    clock: Arc<dyn Clock>,
}

/// Builds a router that serves [`PATH`]. It relies on [`crate::server::Server`] for authorization.
pub fn router(controller: Box<dyn Controller>, host: &Host) -> Router {
    let methods = get(report).put(pin).fallback(async || Problem::method_not_allowed("use GET or PUT"));
    Router::new()
        .route(PATH, methods)
        .with_state(Arc::new(Endpoint { controller, clock: host.clock.clone() }))
}

async fn report(State(endpoint): State<Arc<Endpoint>>) -> Json<Report> {
    Json(summarize(&*endpoint.controller))
}

async fn pin(State(endpoint): State<Arc<Endpoint>>, request: Request) -> Result<Json<Report>, Problem> {
    let (parts, body) = request.into_parts();
    let PinRequest { level, shard } = body::parse(&body::read(&parts.headers, body, BODY_MAX).await?)?;
    let controller = &*endpoint.controller;
    let index = match (shard, controller.shard_count()) {
        (None, None) => 0,
        (Some(shard), Some(count)) if shard < count => shard,
        (Some(_), None) => return Err(Problem::bad_request("shard: this system has one level; omit it")),
        (_, Some(count)) => {
            return Err(Problem::bad_request(format!(
                "shard: required, and below the shard count of {count}"
            )));
        }
    };
    let pinned = controller.pin_shard(index, level, endpoint.clock.now());
    pinned.map_err(|unknown| Problem::bad_request(format!("level: {unknown}")))?;
    tracing::info!(shard, level, "degradation level pin changed by an operator");
    Ok(Json(summarize(controller)))
}

fn summarize(controller: &dyn Controller) -> Report {
    let Some(count) = controller.shard_count() else { return controller.shard_report(0) };
    let shards: Vec<Report> = (0..count).map(|shard| controller.shard_report(shard)).collect();
    // `max_by_key` returns the last of equal elements.
    let worst = shards.iter().rev().max_by_key(|shard| shard.level).cloned().unwrap_or_default();
    Report { shards, ..worst }
}
