//! Patroni and its PostgreSQL on a host, installed from a directory that `seawall cluster init` wrote.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use super::host::spawn;
use super::postgres::system_user;
use super::program::{MOUNT, NSENTER, PATRONI, POSTGRES, SETPRIV, UNSHARE};
use super::{Host, RigError};
use crate::fault::process::Process;

/// Gives Patroni its own copies of the directories that its configuration names, so that the configuration needs no
/// change and the machine's are not touched, nor is its watchdog. Takes `mount`, the host's directory, the owner and
/// a command line. The shell stays, as the process that adopts PostgreSQL.
const BOOT: &str = r#"set -e
"$0" --no-mtab --bind "$1/patroni" /etc/patroni
"$0" --no-mtab --bind "$1/postgresql" /var/lib/postgresql
if [ -d /var/lib/pgbackrest ]; then "$0" --no-mtab --bind "$1/pgbackrest" /var/lib/pgbackrest; fi
"$0" --no-mtab --types tmpfs none /run
"$0" --no-mtab --types tmpfs none /dev/shm
if [ -e /dev/watchdog ]; then "$0" --no-mtab --bind -o ro /etc/passwd /dev/watchdog; fi
mkdir /run/postgresql
chown "$2" /run/postgresql
shift 2
cd /
"$@" &
wait $!"#;

/// What Debian's units do: one Patroni for each file, with the variables of `env.conf`. Takes the path of `patroni`.
const START: &str = r#"set -a
if [ -e /etc/patroni/env.conf ]; then . /etc/patroni/env.conf; fi
for config in /etc/patroni/*.yml; do "$0" "$config" & done
wait"#;

/// What [`BOOT`] mounts from the host's directory.
const DIRECTORIES: [&str; 3] = ["patroni", "postgresql", "pgbackrest"];

/// A member, with its log and PostgreSQL's in `patroni.stderr` in the host's directory. Dropping it kills both.
pub struct Patroni {
    host: Host,
    /// The parent of a process namespace, which ends with it.
    process: Process,
    /// A directory of release 0.2.0 has none.
    _relay: Option<Process>,
}

impl Patroni {
    /// The port of the REST API.
    pub const API_PORT: u16 = 8008;

    /// The value for `--postgres-bin-dir` on this machine.
    pub fn bin_dir() -> Result<PathBuf, RigError> {
        Ok(POSTGRES.find()?.with_file_name(""))
    }

    /// Copies the files in `config` to the host, and starts Patroni there without waiting for it. It finds the data
    /// of an earlier start. `seawall` is the binary that runs its relay to the registry.
    pub fn start(host: &Host, config: &Path, seawall: &Path) -> Result<Patroni, RigError> {
        let (uid, gid) = system_user()?;
        let mut command = boot(host, config)?;
        command.arg(SETPRIV.find()?);
        // PATRONI_* and PG* variables would override the configuration.
        command.args([&format!("--reuid={uid}"), &format!("--regid={gid}"), "--clear-groups", "--reset-env"]);
        command.args(["/bin/sh", "-c", START]).arg(PATRONI.find()?);
        let relay = start_relay(host, seawall)?;
        Ok(Patroni { host: host.clone(), process: spawn("patroni", &command, host.dir())?, _relay: relay })
    }

    /// Starts `program` as root in place of Patroni, with the files that Patroni would see.
    pub fn start_instead(
        host: &Host,
        config: &Path,
        name: &str,
        program: &Path,
        args: &[&str],
    ) -> Result<Process, RigError> {
        spawn(name, boot(host, config)?.arg(program).args(args), host.dir())
    }

    /// Starts `program` as root, with the files, sockets and processes that this member sees.
    pub fn start_beside(&self, name: &str, program: &Path, args: &[&str]) -> Result<Process, RigError> {
        let shell = children(self.process.pid()).pop().ok_or_else(|| self.not_running())?;
        let mut command = Command::new(NSENTER.find()?);
        command.args(["--target", &shell.to_string(), "--mount", "--net", "--ipc", "--pid"]);
        spawn(name, command.arg(program).args(args), self.host.dir())
    }

    /// Deletes what Patroni and pgBackRest have stored on a host whose processes have ended.
    pub fn erase(host: &Host) -> Result<(), RigError> {
        let erase = |name: &&str| fs::remove_dir_all(host.dir().join(name));
        DIRECTORIES.iter().try_for_each(erase).map_err(RigError::io("delete Patroni's directories"))
    }

    fn not_running(&self) -> RigError {
        RigError::Invalid(format!("Patroni does not run on {}", self.host.name()))
    }

    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Sends SIGSTOP to Patroni alone, so that PostgreSQL keeps its role. [`Host::resume`] ends it.
    pub fn pause(&self) -> Result<(), RigError> {
        let is_patroni =
            |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "patroni\n");
        // Below the shells of `BOOT` and `START`.
        let shells = children(self.process.pid()).into_iter().flat_map(children);
        let found = shells.flat_map(children).find(is_patroni);
        let pid = found.and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid = pid.ok_or_else(|| self.not_running())?;
        kill_process(pid, Signal::STOP).map_err(|error| RigError::io("stop Patroni")(error.into()))
    }
}

/// Copies the files in `config` to the host, and returns [`BOOT`] without its command line.
fn boot(host: &Host, config: &Path) -> Result<Command, RigError> {
    let (uid, gid) = system_user()?;
    let install = || {
        for dir in DIRECTORIES.map(|name| host.dir().join(name)) {
            fs::create_dir_all(&dir)?;
            chown(dir, Some(uid), Some(gid))?;
        }
        fs::read_dir(config)?.try_for_each(|entry| {
            let entry = entry?;
            let copy = host.dir().join("patroni").join(entry.file_name());
            fs::copy(entry.path(), &copy)?;
            chown(copy, Some(uid), Some(gid))
        })
    };
    install().map_err(RigError::io(format!("install {}", config.display())))?;
    let mut command = host.command(UNSHARE.find()?);
    command.args(["--ipc", "--pid", "--mount-proc", "--kill-child", "/bin/sh", "-c", BOOT]);
    command.arg(MOUNT.find()?).arg(host.dir()).arg(format!("{uid}:{gid}"));
    Ok(command)
}

fn start_relay(host: &Host, seawall: &Path) -> Result<Option<Process>, RigError> {
    let registries = host.dir().join("patroni/registries");
    let mut command = host.command(seawall);
    command.args(["cluster", "relay", "--registries-file"]).arg(&registries);
    command.arg("--ca-file").arg(registries.with_file_name("ca.pem"));
    registries.exists().then(|| spawn("relay", &command, host.dir())).transpose()
}

fn children(pid: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}
