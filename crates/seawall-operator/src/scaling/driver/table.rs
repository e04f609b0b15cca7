//! The processes that operators have started from one data directory: a file for each, named after its id and state.
//!
//! The files are the only state, so a restarted operator adopts the processes by reading them. Every function blocks.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use seawall_net::file::{self, Durability};
use serde::{Deserialize, Serialize};

use super::logs::Logs;
use super::process::{self, Identity, Program};
use super::procfs;

const RUNNING: &str = "running";
/// Leaving the balancers, and not yet signalled.
const DRAINING: &str = "draining";
const STOPPING: &str = "stopping";
const STATES: [&str; 3] = [RUNNING, DRAINING, STOPPING];

/// What an operator must know to look after a process, even once its group has left the configuration. Release 0.2.0
/// did not store the fields that have a default.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::scaling) struct Spec {
    pub(in crate::scaling) id: String,
    pub(in crate::scaling) group: String,
    /// A worker's port is 0.
    pub(in crate::scaling) addr: SocketAddr,
    /// Whether it is a user's program. Seawall's systems register themselves.
    pub(in crate::scaling) is_foreign: bool,
    pub(in crate::scaling) drain: Duration,
    #[serde(default)]
    pub(in crate::scaling) service: String,
    #[serde(default)]
    pub(in crate::scaling) release: u64,
    #[serde(default)]
    pub(in crate::scaling) keep_running: bool,
    /// Since 1970.
    #[serde(default)]
    pub(in crate::scaling) started_ms: u64,
}

impl Spec {
    /// For one of Seawall's own systems.
    pub(in crate::scaling) fn system(id: String, group: String, addr: SocketAddr, drain: Duration) -> Spec {
        Spec {
            id,
            group,
            addr,
            is_foreign: false,
            drain,
            service: String::new(),
            release: 0,
            keep_running: false,
            started_ms: 0,
        }
    }

    pub(in crate::scaling) fn is_worker(&self) -> bool {
        self.addr.port() == 0
    }

    /// Whether the operator registers and deregisters it.
    pub(super) fn has_registration(&self) -> bool {
        self.is_foreign && !self.is_worker()
    }

    pub(super) fn service_name(&self) -> &str {
        if self.service.is_empty() { &self.group } else { &self.service }
    }
}

#[derive(Debug, Clone)]
pub(in crate::scaling) struct Entry {
    pub(in crate::scaling) spec: Spec,
    pub(in crate::scaling) identity: Identity,
    /// From the start of its drain.
    pub(in crate::scaling) is_stopping: bool,
    pub(in crate::scaling) is_signalled: bool,
    /// Whether the command's own process has exited.
    pub(in crate::scaling) has_exited: bool,
    /// Whether its children have exited too.
    pub(in crate::scaling) is_gone: bool,
}

impl Entry {
    pub(in crate::scaling) fn pid(&self) -> u32 {
        self.identity.pid
    }
}

#[derive(Clone)]
pub(in crate::scaling) struct Table(pub(in crate::scaling) PathBuf);

impl Table {
    pub(super) fn new(data: &Path) -> Table {
        Table(data.join("operator/processes"))
    }

    pub(super) fn logs(&self) -> Logs<'_> {
        Logs(&self.0)
    }

    /// The log of a group of one of Seawall's own systems.
    pub(in crate::scaling) fn log_file(&self, group: &str) -> PathBuf {
        self.logs().shared_file(group)
    }

    fn file(&self, id: &str, state: &str) -> PathBuf {
        self.0.join(format!("{id}.{state}"))
    }

    pub(super) fn start(&self, spec: Spec, program: Program, log: File) -> io::Result<Entry> {
        let identity = process::spawn(program, log, |identity| self.save(&spec, identity, RUNNING))?;
        Ok(Entry {
            spec,
            identity,
            is_stopping: false,
            is_signalled: false,
            has_exited: false,
            is_gone: false,
        })
    }

    /// Not synced: a crash of the machine ends the process too.
    fn save(&self, spec: &Spec, identity: &Identity, state: &str) -> io::Result<()> {
        let json = serde_json::to_vec(&(spec, identity))?;
        file::replace(&self.file(&spec.id, state), self.file(&spec.id, "new"), json, Durability::Unsynced)
    }

    /// Fails while file descriptors are short, because callers replace a process that is missing or has exited.
    pub(super) fn list(&self) -> io::Result<Vec<Entry>> {
        match fs::read_dir(&self.0) {
            Ok(files) => files.flatten().filter_map(|file| read(&file.path()).transpose()).collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Adds the session to the entries of release 0.2.0, so that their children are found after the leader's exit.
    pub(super) fn upgrade(&self) -> io::Result<()> {
        for Entry { spec, mut identity, is_stopping, .. } in self.list()? {
            if identity.session.is_none()
                && !is_stopping
                && let Some(leader) = identity.leader()
            {
                identity.session = Some(leader.session);
                self.save(&spec, &identity, RUNNING)?;
            }
        }
        Ok(())
    }

    /// Returns whether the process was in the state `from`.
    fn advance(&self, entry: &Entry, from: &str, to: &str) -> io::Result<bool> {
        match fs::rename(self.file(&entry.spec.id, from), self.file(&entry.spec.id, to)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            renamed => renamed.map(|()| true),
        }
    }

    /// Returns whether it was running until now.
    pub(super) fn mark_draining(&self, entry: &Entry) -> io::Result<bool> {
        let was_running = self.advance(entry, RUNNING, DRAINING)?;
        if was_running {
            // A stopped process would hold its requests for the whole drain. `terminate` reports a signal that fails.
            drop(entry.identity.signal(Signal::CONT));
        }
        Ok(was_running)
    }

    fn mark_stopping(&self, entry: &Entry) -> io::Result<bool> {
        Ok(self.advance(entry, RUNNING, STOPPING)? || self.advance(entry, DRAINING, STOPPING)?)
    }

    /// Sends SIGTERM, once among all operators: a second one would make Seawall exit without draining.
    pub(super) fn terminate(&self, entry: &Entry) -> io::Result<()> {
        if !self.mark_stopping(entry)? {
            return Ok(());
        }

        // A stopped process would not handle it, and would get SIGHUP once its parent has exited.
        let sent = entry.identity.signal(Signal::CONT).and_then(|()| entry.identity.signal(Signal::TERM));
        if sent.is_err() {
            // The next call tries again. Otherwise the process would only ever get SIGKILL.
            self.advance(entry, STOPPING, DRAINING)?;
        }
        sent
    }

    /// Sends SIGKILL even if the disk cannot be written.
    pub(super) fn kill(&self, entry: &Entry) -> io::Result<()> {
        let marked = self.mark_stopping(entry);
        entry.identity.signal(Signal::KILL)?;
        marked.map(drop)
    }

    pub(super) fn forget(&self, entry: &Entry) -> io::Result<()> {
        self.mark_stopping(entry)?;
        fs::remove_file(self.file(&entry.spec.id, STOPPING))
    }
}

fn read(file: &Path) -> io::Result<Option<Entry>> {
    let extension = file.extension().and_then(|extension| extension.to_str());
    let Some(state) = extension.filter(|state| STATES.contains(state)) else { return Ok(None) };
    let Some(json) = procfs::read_if_present(file)? else { return Ok(None) };
    let Ok((spec, identity)) = serde_json::from_slice::<(Spec, Identity)>(&json) else { return Ok(None) };
    let has_exited = identity.read_leader()?.is_none();

    Ok(Some(Entry {
        spec,
        is_stopping: state != RUNNING,
        is_signalled: state == STOPPING,
        has_exited,
        is_gone: has_exited && identity.is_gone(),
        identity,
    }))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use seawall_testkit::wait::eventually_blocking;
    use serde_json::json;

    use super::super::procfs::Stat;
    use super::*;

    #[test]
    fn stopped_process_continues_when_its_drain_starts() {
        let dir = tempfile::tempdir().unwrap();
        let table = Table(dir.path().to_owned());
        let addr = SocketAddr::from(([127, 0, 0, 1], 40_000));
        let spec = Spec::system("a1".to_owned(), "web".to_owned(), addr, Duration::ZERO);
        let command = vec!["sh".into(), "-c".into(), "kill -STOP $$; exit 3".into()];
        let program = Program { command, ..Program::default() };

        let entry = table.start(spec, program, tempfile::tempfile().unwrap()).unwrap();
        eventually_blocking("it stops", || entry.identity.leader().unwrap().is_stopped);

        assert!(table.mark_draining(&entry).unwrap());
        eventually_blocking("it exits", || entry.identity.is_gone());
        assert_eq!(process::describe_exit(entry.identity.reap()), "exited with status 3");
    }

    /// Runs the test `name` in a process of its own, because a limit applies to a whole process. False in that process.
    fn has_passed_in_child(name: &str) -> bool {
        const IS_CHILD: &str = "SEAWALL_TEST_IS_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            return false;
        }

        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test.arg(name).env(IS_CHILD, "1").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        true
    }

    fn exhaust_file_descriptors() -> Vec<File> {
        setrlimit(Resource::Nofile, Rlimit { current: Some(64), ..getrlimit(Resource::Nofile) }).unwrap();
        std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
    }

    #[test]
    fn signal_fails_without_file_descriptors_and_is_sent_later() {
        if has_passed_in_child("signal_fails_without_file_descriptors_and_is_sent_later") {
            return;
        }

        let dir = tempfile::tempdir().unwrap();
        let table = Table(dir.path().to_owned());
        let addr = SocketAddr::from(([127, 0, 0, 1], 40_000));
        let spec = Spec::system("a1".to_owned(), "web".to_owned(), addr, Duration::ZERO);
        let program = Program { command: vec!["sleep".into(), "60".into()], ..Program::default() };
        let entry = table.start(spec, program, tempfile::tempfile().unwrap()).unwrap();

        let held = exhaust_file_descriptors();
        let is_gone = entry.identity.is_gone();
        let terminated = table.terminate(&entry);
        drop(held);
        assert!(!is_gone);
        assert!(terminated.is_err());

        table.terminate(&entry).unwrap();
        eventually_blocking("it exits", || entry.identity.is_gone());
        assert_eq!(process::describe_exit(entry.identity.reap()), "was killed by signal 15 (SIGTERM)");
    }

    #[test]
    fn lack_of_file_descriptors_is_not_taken_for_an_exit() {
        if has_passed_in_child("lack_of_file_descriptors_is_not_taken_for_an_exit") {
            return;
        }

        let dir = tempfile::tempdir().unwrap();
        let table = Table(dir.path().to_owned());
        let addr = SocketAddr::from(([127, 0, 0, 1], 40_000));
        let spec = Spec::system("a1".to_owned(), "web".to_owned(), addr, Duration::ZERO);
        let program = Program { command: vec!["sleep".into(), "60".into()], ..Program::default() };
        let entry = table.start(spec, program, tempfile::tempfile().unwrap()).unwrap();

        let mut held = exhaust_file_descriptors();
        let leader = entry.identity.read_leader();
        let is_from_this_boot = entry.identity.is_from_this_boot();

        // One descriptor is enough for the directory, but not for its files.
        drop(held.pop());
        let listed = table.list();

        drop(held);
        table.kill(&entry).unwrap();
        assert!(leader.is_err(), "{leader:?}");
        assert!(is_from_this_boot);
        assert!(listed.is_err(), "{listed:?}");
    }

    #[test]
    fn entry_of_release_0_2_0_is_adopted() {
        let dir = tempfile::tempdir().unwrap();
        let table = Table(dir.path().to_owned());
        let own = Stat::of(std::process::id()).unwrap();
        let drain = json!({ "secs": 30, "nanos": 0 });
        let stored = json!([
            { "id": "a1", "group": "web", "addr": "127.0.0.1:40000", "is_foreign": true, "drain": drain },
            { "pid": own.pid, "started": own.started, "boot": procfs::boot_id() },
        ]);
        fs::write(dir.path().join("a1.running"), stored.to_string()).unwrap();

        table.upgrade().unwrap();
        let entry = table.list().unwrap().remove(0);

        assert!(!entry.has_exited && !entry.is_stopping);
        assert_eq!(entry.spec.service_name(), "web");
        assert_eq!(entry.identity.session, Some(own.session));
    }
}
