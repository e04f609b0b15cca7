//! `GET /v1/capacity`: the measured workload, and the single points of failure.

use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Json, Router};
use seawall_net::problem::Problem;
use seawall_policy::duration::period;
use serde::{Deserialize, Serialize};

use super::measure::{Series, measure};
use super::redundancy::{Finding, redundancy};
use super::workload::{Service, Workload};
use crate::scaling::Scaling;
use crate::{Context, inventory};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Live {
    pub workload: Workload,
    /// The services whose utilization is unknown: they lack a load, a capacity or a healthy instance.
    #[serde(default)]
    pub unsized_services: Vec<Service>,
    /// What could not be measured.
    pub notes: Vec<String>,
    pub redundancy: Vec<Finding>,
}

#[derive(Clone)]
struct Sources {
    context: Context,
    scaling: Scaling,
    data_dir: PathBuf,
}

pub(crate) fn routes(context: &Context, scaling: &Scaling, data_dir: &Path) -> Router {
    let sources =
        Sources { context: context.clone(), scaling: scaling.clone(), data_dir: data_dir.to_owned() };
    Router::new().route("/v1/capacity", get(show)).with_state(sources)
}

async fn show(State(sources): State<Sources>, RawQuery(query): RawQuery) -> Result<Json<Live>, Problem> {
    let mut parameters = url::form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
    let window = parameters
        .find(|(name, _)| name == "window")
        .map_or(Ok(period::DAY), |(_, text)| period::parse(&text));
    let window = window.ok().filter(|window| (Duration::from_secs(60)..=8 * period::DAY).contains(window));
    let window = window.ok_or_else(|| Problem::bad_request("use a window of 1m to 8d"))?;

    let tasks = sources.context.host.tasks.clone();
    let live = tasks.blocking(move || sources.read(window)).await;
    live.map(Json).map_err(|_| Problem::internal("the measurement failed"))
}

impl Sources {
    fn read(&self, window: Duration) -> Live {
        let cluster = self.context.cluster.borrow().clone();
        let tsdb = &*self.context.tsdb;
        let now = self.context.host.clock.wall();

        let (workload, notes) = measure(&cluster, tsdb, now, window);
        let mut live =
            Live { workload, notes, redundancy: redundancy(&cluster, tsdb, now), ..Live::default() };

        let services = inventory::list(tsdb, &self.scaling.apps(), now);
        live.add_services(&services, &Series { tsdb, now, window }, &self.data_dir);
        live.add_history(super::history::views(tsdb, now));
        live
    }
}
