//! Gathers what this process serves at `/-/facts`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_cluster::facts::{Disk, Process};
use seawall_net::facts::Facts;
use seawall_policy::Clock;
use serde_json::json;
use tokio::sync::watch;

use super::System;
use super::backup::coverage;
use super::disk_probe::DiskProbe;
use super::supervise::Shared;
use crate::config::Config;
use crate::config::compare::Settings;

const INTERVAL: Duration = Duration::from_secs(1);

struct Gatherer {
    data: PathBuf,
    started: Settings,
    live_config: watch::Receiver<Arc<Config>>,
    file_problems: watch::Receiver<Vec<String>>,
    process: Process,
    facts: Facts,
    clock: Arc<dyn Clock>,
}

/// Publishes the facts, and keeps them current on a thread of their own, because a failing disk may block it.
pub(super) fn start(
    data: &Path,
    shared: &Shared,
    live_config: watch::Receiver<Arc<Config>>,
) -> Result<(), String> {
    let config = live_config.borrow().clone();
    let started = Settings::of(&config);
    let mut gatherer = Gatherer {
        data: data.to_owned(),
        process: Process { settings: started.digests(&started), ..describe(&config, &shared.systems) },
        started,
        live_config,
        file_problems: shared.file_problems.subscribe(),
        facts: shared.listeners.node().facts.clone(),
        clock: shared.clock.clone(),
    };
    gatherer.publish(false);

    let no_thread = |error: std::io::Error| format!("cannot start a thread: {error}");
    let probe = has_local_data(&config, &shared.systems).then(|| DiskProbe::start(data.to_owned()));
    let probe = probe.transpose().map_err(no_thread)?;
    let thread = thread::Builder::new().name("facts".to_owned()).spawn(move || gatherer.run(probe));
    thread.map(drop).map_err(no_thread)
}

fn has_shards(systems: &[System]) -> bool {
    systems.iter().any(|system| matches!(system, System::Sharded(_)))
}

fn has_local_data(config: &Config, systems: &[System]) -> bool {
    systems.contains(&System::Registry) || (has_shards(systems) && config.store.url.is_empty())
}

fn describe(config: &Config, systems: &[System]) -> Process {
    Process {
        systems: systems
            .iter()
            .map(|system| (system.name().to_owned(), system.ops_addr(config).port()))
            .collect(),
        build: super::build_id::read().unwrap_or_default(),
        architecture: std::env::consts::ARCH.to_owned(),
        uses_postgres: has_shards(systems) && !config.store.url.is_empty(),
        lacks_backups: has_local_data(config, systems) && !config.backup.is_enabled(),
        ..Process::default()
    }
}

impl Gatherer {
    fn run(mut self, mut probe: Option<DiskProbe>) {
        while let Ok(is_reloaded) = self.live_config.has_changed() {
            if is_reloaded {
                self.compare_settings();
            }
            self.publish(probe.as_mut().is_some_and(DiskProbe::poll));
            thread::sleep(INTERVAL);
        }
    }

    fn compare_settings(&mut self) {
        let reloaded = Settings::of(&self.live_config.borrow_and_update());
        self.process.settings = self.started.digests(&reloaded);
        self.process.pending_restart = self.started.pending_restart(&reloaded);
        if !self.process.pending_restart.is_empty() {
            tracing::warn!(keys = self.process.pending_restart.join(", "), "changed keys need a restart");
        }
    }

    fn publish(&mut self, is_disk_failing: bool) {
        self.process.is_file_rejected = !self.file_problems.borrow().is_empty();
        if !self.process.uses_postgres {
            self.process.missing_shards = coverage::missing_shards(&self.data);
        }
        self.process.disk = rustix::fs::statvfs(&self.data).ok().map(|disk| Disk {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        });
        self.process.gathered_ms = self.clock.wall().0;

        let mut facts = json!(self.process);
        facts["is_disk_failing"] = json!(is_disk_failing);
        self.facts.publish(facts);
    }
}
