//! Connects the [`Reconciler`] to this host's processes: lists, checks and registers them, and carries out its actions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::host::Fault;
use seawall_policy::Mono;

use super::App;
use super::plan::{self, FIRST_RELEASE, Failure, Plan, Reports};
use super::probes::{Probed, Probes};
use super::process::{Check, Process};
use super::reconcile::{Action, Reconciler};
use super::releases::Releases;
use super::view::{AppInstance, InstanceState};
use crate::collect::catalog::items;
use crate::scaling::driver::error::ProcessError;
use crate::scaling::driver::probe::Probe;
use crate::scaling::driver::snapshot::Snapshot;
use crate::scaling::driver::table::Entry;
use crate::scaling::record::shorten;
use crate::traffic;

/// Below the length of a round, so that jitter skips no check. A process that is starting is checked in every round.
const CHECK_INTERVAL: Duration = Duration::from_millis(800);
/// The registry drops an instance that has failed for a minute, and may lose its data.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(3);
/// How long a drain waits for the balancers to use the instances that remain.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Executor {
    app: Arc<App>,
    pub(super) reconciler: Reconciler,
    /// The running processes, by id.
    entries: BTreeMap<String, Entry>,
    probes: Probes,
    registered: BTreeSet<String>,
    pub(super) registration_error: Option<String>,
    next_registration_read: Mono,
    drain_due_since: Option<Mono>,
}

impl Executor {
    pub(super) fn new(app: Arc<App>, host: &str) -> Executor {
        Executor {
            reconciler: Reconciler::new(host, app.start_timeout()),
            app,
            entries: BTreeMap::new(),
            probes: Probes::default(),
            registered: BTreeSet::new(),
            registration_error: None,
            next_registration_read: Mono::default(),
            drain_due_since: None,
        }
    }

    /// Notices exits, and adopts the processes of an earlier operator, of which `passed` had passed a check.
    pub(super) async fn list(&mut self, passed: &BTreeSet<String>) -> Result<(), Fault> {
        let mut entries = self.app.supervisor.list().await.map_err(Fault::new)?;
        entries.retain(|entry| entry.spec.group == self.app.name && !entry.has_exited);
        entries.sort_by_key(|entry| entry.spec.started_ms);
        let now = self.app.now();

        for entry in &entries {
            let has_passed = passed.contains(&entry.spec.id) || entry.spec.release == 0;
            let state = if has_passed { InstanceState::Healthy } else { InstanceState::Starting };
            self.reconciler.add(now, AppInstance { state, ..instance_of(entry) });
            if entry.is_stopping {
                self.reconciler.draining(&entry.spec.id);
            }
        }
        self.entries = entries.into_iter().map(|entry| (entry.spec.id.clone(), entry)).collect();

        for exit in self.app.supervisor.take_exits(&self.app.name) {
            self.reconciler.ended(now, &exit.spec.id, &exit.cause);
        }
        for instance in self.reconciler.instances() {
            if !self.entries.contains_key(&instance.id) {
                self.reconciler.ended(now, &instance.id, "exited");
            }
        }
        Ok(())
    }

    /// Checks the processes, and registers those that pass. `plan` is `None` while the registry is away.
    pub(super) async fn check(&mut self, releases: &Releases, plan: Option<&Plan>) {
        if plan.is_some() {
            self.read_registrations().await;
        }

        let now = self.app.now();
        for process in self.reconciler.processes() {
            if is_check_due(process, now)
                && let Some(entry) = self.entries.get(&process.instance.id)
            {
                let snapshot = self.snapshot_of(process, releases);
                self.probes.start(&self.app, entry.clone(), snapshot);
            }
        }

        let ended = self.probes.collect(&self.app).await;
        let mut checks = Vec::new();
        for probed in &ended {
            checks.push(self.conclude(probed, releases, plan));
        }
        let results = join_all(checks).await;

        self.registration_error = None;
        for (probed, result) in ended.into_iter().zip(results) {
            match &result {
                Ok(Check::Passed) => _ = self.registered.insert(probed.id.clone()),
                // The probe may have deregistered it.
                Ok(Check::NoResponse(_)) => _ = self.registered.remove(&probed.id),
                Ok(_) => {}
                Err(error) => self.registration_error = Some(shorten(&error.to_string())),
            }
            self.reconciler.checked(probed.began, &probed.id, result.unwrap_or(Check::Unregistered));
        }
        self.registered.retain(|id| self.entries.contains_key(id));
    }

    /// A process without a snapshot is checked as the configuration says.
    fn snapshot_of(&self, process: &Process, releases: &Releases) -> Snapshot {
        let group = &self.app.group;
        releases.snapshots.get(&process.instance.release).cloned().unwrap_or_else(|| Snapshot {
            health_path: group.health_path.clone(),
            http: group.http,
            ..Snapshot::default()
        })
    }

    /// Registers the process if it has passed and is due for traffic.
    async fn conclude(
        &self,
        probed: &Probed,
        releases: &Releases,
        plan: Option<&Plan>,
    ) -> Result<Check, ProcessError> {
        match &probed.probe {
            Probe::Unhealthy(status) => return Ok(Check::Failed(*status)),
            Probe::NoResponse(error) => return Ok(Check::NoResponse(error.clone())),
            Probe::Healthy => {}
        }

        let Some(entry) = self.entries.get(&probed.id) else { return Ok(Check::Unregistered) };
        if entry.spec.is_worker() || self.registered.contains(&probed.id) {
            return Ok(Check::Passed);
        }

        let process = self.reconciler.processes().iter().find(|process| process.instance.id == probed.id);
        if let Some(process) = process
            && plan.is_some_and(|plan| process.may_register(probed.began, plan))
        {
            let snapshot = self.snapshot_of(process, releases);
            self.app.supervisor.register(&entry.spec, self.app.service(), &snapshot).await?;
            return Ok(Check::Passed);
        }
        Ok(Check::Unregistered)
    }

    async fn read_registrations(&mut self) {
        let now = self.app.now();
        if now < self.next_registration_read || self.entries.values().all(|entry| entry.spec.is_worker()) {
            return;
        }
        self.next_registration_read = now + REGISTRATION_INTERVAL;

        if let Ok(entries) = self.app.registrations().await {
            let ids = items(&entries).filter_map(|entry| entry["Service"]["ID"].as_str());
            self.registered = ids.map(str::to_owned).collect();
        }
    }

    pub(super) async fn execute(
        &mut self,
        actions: Vec<Action>,
        releases: &Releases,
        plan: &Plan,
        reports: &Reports,
    ) -> Result<(), Fault> {
        let mut leaving = Vec::new();
        for action in actions {
            match action {
                _ if self.app.context().host.tasks.is_stopping() => return Ok(()),
                Action::Start { release } => self.start(release, releases).await,
                Action::Kill { id, cause } => self.kill(&id, cause).await,
                Action::Drain { id } => leaving.push(id),
            }
        }

        if !leaving.is_empty() && self.is_routing_pending(&leaving, plan, reports).await {
            return Ok(());
        }
        self.drain_due_since = None;
        for id in leaving {
            let entries = Vec::from_iter(self.entries.get(&id).cloned());
            self.app.supervisor.drain(entries).await.map_err(Fault::new)?;
            self.reconciler.draining(&id);
        }
        Ok(())
    }

    async fn is_routing_pending(&mut self, leaving: &[String], plan: &Plan, reports: &Reports) -> bool {
        let now = self.app.now();
        if now.since(*self.drain_due_since.get_or_insert(now)) >= ROUTING_TIMEOUT {
            return false;
        }

        let reading = traffic::read(self.app.context(), self.app.service()).await;
        plan::instances(reports)
            .filter(|instance| instance.state == InstanceState::Healthy && !leaving.contains(&instance.id))
            .filter(|instance| plan.may_register(instance.release))
            .filter_map(|instance| instance.address)
            .any(|address| !reading.is_routed(address))
    }

    async fn start(&mut self, release: u32, releases: &Releases) {
        let Some(snapshot) = releases.snapshots.get(&release) else { return };
        let app = &self.app;
        match app.supervisor.start_instance(&app.name, &app.group, release.into(), snapshot).await {
            Ok(entry) => self.reconciler.add(app.now(), instance_of(&entry)),
            Err(error) => self.reconciler.start_failed(app.now(), release, Failure::new(&error.to_string())),
        }
    }

    async fn kill(&mut self, id: &str, mut cause: String) {
        let Some(entry) = self.entries.get(id) else { return };
        if let Some(hint) = self.app.supervisor.listen_hint(entry).await {
            cause += &format!("; {hint}");
        }
        if let Err(error) = self.app.supervisor.kill(entry).await {
            cause += &format!("; {error}");
        }
        self.reconciler.ended(self.app.now(), id, &cause);
    }
}

fn is_check_due(process: &Process, now: Mono) -> bool {
    match process.instance.state {
        InstanceState::Draining => false,
        InstanceState::Starting => true,
        _ => process.last_check.is_none_or(|last| now.since(last) >= CHECK_INTERVAL),
    }
}

/// A process that Seawall 0.2.0 started has release 0, and joins the first release.
fn instance_of(entry: &Entry) -> AppInstance {
    let spec = &entry.spec;
    AppInstance {
        id: spec.id.clone(),
        address: (!spec.is_worker()).then_some(spec.addr),
        pid: entry.pid(),
        release: u32::try_from(spec.release).unwrap_or(0).max(FIRST_RELEASE),
        ..AppInstance::default()
    }
}
