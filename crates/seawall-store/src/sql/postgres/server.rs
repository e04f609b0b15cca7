//! Parses PostgreSQL URLs and connects to the primary or the nearest standby.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Config, Connection, NoTls, Socket};

use crate::limits;

/// The kernel drops a connection after this long without a response.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

const NO_RESPONSE: &str = "no response; is it running, and are the host and port in store.url correct?";

/// A PostgreSQL database on one or more hosts, of which one is the primary.
#[derive(Clone)]
pub struct Server {
    /// One for each host, in the order of the URL.
    hosts: Vec<Config>,
    /// For errors and logs; without the password.
    name: String,
    /// Hosts tried concurrently.
    concurrency: usize,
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

/// Why a PostgreSQL URL cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL is malformed.
    #[error("use postgres://USER@HOST:PORT/DATABASE, with several hosts as HOST:PORT,HOST:PORT")]
    Form(#[source] Option<tokio_postgres::Error>),
    /// The URL requires TLS, which this build does not support.
    #[error(
        "sslmode=require needs TLS, which this build does not support for PostgreSQL; use a tunnel to \
             a local port"
    )]
    Tls,
    /// The URL contains a password, which belongs in a file.
    #[error("URLs are displayed and logged; put the password in store.password_file")]
    Password,
    /// Traffic would cross a network unencrypted without an explicit `sslmode=disable`.
    #[error(
        "{host} is another machine and traffic would be unencrypted; use a tunnel to a local port, or \
             set sslmode=disable if the network is trusted"
    )]
    Open {
        /// The host.
        host: String,
    },
    /// The URL requests a read-only server, but a primary is required.
    #[error("target_session_attrs can only be read-write; leave it out")]
    ReadOnly,
}

/// A server that cannot be used, with a suggested fix.
#[derive(Debug, thiserror::Error)]
#[error("cannot use PostgreSQL at {server}: {advice}")]
pub struct ServerError {
    /// The hosts and database name.
    pub server: String,
    /// The problem and its fix.
    pub advice: &'static str,
    /// The underlying server or I/O error.
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
    pub(super) kind: ServerErrorKind,
}

/// The kind of error, from least to most informative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ServerErrorKind {
    NoResponse,
    /// The server is starting or stopping.
    Starting,
    /// The server rejected the request and will do so again.
    Refused,
}

impl Server {
    /// Parses `postgres://USER@HOST:PORT,HOST:PORT/DATABASE`, without connecting.
    ///
    /// No error repeats the URL, which may contain a password.
    pub fn parse(url: &str, password: Option<&str>) -> Result<Server, UrlError> {
        if !["postgres://", "postgresql://"].iter().any(|scheme| url.starts_with(scheme)) {
            return Err(UrlError::Form(None));
        }
        let parsed: Config = url.parse().map_err(|error| UrlError::Form(Some(error)))?;
        if parsed.get_hosts().is_empty() || !parsed.get_hostaddrs().is_empty() {
            return Err(UrlError::Form(None));
        }
        if parsed.get_password().is_some() {
            return Err(UrlError::Password);
        }
        match parsed.get_ssl_mode() {
            SslMode::Disable => {}
            // libpq's default: encrypt if possible, and otherwise silently do not.
            SslMode::Prefer => {
                if let Some(host) = parsed.get_hosts().iter().find_map(remote_host) {
                    return Err(UrlError::Open { host });
                }
            }
            _ => return Err(UrlError::Tls),
        }
        if parsed.get_target_session_attrs() == TargetSessionAttrs::ReadOnly {
            return Err(UrlError::ReadOnly);
        }
        let ports = parsed.get_ports();
        let port = |i: usize| ports.get(i).or(ports.first()).copied().unwrap_or(5432);
        let hosts = parsed.get_hosts().iter().enumerate();
        let names: Vec<String> =
            hosts.clone().map(|(i, host)| format!("{}:{}", label(host), port(i))).collect();
        let database = parsed.get_dbname().or(parsed.get_user()).unwrap_or_default();
        Ok(Server {
            hosts: hosts.map(|(i, host)| host_config(&parsed, host, port(i), password)).collect(),
            name: format!("{}/{database}", names.join(",")),
            concurrency: 1,
        })
    }

    /// The same hosts, configured for standby reads; `None` if there is only one. All are tried concurrently,
    /// and the first to accept is taken as the nearest.
    pub(crate) fn standbys(&self) -> Option<Server> {
        let hosts = self.hosts.iter().cloned().map(|mut host| {
            host.target_session_attrs(TargetSessionAttrs::ReadOnly);
            host
        });
        let concurrency = self.hosts.len();
        (concurrency > 1).then(|| Server { hosts: hosts.collect(), name: self.name.clone(), concurrency })
    }

    /// Whether this connects only to standbys.
    pub(super) fn is_standby(&self) -> bool {
        self.hosts[0].get_target_session_attrs() == TargetSessionAttrs::ReadOnly
    }

    /// Connects to the first host that accepts writes, or to the nearest standby. Each host gets
    /// [`limits::CONNECT_TIME_MAX`].
    pub(super) async fn connect(&self) -> Result<(Client, Connection<Socket, NoTlsStream>), ServerError> {
        let mut best_error: Option<ServerError> = None;
        let attempts =
            self.hosts.iter().map(|h| tokio::time::timeout(limits::CONNECT_TIME_MAX, h.connect(NoTls)));
        let mut attempts = pin!(futures_util::stream::iter(attempts).buffer_unordered(self.concurrency));
        while let Some(attempt) = attempts.next().await {
            let error = match attempt {
                Ok(Ok(connected)) => return Ok(connected),
                Ok(Err(error)) => self.classify(error),
                // A frozen server accepts connections but never responds; the next host may have replaced it.
                Err(_) => self.no_response(),
            };
            if best_error.as_ref().is_none_or(|best_error| best_error.kind < error.kind) {
                best_error = Some(error);
            }
        }
        Err(best_error.expect("a URL names at least one host"))
    }

    /// Classifies an error and attaches a fix.
    pub(super) fn classify(&self, source: tokio_postgres::Error) -> ServerError {
        let io = std::error::Error::source(&source).and_then(|cause| cause.downcast_ref::<io::Error>());
        let refused = |advice| (ServerErrorKind::Refused, advice);
        let (kind, advice) = match (source.code(), io.map(io::Error::kind)) {
            (Some(&SqlState::INVALID_PASSWORD | &SqlState::INVALID_AUTHORIZATION_SPECIFICATION), _) => {
                refused("it rejected the user or the password; correct store.url or store.password_file")
            }
            (Some(&SqlState::INVALID_CATALOG_NAME), _) => {
                refused("it has no such database; create it with createdb")
            }
            (Some(&SqlState::INSUFFICIENT_PRIVILEGE), _) => {
                refused("the user may not create schemas there; GRANT CREATE ON DATABASE to it")
            }
            (Some(&SqlState::CANNOT_CONNECT_NOW), _) => {
                (ServerErrorKind::Starting, "it is starting or stopping; try again in a moment")
            }
            (Some(&SqlState::TOO_MANY_CONNECTIONS), _) => {
                refused("it has no connection left; raise its max_connections")
            }
            (Some(_), _) => refused(super::advice(&source).unwrap_or("see the server's error")),
            // The driver reports this when it needs a writable server and finds a read-only one.
            (None, Some(io::ErrorKind::PermissionDenied)) => {
                refused("it is read-only; add the primary to store.url, or promote this one")
            }
            (None, Some(_)) => (ServerErrorKind::NoResponse, NO_RESPONSE),
            (None, None) if source.is_closed() => (ServerErrorKind::NoResponse, NO_RESPONSE),
            (None, None) => refused("it requires a password; put it in store.password_file"),
        };
        self.error(kind, advice, source.into())
    }

    pub(super) fn no_response(&self) -> ServerError {
        self.error(ServerErrorKind::NoResponse, NO_RESPONSE, io::Error::from(io::ErrorKind::TimedOut).into())
    }

    /// The error for unexpected contents in the internal tables.
    pub(super) fn corrupt_tables(&self, detail: String) -> ServerError {
        let advice = "the store's internal tables are corrupt; restore a backup";
        self.error(ServerErrorKind::Refused, advice, detail.into())
    }

    /// The error for missing operating system resources.
    pub(super) fn no_runtime(&self, error: io::Error) -> ServerError {
        let advice = "this process cannot open more files or threads";
        self.error(ServerErrorKind::NoResponse, advice, error.into())
    }

    fn error(
        &self,
        kind: ServerErrorKind,
        advice: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    ) -> ServerError {
        ServerError { server: self.name.clone(), advice, source, kind }
    }
}

/// The connection settings for one host.
fn host_config(parsed: &Config, host: &Host, port: u16, password: Option<&str>) -> Config {
    let mut config = Config::new();
    match host {
        Host::Tcp(name) => config.host(name),
        Host::Unix(path) => config.host_path(path),
    };
    config.port(port).ssl_mode(SslMode::Disable).target_session_attrs(TargetSessionAttrs::ReadWrite);
    config
        .connect_timeout(limits::CONNECT_TIME_MAX)
        .tcp_user_timeout(TCP_TIMEOUT)
        .keepalives_idle(TCP_TIMEOUT);
    config.application_name(parsed.get_application_name().unwrap_or("seawall"));
    if let Some(user) = parsed.get_user() {
        config.user(user);
    }
    if let Some(database) = parsed.get_dbname() {
        config.dbname(database);
    }
    if let Some(options) = parsed.get_options() {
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

/// The host name, unless it is local.
fn remote_host(host: &Host) -> Option<String> {
    let Host::Tcp(name) = host else { return None };
    let is_local = name == "localhost" || name.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback());
    (!is_local).then(|| name.clone())
}
