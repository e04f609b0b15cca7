//! The database hosts of a cluster with Patroni, and their roles as Patroni's REST API reports them.

use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, header};
use seawall_rig::Endpoint;
use seawall_rig::hosts::{Host, Patroni};
use serde_json::Value as Json;
use tokio::time::{sleep, timeout};

use super::api;
use super::setup::Setup;
use crate::scenario::DrillError;
use crate::scenario::traffic::{TIMEOUT, Traffic};

/// Time for a member to be cloned or rewound. Not a target.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Members {
    pub(super) all: Vec<Patroni>,
    endpoints: Vec<Endpoint>,
}

impl Members {
    pub(super) fn start(setup: &Setup, hosts: &[Host]) -> Result<Members, DrillError> {
        let all = hosts.iter().map(|host| Patroni::start(host, &setup.patroni_dir(host), &setup.binary));
        let endpoints = hosts.iter().map(|host| setup.patroni_api(host)).collect();
        Ok(Members { all: all.collect::<Result<_, _>>()?, endpoints })
    }

    /// Starts a member whose host was killed.
    pub(super) fn restart(&mut self, setup: &Setup, member: usize) -> Result<(), DrillError> {
        let host = self.all[member].host().clone();
        self.all[member] = Patroni::start(&host, &setup.patroni_dir(&host), &setup.binary)?;
        Ok(())
    }

    async fn get(&self, member: usize, path: &str) -> Json {
        get(&self.endpoints[member], path).await
    }

    pub(super) async fn is_primary(&self, member: usize) -> Option<bool> {
        is_primary(&self.endpoints[member]).await
    }

    pub(super) async fn synchronous_standby(&self, primary: usize) -> Option<usize> {
        let cluster = self.get(primary, "/cluster").await;
        let standby =
            cluster["members"].as_array()?.iter().find(|member| member["role"] == "sync_standby")?;
        self.all.iter().position(|member| standby["name"] == member.host().name())
    }

    /// Waits until all standbys stream from the primary, one of them synchronously unless `is_async`. Returns the
    /// primary.
    pub(super) async fn wait_settled(&self, is_async: bool) -> Result<usize, DrillError> {
        let polling = async {
            loop {
                let statuses = join_all((0..self.all.len()).map(|member| self.get(member, "/patroni"))).await;
                let feeds_all = |status: &Json| {
                    let standbys = status["replication"].as_array().map_or(&[][..], Vec::as_slice);
                    standbys.iter().filter(|standby| standby["state"] == "streaming").count() + 1
                        == self.all.len()
                        && standbys.iter().any(|standby| standby["sync_state"] == "sync") != is_async
                };
                if let Some(primary) = statuses.iter().position(feeds_all) {
                    // Only a standby that is recorded in the registry can be promoted.
                    let cluster = self.get(primary, "/cluster").await;
                    let mut members = cluster["members"].as_array().into_iter().flatten();
                    if members.any(|member| member["role"] == "sync_standby") != is_async {
                        return primary;
                    }
                }
                sleep(SETTLE_INTERVAL).await;
            }
        };
        let settled = timeout(SETTLE_TIMEOUT, polling).await;
        settled.map_err(|_| {
            DrillError::not_serving("Patroni had no primary with all its standbys", SETTLE_TIMEOUT)
        })
    }

    /// Changes Patroni's dynamic configuration.
    pub(super) async fn configure(&self, setup: &Setup, change: &Json) -> Result<(), DrillError> {
        let mut request = api::request(Method::PATCH, "/config", change);
        request.headers_mut().insert(header::AUTHORIZATION, setup.patroni_authorization()?);
        match Traffic::connect(self.endpoints[0].clone()).send(request, TIMEOUT).await {
            Ok(response) if response.status().is_success() => Ok(()),
            _ => Err(DrillError::not_serving("Patroni accepted no change", TIMEOUT)),
        }
    }
}

/// Null without a response.
pub(in crate::scenario) async fn get(member: &Endpoint, path: &str) -> Json {
    let response = Traffic::connect(member.clone()).send(api::get(path), TIMEOUT).await;
    response.ok().and_then(|response| api::parse(&response).ok()).unwrap_or_default()
}

/// Whether the member's server has left recovery; Patroni asks it for each request. `None` without a response.
pub(in crate::scenario) async fn is_primary(member: &Endpoint) -> Option<bool> {
    let status = get(member, "/patroni").await;
    status["role"].is_string().then(|| reports_primary(&status))
}

/// Reads a response of `/patroni`.
pub(in crate::scenario) fn reports_primary(status: &Json) -> bool {
    matches!(status["role"].as_str(), Some("master" | "primary")) && status["state"] == "running"
}
