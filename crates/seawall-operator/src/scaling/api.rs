//! `/v1/scaling`.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::Scaling;

type Id = Result<Path<String>, PathRejection>;

impl Scaling {
    pub(crate) fn routes(&self) -> Router {
        Router::new()
            .route("/v1/scaling", get(status))
            .route("/v1/scaling/decisions", get(decisions))
            .route("/v1/scaling/approvals", get(approvals))
            .route("/v1/scaling/approvals/{id}/approve", post(approve))
            .route("/v1/scaling/approvals/{id}/reject", post(reject))
            .merge(super::driver::logs_api::routes())
            .merge(super::apps::routes())
            .with_state(self.clone())
    }
}

/// From memory, so that it works without the registry.
async fn status(State(scaling): State<Scaling>) -> Json<Value> {
    let holder = scaling.context.lease.holder();
    Json(json!({ "lease_holder": holder, "groups": scaling.groups(), "advice": scaling.advice() }))
}

async fn decisions(State(scaling): State<Scaling>) -> Result<Json<Value>, Problem> {
    Ok(Json(json!({ "decisions": scaling.decisions().await? })))
}

async fn approvals(State(scaling): State<Scaling>) -> Result<Json<Value>, Problem> {
    Ok(Json(json!({ "approvals": scaling.approvals().await? })))
}

async fn approve(State(scaling): State<Scaling>, id: Id) -> Result<Json<Value>, Problem> {
    Ok(Json(json!(scaling.approve(&parse(id)?).await?)))
}

async fn reject(State(scaling): State<Scaling>, id: Id) -> Result<Json<Value>, Problem> {
    Ok(Json(json!(scaling.reject(&parse(id)?).await?)))
}

pub(super) fn parse(id: Id) -> Result<String, Problem> {
    id.map(|id| id.0).map_err(|error| Problem::bad_request(error.body_text()))
}
