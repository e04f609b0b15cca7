//! Reads an application's status from an operator.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_rig::Endpoint;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::scenario::hosts::members::get;

/// The resolution of the times that are measured by polling.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default, Deserialize)]
pub(in crate::scenario) struct Status {
    desired: usize,
    pub(super) failed_starts: u32,
    pub(in crate::scenario) instances: Vec<Instance>,
    pub(super) deploys: Vec<Deploy>,
    pub(in crate::scenario) error: String,
}

#[derive(Deserialize)]
pub(in crate::scenario) struct Instance {
    pub(in crate::scenario) address: SocketAddr,
    pub(in crate::scenario) pid: i32,
    state: String,
}

#[derive(Deserialize)]
pub(super) struct Deploy {
    pub(super) id: u64,
    pub(super) state: String,
    pub(super) progress: String,
    pub(super) error: String,
}

impl Status {
    /// Empty if the operator does not respond.
    pub(in crate::scenario) async fn read(operator: &Endpoint, name: &str) -> Status {
        serde_json::from_value(get(operator, &format!("/v1/apps/{name}")).await).unwrap_or_default()
    }

    /// `None` if `condition` does not hold within `limit`.
    pub(in crate::scenario) async fn wait_for(
        operator: &Endpoint,
        name: &str,
        limit: Duration,
        condition: impl Fn(&Status) -> bool,
    ) -> Option<Status> {
        let polling = async {
            loop {
                let status = Status::read(operator, name).await;
                if condition(&status) {
                    return status;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, polling).await.ok()
    }

    pub(in crate::scenario) fn healthy(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| instance.state == "healthy")
    }

    /// The error without its advice, whose command would ask the real Seawall.
    pub(super) fn cause(&self) -> Option<&str> {
        self.error.split("; see `seawall").next().filter(|cause| !cause.is_empty())
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.healthy().map(|instance| instance.address).collect()
    }

    pub(super) fn has_healthy(&self, pid: i32) -> bool {
        self.healthy().any(|instance| instance.pid == pid)
    }

    /// Whether as many instances are healthy as are desired.
    pub(super) fn is_complete(&self) -> bool {
        self.desired > 0 && self.healthy().count() == self.desired
    }

    pub(super) fn finished_deploy(&self, id: u64) -> Option<&Deploy> {
        self.deploys.iter().find(|deploy| deploy.id == id && matches!(&*deploy.state, "done" | "reverted"))
    }
}
