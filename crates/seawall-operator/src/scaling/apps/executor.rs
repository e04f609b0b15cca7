//! Connects the [`Reconciler`] to this host's processes: lists, checks and registers them, and carries out its actions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::host::Fault;
use seawall_policy::Mono;

use super::App;
use super::plan::{self, FIRST_RELEASE, Failure, Plan, Reports};
use super::process::{Check, Process};
use super::reconcile::{Action, Reconciler};
use super::releases::Releases;
use super::view::{AppInstance, InstanceState};
use crate::collect::catalog::items;
use crate::scaling::driver::probe::Probe;
use crate::scaling::driver::snapshot::Snapshot;
use crate::scaling::driver::table::Entry;
use crate::traffic;

/// Below the length of a round, so that jitter skips no check. A process that is starting is checked in every round.
const CHECK_INTERVAL: Duration = Duration::from_millis(800);
/// For a process that has a replacement. A check that times out holds up the round, and so that replacement.
const REPLACED_CHECK_INTERVAL: Duration = Duration::from_secs(8);
/// The registry drops an instance that has failed for a minute, and may lose its data.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(3);
/// How long a drain waits for the balancers to use the instances that remain.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Executor {
    app: Arc<App>,
    pub(super) reconciler: Reconciler,
    /// The running processes, by id.
    entries: BTreeMap<String, Entry>,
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

        let at = self.app.now();
        let mut checks = Vec::new();
        for process in self.reconciler.processes() {
            if let Some(entry) = self.entries.get(&process.instance.id).filter(|_| is_check_due(process, at))
            {
                let release = process.instance.release;
                let may_register = plan.is_some_and(|plan| plan.may_register(release));
                checks.push(self.check_one(entry, releases.snapshots.get(&release), may_register));
            }
        }
        let results = join_all(checks).await;

        self.registration_error = None;
        for (id, result) in results {
            if let Err(failure) = &result {
                self.registration_error = Some(failure.cause.clone());
            }
            let check = result.unwrap_or(Check::Unregistered);
            if check == Check::Passed {
                self.registered.insert(id.clone());
            }
            self.reconciler.checked(at, &id, check);
        }
        self.registered.retain(|id| self.entries.contains_key(id));
    }

    /// The result is an error if the registration fails.
    async fn check_one(
        &self,
        entry: &Entry,
        snapshot: Option<&Snapshot>,
        may_register: bool,
    ) -> (String, Result<Check, Failure>) {
        let App { supervisor, group, .. } = &*self.app;
        let spec = &entry.spec;
        let configured = Snapshot {
            health_path: group.health_path.clone(),
            http: group.http,
            worker: spec.is_worker(),
            ..Snapshot::default()
        };
        let snapshot = snapshot.unwrap_or(&configured);

        let result = match supervisor.probe(entry, snapshot).await {
            Probe::Unhealthy(status) => Ok(Check::Failed(status)),
            Probe::NoResponse(error) => Ok(Check::NoResponse(error)),
            Probe::Healthy if spec.is_worker() || self.registered.contains(&spec.id) => Ok(Check::Passed),
            Probe::Healthy if may_register => {
                match supervisor.register(spec, self.app.service(), snapshot).await {
                    Ok(()) => Ok(Check::Passed),
                    Err(error) => Err(Failure::new(&error.to_string())),
                }
            }
            Probe::Healthy => Ok(Check::Unregistered),
        };
        (spec.id.clone(), result)
    }

    async fn read_registrations(&mut self) {
        let now = self.app.now();
        if now < self.next_registration_read || self.entries.values().all(|entry| entry.spec.is_worker()) {
            return;
        }
        self.next_registration_read = now + REGISTRATION_INTERVAL;

        let path = format!("/v1/health/service/{}", self.app.service());
        if let Ok(entries) = self.app.context().peers.registry_json(&path).await {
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
    let interval = match process.instance.state {
        InstanceState::Draining => return false,
        InstanceState::Starting => return true,
        _ if process.is_replaced => REPLACED_CHECK_INTERVAL,
        _ => CHECK_INTERVAL,
    };
    process.last_check.is_none_or(|last| now.since(last) >= interval)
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
