//! An application's plan and reports in the registry. Every write is a compare-and-set.

use std::collections::BTreeMap;

use serde::Serialize;

use super::plan::{Plan, Report, Reports};
use crate::Records;
use crate::records::{Condition, RecordError};

const PLAN: &str = "plan";
const HOSTS: &str = "hosts/";

/// The result of one consistent read.
#[derive(Clone, Default)]
pub(super) struct Stored {
    /// `None` also if it is damaged.
    pub(super) plan: Option<Plan>,
    pub(super) plan_version: u64,
    pub(super) reports: Reports,
    /// The version of each host's report.
    pub(super) versions: BTreeMap<String, u64>,
}

pub(super) struct Store {
    records: Records,
    prefix: String,
}

impl Store {
    pub(super) fn new(records: &Records, name: &str) -> Store {
        Store { records: records.clone(), prefix: format!("apps/{name}/") }
    }

    pub(super) async fn read(&self) -> Result<Stored, RecordError> {
        let mut stored = Stored::default();
        for record in self.records.list(&self.prefix).await? {
            let key = record.key.strip_prefix(&self.prefix).unwrap_or_default();
            if let Some(host) = key.strip_prefix(HOSTS) {
                stored.versions.insert(host.to_owned(), record.version);
                stored
                    .reports
                    .insert(host.to_owned(), serde_json::from_value(record.value).unwrap_or_default());
            } else if key == PLAN {
                stored.plan = serde_json::from_value(record.value).ok().filter(Plan::is_valid);
                stored.plan_version = record.version;
            }
        }
        Ok(stored)
    }

    pub(super) async fn put_plan(&self, plan: &Plan, condition: Condition) -> Result<u64, RecordError> {
        self.put(PLAN, plan, condition).await
    }

    pub(super) async fn put_report(
        &self,
        host: &str,
        report: &Report,
        version: u64,
    ) -> Result<u64, RecordError> {
        self.put(&format!("{HOSTS}{host}"), report, Condition::version(version)).await
    }

    pub(super) async fn delete_report(&self, host: &str, version: u64) -> Result<(), RecordError> {
        self.records.delete(&format!("{}{HOSTS}{host}", self.prefix), Condition::version(version)).await
    }

    async fn put(&self, key: &str, value: &impl Serialize, condition: Condition) -> Result<u64, RecordError> {
        let value = serde_json::to_value(value).map_err(|error| RecordError::Invalid(error.to_string()))?;
        self.records.put(&format!("{}{key}", self.prefix), &value, condition).await
    }
}
