//! PostgreSQL on a host, as a provider offers it: TLS only, a SCRAM password, and a user that owns one database
//! and is no superuser.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::host::spawn;
use super::program::{self, INITDB, POSTGRES, PSQL, Program, SETPRIV};
use super::{Authority, Host, RigError, random_hex, wait_until};
use crate::fault::process::Process;

/// The name of the user and of its database.
const USER: &str = "seawall";
/// PostgreSQL refuses to run as root. The first of these that exists is used.
const SYSTEM_USERS: [&str; 2] = ["postgres", "nobody"];
const HBA: &str = "local all postgres trust\nhostssl all all all scram-sha-256\n";

/// A server on port 5432 of its host, with its log in `postgres.stderr` in the host's directory. Dropping it stops
/// it and removes its data.
pub struct Postgres {
    host: Host,
    /// `None` while it is stopped.
    process: Option<Process>,
    settings: Vec<String>,
    password: String,
    ca_file: PathBuf,
    /// A uid and a gid.
    owner: (u32, u32),
    /// Not in the host's directory, which the owner may be unable to reach.
    dir: TempDir,
}

impl Postgres {
    /// Creates and starts a server, with `name=value` settings on top of PostgreSQL's defaults.
    pub fn create(host: &Host, settings: &[&str]) -> Result<Postgres, RigError> {
        POSTGRES.find()?;
        let dir = tempfile::Builder::new().prefix("seawall-postgres-").tempdir();
        let dir = dir.map_err(RigError::io("create a temporary directory"))?;
        let authority = Authority::create(&host.dir().join("postgres-ca.pem"))?;
        let certificate = authority.issue(&[host.name(), &host.ip().to_string()], dir.path())?;
        let owner = system_user()?;
        for path in [dir.path(), &certificate.cert_file, &certificate.key_file] {
            chown(path, Some(owner.0), Some(owner.1)).map_err(RigError::io("hand files to PostgreSQL"))?;
        }
        let defaults = [
            "listen_addresses=*".to_owned(),
            "port=5432".to_owned(),
            "ssl=on".to_owned(),
            format!("ssl_cert_file={}", certificate.cert_file.display()),
            format!("ssl_key_file={}", certificate.key_file.display()),
            format!("unix_socket_directories={}", dir.path().display()),
            // The default would leave files in /dev/shm after a kill.
            "dynamic_shared_memory_type=sysv".to_owned(),
        ];
        let settings = defaults.into_iter().chain(settings.iter().map(|&s| s.to_owned())).collect();
        let (host, password, ca_file) = (host.clone(), random_hex()?, authority.ca_file().to_owned());
        let mut server = Postgres { host, process: None, settings, password, ca_file, owner, dir };

        let mut initdb = server.command(INITDB)?;
        initdb.args(["--no-sync", "--auth=reject", "--encoding=UTF8", "--locale=C", "--username=postgres"]);
        program::output("initdb", initdb.arg(server.data()).current_dir(server.dir.path()))?;
        fs::write(server.data().join("pg_hba.conf"), HBA).map_err(RigError::io("write pg_hba.conf"))?;
        server.start()?;
        server.psql_in("postgres", &format!("CREATE ROLE {USER} LOGIN PASSWORD '{}'", server.password))?;
        server.psql_in("postgres", &format!("CREATE DATABASE {USER} OWNER {USER}"))?;
        Ok(server)
    }

    /// libpq's URL, with the password, `sslmode=verify-full` and `sslrootcert`.
    #[must_use]
    pub fn url(&self) -> String {
        let (password, host, ca_file) = (&self.password, self.host.name(), percent_encoded(&self.ca_file));
        format!("postgres://{USER}:{password}@{host}:5432/{USER}?sslmode=verify-full&sslrootcert={ca_file}")
    }

    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    /// The CA of its certificate, which is valid for the host's name and address.
    #[must_use]
    pub fn ca_file(&self) -> &Path {
        &self.ca_file
    }

    /// Starts it after a stop, a crash or a fault of its host, and waits until it accepts queries.
    pub fn start(&mut self) -> Result<(), RigError> {
        self.crash()?;
        let mut command = self.command(POSTGRES)?;
        command.arg("-D").arg(self.data()).args(self.settings.iter().flat_map(|setting| ["-c", setting]));
        let pid_file = self.data().join("postmaster.pid");
        let process = self.process.insert(spawn("postgres", &command, self.host.dir())?);
        wait_until("PostgreSQL is ready", || {
            process.check_alive()?;
            // The first line is the process id, which exposes a killed server's file. The eighth is the status.
            let text = fs::read_to_string(&pid_file).unwrap_or_default();
            let line = |index| text.lines().nth(index).map(str::trim);
            Ok(line(0) == Some(&process.pid().to_string()) && line(7) == Some("ready"))
        })
    }

    /// Stops it as `pg_ctl stop` does: it ends all sessions and writes a checkpoint.
    pub fn stop(&mut self) -> Result<(), RigError> {
        self.end(Process::interrupt)
    }

    /// Stops it at once, so that its next start recovers from the write-ahead log.
    pub fn crash(&mut self) -> Result<(), RigError> {
        self.end(Process::quit)
    }

    fn end<E>(&mut self, signal: fn(&mut Process) -> Result<(), E>) -> Result<(), RigError> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        // Both fail if it has already exited.
        drop(process.resume());
        drop(signal(&mut process));
        wait_until("PostgreSQL has exited", || Ok(process.check_alive().is_err()))
    }

    /// Runs SQL in the user's database as the superuser, and returns the rows without headers. It uses a Unix
    /// socket, so it works during network faults.
    pub fn psql(&self, sql: &str) -> Result<String, RigError> {
        self.psql_in(USER, sql)
    }

    fn psql_in(&self, database: &str, sql: &str) -> Result<String, RigError> {
        let mut psql = Command::new(PSQL.find()?);
        // PGHOSTADDR or PGSERVICE would send it to another server.
        psql.env_clear().args([
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
            "--username=postgres",
        ]);
        psql.arg("--host").arg(self.dir.path()).args(["--dbname", database, "--command", sql]);
        Ok(program::output("psql", &mut psql)?.trim_end().to_owned())
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn command(&self, program: Program) -> Result<Command, RigError> {
        let mut command = self.host.command(SETPRIV.find()?);
        command.args([format!("--reuid={}", self.owner.0), format!("--regid={}", self.owner.1)]);
        // A change of user clears the parent-death signal.
        command.args(["--clear-groups", "--pdeathsig", "KILL"]).arg(program.find()?);
        Ok(command)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Its children must be gone before the directory is removed. After a timeout it is killed.
        drop(self.crash());
    }
}

pub(super) fn system_user() -> Result<(u32, u32), RigError> {
    let passwd = fs::read_to_string("/etc/passwd").map_err(RigError::io("read /etc/passwd"))?;
    let ids = |name: &&str| {
        let mut fields = passwd.lines().find(|line| line.split(':').next() == Some(name))?.split(':').skip(2);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    let missing = || RigError::Invalid("PostgreSQL needs the system user postgres or nobody".to_owned());
    SYSTEM_USERS.iter().find_map(ids).ok_or_else(missing)
}

fn percent_encoded(path: &Path) -> String {
    let encode = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/.-_".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    path.as_os_str().as_encoded_bytes().iter().map(encode).collect()
}
