//! The admin API's view of GeoDNS: `GET /geodns` returns [`Status`]. Drains are in [`crate::live::api`].

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};

use super::Steering;
use super::locations::{RegionSet, members};
use super::plan::Choice;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// How long resolvers keep an answer.
    pub ttl_seconds: u32,
    pub regions: Vec<Region>,
    pub locations: Vec<Location>,
    /// Why the balancer's changed files are not in use. One invalid file holds back all of them.
    #[serde(default)]
    pub file_errors: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Region {
    pub name: String,
    pub pool: String,
    /// `up`, `down` or `unchecked`.
    pub health: String,
    pub drained: bool,
    pub weight: u32,
    pub backends_up: usize,
    pub backends: usize,
    /// What an answer for this region holds now.
    pub addresses: Vec<IpAddr>,
}

/// The clients that have the same nearest regions, and where they are sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Location {
    pub nearest: Vec<String>,
    pub ipv4: Answer,
    pub ipv6: Answer,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// Empty if the clients get SERVFAIL.
    pub regions: Vec<String>,
    /// False if no region is up for these clients.
    pub healthy: bool,
}

impl Steering {
    pub(crate) fn status(&self) -> Result<Status, Problem> {
        let state = self.state();
        let snapshot = self.snapshot.load_full();
        let snapshot =
            snapshot.ok_or_else(|| Problem::not_found("GeoDNS is off; add a [balancer.geodns] section"))?;
        let configured = &snapshot.loaded.config.region;
        let region = |region: &super::config::Region| {
            let observed = &state.regions[&region.name];
            Region {
                name: region.name.clone(),
                pool: region.pool.clone(),
                health: observed.health.as_str().to_owned(),
                drained: state.drained.contains(&region.name),
                weight: region.weight,
                backends_up: observed.backends_up,
                backends: observed.backends,
                addresses: observed.addresses.concat(),
            }
        };
        let names = |set: RegionSet| members(set).map(|i| configured[i].name.clone()).collect();
        let location = |(nearest, choices): (&RegionSet, &[Choice; 2])| {
            let [ipv4, ipv6] =
                choices.map(|choice| Answer { regions: names(choice.regions), healthy: choice.is_healthy });
            Location { nearest: names(*nearest), ipv4, ipv6 }
        };
        Ok(Status {
            file_errors: state.file_errors.clone(),
            ttl_seconds: snapshot.loaded.zones.geo_ttl,
            regions: configured.iter().map(region).collect(),
            locations: snapshot
                .loaded
                .locations
                .nearest
                .iter()
                .zip(&snapshot.choices)
                .map(location)
                .collect(),
        })
    }
}

pub(crate) fn router(steering: Arc<Steering>) -> Router {
    let status = async |State(steering): State<Arc<Steering>>| steering.status().map(Json);
    let wrong_method = async || Problem::method_not_allowed("use GET");
    Router::new().route("/geodns", get(status).fallback(wrong_method)).with_state(steering)
}
