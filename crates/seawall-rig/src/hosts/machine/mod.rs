//! Hosts with systemd and sshd, for testing what an administrator does to real machines.
//!
//! A machine is a `systemd-nspawn` container in its host's network namespace. It has the outer machine's `/usr`, read-only,
//! so it needs no image. All else, including `/usr/local`, is its own and lies in [`Host::dir`].

mod cgroups;
mod disk;
mod faults;
mod ssh;
mod supervisor;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};

use self::cgroups::Cgroups;
use self::disk::Disk;
pub use self::faults::MachineFault;
use super::host::spawn;
use super::program::{self, GCC, NSPAWN, PATRONI, PGBACKREST, POSTGRES, SSHD};
use super::{Host, RigError, wait_until};
use crate::fault::process::Process;

/// An administrator's host, which may log in as root on the machines that it boots.
#[derive(Debug, Clone)]
pub struct Machines {
    admin: Host,
    ssh_dir: PathBuf,
    shared_dir: PathBuf,
    cpu: Arc<Cgroups>,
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
        Ok(Machines { admin: admin.clone(), ssh_dir, shared_dir, cpu: Arc::new(Cgroups::for_cpu()?) })
    }

    /// Boots `host` and waits for its sshd. It finds the files of an earlier boot.
    pub fn boot(&self, host: &Host) -> Result<Machine, RigError> {
        self.boot_from(host, None)
    }

    /// Boots a new machine that can have a [`MachineFault`]. Its files are in memory and go with it, except `/var/log`.
    pub fn boot_fallible(&self, host: &Host) -> Result<Machine, RigError> {
        GCC.find()?;
        fs::write(host.dir().join("clock.c"), include_str!("clock.c"))
            .map_err(RigError::io("write clock.c"))?;
        self.boot_from(host, Some(Disk::create(&host.dir().join("disk"))?))
    }

    fn boot_from(&self, host: &Host, disk: Option<Disk>) -> Result<Machine, RigError> {
        faults::publish(host.dir(), &[])?;
        let machine = Machine {
            machines: self.clone(),
            host: host.clone(),
            root: disk.as_ref().map_or_else(|| host.dir().join("root"), Disk::root),
            is_off: AtomicBool::new(false),
            state: Mutex::new(State { container: None, disk, faults: Vec::new() }),
        };
        machine.start(&mut machine.state())?;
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
    host: Host,
    root: PathBuf,
    /// Outside the state, which is locked during a boot.
    is_off: AtomicBool,
    state: Mutex<State>,
    /// Dropped after the state, because the group of the CPU can be removed only when it is empty.
    machines: Machines,
}

#[derive(Debug)]
struct State {
    /// `None` while it has no power.
    container: Option<Container>,
    disk: Option<Disk>,
    faults: Vec<MachineFault>,
}

#[derive(Debug)]
struct Container {
    process: Process,
    _cgroups: Cgroups,
}

impl State {
    fn disk(&mut self) -> Result<&mut Disk, RigError> {
        self.disk
            .as_mut()
            .ok_or_else(|| RigError::Invalid("this needs a machine from boot_fallible".to_owned()))
    }
}

impl Machine {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn start(&self, state: &mut State) -> Result<(), RigError> {
        let host = &self.host;
        let device = state.disk.as_mut().map(Disk::device).transpose()?.unwrap_or_default();
        let cgroups = Cgroups::for_services()?;
        let mut command = host.command("/bin/sh");
        command.args(["-c", include_str!("boot.sh"), "boot", host.name(), &device]).arg(host.dir());
        command.args([&self.machines.ssh_dir, &self.machines.shared_dir]).args(cgroups.dirs());
        command.args(self.machines.cpu.dirs());
        let mut container = Container { process: spawn("machine", &command, host.dir())?, _cgroups: cgroups };

        // Asked from inside, because the host may be cut off.
        wait_until(&format!("the sshd of {} listens", host.name()), || {
            container.process.check_alive()?;
            host.enter(|| TcpStream::connect((Ipv4Addr::LOCALHOST, 22)).is_ok())
        })?;
        state.container = Some(container);
        // The next power cut must not take the operating system's own files.
        state.disk.as_mut().map_or(Ok(()), Disk::sync)
    }

    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Where the machine's file `path` is on the outer machine.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        if let Some(log) = path.strip_prefix("/var/log/") {
            return self.host.dir().join("log").join(log);
        }
        self.root.join(path.strip_prefix("/usr/").unwrap_or(path).trim_start_matches('/'))
    }

    /// Runs a shell script as root until its first failure, and returns its output.
    pub fn run(&self, script: &str) -> Result<String, RigError> {
        let mut ssh = self.machines.command("ssh");
        ssh.arg(self.host.name()).arg(format!("set -e\n{script}"));
        program::output(&format!("ssh {}", self.host.name()), &mut ssh)
    }

    /// Has the effect of `apt-get install postgresql patroni pgbackrest`. A fallible machine does not get the
    /// package's own server, which would take most of the time of each reinstallation.
    pub fn install_postgres(&self) -> Result<(), RigError> {
        for program in [POSTGRES, PATRONI, PGBACKREST] {
            program.find()?;
        }
        self.run(include_str!("postgres.sh"))?;
        if self.state().disk.is_none() {
            self.run(include_str!("package_server.sh"))?;
        }
        self.sync()
    }

    /// Makes what has been written survive a power cut.
    pub fn sync(&self) -> Result<(), RigError> {
        self.state().disk.as_mut().map_or(Ok(()), Disk::sync)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // A failure here must not hide the result of the test.
        drop(self.state().disk().and_then(|disk| disk.set_stalled(false)));
        drop(self.host.kill());
        let mut journal = Command::new("journalctl");
        journal.args(["--output=short-precise", "--directory"]).arg(self.path("/var/log/journal"));
        if let Ok(text) = program::output("journalctl", &mut journal) {
            drop(fs::write(self.host.dir().join("journal.stdout"), text));
        }
    }
}
