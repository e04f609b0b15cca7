//! What the API, the console and the CLI show of an application. Times are milliseconds since 1970.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// An application on all hosts of one region.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppStatus {
    pub name: String,
    /// Its name in the registry.
    pub service: String,
    pub worker: bool,
    /// The first release, or the last one that was rolled out completely. 0 while unknown.
    pub release: u32,
    /// The directory of `release`, with its links resolved. Several if the hosts differ.
    pub dirs: BTreeSet<String>,
    /// The release that a rollback returns to.
    pub previous: Option<u32>,
    pub desired: u32,
    pub healthy: u32,
    /// Instances of `release` that have failed to start in a row, on the host with the most.
    pub failed_starts: u32,
    /// Instances of `release` that had been healthy and have exited unasked in the last 10 minutes.
    pub recent_crashes: u32,
    pub instances: Vec<AppInstance>,
    /// Newest first.
    pub deploys: Vec<Deploy>,
    /// Why instances are missing, or why this status may be out of date; otherwise empty.
    pub error: String,
}

/// One process of an application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppInstance {
    pub id: String,
    /// The address of the operator that supervises it.
    pub host: String,
    /// `None` for a worker.
    pub address: Option<SocketAddr>,
    pub pid: u32,
    pub release: u32,
    pub state: InstanceState,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceState {
    /// It has not passed a check yet, and gets no traffic.
    #[default]
    Starting,
    Healthy,
    /// It responds to its check with an error.
    Unhealthy,
    /// It does not respond to its check.
    Hung,
    Draining,
}

impl InstanceState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            InstanceState::Starting => "starting",
            InstanceState::Healthy => "healthy",
            InstanceState::Unhealthy => "unhealthy",
            InstanceState::Hung => "hung",
            InstanceState::Draining => "draining",
        }
    }
}

/// A change from one release to another.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deploy {
    /// Grows with each deploy and rollback of the application.
    pub id: u32,
    pub at: i64,
    pub kind: DeployKind,
    pub from: u32,
    pub to: u32,
    pub state: DeployState,
    /// What it waits for, or how it ended.
    pub progress: String,
    /// How its canary passed, such as "by health alone"; otherwise empty.
    pub evidence: String,
    /// Why it is reverted; otherwise empty.
    pub error: String,
    /// The address of the operator on whose host it failed; otherwise empty.
    pub host: String,
    /// The id of the instance whose log explains the error; otherwise empty.
    pub instance: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployKind {
    #[default]
    Deploy,
    /// The definition in the configuration has changed.
    Reload,
    Rollback,
}

impl DeployKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DeployKind::Deploy => "deploy",
            DeployKind::Reload => "reload",
            DeployKind::Rollback => "rollback",
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployState {
    /// The hosts take their snapshots.
    #[default]
    Preparing,
    /// One new instance runs beside the old ones.
    Canary,
    Replacing,
    Reverting,
    Done,
    Reverted,
}

impl DeployState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DeployState::Preparing => "preparing",
            DeployState::Canary => "canary",
            DeployState::Replacing => "replacing",
            DeployState::Reverting => "reverting",
            DeployState::Done => "done",
            DeployState::Reverted => "reverted",
        }
    }

    #[must_use]
    pub fn is_finished(self) -> bool {
        matches!(self, DeployState::Done | DeployState::Reverted)
    }
}
