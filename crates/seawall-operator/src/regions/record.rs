//! The durable record of all failovers: where each database's home is, which regions are drained, and each step taken.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Below the operator's prefix.
pub(super) const KEY: &str = "regions";
/// Nine databases and ten steps each stay within the size limit of a record.
pub(super) const OPERATIONS_MAX: usize = 10;
/// In the drain of a region that is lost but not failed over. Operations count from 1.
pub(super) const NO_OPERATION: u64 = 0;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Counts the changes.
    pub(super) revision: u64,
    /// The region to which each database was last moved. It changes only once the former home is fenced.
    pub(super) homes: BTreeMap<String, String>,
    pub(super) drains: BTreeMap<String, Drain>,
    /// Newest first. Only the first can be running.
    pub(super) operations: Vec<Operation>,
}

/// What GeoDNS is to do with a region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Drain {
    pub(super) is_drained: bool,
    /// The operation that decided it.
    pub(super) operation: u64,
    /// The name servers that have not applied it yet.
    pub(super) pending: BTreeSet<String>,
}

/// Says that a name server has applied a [`Drain`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receipt {
    pub(super) host: String,
    pub(super) region: String,
    operation: u64,
    is_drained: bool,
}

impl Drain {
    pub(super) fn receipt(&self, host: &str, region: &str) -> Receipt {
        Receipt {
            host: host.to_owned(),
            region: region.to_owned(),
            operation: self.operation,
            is_drained: self.is_drained,
        }
    }
}

/// One failover or failback.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub id: u64,
    pub kind: Kind,
    /// The region that a failover leaves, or to which a failback returns.
    pub region: String,
    pub mode: Mode,
    pub state: Progress,
    /// What the current step waits for, or why the operation failed.
    pub waiting: String,
    /// The region in which it was started.
    pub site: String,
    /// Unix time in milliseconds.
    pub started_at: i64,
    pub moves: Vec<Move>,
    /// The completed ones.
    pub steps: Vec<Step>,
}

/// A database whose primary changes its region.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Move {
    pub database: String,
    pub from: String,
    pub to: String,
    /// The former primary's host, timeline and WAL position when the operation began; as far as they were known.
    pub primary: Option<String>,
    pub timeline: u64,
    pub position: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub name: StepName,
    /// Unix time in milliseconds.
    pub at: i64,
    /// The operator that completed it.
    pub by: String,
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Failover,
    Failback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    Automatic,
    /// A person has asserted that the region's databases are stopped, and accepts lost writes.
    Approved,
    /// Loses nothing, or fails.
    Planned,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    Running,
    Done,
    Failed,
}

/// In their order. A planned operation has `Prepare` in place of the first three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepName {
    Detect,
    Confirm,
    Decide,
    Prepare,
    Fence,
    Promote,
    Invalidate,
    Route,
    Notify,
    Verify,
    RestoreReplication,
}

/// The name of one of the enums above, as in JSON.
pub fn name(value: &impl Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
}

impl Record {
    pub(super) fn running(&self) -> Option<&Operation> {
        self.operations.first().filter(|operation| operation.state == Progress::Running)
    }

    pub(super) fn is_failed_over(&self, region: &str) -> bool {
        self.drains.get(region).is_some_and(|drain| drain.is_drained && drain.operation != NO_OPERATION)
    }

    pub(super) fn is_drained(&self, region: &str) -> bool {
        self.drains.get(region).is_some_and(|drain| drain.is_drained)
    }

    /// Without a global registry each region keeps a copy, and this is greater in a later version of it.
    pub(super) fn recency(&self) -> (u64, &str, u64) {
        let newest = self.operations.first();
        (newest.map_or(0, |newest| newest.id), newest.map_or("", |newest| &newest.site), self.revision)
    }

    /// Numbers `operation`, and ends the running one.
    pub(super) fn begin(&mut self, mut operation: Operation) -> Operation {
        operation.id = self.recency().0 + 1;
        if let Some(last) = self.operations.first_mut().filter(|last| last.state == Progress::Running) {
            let has_moved = last.next_step().is_none_or(|step| step >= StepName::Verify);
            let how = if has_moved { "complete but not verified, because of" } else { "replaced by" };
            (last.state, last.waiting) = (Progress::Failed, format!("{how} operation {}", operation.id));
        }
        self.operations.insert(0, operation.clone());
        self.operations.truncate(OPERATIONS_MAX);
        operation
    }
}

impl Operation {
    /// Two regions that are cut off from each other can each give an operation the same number.
    pub fn is_same(&self, other: &Operation) -> bool {
        self.id == other.id && self.site == other.site && self.started_at == other.started_at
    }

    /// `None` once all steps are complete.
    pub fn next_step(&self) -> Option<StepName> {
        use StepName::{Fence, Invalidate, Notify, Prepare, Promote, RestoreReplication, Route, Verify};
        let Some(last) = self.steps.last() else { return Some(Prepare) };
        let steps = [Fence, Promote, Invalidate, Route, Notify, Verify, RestoreReplication];
        steps.into_iter().find(|step| *step > last.name)
    }

    /// When its last step was completed.
    pub fn advanced_at(&self) -> i64 {
        self.steps.last().map_or(self.started_at, |step| step.at)
    }
}
