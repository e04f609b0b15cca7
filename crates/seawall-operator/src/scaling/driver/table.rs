//! The processes that operators have started from one data directory: a file for each, named after its id.
//!
//! The files are the only state, so a restarted operator adopts the processes by reading them. Every function blocks.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use rustix::process::Signal;
use seawall_net::file::{self, Durability};
use serde::{Deserialize, Serialize};

use super::environment::Environment;
use super::process::{self, Identity};

const RUNNING: &str = "running";
const STOPPING: &str = "stopping";
/// A group's log is replaced when a process starts and finds it longer. One older log is kept.
const LOG_BYTES_MAX: u64 = 16 << 20;

/// What an operator must know to look after a process, even once its group has left the configuration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Spec {
    pub(super) id: String,
    pub(super) group: String,
    pub(super) addr: SocketAddr,
    /// Whether the operator registers it. Seawall's systems register themselves.
    pub(super) is_foreign: bool,
    pub(super) drain: Duration,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) spec: Spec,
    pub(super) identity: Identity,
    pub(super) is_stopping: bool,
    pub(super) has_exited: bool,
}

#[derive(Clone)]
pub(super) struct Table(pub(super) PathBuf);

impl Table {
    pub(super) fn log_file(&self, group: &str) -> PathBuf {
        self.0.join(format!("{group}.log"))
    }

    fn file(&self, id: &str, state: &str) -> PathBuf {
        self.0.join(format!("{id}.{state}"))
    }

    pub(super) fn start(
        &self,
        spec: &Spec,
        command: &[OsString],
        environment: Environment,
    ) -> io::Result<Child> {
        fs::create_dir_all(&self.0)?;
        let log = self.log_file(&spec.group);
        if log.metadata().is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
            fs::rename(&log, format!("{}.old", log.display()))?;
        }
        // Not synced: a crash of the machine ends the process too.
        let save = |identity| {
            let json = serde_json::to_vec(&(spec, identity))?;
            file::replace(
                &self.file(&spec.id, RUNNING),
                self.file(&spec.id, "new"),
                json,
                Durability::Unsynced,
            )
        };
        let log = File::options().create(true).append(true).open(log)?;
        process::spawn(command, environment, spec.addr.port(), log, save)
    }

    pub(super) fn list(&self) -> io::Result<Vec<Entry>> {
        match fs::read_dir(&self.0) {
            Ok(files) => Ok(files.flatten().filter_map(|file| read(&file.path())).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Sends SIGTERM, once among all operators: a second one would make Seawall exit without draining.
    pub(super) fn terminate(&self, Entry { spec, identity, .. }: &Entry) -> io::Result<()> {
        match fs::rename(self.file(&spec.id, RUNNING), self.file(&spec.id, STOPPING)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed.and_then(|()| identity.signal(Signal::TERM)),
        }
    }

    pub(super) fn forget(&self, id: &str) -> io::Result<()> {
        fs::remove_file(self.file(id, RUNNING)).or_else(|_| fs::remove_file(self.file(id, STOPPING)))
    }
}

fn read(file: &Path) -> Option<Entry> {
    let state = file.extension().filter(|state| *state == RUNNING || *state == STOPPING)?;
    let (spec, identity): (Spec, Identity) = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    Some(Entry { spec, has_exited: !identity.is_running(), identity, is_stopping: state == STOPPING })
}
