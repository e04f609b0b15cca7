//! Hosts with systemd and sshd, for testing what an administrator does to real machines.
//!
//! A machine is a `systemd-nspawn` container in its host's network namespace. It has the outer machine's `/usr`, read-only,
//! so it needs no image. All else, including `/usr/local`, is its own and lies in [`Host::dir`].

mod cgroups;
mod ssh;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use self::cgroups::Cgroups;
use super::host::spawn;
use super::program::{self, NSPAWN, PATRONI, PGBACKREST, POSTGRES, SSHD};
use super::{Host, RigError, wait_until};
use crate::fault::process::Process;

/// An administrator's host, which may log in as root on the machines that it boots.
#[derive(Debug, Clone)]
pub struct Machines {
    admin: Host,
    ssh_dir: PathBuf,
    shared_dir: PathBuf,
}

impl Machines {
    /// A directory that all machines share, as if by NFS.
    pub const SHARED_DIR: &str = "/srv/shared";

    pub fn new(admin: &Host) -> Result<Machines, RigError> {
        NSPAWN.find()?;
        SSHD.find()?;
        let ssh_dir = admin.dir().join("ssh");
        ssh::configure(&ssh_dir)?;
        let shared_dir = admin.dir().join("shared");
        fs::create_dir_all(&shared_dir).map_err(RigError::io("create the shared directory"))?;
        Ok(Machines { admin: admin.clone(), ssh_dir, shared_dir })
    }

    /// Boots `host` and waits for its sshd. It finds the files of an earlier boot.
    pub fn boot(&self, host: &Host) -> Result<Machine, RigError> {
        let cgroups = Cgroups::create()?;
        let root = host.dir().join("root");
        let mut command = host.command("/bin/sh");
        command.args(["-c", include_str!("boot.sh"), "boot", host.name()]);
        command.args([&root, &self.ssh_dir, &self.shared_dir]).args(cgroups.dirs());
        let process = spawn("machine", &command, host.dir())?;

        let mut machine =
            Machine { machines: self.clone(), host: host.clone(), root, process, _cgroups: cgroups };
        wait_until(&format!("{} accepts a login", host.name()), || {
            machine.process.check_alive()?;
            Ok(machine.run("true").is_ok())
        })?;
        Ok(machine)
    }

    /// A command on the administrator's host. The `ssh` and `scp` in its `PATH` reach the machines, and ignore the user's
    /// own keys and configuration.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut path = OsString::from("PATH=");
        path.push(&self.ssh_dir);
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = self.admin.command("env");
        command.arg(path).arg(program);
        command
    }

    /// Starts a [`Machines::command`] in the background, as [`Host::start`] does.
    pub fn start(&self, name: &str, program: impl AsRef<OsStr>, args: &[&str]) -> Result<Process, RigError> {
        spawn(name, self.command(program).args(args), self.admin.dir())
    }
}

/// Dropping it kills its processes, and leaves its journal in `journal.stdout` in the host's directory.
#[derive(Debug)]
pub struct Machine {
    machines: Machines,
    host: Host,
    root: PathBuf,
    process: Process,
    _cgroups: Cgroups,
}

impl Machine {
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Where the machine's file `path` is on the outer machine.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.strip_prefix("/usr/").unwrap_or(path).trim_start_matches('/'))
    }

    /// Runs a shell script as root until its first failure, and returns its output.
    pub fn run(&self, script: &str) -> Result<String, RigError> {
        let mut ssh = self.machines.command("ssh");
        ssh.arg(self.host.name()).arg(format!("set -e\n{script}"));
        program::output(&format!("ssh {}", self.host.name()), &mut ssh)
    }

    /// Has the effect of `apt-get install postgresql patroni pgbackrest`.
    pub fn install_postgres(&self) -> Result<(), RigError> {
        for program in [POSTGRES, PATRONI, PGBACKREST] {
            program.find()?;
        }
        self.run(include_str!("postgres.sh")).map(drop)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // A failure here must not hide the result of the test.
        drop(self.host.kill());
        let mut journal = Command::new("journalctl");
        journal.args(["--output=short-precise", "--directory"]).arg(self.path("/var/log/journal"));
        if let Ok(text) = program::output("journalctl", &mut journal) {
            drop(fs::write(self.host.dir().join("journal.stdout"), text));
        }
    }
}
