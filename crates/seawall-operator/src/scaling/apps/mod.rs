//! Keeps a user's applications running, and deploys them.
//!
//! ```text
//!        the scaling controller (count), the API (deploys)
//!                              ▼
//! coordinator (rollout) ─►   plan   ─► each host's runner (reconcile) ─► executor ─► processes
//!          ▲                                     │
//!          └──────────────  reports  ◄───────────┘
//! ```
//!
//! `plan`, `shares`, `rollout`, `liveness`, `process` and `reconcile` are pure. `tests` runs them as a cluster.

mod api;
mod canary;
mod coordinator;
mod executor;
mod liveness;
mod plan;
mod probes;
mod process;
mod reconcile;
mod releases;
mod rollout;
mod runner;
mod saved;
mod shares;
mod status;
mod store;
#[cfg(test)]
mod tests;
pub(super) mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Mono;
use serde_json::Value;
use tokio::sync::Notify;

pub(super) use self::api::routes;
use self::plan::{Plan, Reports, RequestError};
use self::status::Gauges;
use self::store::{Store, Stored};
use self::view::AppStatus;
use super::config::{Config, Group};
use super::driver::supervisor::Supervisor;
use super::members::{self, Member};
use crate::Context;
use crate::collect::catalog::items;
use crate::records::{Condition, RecordError};

/// The default `start_timeout` of an `[app]`. A group by itself has `operator.scaling.timeout`.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts to change a plan that other hosts change too.
const UPDATE_ATTEMPTS_MAX: u32 = 8;

pub(super) type Apps = BTreeMap<String, Arc<App>>;

/// Kept over reloads, or each application would show no instances until its runner's first round.
type Statuses = Mutex<BTreeMap<String, Arc<Mutex<AppStatus>>>>;

/// One application, as its runner, its scaling controller and the API share it.
pub(super) struct App {
    name: String,
    group: Group,
    /// As last read from the configuration's files, so that raising it and deploying again is enough.
    start_timeout: Mutex<Option<Duration>>,
    default_timeout: Duration,
    supervisor: Supervisor,
    store: Store,
    /// The runner's plan, which it puts back if the registry is restored to an older one.
    known_plan: Mutex<Option<Plan>>,
    status: Arc<Mutex<AppStatus>>,
    gauges: Gauges,
    /// Wakes the runner.
    plan_changed: Notify,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UpdateError {
    #[error("the application has no record in the registry yet")]
    NoPlan,
    #[error(transparent)]
    Refused(RequestError),
    #[error(transparent)]
    NotWritten(RecordError),
    #[error("the change may or may not have been recorded: {0}")]
    OutcomeUnknown(String),
}

/// Starts a runner for each group that is an application.
pub(super) fn start(config: &Config, supervisor: &Supervisor) -> Apps {
    let context = &supervisor.context;
    let gauges = Gauges::new(&context.host.metrics);
    let kept = context.lifecycle.kept::<Statuses>();
    let mut earlier = std::mem::take(&mut *kept.lock());

    let mut apps = Apps::new();
    for (name, group) in config.group.iter().filter(|(name, group)| group.is_application(name)) {
        let unread = || Arc::new(Mutex::new(status::of(name, group, &Stored::default())));
        let status = earlier.remove(name).unwrap_or_else(unread);
        kept.lock().insert(name.clone(), status.clone());

        let default_timeout = if group.is_from_app { START_TIMEOUT } else { config.timeout };
        let app = Arc::new(App {
            name: name.clone(),
            group: group.clone(),
            start_timeout: Mutex::new(group.start_timeout),
            default_timeout,
            supervisor: supervisor.clone(),
            store: Store::new(&context.records, name),
            known_plan: Mutex::new(None),
            status,
            gauges: gauges.clone(),
            plan_changed: Notify::new(),
        });
        context.host.tasks.critical("operator-app", runner::run(app.clone()));
        apps.insert(name.clone(), app);
    }
    apps
}

impl App {
    fn context(&self) -> &Context {
        &self.supervisor.context
    }

    fn now(&self) -> Mono {
        self.context().host.clock.now()
    }

    fn service(&self) -> &str {
        self.group.service(&self.name)
    }

    fn start_timeout(&self) -> Duration {
        self.start_timeout.lock().unwrap_or(self.default_timeout)
    }

    /// The service's health entries in the registry.
    async fn registrations(&self) -> Result<Value, RecordError> {
        let path = format!("/v1/health/service/{}?departed", self.service());
        self.context().peers.registry_json(&path).await.map_err(RecordError::Registry)
    }

    /// The serving instances that no operator has started. They count towards a group's size, but not an `[app]`'s.
    pub(super) async fn unmanaged(&self) -> Result<Vec<Member>, RecordError> {
        if self.group.is_from_app {
            return Ok(Vec::new());
        }

        let entries = self.registrations().await?;
        let others = items(&entries).filter(|entry| members::managed_id(entry).is_none());
        Ok(others.filter_map(members::of_service).filter(Member::is_serving).collect())
    }

    /// As of the runner's last round.
    pub(super) fn status(&self) -> AppStatus {
        self.status.lock().clone()
    }

    /// As the registry has it now.
    pub(super) async fn read_status(&self) -> Result<AppStatus, UpdateError> {
        let stored = self.store.read().await.map_err(UpdateError::NotWritten)?;
        if stored.plan.is_none() {
            return Err(UpdateError::NoPlan);
        }
        Ok(status::of(&self.name, &self.group, &stored))
    }

    fn publish(&self, stored: &Stored, error: Option<String>) {
        let mut status = status::of(&self.name, &self.group, stored);
        if let Some(error) = error {
            status.error = error;
        }
        self.gauges.set(&status);

        let mut last = self.status.lock();
        if status.error != last.error && !status.error.is_empty() {
            tracing::warn!(app = self.name, error = status.error, "the application has a problem");
        }
        *last = status;
    }

    /// Sets the number of instances. Only the holder of the lease can.
    pub(super) async fn resize(&self, count: u32) -> Result<(), UpdateError> {
        let resized = self.update(Condition::fenced_version, move |plan, _| {
            plan.count = count;
            Ok(())
        });
        resized.await.map(drop)
    }

    async fn update(
        &self,
        condition: fn(u64) -> Condition,
        change: impl Fn(&mut Plan, &Reports) -> Result<(), RequestError>,
    ) -> Result<Plan, UpdateError> {
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let stored = self.store.read().await.map_err(UpdateError::NotWritten)?;
            let known = self.known_plan.lock().clone();
            let mut plan = stored.plan.ok_or(UpdateError::NoPlan)?.or_newer(known);
            change(&mut plan, &stored.reports).map_err(UpdateError::Refused)?;

            match self.store.put_plan(&plan, condition(stored.plan_version)).await {
                Ok(_) => {
                    self.plan_changed.notify_one();
                    return Ok(plan);
                }
                Err(RecordError::Conflict) => {}
                Err(RecordError::Registry(error)) => return Err(UpdateError::OutcomeUnknown(error)),
                Err(error) => return Err(UpdateError::NotWritten(error)),
            }
        }
        Err(UpdateError::NotWritten(RecordError::Conflict))
    }
}
