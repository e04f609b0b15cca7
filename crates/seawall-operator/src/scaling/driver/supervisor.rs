//! Starts, observes and stops the processes of this data directory, whichever operator holds the lease.
//!
//! Its callers decide which processes should run. It restarts nothing.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::drain::Drains;
use super::environment::Environment;
use super::error::ProcessError;
use super::probe::{self, Probe};
use super::process::{self, Program};
use super::snapshot::Snapshot;
use super::table::{Entry, Spec, Table};
use super::usage::{self, Usage};
use super::{ports, procfs};
use crate::scaling::config::{Group, Launch};
use crate::scaling::record;
use crate::{Context, peers};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
/// Exits that no caller has taken. The oldest is dropped.
const EXITS_MAX: usize = 1_024;

/// The end of a process that was not asked to stop.
#[derive(Debug, Clone)]
pub(in crate::scaling) struct Exit {
    pub(in crate::scaling) spec: Spec,
    /// Completes "the process …".
    pub(in crate::scaling) cause: String,
}

/// Outlives a reload.
#[derive(Default)]
struct Shared {
    /// Without it, a listing could miss a file that is being renamed, and two starts could choose one port.
    table_lock: Mutex<()>,
    exits: Mutex<Vec<Exit>>,
}

/// Cheap to clone.
#[derive(Clone)]
pub(in crate::scaling) struct Supervisor {
    pub(in crate::scaling) context: Context,
    pub(in crate::scaling) launch: Arc<Launch>,
    pub(in crate::scaling) table: Table,
    shared: Arc<Shared>,
}

impl Supervisor {
    pub(in crate::scaling) fn new(launch: &Launch, context: &Context) -> Supervisor {
        Supervisor {
            context: context.clone(),
            launch: Arc::new(launch.clone()),
            table: Table::new(&launch.data),
            shared: context.lifecycle.kept(),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        self.context.host.tasks.blocking(operation).await.map_err(|error| io::Error::other(error.to_string()))
    }

    pub(super) async fn with_table<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Table) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let table = self.table.clone();
        let shared = self.shared.clone();
        let locked = move || {
            let _lock = shared.table_lock.lock();
            operation(&table)
        };
        self.blocking(locked).await?
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.table.0.display())
    }

    /// Includes processes that have exited, until they are deregistered and their children have exited too.
    pub(in crate::scaling) async fn list(&self) -> Result<Vec<Entry>, String> {
        let shared = self.shared.clone();
        self.with_table(move |table| list_and_reap(table, &shared))
            .await
            .map_err(|error| self.describe(&error))
    }

    /// The exits that [`Supervisor::list`] has found since the last call.
    pub(in crate::scaling) fn take_exits(&self, group: &str) -> Vec<Exit> {
        self.shared.exits.lock().extract_if(.., |exit| exit.spec.group == group).collect()
    }

    /// Starts a process of one of Seawall's own systems.
    pub(in crate::scaling) async fn start(
        &self,
        spec: Spec,
        command: Vec<OsString>,
        mut environment: Environment,
    ) -> Result<(), String> {
        environment.push(("PORT".into(), spec.addr.port().to_string().into()));
        let program = Program { command, environment, keeps_capabilities: true, ..Program::default() };
        let start = move |table: &Table| {
            let log = table.logs().open_shared(&spec.group)?;
            table.start(spec, program, log)
        };

        log_event(&self.with_table(start).await.map_err(|error| self.describe(&error))?, "process started");
        Ok(())
    }

    pub(in crate::scaling) async fn resolve(&self, group: &Group) -> Result<Snapshot, ProcessError> {
        let group = group.clone();
        self.blocking(move || Snapshot::resolve(&group))
            .await
            .map_err(ProcessError::io("read the release"))?
    }

    /// Starts an instance of the application `name`, and does not register it.
    pub(in crate::scaling) async fn start_instance(
        &self,
        name: &str,
        group: &Group,
        release: u64,
        snapshot: &Snapshot,
    ) -> Result<Entry, ProcessError> {
        let host = &self.context.host;
        let spec = Spec {
            id: record::new_id().map_err(io::Error::other).map_err(ProcessError::io("choose an id"))?,
            group: name.to_owned(),
            addr: SocketAddr::new(host.node().advertise.unwrap_or(Ipv4Addr::LOCALHOST.into()), 0),
            is_foreign: true,
            drain: group.bounded_policy().drain,
            service: group.service(name).to_owned(),
            release,
            keep_running: group.keep_running,
            started_ms: host.clock.wall().0.try_into().unwrap_or(0),
        };

        let snapshot = snapshot.clone();
        let started = self.with_table(move |table| Ok(start_application(table, spec, &snapshot))).await;
        started.map_err(ProcessError::io("start the command"))?
    }

    pub(in crate::scaling) async fn probe(&self, entry: &Entry, snapshot: &Snapshot) -> Probe {
        probe::run(self, entry, snapshot).await
    }

    /// Says so if the instance listens on another address than it was given.
    pub(in crate::scaling) async fn listen_hint(&self, entry: &Entry) -> Option<String> {
        let identity = entry.identity.clone();
        let listening = self.blocking(move || procfs::listening(&identity.members())).await.ok()?;
        ports::hint(entry.spec.addr, &listening).filter(|_| !entry.spec.is_worker())
    }

    /// Registers a healthy instance. The registry runs the check itself, so that it does not depend on the operator.
    pub(in crate::scaling) async fn register(
        &self,
        spec: &Spec,
        service: &str,
        snapshot: &Snapshot,
    ) -> Result<(), ProcessError> {
        if !spec.has_registration() {
            return Ok(());
        }

        let addr = spec.addr;
        let mut check =
            json!({ "Status": "passing", "Interval": "1s", "DeregisterCriticalServiceAfter": "1m" });
        match snapshot.health_path.as_str() {
            "" => check["TCP"] = addr.to_string().into(),
            path => check["HTTP"] = format!("http://{addr}{path}").into(),
        }
        // As long as a client of the balancer waits. The registry cannot tell overload from a hang; the probe can.
        if snapshot.http {
            check["Timeout"] = "60s".into();
        }

        let mut body = json!({ "ID": spec.id, "Name": service, "Address": addr.ip(), "Port": addr.port() });
        body["Check"] = check;
        // It must not fail with the registry server that happens to receive this request.
        body["Meta"] = json!({ "seawall-shared": "true" });

        let path = "/v1/agent/service/register";
        let response = self.context.peers.registry(Method::PUT, path, body.to_string().into()).await;
        response.and_then(peers::success).map(drop).map_err(|cause| ProcessError::Register { addr, cause })
    }

    /// Returns whether the registration is known to be gone.
    pub(in crate::scaling) async fn deregister(&self, spec: &Spec) -> bool {
        !spec.has_registration() || self.deregister_id(&spec.id).await
    }

    /// For an instance whose host has stopped reporting. The registry's check would take minutes to fail. If only Seawall
    /// has stopped there, the instance keeps serving.
    pub(in crate::scaling) fn deregister_if_unreachable(&self, id: String, addr: SocketAddr) {
        let supervisor = self.clone();
        self.context.host.tasks.connection("operator-deregister", async move {
            if !probe::is_reachable(addr).await {
                supervisor.deregister_id(&id).await;
            }
        });
    }

    pub(in crate::scaling) async fn deregister_id(&self, id: &str) -> bool {
        let path = format!("/v1/agent/service/deregister/{}", utf8_percent_encode(id, NON_ALPHANUMERIC));
        let response = self.context.peers.registry(Method::PUT, &path, Bytes::new()).await;
        response.is_ok_and(|response| matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND))
    }

    /// Marks the processes as stopping and returns. [`Supervisor::run`] does the rest.
    pub(in crate::scaling) async fn drain(&self, mut entries: Vec<Entry>) -> Result<(), String> {
        entries.retain(|entry| !entry.is_stopping && !entry.has_exited);
        for entry in entries {
            log_event(&entry, "draining a process");
            let begin = move |table: &Table| {
                if entry.spec.has_registration() {
                    table.mark_draining(&entry).map(drop)
                } else {
                    table.terminate(&entry)
                }
            };
            self.with_table(begin).await.map_err(|error| self.describe(&error))?;
        }
        Ok(())
    }

    /// Kills the process group without a drain.
    pub(in crate::scaling) async fn kill(&self, entry: &Entry) -> Result<(), ProcessError> {
        let entry = entry.clone();
        self.with_table(move |table| table.kill(&entry)).await.map_err(ProcessError::io("kill the process"))
    }

    /// Completes drains, bounds the logs and measures the applications. It drains all groups other than `groups`.
    pub(in crate::scaling) async fn run(self, groups: Vec<String>) {
        if let Err(error) = self.with_table(Table::upgrade).await {
            tracing::warn!(%error, "cannot update the process table");
        }

        tokio::select! {
            () = self.measure(&groups) => {}
            () = self.complete_drains(&groups) => {}
            _ = self.context.host.tasks.stopping() => {}
        }
    }

    async fn complete_drains(&self, groups: &[String]) {
        let mut drains = Drains::new(self, None);
        loop {
            let mut entries = self.list().await.unwrap_or_default();
            if entries.is_empty() && groups.is_empty() {
                return;
            }

            let removed =
                entries.iter().filter(|entry| !groups.contains(&entry.spec.group)).cloned().collect();
            if let Err(error) = self.drain(removed).await {
                tracing::warn!(error, "cannot stop the processes of a removed group");
            }

            entries.retain(|entry| entry.is_stopping);
            drains.advance(&entries).await;
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }

    async fn measure(&self, groups: &[String]) {
        let mut series = Usage::new(&self.context.host.metrics);
        loop {
            let entries = self.list().await.unwrap_or_default();
            series.publish(self.blocking(move || usage::measure(entries)).await.unwrap_or_default());

            let groups = groups.to_vec();
            if let Err(error) = self.with_table(move |table| trim_logs(table, &groups)).await {
                tracing::debug!(%error, "cannot trim the logs");
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    /// An operator that runs alone leaves its processes running, so that stopping or upgrading it affects nothing.
    /// Beside other systems, the stop is that of the whole host, and only those with `keep_running` are left behind.
    pub(in crate::scaling) async fn stop(&self) {
        if self.launch.is_alone {
            return;
        }

        let mut drains = Drains::new(self, Some(self.context.host.tasks.stopping().await));
        loop {
            let mut entries = self.list().await.unwrap_or_default();
            entries.retain(|entry| !entry.spec.keep_running && !entry.is_gone);
            if entries.is_empty() {
                return;
            }

            if let Err(error) = self.drain(entries.clone()).await {
                return tracing::warn!(error, "cannot stop the local processes");
            }
            drains.advance(&entries).await;
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }
}

fn start_application(table: &Table, mut spec: Spec, snapshot: &Snapshot) -> Result<Entry, ProcessError> {
    if !snapshot.worker {
        let entries = table.list().map_err(ProcessError::io("read the process table"))?;
        let assigned: Vec<u16> = entries.iter().map(|entry| entry.spec.addr.port()).collect();
        let port = ports::choose(spec.addr.ip(), &assigned).map_err(ProcessError::io("find a free port"))?;
        spec.addr.set_port(port);
    }

    let program = snapshot.program((!snapshot.worker).then_some(spec.addr))?;
    let log = table.logs().create(&spec.group, &spec.id).map_err(ProcessError::io("create the log"))?;
    let entry = table
        .start(spec, program, log)
        .map_err(|cause| ProcessError::Start { dir: snapshot.dir.clone(), cause })?;
    log_event(&entry, "process started");
    Ok(entry)
}

/// A process that has exited is marked as stopping, which drains the children that it left and reports it only once.
fn list_and_reap(table: &Table, shared: &Shared) -> io::Result<Vec<Entry>> {
    let mut entries = table.list()?;
    for entry in entries.iter_mut().filter(|entry| entry.has_exited) {
        let cause = process::describe_exit(entry.identity.reap());
        entry.is_stopping = true;
        if !table.mark_draining(entry).unwrap_or(false) || !entry.identity.is_from_this_boot() {
            continue;
        }

        tracing::warn!(group = entry.spec.group, id = entry.spec.id, cause, "a process has exited");
        let mut exits = shared.exits.lock();
        if exits.len() == EXITS_MAX {
            exits.remove(0);
        }
        exits.push(Exit { spec: entry.spec.clone(), cause });
    }
    Ok(entries)
}

fn trim_logs(table: &Table, groups: &[String]) -> io::Result<()> {
    let entries = table.list()?;
    let running: BTreeSet<&str> = entries.iter().map(|entry| entry.spec.id.as_str()).collect();

    let mut result = Ok(());
    for group in groups {
        result = result.and(table.logs().trim(group, &running));
    }
    result
}

fn log_event(entry: &Entry, event: &str) {
    let spec = &entry.spec;
    tracing::info!(group = spec.group, id = spec.id, addr = %spec.addr, pid = entry.pid(), "{event}");
}
