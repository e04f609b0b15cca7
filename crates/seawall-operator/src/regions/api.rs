//! `/v1/regions`.

use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use seawall_net::problem::Problem;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::decide::Request;
use super::record::Kind;
use super::{Regions, Running};

type Name = Result<Path<String>, PathRejection>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FailoverOptions {
    to: Option<String>,
    approve: bool,
}

impl Regions {
    pub(crate) fn routes(&self) -> Router {
        Router::new()
            .route("/v1/regions", get(status))
            .route("/v1/regions/reachability", get(reachability))
            .route("/v1/regions/{region}/failover", post(failover))
            .route("/v1/regions/{region}/failback", post(failback))
            .with_state(self.clone())
    }

    fn running(&self) -> Result<&Running, Problem> {
        let message = "this cluster has no regions; create one with `seawall cluster init --regions FILE`";
        self.0.as_ref().ok_or_else(|| Problem::not_found(message))
    }

    async fn request(
        &self,
        kind: Kind,
        region: Name,
        options: FailoverOptions,
    ) -> Result<Json<Value>, Problem> {
        let region = region.map_err(|error| Problem::bad_request(error.body_text()))?.0;
        let (reply, response) = oneshot::channel();
        let call = (Request { kind, region, to: options.to, is_approved: options.approve }, reply);
        self.running()?
            .calls
            .try_send(call)
            .map_err(|_| Problem::overloaded("too many requests are waiting"))?;
        let result = response.await.map_err(|_| Problem::outcome_unknown("the operator is stopping"))?;
        Ok(Json(json!(result?)))
    }
}

/// From memory, so that it works without the registry.
async fn status(State(regions): State<Regions>) -> Result<Json<Value>, Problem> {
    Ok(Json(json!(**regions.running()?.status.borrow())))
}

async fn reachability(State(regions): State<Regions>) -> Result<Json<Value>, Problem> {
    Ok(Json(json!(regions.running()?.shared.probes.report())))
}

async fn failover(
    State(regions): State<Regions>,
    region: Name,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<Value>, Problem> {
    let body = body.map_err(|error| Problem::bad_request(error.body_text()))?;
    let options =
        if body.is_empty() { Ok(FailoverOptions::default()) } else { serde_json::from_slice(&body) };
    regions
        .request(Kind::Failover, region, options.map_err(|error| Problem::bad_request(error.to_string()))?)
        .await
}

async fn failback(State(regions): State<Regions>, region: Name) -> Result<Json<Value>, Problem> {
    regions.request(Kind::Failback, region, FailoverOptions::default()).await
}
