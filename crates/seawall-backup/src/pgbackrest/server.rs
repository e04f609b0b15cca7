//! Talks to a PostgreSQL server on this host, and runs the private one that recovers a restored directory.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal};
use seawall_net::file::sync_dir;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::Error;
use super::process::{Runner, Running, find, summary};

/// Where `ALTER SYSTEM` stores settings. A server reads it whatever its configuration file.
pub(super) const AUTO_CONF: &str = "postgresql.auto.conf";
const AUTO_CONF_ASIDE: &str = "postgresql.auto.conf.restoring";

/// A running server, reached through its Unix socket.
pub(super) struct Server {
    runner: Runner,
    psql: PathBuf,
    pub(super) socket_dir: String,
    pub(super) port: String,
}

impl Server {
    /// Finds the server of a data directory by its pid file.
    pub(super) fn find(runner: &Runner, data_dir: &Path) -> Result<Server, Error> {
        runner.require_owner(data_dir)?;
        let lines = pid_file(data_dir);
        let [_, _, _, port, socket_dir, ..] = &lines[..] else {
            return Err(Error::NotRunning(data_dir.to_owned()));
        };
        if socket_dir.is_empty() {
            return Err(Error::Setup(
                "pgBackRest needs a Unix socket; set unix_socket_directories".to_owned(),
            ));
        }
        Ok(Server {
            runner: runner.clone(),
            psql: program("psql", data_dir)?,
            // A relative one starts at the data directory.
            socket_dir: data_dir.join(socket_dir).components().collect::<PathBuf>().display().to_string(),
            port: port.clone(),
        })
    }

    /// Runs each of `statements` in a transaction of its own, and returns what they print.
    pub(super) fn execute(&self, database: &str, statements: &[String]) -> Result<String, Error> {
        let commands = statements.iter().flat_map(|sql| ["--command", sql]);
        self.runner.output("psql", self.command(database).args(commands))
    }

    /// The script may hold passwords, so it appears neither in the arguments nor in an error.
    pub(super) fn run_script(&self, script: &Path) -> Result<(), Error> {
        let input = std::fs::File::open(script).map_err(Error::io("read", script))?;
        self.runner
            .output("psql", self.command("postgres").arg("--set=VERBOSITY=terse").stdin(input))
            .map(drop)
    }

    fn command(&self, database: &str) -> std::process::Command {
        let mut psql = self.runner.command(&self.psql);
        psql.args([
            "--no-psqlrc",
            "--no-password",
            "--quiet",
            "--tuples-only",
            "--no-align",
            "--set=ON_ERROR_STOP=1",
        ]);
        psql.envs([
            ("PGHOST", self.socket_dir.as_str()),
            ("PGPORT", &self.port),
            ("PGDATABASE", database),
            ("PGCONNECT_TIMEOUT", "30"),
            ("PGCLIENTENCODING", "UTF8"),
            (
                "PGOPTIONS",
                "-c statement_timeout=60s -c search_path=pg_catalog -c default_transaction_read_only=off",
            ),
        ]);
        psql
    }

    /// The rows of a query, by column name.
    pub(super) fn query<T: DeserializeOwned>(&self, database: &str, sql: &str) -> Result<Vec<T>, Error> {
        let json =
            self.execute(database, &[format!("SELECT coalesce(json_agg(q), '[]') FROM ({sql}) AS q")])?;
        serde_json::from_str(&json)
            .map_err(|error| Error::Output { command: "psql", reason: error.to_string() })
    }
}

/// The lines of `postmaster.pid`: the process id is the first, and the status the eighth.
pub(super) fn pid_file(data_dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    text.lines().map(|line| line.trim().to_owned()).collect()
}

/// The server process of a data directory. Its id may have been reused, but no other process has that working directory.
pub(super) fn postmaster(data_dir: &Path) -> Option<Pid> {
    let pid = Pid::from_raw(pid_file(data_dir).first()?.parse::<u32>().ok()?.try_into().ok()?)?;
    let cwd = fs::read_link(format!("/proc/{}/cwd", pid.as_raw_nonzero())).ok()?;
    (fs::canonicalize(data_dir).ok()? == cwd).then_some(pid)
}

/// Finds a program of the directory's major version where Debian and Red Hat put it, or else in `PATH`.
fn program(name: &str, data_dir: &Path) -> Result<PathBuf, Error> {
    let file = data_dir.join("PG_VERSION");
    let version = fs::read_to_string(&file).map_err(Error::io("read", &file))?;
    let version: u32 = version.trim().parse().unwrap_or(0);
    let dirs =
        [format!("/usr/lib/postgresql/{version}/bin").into(), format!("/usr/pgsql-{version}/bin").into()];
    find(name, &format!("postgresql-{version}"), &dirs)
}

/// A server that recovers a restored directory. It ignores the configuration in the backup, so it has no TCP port,
/// archives nothing, and connects to no other server. Dropping it stops it at once.
pub(super) struct PrivateServer {
    // Field order matters: the process must exit before its socket directory is removed.
    process: Running,
    runner: Runner,
    data_dir: PathBuf,
    _dir: TempDir,
}

impl PrivateServer {
    /// Starts the recovery. `env` is for `restore_command`.
    pub(super) fn start(
        runner: &Runner,
        data_dir: &Path,
        settings: &[(&str, String)],
        env: Vec<(String, String)>,
    ) -> Result<PrivateServer, Error> {
        // In the system's temporary directory, because the path of a socket is limited to 107 bytes.
        let dir = tempfile::Builder::new().prefix("seawall-postgres-").tempdir();
        let dir = dir.map_err(Error::io("create a directory in", &std::env::temp_dir()))?;
        runner.create_dir(dir.path())?;
        let path = |name: &str| dir.path().join(name).display().to_string();
        let own = [
            ("data_directory", data_dir.display().to_string()),
            ("hba_file", path("pg_hba.conf")),
            ("ident_file", path("pg_ident.conf")),
            ("unix_socket_directories", dir.path().display().to_string()),
        ];
        let fixed = [
            ("listen_addresses", ""),
            ("unix_socket_permissions", "0700"),
            // Otherwise recovery needs the primary's limits, and the server is ready before it is promoted.
            ("hot_standby", "off"),
            // With no command, the server marks the new timeline's files for a later archive command.
            ("archive_mode", "on"),
            // A subscription would consume its publisher's changes.
            ("max_logical_replication_workers", "0"),
            ("max_prepared_transactions", "1000"),
            ("autovacuum", "off"),
            ("wal_log_hints", "on"),
            ("log_timezone", "UTC"),
            ("log_line_prefix", ""),
        ];
        let all = own.iter().chain(settings).map(|(name, value)| (*name, value.as_str())).chain(fixed);
        let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "''");
        let text: String = all.map(|(name, value)| format!("{name} = '{}'\n", quoted(value))).collect();
        runner.write(&dir.path().join("postgresql.conf"), &text)?;
        runner.write(&dir.path().join("pg_hba.conf"), "local all all trust\n")?;
        runner.write(&dir.path().join("pg_ident.conf"), "")?;
        runner.write(&data_dir.join("recovery.signal"), "")?;
        rename_if_present(data_dir, AUTO_CONF, AUTO_CONF_ASIDE)?;

        let mut command = runner.command(&program("postgres", data_dir)?);
        let process = Running::start(command.envs(env).arg("-D").arg(dir.path()), Signal::QUIT)?;
        Ok(PrivateServer { process, runner: runner.clone(), data_dir: data_dir.to_owned(), _dir: dir })
    }

    /// Waits for the end of recovery. Returns whether the server was promoted, and its log.
    pub(super) fn recover(&mut self) -> Result<(bool, String), Error> {
        let is_ready = || pid_file(&self.data_dir).get(7).is_some_and(|status| status == "ready");
        let exit = self.runner.wait(&mut self.process, is_ready)?;
        Ok((exit.is_none(), self.process.stderr()?))
    }

    /// Stops it cleanly, and gives the directory its own configuration back.
    pub(super) fn stop(mut self) -> Result<(), Error> {
        self.process.signal(Signal::INT);
        if !self.runner.wait(&mut self.process, || false)?.is_some_and(|status| status.success()) {
            return Err(failure(&self.process.stderr()?));
        }
        rename_if_present(&self.data_dir, AUTO_CONF_ASIDE, AUTO_CONF)?;
        sync_dir(&self.data_dir).map_err(Error::io("sync", &self.data_dir))
    }
}

/// The error of a server that exited with this log.
pub(super) fn failure(log: &str) -> Error {
    let first = ["PANIC:", "FATAL:"].iter().find_map(|level| log.find(level));
    let text = first.map_or(log.lines().next_back().unwrap_or_default(), |at| &log[at..]);
    Error::Failed { command: "PostgreSQL's recovery".to_owned(), message: summary(text) }
}

fn rename_if_present(dir: &Path, from: &str, to: &str) -> Result<(), Error> {
    let from = dir.join(from);
    if from.exists() { fs::rename(&from, dir.join(to)).map_err(Error::io("rename", &from)) } else { Ok(()) }
}
