//! Operator endpoints: degradation levels, the cache and ranking models. The server lets only operators
//! reach their paths: see [`crate::stack`].

use axum::response::Response;
use http::StatusCode;
use seawall_net::degradation::LadderReport;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problems::bad_request;
use super::{ApiCall, created, ok};
use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::rank::train::Estimate;
use crate::rank::{Model, TrainingInfo};

/// Request to pin a degradation level.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Pin)]
pub(super) struct PinRequest {
    /// 0 is normal operation; null unpins.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required, maximum = 255)]
    level: Option<u8>,
}

/// Request to publish a ranking model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewModel {
    /// The text of the model, as `seawall feed train` writes it.
    pub model: String,
}

/// Request to activate a model version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UseModel {
    /// 0 is the built-in model.
    pub version: u64,
}

/// One entry of the model list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Model)]
pub struct ModelInfo {
    /// Higher is newer; 0 is the built-in model.
    pub version: u64,
    /// When it was published, in Unix milliseconds.
    pub created_at: i64,
    /// Whether this is the active model.
    pub in_use: bool,
    /// Training data range and evaluation result.
    #[schema(required)]
    pub trained: Option<TrainingInfo>,
    /// NDCG@10 gain of its heavy model over its light one; omitted if it has no heavy model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heavy_gain: Option<Estimate>,
}

pub(super) async fn degradation(call: ApiCall) -> Result<Response, Problem> {
    Ok(ok(LadderReport::from(call.service().deps().degradation.report())))
}

pub(super) async fn pin(mut call: ApiCall) -> Result<Response, Problem> {
    let PinRequest { level } = call.json().await?;
    let deps = call.service().deps();
    let pinned = deps.degradation.pin(level, deps.clock.now());
    pinned.map_err(|unknown| bad_request("invalid", format!("level: {unknown}")))?;
    tracing::info!(level, "operator set the degradation pin");
    broadcast::send(call.service(), Message::Pin(level)).await?;
    Ok(ok(LadderReport::from(deps.degradation.report())))
}

/// Clears the feed cache of every process.
pub(super) async fn clear_cache(call: ApiCall) -> Result<StatusCode, Problem> {
    broadcast::send(call.service(), Message::ClearCache).await?;
    tracing::info!("operator cleared the feed cache");
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn models(call: ApiCall) -> Result<Response, Problem> {
    let stored = call.service().deps().storage.models().await.map_err(FeedError::from)?;
    let has_active = stored.iter().any(|model| model.in_use);
    let mut rows: Vec<ModelInfo> = stored
        .into_iter()
        .map(|stored| (Model::parse(stored.text.as_bytes()).ok(), stored))
        .map(|(model, stored)| ModelInfo {
            version: stored.version,
            created_at: stored.created_at.0,
            in_use: stored.in_use,
            trained: model.as_ref().and_then(|model| model.trained().copied()),
            heavy_gain: model.and_then(|model| model.heavy_gain()),
        })
        .collect();
    rows.push(ModelInfo { version: 0, created_at: 0, in_use: !has_active, trained: None, heavy_gain: None });
    Ok(ok(rows))
}

pub(super) async fn add_model(mut call: ApiCall) -> Result<Response, Problem> {
    let new: NewModel = call.json().await?;
    let model = Model::parse(new.model.as_bytes())
        .map_err(|error| bad_request("invalid", format!("model: {}", seawall_net::host::chain(&error))))?;
    let gain = model.trained().map(|trained| trained.gain);
    if !gain.is_some_and(|gain| gain.low > 0.0) {
        let message = "the model was not shown to rank better than chronological order; see the report of `seawall \
             feed train`";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "model_refused", message));
    }
    if model.heavy_gain().is_some_and(|gain| gain.low <= 0.0) {
        let message = "the heavy model was not shown to rank better than the light one";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "model_refused", message));
    }
    let storage = &call.service().deps().storage;
    let version = storage.add_model(&new.model, call.deadline).await.map_err(FeedError::from)?;
    tracing::info!(version, "ranking model published");
    Ok(created(UseModel { version }))
}

pub(super) async fn use_model(mut call: ApiCall) -> Result<Response, Problem> {
    let selection: UseModel = call.json().await?;
    let storage = &call.service().deps().storage;
    let exists = storage.activate_model(selection.version, call.deadline).await;
    if !exists.map_err(FeedError::from)? {
        return Err(bad_request("invalid", format!("version: there is no model {}", selection.version)));
    }
    tracing::info!(version = selection.version, "active ranking model changed");
    Ok(ok(selection))
}
