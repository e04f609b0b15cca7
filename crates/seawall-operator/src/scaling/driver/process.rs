//! A process group that outlives the operator, and that a later operator can recognise and signal.
//!
//! A process id alone is not enough, because the kernel reuses it. Together with the start time and the boot id it
//! names one process for ever. The group has its leader's id, which is not reused while one member lives. Once the
//! leader is gone, the members must also be in its session: a daemon that got the id later has a session of its own.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpid};
use serde::{Deserialize, Serialize};

use super::environment::Environment;
use super::procfs::{self, Stat};
use super::user::User;

/// Waits for a line before it runs the command. If the operator dies before it has saved the identity, the pipe
/// closes and nothing runs, so no process is ever left that no operator knows.
const GATE: &str = r#"read -r _ && exec "$@" </dev/null"#;

#[derive(Default)]
pub(super) struct Program {
    pub(super) command: Vec<OsString>,
    pub(super) environment: Environment,
    pub(super) dir: Option<PathBuf>,
    pub(super) user: Option<User>,
    /// Whether it inherits Seawall's ambient capabilities. With `CAP_SETUID`, an application could become root.
    pub(super) keeps_capabilities: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::scaling) struct Identity {
    pub(super) pid: u32,
    /// In clock ticks since the boot.
    started: u64,
    boot: String,
    /// Release 0.2.0 did not store it.
    pub(super) session: Option<u32>,
}

impl Identity {
    fn of(pid: u32) -> Option<Identity> {
        let stat = Stat::of(pid)?;
        Some(Identity { pid, started: stat.started, boot: procfs::boot_id(), session: Some(stat.session) })
    }

    pub(super) fn is_from_this_boot(&self) -> bool {
        self.boot == procfs::boot_id()
    }

    /// In a container, a unit with a `/proc` of its own sees the host's boot id, and `apps stop` the container's.
    fn has_boot_of(&self, process: &Stat) -> bool {
        self.is_from_this_boot() || procfs::boot_id_seen_by(process.pid).as_ref() == Some(&self.boot)
    }

    /// `None` once it has exited.
    pub(super) fn leader(&self) -> Option<Stat> {
        self.read_leader().ok()?
    }

    /// Fails if it cannot tell whether the leader has exited.
    pub(super) fn read_leader(&self) -> io::Result<Option<Stat>> {
        let stat = Stat::read(self.pid)?;
        Ok(stat.filter(|stat| stat.started == self.started && !stat.is_zombie && self.has_boot_of(stat)))
    }

    /// The group's processes, zombies included.
    pub(super) fn members(&self) -> Vec<Stat> {
        self.read_members().unwrap_or_default()
    }

    fn read_members(&self) -> io::Result<Vec<Stat>> {
        let may_exist =
            to_pid(self.pid).is_some_and(|group| test_kill_process_group(group) != Err(Errno::SRCH));
        if may_exist { Ok(self.members_among(&Stat::read_all()?)) } else { Ok(Vec::new()) }
    }

    pub(super) fn members_among(&self, all: &[Stat]) -> Vec<Stat> {
        let members: Vec<Stat> = all.iter().filter(|stat| stat.group == self.pid).copied().collect();
        let is_same_group = match all.iter().find(|stat| stat.pid == self.pid) {
            Some(leader) => leader.started == self.started,
            None => members.iter().all(|member| Some(member.session) == self.session),
        };
        if is_same_group && members.iter().any(|member| self.has_boot_of(member)) {
            members
        } else {
            Vec::new()
        }
    }

    /// Whether the leader and all other members are known to have exited.
    pub(super) fn is_gone(&self) -> bool {
        self.read_is_gone().unwrap_or(false)
    }

    fn read_is_gone(&self) -> io::Result<bool> {
        Ok(self.read_leader()?.is_none() && self.read_members()?.iter().all(|member| member.is_zombie))
    }

    /// Signals the whole group. Does nothing if it is gone, and fails if it cannot tell.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.read_is_gone()? {
            return Ok(());
        }

        let Some(group) = to_pid(self.pid) else { return Ok(()) };
        match kill_process_group(group, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reaps the members that are children of this process, as orphans are if it is a container's first. Returns the
    /// leader's status if that was among them.
    pub(super) fn reap(&self) -> Option<ExitStatus> {
        let mut leader = None;
        for member in self.members().iter().filter(|member| member.is_zombie) {
            if let Some(pid) = to_pid(member.pid)
                && let Ok(Some((_, status))) = waitpid(Some(pid), WaitOptions::NOHANG)
                && member.pid == self.pid
            {
                leader = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
        leader
    }
}

/// Never 1: a signal to that group goes to every process.
fn to_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().filter(|pid| *pid > 1).and_then(Pid::from_raw)
}

/// Completes "the process …". The status of an adopted process is unknown.
pub(super) fn describe_exit(status: Option<ExitStatus>) -> String {
    let Some(status) = status else { return "exited".to_owned() };
    match status.code() {
        Some(code) => format!("exited with status {code}"),
        None => format!("was killed by {status}").replace("signal:", "signal"),
    }
}

/// Starts the program once `save` has stored its identity. Call [`Identity::reap`] after it has exited.
pub(super) fn spawn(
    program: Program,
    log: File,
    save: impl FnOnce(&Identity) -> io::Result<()>,
) -> io::Result<Identity> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", GATE, "seawall"]).args(program.command);
    shell.env_clear().envs(program.environment);
    // It is not the service manager's main process, and a Ctrl-C at the operator's terminal must not reach it.
    shell.env_remove("NOTIFY_SOCKET").process_group(0);
    shell.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
    if let Some(dir) = program.dir {
        shell.current_dir(dir);
    }
    if let Some(user) = program.user.filter(|user| !user.is_current()) {
        shell.uid(user.uid).gid(user.gid);
    }

    let mut child =
        if program.keeps_capabilities { shell.spawn()? } else { spawn_without_capabilities(shell)? };
    let opened = open_gate(&mut child, save);
    if opened.is_err() {
        // Waiting closes the pipe, which ends the shell.
        child.wait()?;
    }
    opened
}

/// Capabilities belong to a thread, so a new one can give them up without affecting Seawall's other children.
fn spawn_without_capabilities(mut command: Command) -> io::Result<Child> {
    let spawn = move || match rustix::thread::clear_ambient_capability_set() {
        // A kernel that does not know the call has no ambient capabilities.
        Ok(()) | Err(Errno::INVAL) => command.spawn(),
        Err(error) => Err(error.into()),
    };
    std::thread::Builder::new().spawn(spawn)?.join().map_err(|_| io::Error::other("a thread panicked"))?
}

fn open_gate(child: &mut Child, save: impl FnOnce(&Identity) -> io::Result<()>) -> io::Result<Identity> {
    let identity = Identity::of(child.id()).ok_or_else(|| io::Error::other("cannot read /proc"))?;
    save(&identity)?;

    if let Some(mut gate) = child.stdin.take() {
        gate.write_all(b"\n")?;
    }
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use seawall_testkit::wait::eventually_blocking;

    use super::*;

    fn start(script: &str) -> Identity {
        let program =
            Program { command: vec!["sh".into(), "-c".into(), script.into()], ..Program::default() };
        spawn(program, tempfile::tempfile().unwrap(), |_| Ok(())).unwrap()
    }

    #[test]
    fn another_process_with_the_same_id_is_not_signalled() {
        let identity = start("exec sleep 60");
        let earlier = Identity { started: identity.started - 1, ..identity.clone() };
        for other in [earlier, Identity { boot: "before the reboot".to_owned(), ..identity.clone() }] {
            assert!(other.is_gone());
            other.signal(Signal::KILL).unwrap();
        }

        identity.signal(Signal::TERM).unwrap();
        eventually_blocking("it exits", || identity.is_gone());
        assert_eq!(describe_exit(identity.reap()), "was killed by signal 15 (SIGTERM)");
    }

    #[test]
    fn children_of_a_dead_leader_are_recognised_by_their_session() {
        let identity = start("sleep 600 & exit 3");
        eventually_blocking("the leader exits", || identity.leader().is_none());
        assert_eq!(describe_exit(identity.reap()), "exited with status 3");

        assert!(!identity.is_gone());
        assert!(Identity { session: Some(u32::MAX), ..identity.clone() }.is_gone());

        identity.signal(Signal::TERM).unwrap();
        eventually_blocking("the child exits", || identity.is_gone());
    }

    #[test]
    fn command_does_not_run_unless_its_identity_is_saved() {
        let dir = tempfile::tempdir().unwrap();
        let program =
            Program { command: vec!["touch".into(), dir.path().join("ran").into()], ..Program::default() };

        let failed = spawn(program, tempfile::tempfile().unwrap(), |_| Err(io::Error::other("disk full")));

        assert_eq!(failed.unwrap_err().to_string(), "disk full");
        assert!(!dir.path().join("ran").exists());
    }
}
