//! Looks after the processes that were started from this data directory, whichever operator holds the lease.
//!
//! It restarts nothing: a process that exits lowers its group's count, and the policy decides whether to replace it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use rustix::process::Signal;

use super::environment::Environment;
use super::table::{Entry, Spec, Table};
use crate::scaling::config::Launch;
use crate::{Context, peers};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Between a foreign process's deregistration and its SIGTERM, so that balancers stop sending it requests.
const DEREGISTRATION_DELAY: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub(in crate::scaling) struct Supervisor {
    pub(super) context: Context,
    pub(super) launch: Arc<Launch>,
    pub(super) table: Table,
    /// Only for reaping. An adopted process is reaped by init.
    children: Arc<Mutex<Vec<Child>>>,
}

impl Supervisor {
    pub(in crate::scaling) fn new(launch: &Launch, context: &Context) -> Supervisor {
        let table = Table(launch.data.join("operator/processes"));
        Supervisor {
            context: context.clone(),
            launch: Arc::new(launch.clone()),
            table,
            children: Arc::default(),
        }
    }

    async fn with_table<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Table) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let table = self.table.clone();
        let result = self.context.host.tasks.blocking(move || operation(&table)).await;
        result
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("{}: {error}", self.table.0.display()))
    }

    /// Includes processes that have exited within the last second.
    pub(super) async fn list(&self) -> Result<Vec<Entry>, String> {
        self.with_table(Table::list).await
    }

    pub(super) async fn start(
        &self,
        spec: Spec,
        command: Vec<OsString>,
        environment: Environment,
    ) -> Result<(), String> {
        let (group, addr) = (spec.group.clone(), spec.addr);
        let child = self.with_table(move |table| table.start(&spec, &command, environment)).await?;
        tracing::info!(group, %addr, pid = child.id(), "process started");
        self.children.lock().push(child);
        Ok(())
    }

    /// Takes the processes out of service and sends them SIGTERM.
    pub(super) async fn drain(&self, mut entries: Vec<Entry>) -> Result<(), String> {
        entries.retain(|entry| !entry.is_stopping && !entry.has_exited);
        for entry in entries.iter().filter(|entry| entry.spec.is_foreign) {
            self.deregister(&entry.spec).await;
        }
        if entries.iter().any(|entry| entry.spec.is_foreign) {
            tokio::time::sleep(DEREGISTRATION_DELAY).await;
        }
        for entry in entries {
            tracing::info!(group = entry.spec.group, addr = %entry.spec.addr, "draining a process");
            self.with_table(move |table| table.terminate(&entry)).await?;
        }
        Ok(())
    }

    async fn deregister(&self, Spec { id, addr, .. }: &Spec) {
        let path = format!("/v1/agent/service/deregister/{id}");
        let response = self.context.peers.registry(Method::PUT, &path, bytes::Bytes::new()).await;
        if let Err(error) = response.and_then(peers::success) {
            tracing::debug!(%addr, error, "cannot deregister; the registration expires once its check fails");
        }
    }

    /// Drains the processes of groups other than `groups`, kills those that outlast their drain, and forgets those
    /// that have exited.
    pub(in crate::scaling) async fn run(self, groups: Vec<String>) {
        let (host, mut stopping_since) = (&self.context.host, BTreeMap::new());
        loop {
            let entries = self.list().await.unwrap_or_default();
            if entries.is_empty() && groups.is_empty() {
                return;
            }
            for entry in &entries {
                let Spec { id, group, addr, drain, .. } = &entry.spec;
                let now = host.clock.now();
                if entry.has_exited {
                    stopping_since.remove(id);
                    self.forget(entry).await;
                } else if entry.is_stopping && now - *stopping_since.entry(id.clone()).or_insert(now) > *drain
                {
                    let error = entry.identity.signal(Signal::KILL).err();
                    tracing::warn!(group, %addr, ?error, "the process outlasted its drain and is killed");
                }
            }
            let orphans = entries.into_iter().filter(|entry| !groups.contains(&entry.spec.group));
            if let Err(error) = self.drain(orphans.collect()).await {
                tracing::warn!(error, "cannot stop the processes of a removed group");
            }
            if !host.tasks.sleep(CHECK_INTERVAL).await {
                return;
            }
        }
    }

    async fn forget(&self, Entry { spec, is_stopping, .. }: &Entry) {
        let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
        self.children.lock().retain_mut(is_running);
        if !is_stopping {
            let log = self.table.log_file(&spec.group);
            tracing::warn!(group = spec.group, addr = %spec.addr, log = %log.display(), "a process has exited");
        }
        if spec.is_foreign {
            self.deregister(spec).await;
        }
        let id = spec.id.clone();
        drop(self.with_table(move |table| table.forget(&id)).await);
    }

    /// An operator that runs alone leaves its processes running, so that stopping or upgrading it affects nothing.
    /// Beside other systems, the stop is that of the whole host, and nothing should be left behind.
    pub(in crate::scaling) async fn stop(&self) {
        if self.launch.is_alone {
            return;
        }
        if let Err(error) = self.drain(self.list().await.unwrap_or_default()).await {
            return tracing::warn!(error, "cannot stop the local processes");
        }
        while self.list().await.is_ok_and(|entries| entries.iter().any(|entry| !entry.has_exited)) {
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
    }
}
