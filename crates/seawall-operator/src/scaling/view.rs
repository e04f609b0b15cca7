//! What the API, the console and the CLI show. Times are milliseconds since 1970.

use serde::{Deserialize, Serialize};

/// A group at its last evaluation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupStatus {
    pub name: String,
    /// The system or registry service.
    pub service: String,
    /// `observe`, `local`, `kubernetes` or `webhook`.
    pub driver: String,
    /// The preset's name, or `custom`.
    pub policy: String,
    pub min: u32,
    pub max: u32,
    /// The number of instances; `None` if unknown.
    pub actual: Option<u32>,
    /// The number that the policy wants; `None` if unknown.
    pub desired: Option<u32>,
    pub metrics: Vec<Reading>,
    /// Why the count stays or changes.
    pub reason: String,
}

/// A metric's mean over a group's instances.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    pub name: String,
    /// `None` if no instance has it.
    pub value: Option<f64>,
}

impl std::fmt::Display for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {}",
            self.name,
            self.value.map_or("unknown".to_owned(), |value| show(&self.name, value))
        )
    }
}

/// A value in the unit of the built-in metric of this name.
pub(super) fn show(metric: &str, value: f64) -> String {
    match metric {
        "cpu" | "memory" | "network" | "connection_usage" | "errors" | "iops" | "read_iops" | "storage" => {
            format!("{:.1}%", value * 100.0)
        }
        "p95" | "p99" | "cross_region_latency" => format!("{:.1}ms", value * 1000.0),
        _ => ((value * 1000.0).round() / 1000.0).to_string(),
    }
}

/// A change of a group's size.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    pub id: String,
    pub at: i64,
    pub group: String,
    pub from: u32,
    pub to: u32,
    pub reason: String,
    pub outcome: Outcome,
    /// Why it failed; otherwise empty.
    pub error: String,
}

/// What became of a [`Decision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The group has no driver, so nothing was done.
    Observed,
    InProgress,
    Done,
    Failed,
}

impl Outcome {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Outcome::Observed => "observed",
            Outcome::InProgress => "in progress",
            Outcome::Done => "done",
            Outcome::Failed => "failed",
        }
    }
}

/// The state of one trigger for the database, Redis or the registry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Advice {
    /// The trigger's name.
    pub name: String,
    pub state: AdviceState,
    /// The value and its threshold, or why there is no value.
    pub reason: String,
    /// What to do while it is firing.
    pub action: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdviceState {
    Firing,
    Ok,
    /// The metric is unavailable.
    Unknown,
}

impl AdviceState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            AdviceState::Firing => "firing",
            AdviceState::Ok => "ok",
            AdviceState::Unknown => "unknown",
        }
    }
}

/// A proposed shard split, which runs only once an admin approves it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Approval {
    pub id: String,
    /// When it was proposed.
    pub at: i64,
    /// After this it is neither approved nor started.
    pub expires_at: i64,
    pub system: String,
    pub shard: u32,
    /// The shard's hash range. A shard with another range is not the one that was approved.
    pub range: String,
    /// The command that approving runs.
    pub action: String,
    pub reason: String,
    pub state: ApprovalState,
    /// The result and the next step, once it has run.
    pub result: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApprovalState {
    #[default]
    Pending,
    Approved,
    Running,
    Done,
    Failed,
    Rejected,
    Expired,
}

impl ApprovalState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ApprovalState::Pending => "pending",
            ApprovalState::Approved => "approved",
            ApprovalState::Running => "running",
            ApprovalState::Done => "done",
            ApprovalState::Failed => "failed",
            ApprovalState::Rejected => "rejected",
            ApprovalState::Expired => "expired",
        }
    }
}
