//! Logic of the admin API's configuration endpoints.
//!
//! It writes the registry key itself, so that a slow registry does not hold up the controller, which learns of the
//! write as every other balancer does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use seawall_net::host::Host;
use seawall_net::listeners::{Purpose, check_exposure};
use seawall_net::problem::Problem;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::api::{Affected, AuditEntry, DrainRegion, Snapshot, Status, Version};
use super::controller::{Command, Reply, rejected};
use super::directory::Directory;
use super::kv::Key;
use super::overrides::Edit;
use super::status::View;
use super::{audit, document, versions};
use crate::geodns;

/// With the write's own timeout, below the admin port's deadline of 10 s.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct Operations {
    pub(super) host: Host,
    pub(super) directory: Directory,
    pub(super) key: Option<Arc<Key>>,
    pub(super) view: watch::Receiver<View>,
    pub(super) commands: mpsc::Sender<Command>,
}

fn conflict(message: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, "conflict", message)
}

impl Operations {
    pub(super) fn status(&self) -> Status {
        self.view.borrow().status.clone()
    }

    pub(super) async fn versions(&self) -> Result<Vec<Version>, Problem> {
        self.directory.read(versions::list).await.map_err(Problem::unavailable)
    }

    pub(super) async fn snapshot(&self, number: u64) -> Result<Snapshot, Problem> {
        let current = self.view.borrow().current.clone();
        if current.version.number == number {
            return Ok(Snapshot::clone(&current));
        }
        let stored = self.directory.read(move |dir| versions::get(dir, number)).await;
        stored.map_err(Problem::unavailable)?.ok_or_else(|| {
            Problem::not_found(format!("no version {number}; see `seawall balancer config history`"))
        })
    }

    pub(super) async fn audit_entries(&self, limit: usize) -> Result<Vec<AuditEntry>, Problem> {
        self.directory.read(move |dir| audit::tail(dir, limit)).await.map_err(Problem::unavailable)
    }

    pub(super) async fn edit(&self, edit: Edit, by: String) -> Result<Vec<Affected>, Problem> {
        self.send(|reply| Command::Edit { edit, by, reply }).await
    }

    pub(super) async fn drain_region(
        &self,
        request: DrainRegion,
        by: String,
    ) -> Result<geodns::api::Status, Problem> {
        self.send(|reply| Command::DrainRegion { request, by, reply }).await
    }

    /// The configuration that `text` would give on this balancer. Loads its files, but binds no port.
    pub(super) async fn check(&self, text: String) -> Result<String, Problem> {
        let (file, insecure) = (self.view.borrow().file.clone(), self.host.listeners.exposure().insecure);
        let checking = self.host.tasks.blocking(move || {
            let config = document::overlay(&file, &text)?;
            let mut problems = crate::file_check::check_files(&config);
            for (key, listener) in config.listeners() {
                problems
                    .extend(check_exposure(insecure, true, &key, listener.listen, listener.purpose()).err());
            }
            for (key, addr) in config.geodns.iter().flat_map(|geodns| geodns.addresses()) {
                problems.extend(check_exposure(insecure, true, &key, addr, Purpose::Proxy).err());
            }
            if problems.is_empty() {
                document::render(&config).map_err(|error| vec![error])
            } else {
                Err(problems)
            }
        });
        let checked = checking.await.map_err(|panic| Problem::internal(&panic.to_string()))?;
        checked.map_err(|problems| rejected(&problems))
    }

    pub(super) async fn apply(
        &self,
        text: String,
        if_version: Option<u64>,
        by: &str,
    ) -> Result<Status, Problem> {
        let Some(key) = &self.key else {
            let message = "this balancer takes its configuration from the file: edit that and send SIGHUP, or \
                           set balancer.config_key";
            return Err(Problem::new(StatusCode::CONFLICT, "no_config_key", message));
        };
        let before = self.view.borrow().clone();
        let current = before.status.version.number;
        if let Some(expected) = if_version.filter(|expected| *expected != current) {
            return Err(conflict(format!(
                "the version is {current}, not {expected}; review the change first"
            )));
        }
        self.write(key, before, text, by, ("write", format!("key {}", key.name))).await
    }

    pub(super) async fn rollback(&self, number: Option<u64>, by: &str) -> Result<Status, Problem> {
        let before = self.view.borrow().clone();
        let current = before.status.version.number;
        let number = match number {
            Some(number) => number,
            // The last change is then the rejected one.
            None if !before.status.key_problems.is_empty() => current,
            None => {
                let earlier =
                    self.versions().await?.iter().map(|version| version.number).rfind(|n| *n < current);
                earlier.ok_or_else(|| conflict(format!("there is no version before {current}")))?
            }
        };
        let (target, detail) = (self.snapshot(number).await?, format!("from version {current} to {number}"));
        if let Some(key) = &self.key {
            let text = target.document.unwrap_or_else(|| document::EMPTY.to_owned());
            let is_same_document = before.current.document.as_deref().unwrap_or(document::EMPTY) == text;
            if is_same_document && target.config != before.current.config {
                return Err(conflict(format!(
                    "version {number} differs only in the file's keys; restore the file and send SIGHUP"
                )));
            }
            return self.write(key, before, text, by, ("rollback", detail)).await;
        }
        let parsing = self.host.tasks.blocking(move || document::restore(&target.config, &before.file));
        let parsed = parsing.await.map_err(|panic| Problem::internal(&panic.to_string()))?;
        let config = Arc::new(parsed.map_err(|problems| rejected(&problems))?);
        self.send(|reply| Command::Restore { config, by: by.to_owned(), reply }).await?;
        self.audit("rollback", by, &detail).await;
        Ok(self.status())
    }

    /// Validates `text`, writes it if the key is still as in `before`, and waits for this balancer's verdict.
    async fn write(
        &self,
        key: &Key,
        before: View,
        text: String,
        by: &str,
        (action, detail): (&str, String),
    ) -> Result<Status, Problem> {
        if let Err(problem) = self.check(text.clone()).await {
            self.audit("reject", by, &problem.message).await;
            return Err(problem);
        }
        if let Some(error) = &before.status.registry_error {
            return Err(Problem::unavailable(format!("{error}; nothing was written")));
        }
        let value = Bytes::from(text);
        let holds_value = |view: &View| view.entry.as_ref().is_some_and(|entry| entry.value == value);
        let after = if holds_value(&before) {
            self.send(|reply| Command::Retry { reply }).await?;
            self.view.borrow().clone()
        } else {
            let unknown = |what: &str| {
                Problem::outcome_unknown(format!("{what}; see `seawall balancer config status`"))
            };
            match key.write(value.clone(), before.status.key_index.unwrap_or(0)).await {
                Ok(true) => self.audit(action, by, &detail).await,
                Ok(false) => {
                    return Err(conflict(format!("{} has just changed; review it and repeat", key.name)));
                }
                Err(error) => {
                    self.audit(action, by, &format!("{detail}, not confirmed: {error}")).await;
                    return Err(unknown(&error));
                }
            }
            let mut view = self.view.clone();
            let verdict =
                async { view.wait_for(|view| view.entry != before.entry).await.map(|view| view.clone()) };
            let verdict = timeout(VERDICT_TIMEOUT, verdict).await.ok().and_then(Result::ok);
            verdict.ok_or_else(|| unknown("the key was written, but this balancer has not applied it yet"))?
        };
        if !holds_value(&after) {
            return Err(conflict(format!("{} was written, and then replaced by another writer", key.name)));
        }
        if after.status.key_problems.is_empty() {
            return Ok(after.status);
        }
        let mut problem = rejected(&after.status.key_problems);
        problem.message +=
            "; the key holds this document now, and `seawall balancer config rollback` restores it";
        Err(problem)
    }

    async fn audit(&self, action: &str, by: &str, detail: &str) {
        audit::record(&self.directory, self.host.clock.wall(), action, by, detail).await;
    }

    async fn send<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, Problem> {
        let (reply, result) = oneshot::channel();
        let stopping = || Problem::unavailable("the balancer is stopping");
        self.commands.send(command(reply)).await.map_err(|_| stopping())?;
        result.await.map_err(|_| stopping())?
    }
}
