//! Starts PostgreSQL: [`start`] with its default durability, for benchmarks, and a [`Cluster`] for tests.
//!
//! PostgreSQL refuses to run as root, so under root it runs as `postgres` (or else `nobody`), which then owns
//! the directory. Clients connect by TCP, as to the other servers, and need no password: it listens only on
//! 127.0.0.1 and only during the test.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::process::{Pid, Signal, getuid, kill_process};
use seawall_rig::fault::process::Process;
use tempfile::TempDir;

use super::memory::in_cgroup;
use super::program::{BASEBACKUP, INITDB, POSTGRES, PSQL, Program, SETPRIV, pinned};
use super::{CommandLine, Server, StopMode, free_address, spec, stop, temp_dir, wait_until};
use crate::ServerError;
use crate::wait::{HANG, eventually_blocking};

/// The cluster's only database user.
pub const USER: &str = "bench";
/// Only catches a hang: creating or copying a cluster takes a second or two.
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
/// System users to run as instead of root, in order of preference.
const USERS: [&str; 2] = ["postgres", "nobody"];

/// A uid and a gid.
pub(super) type UserIds = (u32, u32);

/// Starts a new cluster on a free port, pinned to `core` and inside the cgroup `group` if given.
pub async fn start(core: Option<u32>, group: Option<&Path>) -> Result<Server, ServerError> {
    let binary = POSTGRES.find()?;
    let (dir, user) = owned_temp_dir()?;
    let data = dir.path().join("data");
    copy_template(dir.path(), &data, user).await?;
    let address = free_address()?;
    let args = arguments(dir.path(), &data, address, &[]);
    let command = as_user(user, pinned(&binary, args, core))?;
    let accepting = &[address];
    let mut server =
        Server::start_listening("postgres", in_cgroup(group, command), dir, address, accepting).await?;
    server.stop = StopMode::Graceful;
    wait_until_ready(&data, &mut server.process).await.map(|()| server)
}

/// A cluster that tests can crash, restart and replicate. Dropping it stops it and removes its directory.
///
/// It runs with `fsync=off`, since the crash of a process loses nothing that it has written.
#[derive(Debug)]
pub struct Cluster {
    /// None while it is stopped.
    process: Option<Process>,
    data: PathBuf,
    settings: Vec<String>,
    address: SocketAddr,
    user: Option<UserIds>,
    dir: TempDir,
}

impl Cluster {
    /// Creates and starts a cluster, with `name=value` settings on top of the defaults.
    pub async fn start_new(settings: &[&str]) -> Result<Cluster, ServerError> {
        let (dir, user) = owned_temp_dir()?;
        let data = dir.path().join("data");
        copy_template(dir.path(), &data, user).await?;
        Cluster::launch(dir, user, settings).await
    }

    /// Creates and starts a standby of this cluster, with the application name `name`.
    pub async fn start_standby(&self, name: &str, settings: &[&str]) -> Result<Cluster, ServerError> {
        let (dir, user) = owned_temp_dir()?;
        let data = dir.path().join("data");
        let primary =
            format!("host=127.0.0.1 port={} user={USER} application_name={name}", self.address.port());
        let args =
            ["--checkpoint=fast", "--write-recovery-conf", "--no-sync", "--dbname"].map(OsString::from);
        let args = args.into_iter().chain([primary.into(), "--pgdata".into(), data.into()]).collect();
        run(BASEBACKUP, dir.path(), user, args).await?;
        Cluster::launch(dir, user, settings).await
    }

    async fn launch(dir: TempDir, user: Option<UserIds>, settings: &[&str]) -> Result<Cluster, ServerError> {
        let (data, address) = (dir.path().join("data"), free_address()?);
        let settings = ["fsync=off"].iter().chain(settings).map(|&s| s.to_owned()).collect();
        let mut cluster = Cluster { process: None, data, settings, address, user, dir };
        cluster.start().await?;
        Ok(cluster)
    }

    /// Restarts it with the same data and port.
    pub async fn start(&mut self) -> Result<(), ServerError> {
        let binary = POSTGRES.find()?;
        let args = arguments(self.dir.path(), &self.data, self.address, &self.settings);
        let spec = spec("postgres", as_user(self.user, (binary, args))?, self.dir.path());
        let process = self.process.insert(Process::start(&spec)?);
        wait_until_ready(&self.data, process).await
    }

    /// Stops it immediately, like a crash: uncommitted work is lost and there is no clean shutdown.
    pub async fn crash(&mut self) -> Result<(), ServerError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.quit()?;
        // PostgreSQL itself waits 5 s before it kills a child that has not exited.
        process.wait_exit(HANG).await?;
        Ok(())
    }

    /// Stops it as `pg_ctl stop` and Patroni do: it ends all sessions, and sends its standbys the rest of the log.
    pub async fn stop(&mut self) -> Result<(), ServerError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.interrupt()?;
        process.wait_exit(HANG).await?;
        Ok(())
    }

    /// Promotes a standby as `pg_ctl promote` does, and waits until it accepts writes. `SELECT pg_promote()` would hold a
    /// snapshot, which stalls the replay of the remaining WAL for up to 30 s and then gets the query cancelled.
    ///
    /// # Panics
    /// If it is stopped, or still in recovery after [`HANG`].
    pub fn promote(&self) {
        let pid = self.process.as_ref().and_then(|process| Pid::from_raw(process.pid().cast_signed()));
        fs::write(self.data.join("promote"), "").expect("the data directory is writable");
        kill_process(pid.expect("the standby is running"), Signal::USR1).expect("the standby is our child");
        eventually_blocking("the standby is promoted", || {
            self.psql(b"SELECT pg_is_in_recovery()").is_ok_and(|output| output == "f\n")
        });
    }

    /// Pauses or resumes all its processes. While frozen, it accepts connections but never responds.
    pub fn freeze(&mut self, frozen: bool) -> Result<(), ServerError> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let pid = process.pid();
        // The postmaster first, so that it forks no new children.
        if frozen {
            process.pause()?
        } else {
            process.resume()?
        };
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let children = children.map_err(ServerError::io("list the processes of PostgreSQL"))?;
        let signal = if frozen { Signal::STOP } else { Signal::CONT };
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            // The child may have just exited.
            let _ = kill_process(child, signal);
        }
        Ok(())
    }

    /// The address it listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The connection URL of the default `postgres` database.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://{USER}@{}/postgres", self.address)
    }

    /// Runs an SQL script through `psql` and returns the rows it prints, without headers. Stops at the first error.
    pub fn psql(&self, script: &[u8]) -> Result<String, ServerError> {
        let file = self.dir.path().join("script.sql");
        fs::write(&file, script).map_err(ServerError::io("write an SQL script"))?;
        let mut psql = Command::new(PSQL.find()?);
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]);
        output_of(psql.arg("--file").arg(file).arg(self.url()))
    }

    /// Replaces `pg_hba.conf` for the next start, with lines such as `host all guest 127.0.0.1/32
    /// scram-sha-256`.
    pub fn set_hba(&self, lines: &str) -> Result<(), ServerError> {
        super::write(&self.data.join("pg_hba.conf"), lines)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            stop(process);
        }
    }
}

/// Creates a temporary directory owned by the user that the server runs as.
pub(super) fn owned_temp_dir() -> Result<(TempDir, Option<UserIds>), ServerError> {
    let (dir, user) = (temp_dir()?, unprivileged_user()?);
    if let Some((uid, gid)) = user {
        chown(dir.path(), Some(uid), Some(gid))
            .map_err(ServerError::io("change the owner of the PostgreSQL directory"))?;
    }
    Ok((dir, user))
}

/// Fills `data` with an empty cluster. `initdb` costs far more CPU than a copy, so its first result is kept
/// as a template beside the running executable, where `cargo clean` removes it.
async fn copy_template(dir: &Path, data: &Path, user: Option<UserIds>) -> Result<(), ServerError> {
    let template = template_path(user)?;
    if template.exists() {
        return copy(&template, data);
    }
    initdb(dir, data, user).await?;
    // Concurrent tests may all get here. The first rename wins, and no test sees half a template.
    // Beside a read-only executable there is no template, and every cluster runs `initdb`.
    let Some(Ok(staging)) = template.parent().map(tempfile::tempdir_in) else { return Ok(()) };
    let staged = staging.path().join("data");
    copy(data, &staged)?;
    drop(fs::rename(&staged, &template));
    Ok(())
}

/// The name changes with the installed server and with the user that owns the files.
fn template_path(user: Option<UserIds>) -> Result<PathBuf, ServerError> {
    let server = fs::metadata(POSTGRES.find()?);
    let installed = server.map_err(ServerError::io("read the date of the PostgreSQL binary"))?.mtime();
    let uid = user.map_or_else(|| getuid().as_raw(), |(uid, _)| uid);
    let executable = std::env::current_exe().map_err(ServerError::io("find the running executable"))?;
    Ok(executable.with_file_name(format!("postgres-template-{installed}-{uid}")))
}

/// Copies a directory with its owners and modes, which PostgreSQL checks.
fn copy(from: &Path, to: &Path) -> Result<(), ServerError> {
    output_of(Command::new("cp").arg("--archive").args([from, to])).map(drop)
}

/// Runs a command to its end and returns its standard output.
fn output_of(command: &mut Command) -> Result<String, ServerError> {
    let name = command.get_program().display().to_string();
    let Output { status, stdout, stderr } =
        command.output().map_err(ServerError::io(format!("run {name}")))?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into_owned());
    }
    Err(ServerError::Failed { name, status, output: String::from_utf8_lossy(&stderr).into_owned() })
}

async fn initdb(dir: &Path, data: &Path, user: Option<UserIds>) -> Result<(), ServerError> {
    let flags = ["--no-sync", "--no-instructions", "--auth=trust", "--encoding=UTF8", "--locale=C"];
    let mut args: Vec<OsString> = flags.into_iter().map(Into::into).collect();
    args.extend(["--username".into(), USER.into(), "--pgdata".into(), data.into()]);
    run(INITDB, dir, user, args).await
}

/// Runs a PostgreSQL tool to completion.
async fn run(
    program: Program,
    dir: &Path,
    user: Option<UserIds>,
    args: Vec<OsString>,
) -> Result<(), ServerError> {
    let command = as_user(user, (program.find()?, args))?;
    let name = program.name.to_owned();
    let status = Process::start(&spec(&name, command, dir))?.wait_exit(CREATE_TIMEOUT).await?;
    if !status.success() {
        let path = dir.join(format!("{name}.stderr"));
        let output = fs::read_to_string(&path).map_err(ServerError::io("read a program's standard error"))?;
        return Err(ServerError::Failed { name, status, output });
    }
    Ok(())
}

fn arguments(dir: &Path, data: &Path, address: SocketAddr, settings: &[String]) -> Vec<OsString> {
    let defaults = [
        "listen_addresses=127.0.0.1".to_owned(),
        format!("port={}", address.port()),
        format!("unix_socket_directories={}", dir.display()),
        "max_connections=200".to_owned(),
    ];
    let settings = defaults.iter().chain(settings).flat_map(|setting| ["-c".into(), setting.into()]);
    ["-D".into(), data.into()].into_iter().chain(settings).collect()
}

/// Waits until the server is ready. It accepts connections earlier, so this polls its pid file.
async fn wait_until_ready(data: &Path, process: &mut Process) -> Result<(), ServerError> {
    wait_until(process, "wait for PostgreSQL to become ready", || async { is_ready(data) }).await
}

/// The eighth line of `postmaster.pid` holds the server's status.
fn is_ready(data: &Path) -> bool {
    let text = fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
    text.lines().nth(7).is_some_and(|status| status.trim() == "ready")
}

/// The uid and gid to run as if this process is root.
fn unprivileged_user() -> Result<Option<UserIds>, ServerError> {
    let me = fs::metadata("/proc/self").map_err(ServerError::io("read the current user id"))?;
    if me.uid() != 0 {
        return Ok(None);
    }
    let passwd = fs::read_to_string("/etc/passwd").map_err(ServerError::io("read /etc/passwd"))?;
    let found = USERS.iter().find_map(|name| find_user(&passwd, name));
    found.map(Some).ok_or(ServerError::Unreadable { expected: "the user postgres or nobody", found: passwd })
}

/// User and group of `name` in the text of `/etc/passwd`.
fn find_user(passwd: &str, name: &str) -> Option<UserIds> {
    let line = passwd.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut fields = line.split(':').skip(2);
    let mut number = || fields.next()?.parse().ok();
    Some((number()?, number()?))
}

/// Wraps a command to run as `user`. `setpriv` execs, so the process id stays the same.
pub(super) fn as_user(
    user: Option<UserIds>,
    (binary, args): CommandLine,
) -> Result<CommandLine, ServerError> {
    let Some((uid, gid)) = user else { return Ok((binary, args)) };
    let prefix = [format!("--reuid={uid}"), format!("--regid={gid}"), "--clear-groups".to_owned()];
    let prefix = prefix.into_iter().map(OsString::from).chain([binary.into()]);
    Ok((SETPRIV.find()?, prefix.chain(args).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_lookup_matches_the_whole_name() {
        let passwd =
            "root:x:0:0:root:/:/bin/sh\npostgresql:x:7:8::/:\npostgres:x:101:104:PostgreSQL:/var:/bin/sh\n";
        assert_eq!(find_user(passwd, "postgres"), Some((101, 104)));
        assert_eq!(find_user(passwd, "nobody"), None);
    }
}
