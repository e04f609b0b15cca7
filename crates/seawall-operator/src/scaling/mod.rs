//! Autoscaling: keeps groups of instances at the size that their policies call for, and advises on what it must not
//! change by itself.
//!
//! ```text
//! members + queries ─► controller (the policy) ─► change (record, then act) ─► driver
//! queries ─► advice            `seawall store shards` ─► splits ─► approvals ─► `seawall store split`
//! ```

mod advice;
mod api;
mod approvals;
mod apps;
mod board;
mod change;
mod check;
mod config;
mod controller;
mod driver;
mod members;
mod observer;
mod queries;
mod record;
mod splits;
mod view;

use std::sync::Arc;

use seawall_net::host::Fault;
use seawall_net::problem::Problem;

use self::apps::Apps;
pub use self::apps::START_TIMEOUT;
pub use self::apps::view::{AppInstance, AppStatus, Deploy, DeployKind, DeployState, InstanceState};
use self::board::Board;
pub use self::config::{Config, DriverKind, Group, GroupReader, Launch};
use self::controller::Controller;
use self::driver::Driver;
pub use self::driver::kubernetes::is_workload;
pub use self::driver::stop::stop_applications;
use self::driver::supervisor::Supervisor;
use self::record::GroupRecord;
use self::splits::Splits;
pub use self::view::{Advice, AdviceState, Approval, ApprovalState, Decision, GroupStatus, Outcome, Reading};
use crate::Context;

/// Cheap to clone.
#[derive(Clone)]
pub struct Scaling {
    context: Context,
    config: Arc<Config>,
    board: Arc<Board>,
    supervisor: Supervisor,
    apps: Arc<Apps>,
}

/// Starts the tasks. Only a group with a driver, or `shard_size_max`, makes the operator contend for the lease.
///
/// # Errors
/// A driver's files cannot be read.
pub fn start(config: &Config, context: &Context) -> Result<Scaling, Fault> {
    let (config, tasks) = (Arc::new(config.clone()), &context.host.tasks);
    let board = Arc::new(Board::new(&context.host.metrics, config.shard_size_max > 0));
    let supervisor = Supervisor::new(&config.launch, context);
    let apps = Arc::new(apps::start(&config, &supervisor));
    for (name, group) in &config.group {
        let driver = match apps.get(name) {
            Some(app) => Ok(Driver::App(app.clone())),
            None => Driver::new(name, group, &supervisor, &context.host),
        };
        let driver = driver.map_err(|error| Fault::new(format!("operator.scaling.group.{name}: {error}")))?;
        let controller = Controller::new(name, &config, driver, context);
        board.publish(&controller.status, &[]);
        tasks.critical("operator-scale", controller.run(board.clone()));
    }
    // A group that is switched to observing keeps its processes.
    let kept = config
        .group
        .iter()
        .filter(|(_, group)| matches!(group.driver, DriverKind::Local | DriverKind::Observe));
    tasks
        .critical("operator-processes", supervisor.clone().run(kept.map(|(name, _)| name.clone()).collect()));
    tasks.critical("operator-advice", advice::run(context.clone(), config.clone(), board.clone()));
    if config.shard_size_max > 0 {
        let splits = Splits { context: context.clone(), config: config.clone(), board: board.clone() };
        tasks.critical("operator-splits", splits.run());
    }
    let scaling = Scaling { context: context.clone(), config, board, supervisor, apps };
    if scaling.has_drivers() || scaling.config.shard_size_max > 0 {
        context.lease.contend();
    }
    Ok(scaling)
}

impl Scaling {
    fn has_drivers(&self) -> bool {
        self.config.group.values().any(|group| group.driver != DriverKind::Observe)
    }

    pub fn groups(&self) -> Vec<GroupStatus> {
        self.board.state().groups.values().map(|(status, _)| status.clone()).collect()
    }

    /// Every trigger, those that are firing first.
    pub fn advice(&self) -> Vec<Advice> {
        self.board.state().advice.clone()
    }

    /// The decisions of all groups, newest first.
    pub async fn decisions(&self) -> Result<Vec<Decision>, Problem> {
        let mut decisions: Vec<_> =
            self.board.state().groups.values().flat_map(|(_, kept)| kept.clone()).collect();
        if self.has_drivers() {
            let records = self.context.records.list(record::PREFIX).await.map_err(approvals::unavailable)?;
            let records = records.into_iter().filter_map(|record| serde_json::from_value(record.value).ok());
            decisions.extend(records.flat_map(|record: GroupRecord| record.decisions));
        }
        decisions.sort_by_key(|decision| std::cmp::Reverse(decision.at));
        Ok(decisions)
    }

    /// The proposals in all states, newest first.
    pub async fn approvals(&self) -> Result<Vec<Approval>, Problem> {
        if self.config.shard_size_max == 0 {
            return Ok(Vec::new());
        }
        Ok(approvals::load(&self.context).await?.0)
    }

    /// Lets the lease holder run a pending proposal.
    pub async fn approve(&self, id: &str) -> Result<Approval, Problem> {
        self.resolve(id, &[ApprovalState::Pending], ApprovalState::Approved).await
    }

    /// Withdraws a proposal that has not started.
    pub async fn reject(&self, id: &str) -> Result<Approval, Problem> {
        self.resolve(id, &[ApprovalState::Pending, ApprovalState::Approved], ApprovalState::Rejected).await
    }

    async fn resolve(
        &self,
        id: &str,
        from: &[ApprovalState],
        to: ApprovalState,
    ) -> Result<Approval, Problem> {
        let approval =
            approvals::update(&self.context, false, &|all| approvals::advance(all, id, from, (to, "")))
                .await?;
        tracing::info!(id, action = approval.action, state = to.name(), "an admin has decided on a proposal");
        Ok(approval)
    }

    /// Waits for the system's stop, and then for the local processes that stop with it.
    pub(crate) async fn stopped(&self) {
        let grace = self.context.host.tasks.stopping().await;
        drop(tokio::time::timeout(grace, self.supervisor.stop()).await);
    }
}
