//! Decides which configuration is in use, and records each change.
//!
//! The configuration is the file's, with the keys of the registry's document in place of its own. If that
//! document is rejected, deleted or out of reach, the last one that was applied takes its place.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use seawall_cluster::discovery::Registries;
use seawall_net::host::{Host, State};
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::api::{Affected, DrainRegion, Snapshot, Status, Version};
use super::directory::{self, Directory};
use super::document::{overlay, overlay_again};
use super::kv::{Entry, Key, Reading};
use super::operations::Operations;
use super::overrides::{self, Edit, Overrides};
use super::status::{self, Metrics, View};
use super::{audit, document, hidden, regions, versions};
use crate::config::Config;
use crate::geodns;
use crate::updater::Updater;

/// How long a start waits for the key, so that it does not serve an outdated configuration first.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(1);
const COMMANDS_MAX: usize = 64;
const LAST_GOOD_FILE: &str = "last-good.json";

const FILE: &str = "file";
const REGISTRY: &str = "registry";
const DISK: &str = "disk";
const ROLLBACK: &str = "rollback";

/// The last document that was applied.
#[derive(Default, Serialize, Deserialize)]
struct LastGood {
    key: String,
    document: String,
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, Problem>>;

/// A request from the admin API. `by` is the caller's address.
pub(super) enum Command {
    Edit {
        edit: Edit,
        by: String,
        reply: Reply<Vec<Affected>>,
    },
    DrainRegion {
        request: DrainRegion,
        by: String,
        reply: Reply<geodns::api::Status>,
    },
    /// Use an earlier configuration until the file is reloaded.
    Restore {
        config: Arc<Config>,
        by: String,
        reply: Reply<()>,
    },
    /// Try the key's document again: its files or ports may be available now.
    Retry {
        reply: Reply<()>,
    },
}

/// Opaque to the updater, which passes it from [`Controller::next`] to [`Controller::handle`].
pub(crate) struct Event(EventKind);

enum EventKind {
    File,
    InvalidFile,
    Key,
    Command(Command),
}

pub(crate) struct Controller {
    host: Host,
    directory: Directory,
    key: Option<Arc<Key>>,
    reloads: watch::Receiver<Arc<Config>>,
    /// Why the file could not be loaded at the last reload; empty if it could.
    load_problems: watch::Receiver<Vec<String>>,
    readings: watch::Receiver<Option<Reading>>,
    commands: (mpsc::Sender<Command>, mpsc::Receiver<Command>),
    last_good: Option<String>,
    view: View,
    published: watch::Sender<View>,
    metrics: Metrics,
}

impl Controller {
    /// Starts to follow `config_key`, if `file` has one.
    pub(crate) fn new(
        file: Arc<Config>,
        reloads: watch::Receiver<Arc<Config>>,
        load_problems: watch::Receiver<Vec<String>>,
        registries: Registries,
        data: &Path,
        host: &Host,
    ) -> Controller {
        let name = file.config_key.clone();
        let key = (!name.is_empty()).then(|| Arc::new(Key::new(name.clone(), registries)));
        let (sender, readings) = watch::channel(None);
        if let Some(key) = &key {
            host.tasks.critical("balancer-config-key", key.clone().follow(host.clone(), sender));
        }
        let directory = Directory::new(data, file.admin.listen, host.tasks.clone());
        host.tasks.critical(
            "balancer-audit",
            audit::expire(directory.clone(), file.admin.audit_days, host.clone()),
        );
        let file_problems = load_problems.borrow().clone();
        let status = Status { config_key: name, file_problems, ..Status::default() };
        let view = View { status, current: Arc::default(), file, entry: None };
        Controller {
            host: host.clone(),
            directory,
            key,
            reloads,
            load_problems,
            readings,
            commands: mpsc::channel(COMMANDS_MAX),
            last_good: None,
            published: watch::Sender::new(view.clone()),
            view,
            metrics: Metrics::new(&host.metrics),
        }
    }

    /// Applies the first that works of the key's document, the last good one and the file alone.
    ///
    /// # Errors
    /// The problems of the file alone.
    pub(crate) async fn start(&mut self, updater: &mut Updater) -> Result<(), Vec<String>> {
        self.load_overrides(updater).await;
        if self.key.is_some() {
            match self.directory.read(|dir| directory::load::<LastGood>(dir, LAST_GOOD_FILE)).await {
                Ok(_) if self.host.plants.has("no-last-good") => {}
                Ok(saved) if saved.key == self.view.status.config_key => {
                    self.last_good = Some(saved.document)
                }
                Ok(_) => {}
                Err(error) => tracing::error!(error, "ignoring the last good configuration"),
            }
            drop(timeout(FIRST_READ_TIMEOUT, self.readings.changed()).await);
            self.take_reading(updater).await;
        }
        let (file, is_serving) = (self.view.file.clone(), |this: &Self| this.view.status.version.number > 0);
        if !is_serving(self)
            && let Some(document) = self.last_good.clone()
            && let Err(problems) = self.apply(updater, &file, Some(document), overlay_again, DISK).await
        {
            self.reject(DISK, &problems).await;
            self.view.status.key_problems.extend(problems);
        }
        if !is_serving(self) {
            self.install(updater, file, None, FILE, FILE).await?;
        }
        self.publish();
        Ok(())
    }

    pub(crate) fn directory(&self) -> Directory {
        self.directory.clone()
    }

    /// The admin API's handle.
    pub(crate) fn operations(&self) -> Operations {
        Operations {
            host: self.host.clone(),
            directory: self.directory.clone(),
            key: self.key.clone(),
            view: self.published.subscribe(),
            commands: self.commands.0.clone(),
        }
    }

    /// The state for `/-/ready`, given that of the pools.
    pub(crate) fn readiness(&self, pools: watch::Receiver<State>) -> watch::Receiver<State> {
        status::readiness(pools, self.published.subscribe(), &self.host)
    }

    /// Waits for something to handle. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Event {
        Event(tokio::select! {
            Ok(()) = self.reloads.changed() => EventKind::File,
            Ok(()) = self.load_problems.changed() => EventKind::InvalidFile,
            Ok(()) = self.readings.changed() => EventKind::Key,
            Some(command) = self.commands.1.recv() => EventKind::Command(command),
        })
    }

    pub(crate) async fn handle(&mut self, event: Event, updater: &mut Updater) {
        match event.0 {
            EventKind::File => self.reload_file(updater).await,
            EventKind::InvalidFile => self.take_load_problems().await,
            EventKind::Key => self.take_reading(updater).await,
            EventKind::Command(Command::Edit { edit, by, reply }) => {
                let result = self.edit(updater, edit, &by).await;
                return self.reply(reply, result);
            }
            EventKind::Command(Command::DrainRegion { request, by, reply }) => {
                let result = self.drain_region(updater, request, &by).await;
                return self.reply(reply, result);
            }
            EventKind::Command(Command::Restore { config, by, reply }) => {
                let result = self.install(updater, config, None, ROLLBACK, &by).await;
                if let Err(problems) = &result {
                    self.reject(&by, problems).await;
                }
                return self.reply(reply, result.map_err(|problems| rejected(&problems)));
            }
            EventKind::Command(Command::Retry { reply }) => {
                self.apply_entry(updater, &self.view.file.clone(), REGISTRY).await;
                return self.reply(reply, Ok(()));
            }
        }
        self.publish();
    }

    /// Publishes first, so that the caller finds its change in the view.
    fn reply<T>(&self, reply: Reply<T>, result: Result<T, Problem>) {
        self.publish();
        drop(reply.send(result));
    }

    fn publish(&self) {
        self.metrics.update(&self.view.status);
        self.published.send_replace(self.view.clone());
    }

    async fn reload_file(&mut self, updater: &mut Updater) {
        let panics = self.host.plants.has("panic-on-reload") && self.view.status.version.number == 1;
        assert!(!panics, "failpoint: the balancer panicked on a reload");

        let mut file = Config::clone(&self.reloads.borrow_and_update());
        let keys = document::keep_restart_keys(&mut file, &self.view.file);
        if !keys.is_empty() {
            tracing::warn!(keys = keys.join(", "), "these keys change only at the next start");
        }
        self.view.status.needs_restart = keys;
        let (file, key_problems) = (Arc::new(file), self.view.status.key_problems.clone());
        let result = if self.view.entry.is_some() && self.apply_entry(updater, &file, FILE).await {
            Ok(())
        } else {
            self.apply(updater, &file, self.view.current.document.clone(), overlay_again, FILE).await
        };
        match &result {
            Ok(()) => {
                let old = std::mem::replace(&mut self.view.file, file);
                self.warn_of_hidden_keys(old).await;
            }
            Err(problems) => {
                // The old file stays, and with it the verdict on the key.
                self.view.status.key_problems = key_problems;
                self.reject(FILE, problems).await;
            }
        }
        // A later, invalid file may have been reported before this one arrived.
        self.view.status.file_problems = result.err().unwrap_or_else(|| self.load_problems.borrow().clone());
    }

    /// Records a file that did not parse or validate. The loader has logged the problems.
    async fn take_load_problems(&mut self) {
        let problems = self.load_problems.borrow_and_update().clone();
        if !problems.is_empty() {
            self.metrics.rejections.inc();
            self.audit("reject", FILE, &problems.join("; ")).await;
            self.view.status.file_problems = problems;
        }
    }

    async fn warn_of_hidden_keys(&self, old: Arc<Config>) {
        let Some(document) = self.view.current.document.clone() else { return };
        let new = self.view.file.clone();
        let keys = self.host.tasks.blocking(move || hidden::changed_keys(&old, &new, &document)).await;
        if let Some(keys) = keys.ok().filter(|keys| !keys.is_empty()) {
            tracing::warn!(
                keys = keys.join(", "),
                config_key = self.view.status.config_key,
                "these keys changed in the file, but the registry's document replaces them"
            );
        }
    }

    async fn take_reading(&mut self, updater: &mut Updater) {
        let reading = self.readings.borrow_and_update().clone();
        let reading = reading.unwrap_or_else(|| Err("the registry has not responded yet".to_owned()));
        let error = reading.as_ref().err().cloned();
        match (std::mem::replace(&mut self.view.status.registry_error, error), &reading) {
            (None, Err(reason)) => {
                tracing::warn!(reason, "cannot read the configuration key, serving the last good one")
            }
            (Some(_), Ok(_)) => tracing::info!("configuration key readable again"),
            _ => {}
        }
        let Ok(entry) = reading else { return };
        let is_known =
            entry == self.view.entry && (entry.is_some() || !self.view.status.key_problems.is_empty());
        if !is_known {
            self.view.status.key_index = entry.as_ref().map(|entry| entry.index);
            self.view.entry = entry;
            self.apply_entry(updater, &self.view.file.clone(), REGISTRY).await;
        }
    }

    /// Applies the key's document over `file`, records the verdict, and returns whether it was applied.
    async fn apply_entry(&mut self, updater: &mut Updater, file: &Arc<Config>, source: &str) -> bool {
        let text = |Entry { value, .. }: &Entry| String::from_utf8(value.to_vec());
        let result = match self.view.entry.as_ref().map(text) {
            Some(Ok(document)) => self.apply(updater, file, Some(document), overlay, source).await,
            Some(Err(_)) => Err(vec!["the document is not UTF-8".to_owned()]),
            None if self.last_good.is_some() => Err(vec![
                "the key was deleted; to return to the file's configuration, write an empty [balancer] section"
                    .to_owned(),
            ]),
            None => {
                self.view.status.key_problems.clear();
                return false;
            }
        };
        self.view.status.key_problems = result.clone().err().unwrap_or_default();
        if let Err(problems) = &result {
            self.reject(REGISTRY, problems).await;
        }
        result.is_ok()
    }

    async fn apply(
        &mut self,
        updater: &mut Updater,
        file: &Arc<Config>,
        document: Option<String>,
        overlay: fn(&Config, &str) -> Result<Config, Vec<String>>,
        source: &str,
    ) -> Result<(), Vec<String>> {
        let config = match document.clone() {
            None => file.clone(),
            Some(text) => {
                let file = file.clone();
                let parsing = self.host.tasks.blocking(move || overlay(&file, &text));
                Arc::new(parsing.await.map_err(|panic| vec![panic.to_string()])??)
            }
        };
        self.install(updater, config, document, source, source).await
    }

    /// Serves `config` and stores it as a version. A failing disk is reported but does not undo the change.
    async fn install(
        &mut self,
        updater: &mut Updater,
        config: Arc<Config>,
        document: Option<String>,
        source: &str,
        by: &str,
    ) -> Result<(), Vec<String>> {
        let own = config.clone();
        let text = self.host.tasks.blocking(move || document::render(&own)).await;
        let text = text.map_err(|panic| vec![panic.to_string()])?.map_err(|error| vec![error])?;
        updater.apply(config).await?;

        let (number, time_ms) = (self.view.status.version.number + 1, self.host.clock.wall().0);
        let version = Version { number, time_ms, source: source.to_owned() };
        let mut next = Snapshot { version, config: text, document };
        let is_unchanged = next.has_same_content(&self.view.current);
        if is_unchanged && self.view.status.storage_error.is_none() {
            return Ok(());
        }
        self.last_good = next.document.clone().or(self.last_good.take());
        let (key, saved) = (self.view.status.config_key.clone(), next.clone());
        let stored = self.directory.change(move |dir| {
            if let Some(document) = saved.document.clone() {
                directory::save(dir, LAST_GOOD_FILE, &LastGood { key, document })?;
            }
            versions::record(dir, &saved)
        });
        let stored = stored.await;
        self.view.status.storage_error = stored.as_ref().err().cloned();
        let is_new;
        (next.version, is_new) = stored.unwrap_or_else(|error| {
            tracing::error!(error, "cannot store the configuration; a restart may lose it");
            (next.version.clone(), true)
        });
        let number = next.version.number;
        if self.view.status.version.number > 0 {
            self.metrics.changes.inc();
            tracing::info!(version = number, source, "routes replaced");
        }
        if is_new {
            let index = self.view.status.key_index.filter(|_| source == REGISTRY);
            let index = index.map(|index| format!(", key index {index}")).unwrap_or_default();
            self.audit("apply", by, &format!("version {number}{index}")).await;
        }
        (self.view.status.version, self.view.current) = (next.version.clone(), Arc::new(next));
        Ok(())
    }

    async fn reject(&self, by: &str, problems: &[String]) {
        let problems = problems.join("; ");
        tracing::error!(by, problems, "configuration rejected, keeping the last valid one");
        self.metrics.rejections.inc();
        self.audit("reject", by, &problems).await;
    }

    async fn audit(&self, action: &str, by: &str, detail: &str) {
        audit::record(&self.directory, self.host.clock.wall(), action, by, detail).await;
    }

    /// Stores the edit before it takes effect: an acknowledged drain must outlast a restart.
    async fn edit(&mut self, updater: &mut Updater, edit: Edit, by: &str) -> Result<Vec<Affected>, Problem> {
        let (table, own) = (updater.table(), edit.clone());
        let stored = self.directory.change(move |dir| {
            let mut all: Overrides = directory::load(dir, overrides::FILE)?;
            match all.edit(&own, &table) {
                Ok(()) => directory::save(dir, overrides::FILE, &all).map(|()| Ok(all)),
                Err(problem) => Ok(Err(problem)),
            }
        });
        let all = stored.await.map_err(Problem::unavailable)??;
        self.view.status.overrides.clone_from(&all.0);
        updater.set_overrides(all);
        let (action, detail) = edit.describe();
        tracing::info!(action, detail, by, "backend changed by an operator");
        self.audit(action, by, &detail).await;
        Ok(edit.affected(&updater.table()))
    }

    /// Like [`Controller::edit`], it stores the change first.
    async fn drain_region(
        &mut self,
        updater: &Updater,
        request: DrainRegion,
        by: &str,
    ) -> Result<geodns::api::Status, Problem> {
        let action = if request.drained { "drain" } else { "undrain" };
        let (config, detail) = (updater.table().config.clone(), format!("region {}", request.region));
        let regions = updater.geodns.status().into_iter().flat_map(|status| status.regions);
        let up = Vec::from_iter(regions.filter(|region| region.health == "up").map(|region| region.name));
        let stored = self.directory.change(move |dir| {
            let mut all = directory::load(dir, regions::FILE)?;
            match regions::edit(&mut all, &request, &config, &up) {
                Ok(()) => directory::save(dir, regions::FILE, &all).map(|()| Ok(all)),
                Err(problem) => Ok(Err(problem)),
            }
        });
        self.view.status.drained_regions = stored.await.map_err(Problem::unavailable)??;
        updater.geodns.set_drained(self.view.status.drained_regions.clone());
        tracing::info!(action, detail, by, "region changed by an operator");
        self.audit(action, by, &detail).await;
        updater.geodns.status()
    }

    /// Adopts the overrides on disk, which the other process may have changed during a binary upgrade.
    pub(crate) async fn load_overrides(&mut self, updater: &mut Updater) {
        let stored = self.directory.read(|dir| {
            let all: Overrides = directory::load(dir, overrides::FILE)?;
            Ok((all, directory::load::<BTreeSet<String>>(dir, regions::FILE)?))
        });
        let status = &self.view.status;
        match stored.await {
            Ok((all, regions)) if all.0 == status.overrides && regions == status.drained_regions => return,
            Ok((all, regions)) => {
                self.view.status.drained_regions.clone_from(&regions);
                updater.geodns.set_drained(regions);
                self.view.status.overrides.clone_from(&all.0);
                updater.set_overrides(all);
            }
            Err(_) if self.view.status.storage_error.is_some() => return,
            Err(error) => {
                tracing::error!(error, "cannot read the drains and weights");
                self.view.status.storage_error = Some(error);
            }
        }
        self.publish();
    }
}

pub(super) fn rejected(problems: &[String]) -> Problem {
    let message = format!("configuration rejected: {}", problems.join("; "));
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid_config", message)
}
