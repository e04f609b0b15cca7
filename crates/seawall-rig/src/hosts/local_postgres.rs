//! PostgreSQL on this machine, reached only by a Unix socket, whose data directory can be lost and restored. Unlike
//! the rest of the rig, it does not need root.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::postgres::system_user;
use super::program::{self, INITDB, POSTGRES, PSQL, Program, SETPRIV};
use super::{RigError, wait_until};
use crate::fault::process::{Process, Spec};

/// A server with the user and database `seawall`. Dropping it stops it and removes its directory.
pub struct LocalPostgres {
    /// `None` while it is stopped.
    process: Option<Process>,
    /// The uid and gid to run as, under root.
    owner: Option<(u32, u32)>,
    dir: TempDir,
}

impl LocalPostgres {
    /// Creates and starts a server. Its superuser has the name of its system user, as in a packaged installation.
    pub fn create() -> Result<LocalPostgres, RigError> {
        let dir = tempfile::Builder::new().prefix("seawall-postgres-").tempdir();
        let dir = dir.map_err(RigError::io("create a temporary directory"))?;
        let owner = rustix::process::geteuid().is_root().then(system_user).transpose()?;
        if let Some((uid, gid)) = owner {
            chown(dir.path(), Some(uid), Some(gid)).map_err(RigError::io("hand files to PostgreSQL"))?;
        }
        let mut server = LocalPostgres { process: None, owner, dir };
        let mut initdb = server.command(INITDB)?;
        initdb.args(["--no-sync", "--auth=trust", "--encoding=UTF8", "--locale=C"]);
        program::output("initdb", initdb.arg(server.data()))?;
        server.start()?;
        server.psql_in("postgres", "CREATE ROLE seawall LOGIN")?;
        server.psql_in("postgres", "CREATE DATABASE seawall OWNER seawall")?;
        Ok(server)
    }

    /// A directory of the server's user. It holds the socket, the log and the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// The connection string.
    #[must_use]
    pub fn url(&self) -> String {
        format!("host={} port=5432 user=seawall dbname=seawall", self.dir().display())
    }

    /// Starts it on whatever is in its data directory, and waits until it accepts queries.
    pub fn start(&mut self) -> Result<(), RigError> {
        let mut command = self.command(POSTGRES)?;
        command.arg("-D").arg(self.data()).arg("-k").arg(self.dir());
        command.args(["-p", "5432", "-c", "listen_addresses="]);
        let spec = Spec {
            name: "postgres".to_owned(),
            binary: command.get_program().into(),
            args: command.get_args().map(OsString::from).collect(),
            env: Vec::new(),
            dir: self.dir().to_owned(),
        };
        let pid_file = self.data().join("postmaster.pid");
        let process = self.process.insert(Process::start(&spec)?);
        wait_until("PostgreSQL is ready", || {
            process.check_alive()?;
            let text = fs::read_to_string(&pid_file).unwrap_or_default();
            Ok(text.lines().nth(7).map(str::trim) == Some("ready"))
        })
    }

    /// Stops it cleanly, which archives all of its WAL.
    pub fn stop(&mut self) -> Result<(), RigError> {
        self.end(Process::interrupt)
    }

    /// Stops it at once and deletes its data directory.
    pub fn destroy(&mut self) -> Result<(), RigError> {
        self.end(Process::quit)?;
        fs::remove_dir_all(self.data()).map_err(RigError::io("delete PostgreSQL's data directory"))
    }

    fn end<E>(&mut self, signal: fn(&mut Process) -> Result<(), E>) -> Result<(), RigError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        // Fails if it has already exited.
        drop(signal(&mut process));
        wait_until("PostgreSQL has exited", || Ok(process.check_alive().is_err()))
    }

    /// Runs SQL in the database `seawall` as the superuser, and returns the rows without headers.
    pub fn psql(&self, sql: &str) -> Result<String, RigError> {
        self.psql_in("seawall", sql)
    }

    fn psql_in(&self, database: &str, sql: &str) -> Result<String, RigError> {
        let mut psql = self.command(PSQL)?;
        psql.args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--host"]).arg(self.dir());
        psql.args(["--dbname", database, "--command", sql]);
        Ok(program::output("psql", &mut psql)?.trim_end().to_owned())
    }

    fn command(&self, program: Program) -> Result<Command, RigError> {
        let mut command = Command::new(SETPRIV.find()?);
        if let Some((uid, gid)) = self.owner {
            command.args([format!("--reuid={uid}"), format!("--regid={gid}"), "--clear-groups".to_owned()]);
        }
        // PGHOSTADDR or PGSERVICE would send psql to another server.
        command.env_clear().current_dir(self.dir()).args(["--pdeathsig", "QUIT"]).arg(program.find()?);
        Ok(command)
    }
}

impl Drop for LocalPostgres {
    fn drop(&mut self) {
        // Its children must be gone before the directory is removed.
        drop(self.end(Process::quit));
    }
}
