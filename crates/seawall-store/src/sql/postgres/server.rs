//! Which servers a URL names, and a connection to the one that takes writes.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Config, Connection, NoTls, Socket};

use crate::limits;

/// After so long without an answer to anything a dead connection is given up by the kernel.
const SILENCE_MAX: Duration = Duration::from_secs(10);

const SILENT: &str = "no answer; is it running, and are host and port in store.url right?";

/// A PostgreSQL database: one server or several, of which one takes writes at a time.
#[derive(Clone)]
pub struct Server {
    /// One for each host, in the order of the URL.
    hosts: Vec<Config>,
    /// For errors and logs; without the password.
    name: String,
    /// Hosts tried at a time.
    at_once: usize,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Server").field(&self.name).finish()
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// Why a URL names no server we can use.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// It is none.
    #[error("use postgres://USER@HOST:PORT/DATABASE, with several hosts as HOST:PORT,HOST:PORT")]
    Form(#[source] Option<tokio_postgres::Error>),
    /// It wants what this build has not.
    #[error(
        "sslmode=require asks for TLS, which this build does not speak to PostgreSQL; use a tunnel to a local port"
    )]
    Tls,
    /// Secrets stand in files of their own.
    #[error("a URL is shown and logged; put the password into store.password_file")]
    Password,
    /// Everything would cross a network in the clear, and nobody said that it may.
    #[error(
        "{host} is another machine and nothing would be encrypted; use a tunnel to a local port, or say sslmode=disable if nobody can listen"
    )]
    Open {
        /// The host.
        host: String,
    },
    /// Only a primary can be used.
    #[error("target_session_attrs can only be read-write; leave it out")]
    ReadOnly,
}

/// A server that cannot be used, and what to do about it.
#[derive(Debug, thiserror::Error)]
#[error("cannot use PostgreSQL at {server}: {advice}")]
pub struct ServerError {
    /// Which.
    pub server: String,
    /// What is wrong and how to mend it.
    pub advice: &'static str,
    /// What it said, or the system about it.
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
    pub(super) kind: Kind,
}

/// How much an error tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Nobody answered.
    Silent,
    /// It only needs a moment.
    Starting,
    /// It answered, and will answer the same again.
    Refused,
}

impl Server {
    /// Reads a URL: `postgres://USER@HOST:PORT,HOST:PORT/DATABASE`. Connects to nothing yet.
    ///
    /// # Errors
    /// See [`UrlError`]. None repeats the URL, which may hold a password after all.
    pub fn parse(url: &str, password: Option<&str>) -> Result<Server, UrlError> {
        if !["postgres://", "postgresql://"].iter().any(|scheme| url.starts_with(scheme)) {
            return Err(UrlError::Form(None));
        }
        let given: Config = url.parse().map_err(|error| UrlError::Form(Some(error)))?;
        if given.get_hosts().is_empty() || !given.get_hostaddrs().is_empty() {
            return Err(UrlError::Form(None));
        }
        if given.get_password().is_some() {
            return Err(UrlError::Password);
        }
        match given.get_ssl_mode() {
            SslMode::Disable => {}
            // What libpq does without being asked: encrypt if possible, and say nothing if not.
            SslMode::Prefer => {
                if let Some(host) = given.get_hosts().iter().find_map(other_machine) {
                    return Err(UrlError::Open { host });
                }
            }
            _ => return Err(UrlError::Tls),
        }
        if given.get_target_session_attrs() == TargetSessionAttrs::ReadOnly {
            return Err(UrlError::ReadOnly);
        }
        let ports = given.get_ports();
        let port = |i: usize| ports.get(i).or(ports.first()).copied().unwrap_or(5432);
        let hosts = given.get_hosts().iter().enumerate();
        let names: Vec<String> =
            hosts.clone().map(|(i, host)| format!("{}:{}", label(host), port(i))).collect();
        let database = given.get_dbname().or(given.get_user()).unwrap_or_default();
        Ok(Server {
            hosts: hosts.map(|(i, host)| one(&given, host, port(i), password)).collect(),
            name: format!("{}/{database}", names.join(",")),
            at_once: 1,
        })
    }

    /// The same hosts, for reads that a standby may answer; none where there is only one. All are tried at once: whoever
    /// has let us in first is the nearest.
    pub(crate) fn standbys(&self) -> Option<Server> {
        let hosts = self.hosts.iter().cloned().map(|mut host| {
            host.target_session_attrs(TargetSessionAttrs::ReadOnly);
            host
        });
        let at_once = self.hosts.len();
        (at_once > 1).then(|| Server { hosts: hosts.collect(), name: self.name.clone(), at_once })
    }

    /// Whether it is for reads alone.
    pub(super) fn is_standby(&self) -> bool {
        self.hosts[0].get_target_session_attrs() == TargetSessionAttrs::ReadOnly
    }

    /// Connects to the first host that takes writes, or to the nearest one that does not. Each has
    /// [`limits::CONNECT_TIME_MAX`].
    pub(super) async fn connect(&self) -> Result<(Client, Connection<Socket, NoTlsStream>), ServerError> {
        let mut told: Option<ServerError> = None;
        let tries =
            self.hosts.iter().map(|h| tokio::time::timeout(limits::CONNECT_TIME_MAX, h.connect(NoTls)));
        let mut tries = pin!(futures_util::stream::iter(tries).buffer_unordered(self.at_once));
        while let Some(tried) = tries.next().await {
            let error = match tried {
                Ok(Ok(connected)) => return Ok(connected),
                Ok(Err(error)) => self.judge(error),
                // A frozen server accepts connections and says nothing; the next host may be its successor.
                Err(_) => self.silent(),
            };
            if told.as_ref().is_none_or(|told| told.kind < error.kind) {
                told = Some(error);
            }
        }
        Err(told.expect("a URL names at least one host"))
    }

    /// What to do about an error.
    pub(super) fn judge(&self, source: tokio_postgres::Error) -> ServerError {
        let io = std::error::Error::source(&source).and_then(|cause| cause.downcast_ref::<io::Error>());
        let (kind, advice) = match (source.code(), io.map(io::Error::kind)) {
            (Some(&SqlState::INVALID_PASSWORD | &SqlState::INVALID_AUTHORIZATION_SPECIFICATION), _) => (
                Kind::Refused,
                "it refuses the user or the password; correct store.url or store.password_file",
            ),
            (Some(&SqlState::INVALID_CATALOG_NAME), _) => {
                (Kind::Refused, "it has no such database; make it with createdb")
            }
            (Some(&SqlState::INSUFFICIENT_PRIVILEGE), _) => {
                (Kind::Refused, "the user may not make schemas there; GRANT CREATE ON DATABASE to it")
            }
            (Some(&SqlState::CANNOT_CONNECT_NOW), _) => {
                (Kind::Starting, "it is starting or stopping; try again in a moment")
            }
            (Some(&SqlState::TOO_MANY_CONNECTIONS), _) => {
                (Kind::Refused, "it has no connection left; raise its max_connections")
            }
            (Some(_), _) => (Kind::Refused, super::advice(&source).unwrap_or("see what it says")),
            // The driver's own finding, when it asked for a server that takes writes.
            (None, Some(io::ErrorKind::PermissionDenied)) => {
                (Kind::Refused, "it is read-only; name the primary in store.url too, or promote this one")
            }
            (None, Some(_)) => (Kind::Silent, SILENT),
            (None, None) if source.is_closed() => (Kind::Silent, SILENT),
            (None, None) => (Kind::Refused, "it wants a password; put one into store.password_file"),
        };
        self.error(kind, advice, source.into())
    }

    /// It did not answer.
    pub(super) fn silent(&self) -> ServerError {
        self.error(Kind::Silent, SILENT, io::Error::from(io::ErrorKind::TimedOut).into())
    }

    /// The store's own tables gave something else than they should.
    pub(super) fn strange(&self, what: String) -> ServerError {
        self.error(
            Kind::Refused,
            "the store's own tables are not as it left them; restore a backup",
            what.into(),
        )
    }

    /// The system did not give what a connection needs.
    pub(super) fn no_runtime(&self, error: io::Error) -> ServerError {
        self.error(Kind::Silent, "this process may open no more files or threads", error.into())
    }

    fn error(
        &self,
        kind: Kind,
        advice: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    ) -> ServerError {
        ServerError { server: self.name.clone(), advice, source, kind }
    }
}

/// The same settings for one host.
fn one(given: &Config, host: &Host, port: u16, password: Option<&str>) -> Config {
    let mut config = Config::new();
    match host {
        Host::Tcp(name) => config.host(name),
        Host::Unix(path) => config.host_path(path),
    };
    config.port(port).ssl_mode(SslMode::Disable).target_session_attrs(TargetSessionAttrs::ReadWrite);
    config
        .connect_timeout(limits::CONNECT_TIME_MAX)
        .tcp_user_timeout(SILENCE_MAX)
        .keepalives_idle(SILENCE_MAX);
    config.application_name(given.get_application_name().unwrap_or("seawall"));
    if let Some(user) = given.get_user() {
        config.user(user);
    }
    if let Some(database) = given.get_dbname() {
        config.dbname(database);
    }
    if let Some(options) = given.get_options() {
        config.options(options);
    }
    if let Some(password) = password {
        config.password(password);
    }
    config
}

fn label(host: &Host) -> String {
    match host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(path) => path.display().to_string(),
    }
}

/// The host, if a network lies between.
fn other_machine(host: &Host) -> Option<String> {
    let Host::Tcp(name) = host else { return None };
    let is_here = name == "localhost" || name.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback());
    (!is_here).then(|| name.clone())
}
