//! `seawall cluster renew-database`: keeps a database host's certificate current.
//!
//! Seawall renews its own certificates in memory. PostgreSQL and Patroni need a new file, and a signal.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use seawall_deploy::directory;
use seawall_net::clock::SystemClock;
use seawall_net::file::{Durability, Replacement, unique_temporary};
use seawall_net::tls::renewal;
use seawall_policy::Clock;

use super::disk_report;
use crate::exit::Failure;

/// Longer than Patroni takes to reload, and well within a third of the shortest lifetime.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Patroni 3.0 keeps its REST API's old certificate in a reload that also finds a changed configuration.
const RELOADS_PER_CHANGE: u32 = 2;

#[derive(Args)]
pub(crate) struct RenewerArgs {
    /// The certificate, in the directory of Patroni's configuration
    #[arg(default_value = "/etc/patroni/server.pem")]
    file: PathBuf,
}

/// Returns only after an error.
pub(super) fn run(args: &RenewerArgs) -> Result<(), Failure> {
    let file = std::path::absolute(&args.file).map_err(|error| Failure::cannot_read(&args.file, error))?;
    let dir = file.parent().unwrap_or(&file);
    // This is the one process of Seawall's that every database host runs as the server's user.
    disk_report::start(dir).map_err(|error| Failure::cannot_read(dir, error))?;

    // Empty at first, because the previous process may have ended between a renewal and its reload.
    let mut seen = String::new();
    let mut reloads_left = 0;
    loop {
        let old = directory::read(&file)?;
        let new = renewal::renew(&old, &file.display().to_string(), SystemClock::new().wall());
        let new = new.map_err(|error| Failure::Failed(error.to_string()))?;

        // Exiting on a full disk would also end the report that says so.
        if let Some(Err(failure)) = new.map(|new| replace(&file, &old, &new)) {
            eprintln!("seawall: warning: {failure}; trying again in {CHECK_INTERVAL:?}");
        }

        let contents = directory::read(&file)?;
        if contents != seen {
            seen = contents;
            reloads_left = RELOADS_PER_CHANGE;
        }
        if reloads_left > 0 {
            reloads_left -= 1;
            reload_patroni(dir)
                .map_err(|error| Failure::Failed(format!("cannot reload Patroni: {error}")))?;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

fn replace(file: &Path, old: &str, new: &str) -> Result<(), Failure> {
    let staged = stage(file, new).map_err(|error| Failure::cannot_write(file, error))?;
    // `cluster apply` may have replaced it during the write.
    if directory::read(file)? == old {
        staged.commit(file, Durability::Unsynced).map_err(|error| Failure::cannot_write(file, error))?;
        eprintln!("renewed {}", file.display());
    }
    Ok(())
}

/// A private file with the owner of `file`, as PostgreSQL requires of a key. It is synced here, so that the
/// rename can follow the caller's check at once.
fn stage(file: &Path, contents: &str) -> io::Result<Replacement> {
    let staged = Replacement::private(unique_temporary(file)?)?;
    fchown(staged.file(), Some(file.metadata()?.uid()), None)?;
    staged.file().write_all(contents.as_bytes())?;
    staged.file().sync_all().map(|()| staged)
}

/// Signals each Patroni whose configuration is in `dir`, and it reloads PostgreSQL. `systemctl reload` would need root.
fn reload_patroni(dir: &Path) -> io::Result<()> {
    for pid in patronis(dir)? {
        match kill_process(pid, Signal::HUP) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A child of Patroni looks like it until it runs its own program, which the signal would then end. If that was to
/// start PostgreSQL, Patroni would wait for it for ever.
fn patronis(dir: &Path) -> io::Result<Vec<Pid>> {
    let processes = fs::read_dir("/proc")?.flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    let is_main = |pid: &i32| {
        parent_if_started_patroni(*pid, dir)
            .is_some_and(|parent| parent_if_started_patroni(parent, dir).is_none())
    };
    Ok(pids.filter(is_main).filter_map(Pid::from_raw).collect())
}

/// The signal would end a Patroni that has no handler yet. Such a one has not read the certificate either.
fn parent_if_started_patroni(pid: i32, dir: &Path) -> Option<i32> {
    let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let status = read("status");
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();

    let handles_hangup = u128::from_str_radix(field("SigCgt:"), 16).is_ok_and(|signals| signals & 1 != 0);
    let is_started_patroni = field("Name:") == "patroni"
        && handles_hangup
        && read("cmdline").split('\0').any(|argument| Path::new(argument).parent() == Some(dir));
    field("PPid:").parse().ok().filter(|_| is_started_patroni)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_child_of_patroni_is_not_signalled() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("patroni");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        // The subshell has its parent's name and arguments. Both end with their input.
        let mut command = Command::new(program);
        command
            .args(["-c", "trap : HUP; (trap : HUP; echo; read line); :"])
            .arg(dir.path().join("config.yml"));
        let mut patroni = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        patroni.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

        assert_eq!(patronis(dir.path()).unwrap(), [Pid::from_child(&patroni)]);
        assert_eq!(patronis(&dir.path().join("other")).unwrap(), []);
        patroni.wait().unwrap();
    }
}
