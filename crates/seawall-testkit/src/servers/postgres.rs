//! PostgreSQL, as it comes with Debian: a new cluster, durable as by default (`fsync` and synchronous commits on).
//!
//! It refuses to run as root; then it runs as Debian's `postgres` (or `nobody`, where there is none), and the folder
//! is given to that user. Clients come by TCP, as to everybody else, and need no password: it listens on 127.0.0.1
//! alone, for as long as a bench lasts.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::process::{Pid, Signal, getuid, kill_process};
use seawall_drill::fault::process::{Process, Spec};
use tempfile::TempDir;

use super::memory::within;
use super::program::{BASEBACKUP, INITDB, POSTGRES, PSQL, Program, SETPRIV, pinned, postgres_folders};
use super::{LOOK_EVERY, READY_WITHIN, STOP_WITHIN, Server, Stop, folder, free_address, stop};
use crate::ServerError;

/// The user clients name; the cluster knows no other.
pub const USER: &str = "bench";
/// Hang guard for making a cluster or copying one, which takes a second or two.
const MAKE_WITHIN: Duration = Duration::from_secs(60);
/// Whose rights it may have instead of root's.
const USERS: [&str; 2] = ["postgres", "nobody"];

/// Starts a new cluster on a free port, tied to `core` if one is given; its processes together are held to `group`,
/// if there is one.
///
/// # Errors
/// When it is not installed, or does not get ready; then with its own words.
pub async fn start(core: Option<u32>, group: Option<&Path>) -> Result<Server, ServerError> {
    let binary = POSTGRES.find_among(postgres_folders())?;
    let (folder, user) = own_folder()?;
    let data = folder.path().join("data");
    copy_template(folder.path(), &data, user).await?;
    let address = free_address()?;
    let args = arguments(folder.path(), &data, address, &[]);
    let command = as_user(user, pinned(&binary, args, core))?;
    let accepting = &[address];
    let mut server =
        Server::start_listening("postgres", within(group, command), folder, address, accepting).await?;
    server.stop = Stop::Asked;
    until_ready(&data, &mut server.process).await.map(|()| server)
}

/// A cluster that may be stopped, started again and copied, for tests of what others do meanwhile. Dropping it ends it
/// and removes its folder.
#[derive(Debug)]
pub struct Cluster {
    /// None while it is stopped.
    process: Option<Process>,
    data: PathBuf,
    settings: Vec<String>,
    address: SocketAddr,
    user: Option<(u32, u32)>,
    folder: TempDir,
}

impl Cluster {
    /// Makes and starts one, with `name=value` settings on top of the defaults.
    ///
    /// # Errors
    /// As for [`start`].
    pub async fn start_new(settings: &[&str]) -> Result<Cluster, ServerError> {
        let (folder, user) = own_folder()?;
        let data = folder.path().join("data");
        copy_template(folder.path(), &data, user).await?;
        Cluster::begin(folder, user, settings).await
    }

    /// Makes a standby that follows this one and calls itself `name`, and starts it.
    ///
    /// # Errors
    /// As for [`start`].
    pub async fn start_standby(&self, name: &str, settings: &[&str]) -> Result<Cluster, ServerError> {
        let (folder, user) = own_folder()?;
        let data = folder.path().join("data");
        let primary =
            format!("host=127.0.0.1 port={} user={USER} application_name={name}", self.address.port());
        let args =
            ["--checkpoint=fast", "--write-recovery-conf", "--no-sync", "--dbname"].map(OsString::from);
        let args = args.into_iter().chain([primary.into(), "--pgdata".into(), data.into()]).collect();
        run(BASEBACKUP, folder.path(), user, args).await?;
        Cluster::begin(folder, user, settings).await
    }

    async fn begin(
        folder: TempDir,
        user: Option<(u32, u32)>,
        settings: &[&str],
    ) -> Result<Cluster, ServerError> {
        let (data, address) = (folder.path().join("data"), free_address()?);
        let settings = settings.iter().map(|&s| s.to_owned()).collect();
        let mut cluster = Cluster { process: None, data, settings, address, user, folder };
        cluster.start().await?;
        Ok(cluster)
    }

    /// Starts it again where it was.
    ///
    /// # Errors
    /// When it does not get ready.
    pub async fn start(&mut self) -> Result<(), ServerError> {
        let binary = POSTGRES.find_among(postgres_folders())?;
        let args = arguments(self.folder.path(), &self.data, self.address, &self.settings);
        let (binary, args) = as_user(self.user, (binary, args))?;
        let folder = self.folder.path().to_owned();
        let spec = Spec { name: "postgres".to_owned(), binary, args, env: Vec::new(), folder };
        let process = self.process.insert(Process::start(&spec)?);
        until_ready(&self.data, process).await
    }

    /// Ends it at once, as a crash would: what was not committed is gone, and nobody is told.
    ///
    /// # Errors
    /// When it does not end.
    pub async fn crash(&mut self) -> Result<(), ServerError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.quit()?;
        process.ended(STOP_WITHIN).await?;
        Ok(())
    }

    /// Stops all its processes where they are, or lets them go on: it accepts connections and answers nothing.
    ///
    /// # Errors
    /// When it is not running.
    pub fn freeze(&mut self, frozen: bool) -> Result<(), ServerError> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let pid = process.pid();
        // First the one that makes the others.
        if frozen {
            process.pause()?
        } else {
            process.resume()?
        };
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let children = children.map_err(ServerError::io("list the processes of PostgreSQL"))?;
        let signal = if frozen { Signal::STOP } else { Signal::CONT };
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            // One that has just ended needs no signal.
            let _ = kill_process(child, signal);
        }
        Ok(())
    }

    /// As clients write it down: a database that every cluster has.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://{USER}@{}/postgres", self.address)
    }

    /// Runs an SQL script through `psql` and returns the rows it prints, without headers. Stops at the first error.
    ///
    /// # Errors
    /// When `psql` is not installed or a statement fails.
    pub fn psql(&self, script: &[u8]) -> Result<String, ServerError> {
        let file = self.folder.path().join("script.sql");
        fs::write(&file, script).map_err(ServerError::io("write an SQL script"))?;
        let mut psql = Command::new(PSQL.find_among(postgres_folders())?);
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"]);
        output_of(psql.arg("--file").arg(file).arg(self.url()))
    }

    /// Whose passwords it asks for from its next start on, such as `host all guest 127.0.0.1/32 scram-sha-256`.
    ///
    /// # Errors
    /// When its file cannot be written.
    pub fn set_access(&self, lines: &str) -> Result<(), ServerError> {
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

/// A new folder that belongs to whoever the server runs as.
fn own_folder() -> Result<(TempDir, Option<(u32, u32)>), ServerError> {
    let (folder, user) = (folder()?, other_user()?);
    if let Some((uid, gid)) = user {
        chown(folder.path(), Some(uid), Some(gid)).map_err(ServerError::io("give a folder to PostgreSQL"))?;
    }
    Ok((folder, user))
}

/// Fills `data` with an empty cluster. `initdb` costs far more CPU than a copy, so its first result is kept
/// as a template beside the running executable, where `cargo clean` removes it.
async fn copy_template(folder: &Path, data: &Path, user: Option<(u32, u32)>) -> Result<(), ServerError> {
    let template = template_path(user)?;
    if template.exists() {
        return copy(&template, data);
    }
    initdb(folder, data, user).await?;
    // Concurrent tests may all get here. The first rename wins, and no test sees half a template.
    // Beside a read-only executable there is no template, and every cluster runs `initdb`.
    let Some(Ok(staging)) = template.parent().map(tempfile::tempdir_in) else { return Ok(()) };
    let staged = staging.path().join("data");
    copy(data, &staged)?;
    drop(fs::rename(&staged, &template));
    Ok(())
}

/// The name changes with the installed server and with the user that owns the files.
fn template_path(user: Option<(u32, u32)>) -> Result<PathBuf, ServerError> {
    let server = fs::metadata(POSTGRES.find_among(postgres_folders())?);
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

async fn initdb(folder: &Path, data: &Path, user: Option<(u32, u32)>) -> Result<(), ServerError> {
    let make = ["--no-sync", "--no-instructions", "--auth=trust", "--encoding=UTF8", "--locale=C"];
    let mut args: Vec<OsString> = make.into_iter().map(Into::into).collect();
    args.extend(["--username".into(), USER.into(), "--pgdata".into(), data.into()]);
    run(INITDB, folder, user, args).await
}

/// Runs a program of PostgreSQL's to its end.
async fn run(
    program: Program,
    folder: &Path,
    user: Option<(u32, u32)>,
    args: Vec<OsString>,
) -> Result<(), ServerError> {
    let (binary, args) = as_user(user, (program.find_among(postgres_folders())?, args))?;
    let (name, folder) = (program.name.to_owned(), folder.to_owned());
    let spec = Spec { name: name.clone(), binary, args, env: Vec::new(), folder: folder.clone() };
    let status = Process::start(&spec)?.ended(MAKE_WITHIN).await?;
    if !status.success() {
        let path = folder.join(format!("{name}.stderr"));
        let output = fs::read_to_string(&path).map_err(ServerError::io("read what a program said"))?;
        return Err(ServerError::Failed { name, status, output });
    }
    Ok(())
}

fn arguments(folder: &Path, data: &Path, address: SocketAddr, settings: &[String]) -> Vec<OsString> {
    let own = [
        "listen_addresses=127.0.0.1".to_owned(),
        format!("port={}", address.port()),
        format!("unix_socket_directories={}", folder.display()),
        "max_connections=200".to_owned(),
    ];
    let settings = own.iter().chain(settings).flat_map(|setting| ["-c".into(), setting.into()]);
    ["-D".into(), data.into()].into_iter().chain(settings).collect()
}

/// Waits until it serves: it accepts connections before it can, and says the rest in a file.
async fn until_ready(data: &Path, process: &mut Process) -> Result<(), ServerError> {
    let starting = async {
        while !is_ready(data) {
            process.alive()?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok::<_, ServerError>(())
    };
    tokio::time::timeout(READY_WITHIN, starting).await.unwrap_or_else(|_| {
        let what = "wait for PostgreSQL to serve".to_owned();
        Err(ServerError::Io { what, source: ErrorKind::TimedOut.into() })
    })
}

/// Whether the server of this folder serves: the eighth line of its file says so.
fn is_ready(data: &Path) -> bool {
    let text = fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
    text.lines().nth(7).is_some_and(|status| status.trim() == "ready")
}

/// User and group that it may run as, where we are root.
fn other_user() -> Result<Option<(u32, u32)>, ServerError> {
    let me = fs::metadata("/proc/self").map_err(ServerError::io("ask who we are"))?;
    if me.uid() != 0 {
        return Ok(None);
    }
    let list = fs::read_to_string("/etc/passwd").map_err(ServerError::io("read /etc/passwd"))?;
    let found = USERS.iter().find_map(|name| user_in(&list, name));
    found.map(Some).ok_or(ServerError::Unreadable { what: "the user postgres or nobody", found: list })
}

/// User and group of `name` in the text of `/etc/passwd`.
fn user_in(list: &str, name: &str) -> Option<(u32, u32)> {
    let line = list.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut fields = line.split(':').skip(2);
    let mut number = || fields.next()?.parse().ok();
    Some((number()?, number()?))
}

/// The command that runs another as `user`; it replaces itself, so the process id stays.
fn as_user(
    user: Option<(u32, u32)>,
    (binary, args): (PathBuf, Vec<OsString>),
) -> Result<(PathBuf, Vec<OsString>), ServerError> {
    let Some((uid, gid)) = user else { return Ok((binary, args)) };
    let own = [format!("--reuid={uid}"), format!("--regid={gid}"), "--clear-groups".to_owned()];
    let own = own.into_iter().map(OsString::from).chain([binary.into()]);
    Ok((SETPRIV.find()?, own.chain(args).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_the_whole_name() {
        let list =
            "root:x:0:0:root:/:/bin/sh\npostgresql:x:7:8::/:\npostgres:x:101:104:PostgreSQL:/var:/bin/sh\n";
        assert_eq!(user_in(list, "postgres"), Some((101, 104)));
        assert_eq!(user_in(list, "nobody"), None);
    }
}
