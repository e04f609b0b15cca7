//! `seawall cluster rotate-step`: the part of a rotation that runs on a host, where no firewall hides Raft or PostgreSQL.
//!
//! The steps arrive as JSON on standard input, because they hold secrets. A server that does not respond has neither
//! accepted nor refused anything.

use std::error::Error;
use std::io::{self, Read, Seek, Write};
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_net::tls::{ClientOptions, client_config, explain};
use seawall_net::transport::Connector;
use seawall_policy::Clock;
use seawall_registry::Secret;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};

use crate::exit::Failure;

const INPUT_BYTES_MAX: u64 = 16 << 20;
/// Covers two reloads of Patroni, and a standby's lag.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

type Attempt<T> = Result<T, Box<dyn Error>>;

/// `accepted` is the outcome to wait for.
#[derive(Serialize, Deserialize)]
pub(super) enum Step {
    RaftKey {
        address: String,
        key: String,
        accepted: bool,
    },
    /// The server's certificate is from the request's CA, and the server accepts the client's.
    Certificate {
        request: Request,
        accepted: bool,
    },
    Credential {
        request: Request,
        name: String,
        accepted: bool,
    },
    /// Without a database, it is a login for replication.
    Login {
        psql: Psql,
        login: Login,
        database: Option<String>,
        ca: String,
        accepted: bool,
    },
    /// An SQL expression is true.
    Condition {
        psql: Psql,
        sql: String,
        otherwise: String,
    },
    /// Runs a script, unless the server is a standby.
    OnPrimary {
        psql: Psql,
        sql: String,
    },
    /// Ends the sessions of `user` that come from none of `hosts`.
    EndSessions {
        psql: Psql,
        user: String,
        hosts: Vec<String>,
    },
}

/// An HTTPS request without a body. `ca` and `identity` are PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) address: String,
    pub(super) ca: String,
    /// The method and the path.
    pub(super) line: String,
    pub(super) identity: Option<String>,
    pub(super) authorization: Option<String>,
}

/// How to reach a PostgreSQL server from its own host.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Psql {
    pub(super) program: PathBuf,
    pub(super) socket_dir: String,
    pub(super) host: String,
    pub(super) port: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

pub(in crate::cmd::cluster) fn run() -> Result<(), Failure> {
    let steps = serde_json::from_reader::<_, Vec<Step>>(io::stdin().lock().take(INPUT_BYTES_MAX));
    let advice = "invalid steps; run `seawall cluster rotate` with the release that the hosts have";
    steps.map_err(|_| Failure::Usage(advice.to_owned()))?.iter().try_for_each(Step::run)
}

impl Step {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let clock = SystemClock::new();
        let deadline = clock.now() + STEP_TIMEOUT;
        loop {
            match self.attempt() {
                Ok(()) => return Ok(()),
                Err(error) if clock.now() >= deadline => {
                    return Err(Failure::Failed(format!("{}: {error}", self.server())));
                }
                Err(_) => std::thread::sleep(RETRY_DELAY),
            }
        }
    }

    fn server(&self) -> String {
        match self {
            Step::RaftKey { address, .. } => address.clone(),
            Step::Certificate { request, .. } | Step::Credential { request, .. } => request.address.clone(),
            Step::Login { psql, .. }
            | Step::Condition { psql, .. }
            | Step::OnPrimary { psql, .. }
            | Step::EndSessions { psql, .. } => {
                format!("PostgreSQL on {}, port {}", psql.host, psql.port)
            }
        }
    }

    fn attempt(&self) -> Attempt<()> {
        match self {
            Step::RaftKey { address, key, accepted } => {
                let handshake =
                    async { Ok(Secret::new(key).is_accepted(TcpStream::connect(address).await?).await) };
                compare("Raft key", block_on(handshake)?, *accepted)
            }
            Step::Certificate { request, accepted } => match block_on(request.status()) {
                Ok(_) => compare("CA", true, *accepted),
                Err(error) if error.to_string().contains("refused our certificate") => {
                    compare("CA", false, *accepted)
                }
                Err(error) => Err(error),
            },
            Step::Credential { request, name, accepted } => match block_on(request.status())? {
                200..300 | 404 => compare(name, true, *accepted),
                401 | 403 => compare(name, false, *accepted),
                status => Err(format!("status {status} for the {name}").into()),
            },
            Step::Login { psql, login, database, ca, accepted } => {
                let outcome = psql.accepts(login, database.as_deref(), ca)?;
                compare(&format!("password of {}", login.user), outcome, *accepted)
            }
            Step::Condition { psql, sql, otherwise } => {
                if psql.is_true(sql)? {
                    Ok(())
                } else {
                    Err(otherwise.as_str().into())
                }
            }
            Step::EndSessions { psql, user, hosts } => psql.end_sessions(user, hosts),
            Step::OnPrimary { psql, sql } => {
                if psql.is_true("pg_is_in_recovery()")? {
                    Ok(())
                } else {
                    psql.as_superuser(sql).map(drop)
                }
            }
        }
    }
}

fn compare(secret: &str, is_accepted: bool, expected: bool) -> Attempt<()> {
    match (is_accepted, expected) {
        (true, false) => Err(format!("it still accepts the old {secret}").into()),
        (false, true) => Err(format!("it refuses the new {secret}").into()),
        _ => Ok(()),
    }
}

impl Request {
    pub(super) fn new(address: String, ca: &str, line: &str) -> Request {
        Request { address, ca: ca.to_owned(), line: line.to_owned(), identity: None, authorization: None }
    }

    /// Always on a new connection with a full handshake, which a pooling client would avoid.
    async fn status(&self) -> Attempt<u16> {
        let addr = lookup_host(&self.address).await?.min().ok_or("its name has no address")?;
        let mut stream = self.connector()?.connect(addr).await?;

        let authorization = self.authorization.as_ref().map(|value| format!("authorization: {value}\r\n"));
        let head = format!(
            "{} HTTP/1.1\r\nhost: {}\r\n{}content-length: 0\r\nconnection: close\r\n\r\n",
            self.line,
            self.address,
            authorization.unwrap_or_default()
        );
        // The read tells why a server has closed the connection.
        drop(stream.write_all(head.as_bytes()).await);
        drop(stream.flush().await);

        let mut start = *b"HTTP/1.1 000";
        stream.read_exact(&mut start).await.map_err(explain)?;
        drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
        Ok(std::str::from_utf8(&start[start.len() - 3..])?.parse()?)
    }

    fn connector(&self) -> Attempt<Connector> {
        let ca = private_file(&self.ca)?;
        let identity = self.identity.as_deref().map(private_file).transpose()?;
        let config = client_config(&ClientOptions {
            ca_file: Some(ca.path().to_owned()),
            identity: identity.as_ref().map(|file| (file.path().to_owned(), file.path().to_owned())),
            ..ClientOptions::default()
        })?;

        let (host, _) = self.address.rsplit_once(':').ok_or("it has no port")?;
        Ok(Connector::tls(config, host.trim_matches(['[', ']']).to_owned().try_into()?))
    }
}

impl Psql {
    fn accepts(&self, login: &Login, database: Option<&str>, ca: &str) -> Attempt<bool> {
        let ca = private_file(ca)?;
        let mut psql = Command::new(&self.program);
        psql.args(["--host", &self.host, "--username", &login.user]);
        psql.args(["--dbname", database.unwrap_or("replication=true")]);
        psql.env("PGPASSWORD", &login.password)
            .env("PGSSLMODE", "verify-full")
            .env("PGSSLROOTCERT", ca.path());

        match self.output(psql, "") {
            Ok(_) => Ok(true),
            Err(error) if error.to_string().contains("password authentication failed") => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// A host that connects from another address than its name's merely has to reconnect.
    fn end_sessions(&self, user: &str, hosts: &[String]) -> Attempt<()> {
        let addresses = hosts.iter().flat_map(|host| (host.as_str(), 0).to_socket_addrs()).flatten();
        let kept: Vec<String> =
            addresses.map(|addr| addr.ip().to_string()).chain(["127.0.0.1".into()]).collect();
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}' AND client_addr NOT IN ('{}');",
            kept.join("', '")
        );
        self.as_superuser(&sql).map(drop)
    }

    fn is_true(&self, expression: &str) -> Attempt<bool> {
        Ok(self.as_superuser(&format!("SELECT {expression};"))?.trim() == "t")
    }

    fn as_superuser(&self, sql: &str) -> Attempt<String> {
        let mut psql = Command::new("runuser");
        psql.args(["--user", "postgres", "--"]).arg(&self.program);
        psql.args(["--host", &self.socket_dir, "--dbname", "postgres"]);
        psql.env("PGOPTIONS", format!("-c statement_timeout={}", ATTEMPT_TIMEOUT.as_millis()));
        self.output(psql, sql)
    }

    fn output(&self, mut psql: Command, sql: &str) -> Attempt<String> {
        let mut input = tempfile::tempfile()?;
        writeln!(input, "{sql}")?;
        input.rewind()?;

        psql.args(["--port", &self.port, "--no-psqlrc", "--no-password", "--quiet", "--tuples-only"]);
        // A longer error would quote the statement.
        psql.args(["--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse"]);
        psql.env("PGCONNECT_TIMEOUT", ATTEMPT_TIMEOUT.as_secs().to_string());
        let output =
            psql.current_dir("/").stdin(input).output().map_err(|e| format!("cannot run psql: {e}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }
}

fn private_file(contents: &str) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new()?;
    writeln!(file, "{contents}").map(|()| file)
}

fn block_on<T>(attempt: impl Future<Output = Attempt<T>>) -> Attempt<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime
        .block_on(async { tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await.map_err(|_| "no response")? })
}
