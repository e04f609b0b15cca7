//! `GET /v1/capacity`: the measured workload, and the single points of failure.

use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Json, Router};
use seawall_net::problem::Problem;
use seawall_policy::duration::period;
use serde::{Deserialize, Serialize};

use super::measure::measure;
use super::redundancy::{Finding, redundancy};
use super::workload::Workload;
use crate::Context;

#[derive(Debug, Serialize, Deserialize)]
pub struct Live {
    pub workload: Workload,
    /// What could not be measured.
    pub notes: Vec<String>,
    pub redundancy: Vec<Finding>,
}

pub(crate) fn routes(context: &Context) -> Router {
    Router::new().route("/v1/capacity", get(show)).with_state(context.clone())
}

async fn show(State(context): State<Context>, RawQuery(query): RawQuery) -> Result<Json<Live>, Problem> {
    let mut parameters = url::form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
    let window = parameters
        .find(|(name, _)| name == "window")
        .map_or(Ok(period::DAY), |(_, text)| period::parse(&text));
    let window = window.ok().filter(|window| (Duration::from_secs(60)..=8 * period::DAY).contains(window));
    let window = window.ok_or_else(|| Problem::bad_request("use a window of 1m to 8d"))?;
    let (cluster, tsdb, now) =
        (context.cluster.borrow().clone(), context.tsdb.clone(), context.host.clock.wall());
    let live = context.host.tasks.blocking(move || {
        let (workload, notes) = measure(&cluster, &tsdb, now, window);
        Live { workload, notes, redundancy: redundancy(&cluster, &tsdb, now) }
    });
    live.await.map(Json).map_err(|_| Problem::internal("the measurement failed"))
}
