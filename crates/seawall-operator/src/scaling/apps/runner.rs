//! One host's loop for one application: read the plan, check the processes, act, report and coordinate.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, chain};
use seawall_policy::Mono;

use super::App;
use super::coordinator::Coordinator;
use super::executor::Executor;
use super::liveness::HEARTBEAT_INTERVAL;
use super::plan::{Plan, Report};
use super::releases::Releases;
use super::saved::Saved;
use super::store::Stored;
use super::view::InstanceState;
use crate::records::{Condition, RecordError};
use crate::scaling::Outcome;
use crate::scaling::record::GroupRecord;

const INTERVAL: Duration = Duration::from_secs(1);
/// While a process starts or a deploy is in progress.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// How long the registry may take to start beside the operator.
const STARTUP: Duration = Duration::from_secs(5);
/// Keeps a report within a record's size. Those that drain are left out first.
pub(super) const REPORTED_INSTANCES_MAX: usize = 400;

struct Runner {
    app: Arc<App>,
    path: PathBuf,
    host: String,
    /// What the file at `path` holds.
    saved: Saved,
    /// The last read from the registry, with this host's present report.
    stored: Stored,
    releases: Releases,
    executor: Executor,
    coordinator: Coordinator,
    started: Mono,
    /// Of the last report that this runner wrote.
    heartbeat: u64,
    next_heartbeat: Mono,
}

pub(super) async fn run(app: Arc<App>) {
    let tasks = &app.context().host.tasks;
    let path = app.supervisor.launch.data.join(format!("operator/processes/releases/{}.json", app.name));

    let (saved, _lock) = loop {
        let file = path.clone();
        match tasks.blocking(move || Saved::open(&file)).await {
            Ok(Ok(opened)) => break opened,
            Ok(Err(error)) => {
                app.publish(&Stored::default(), Some(format!("cannot open {}: {error}", path.display())))
            }
            Err(panic) => app.publish(&Stored::default(), Some(panic.to_string())),
        }
        if !tasks.sleep(INTERVAL).await {
            return;
        }
    };

    app.known_plan.lock().clone_from(&saved.plan);
    let releases = Releases::load(&app, saved.snapshots.clone()).await;
    let mut runner = Runner {
        app: app.clone(),
        path,
        host: saved.host.clone(),
        stored: Stored { plan: saved.plan.clone(), ..Stored::default() },
        releases,
        executor: Executor::new(app.clone(), &saved.host),
        coordinator: Coordinator::new(&app, &saved.host),
        saved,
        started: app.now(),
        heartbeat: 0,
        next_heartbeat: Mono::default(),
    };

    while !tasks.is_stopping() {
        let began = app.now();
        let error = runner.round().await.err().map(|fault| chain(&fault));
        app.publish(&runner.stored, error.filter(|_| !runner.is_new()));

        let rest = runner.interval().saturating_sub(app.now().since(began));
        tasks.sleep(PAUSE_MIN).await;
        tokio::select! {
            _ = tasks.sleep(rest) => {}
            () = app.plan_changed.notified() => {}
        }
    }
}

impl Runner {
    fn is_new(&self) -> bool {
        self.app.now().since(self.started) < STARTUP
    }

    fn is_serving(&self) -> bool {
        self.executor.reconciler.processes().iter().any(|process| process.is(InstanceState::Healthy))
    }

    fn interval(&self) -> Duration {
        let is_starting =
            self.executor.reconciler.processes().iter().any(|process| process.is(InstanceState::Starting));
        let is_deploying = self.stored.plan.as_ref().and_then(Plan::in_progress).is_some();
        if is_starting || is_deploying || self.is_new() { BUSY_INTERVAL } else { INTERVAL }
    }

    async fn round(&mut self) -> Result<(), Fault> {
        self.executor.list(&self.saved.passed).await?;
        let read = self.read().await;
        let Some(plan) = self.stored.plan.clone() else { return read.or_else(registry_fault) };
        let published = self.stored.reports.get(&self.host).cloned();
        let is_current = read.is_ok();

        if is_current {
            self.releases.prepare(&self.app, &plan, &self.stored.reports).await;
            self.releases.prune(&plan, &self.executor.reconciler.instances());
        }

        let was_serving = self.is_serving();
        self.executor.check(&self.releases, is_current.then_some(&plan)).await;
        // The instance gets traffic already, and the rest of the round waits for the disk and the registry.
        if is_current && !was_serving && self.is_serving() {
            let report = self.report(&plan);
            self.stored.reports.insert(self.host.clone(), report);
            self.app.publish(&self.stored, None);
        }

        let acted = self.act(&plan, is_current).await;
        let saved = self.save(&plan).await;

        let report = self.report(&plan);
        self.stored.reports.insert(self.host.clone(), report.clone());
        let shared = if is_current { self.share(&plan, report, published).await } else { read };

        let shared = shared.or_else(registry_fault);
        if shared.is_err() {
            self.coordinator.pause();
        }
        acted.and(saved).and(shared)
    }

    /// Also creates the plan, and puts it back if the registry has lost it or was restored to an older one.
    async fn read(&mut self) -> Result<(), RecordError> {
        let mut stored = self.app.store.read().await?;
        let replacement = match (&stored.plan, &self.stored.plan) {
            (Some(found), Some(known)) if found.is_older_than(known) => Some(known.clone()),
            (Some(_), _) => None,
            (None, Some(known)) => Some(known.clone()),
            (None, None) => Some(Plan::new(first_count(&self.app).await?)),
        };

        if let Some(plan) = replacement {
            stored.plan_version =
                self.app.store.put_plan(&plan, Condition::version(stored.plan_version)).await?;
            stored.plan = Some(plan);
        }
        self.app.known_plan.lock().clone_from(&stored.plan);
        self.stored = stored;
        Ok(())
    }

    async fn act(&mut self, plan: &Plan, is_current: bool) -> Result<(), Fault> {
        let now = self.app.now();
        let is_cold = self.executor.reconciler.processes().is_empty() && self.is_new();
        // Do not start a definition that is about to be replaced, or that was while this host was down.
        if is_cold && (!is_current || plan.is_preparing() || self.releases.is_changed(plan)) {
            return Ok(());
        }

        let report = self.report(plan);
        self.stored.reports.insert(self.host.clone(), report);
        self.executor.reconciler.start_timeout = self.app.start_timeout();
        let actions = self.executor.reconciler.decide(now, plan, &self.stored.reports, is_current);
        self.executor.execute(actions, &self.releases, plan, &self.stored.reports).await
    }

    async fn save(&mut self, plan: &Plan) -> Result<(), Fault> {
        let mut saved = Saved {
            host: self.host.clone(),
            plan: Some(plan.clone()),
            snapshots: self.releases.snapshots.clone(),
            ..Saved::default()
        };
        for process in self.executor.reconciler.processes().iter().filter(|process| process.has_passed()) {
            saved.passed.insert(process.instance.id.clone());
        }
        if saved == self.saved {
            return Ok(());
        }

        let path = self.path.clone();
        let written = self.app.context().host.tasks.blocking(move || saved.write(&path).and(Ok(saved))).await;
        self.saved = written
            .map_err(|panic| Fault::new(panic.to_string()))?
            .map_err(|error| Fault::new(format!("cannot write {}: {error}", self.path.display())))?;
        Ok(())
    }

    fn report(&self, plan: &Plan) -> Report {
        let reconciler = &self.executor.reconciler;
        let mut instances = reconciler.instances();
        instances.sort_by_key(|instance| instance.state == InstanceState::Draining);
        instances.truncate(REPORTED_INSTANCES_MAX);

        let failure = plan
            .advancing()
            .and_then(|deploy| self.releases.failure(deploy.to).or(reconciler.failure(deploy.to)));
        let error = reconciler
            .failure(plan.release)
            .map(|failure| format!("{}; see `seawall logs {}`", failure.cause, self.app.name));

        Report {
            address: self.app.context().lease.name().to_owned(),
            heartbeat: self.stored.reports.get(&self.host).map_or(0, |report| report.heartbeat),
            revision: plan.revision,
            deploy: plan.last_id(),
            releases: self.releases.summary(),
            dir: self
                .releases
                .snapshots
                .get(&plan.release)
                .map(|snapshot| snapshot.dir.display().to_string()),
            is_changed: self.releases.is_changed(plan),
            instances,
            failure: failure.cloned(),
            failed_starts: reconciler
                .failed_starts(plan.release)
                .max(self.releases.failed_attempts(plan.release).saturating_mul(plan.count)),
            recent_crashes: reconciler.recent_crashes(plan.release),
            error: error
                .or_else(|| self.executor.registration_error.clone())
                .or_else(|| self.releases.error(plan)),
        }
    }

    /// Writes this host's report, and coordinates. The only host of an application needs no heartbeat.
    async fn share(
        &mut self,
        plan: &Plan,
        mut report: Report,
        published: Option<Report>,
    ) -> Result<(), RecordError> {
        let now = self.app.now();
        // A registry that has lost this host's last report may have lost the others' too.
        let is_forgotten = published.as_ref().is_none_or(|found| found.heartbeat < self.heartbeat);
        if is_forgotten && plan.shares.keys().any(|host| *host != self.host) {
            self.coordinator.wait_for_reports(now);
        }

        let is_due = is_forgotten || self.stored.reports.len() > 1 && now >= self.next_heartbeat;
        if is_due || published.as_ref() != Some(&report) {
            report.heartbeat = report.heartbeat.wrapping_add(1);
            let version = self.stored.versions.get(&self.host).copied().unwrap_or(0);
            self.app.store.put_report(&self.host, &report, version).await?;
            self.heartbeat = report.heartbeat;
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
        }

        if self.coordinator.run(&self.app, plan, &mut self.stored).await? {
            self.app.plan_changed.notify_one();
        }
        Ok(())
    }
}

/// The size that the group had before it had a plan, as under Seawall 0.2.0, or else its minimum.
async fn first_count(app: &App) -> Result<u32, RecordError> {
    let policy = app.group.bounded_policy();
    let record = GroupRecord::load(app.context(), &app.name).await.map_err(RecordError::Invalid)?;
    let last = record.decisions.iter().find(|decision| decision.outcome == Outcome::Done);
    let size = last.map_or(0, |decision| decision.to).min(policy.max).max(policy.min);
    Ok(size.saturating_sub(app.unmanaged().await?.len() as u32))
}

/// A conflict is no fault: the next round reads what the other host wrote.
fn registry_fault(error: RecordError) -> Result<(), Fault> {
    match error {
        RecordError::Conflict => Ok(()),
        error => Err(Fault::new(format!("the status may be out of date: {error}"))),
    }
}
