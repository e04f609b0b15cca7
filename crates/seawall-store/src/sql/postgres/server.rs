//! A PostgreSQL database as libpq's connection strings describe it, and connections to its primary or its nearest
//! standby.
//!
//! `conninfo` splits the string, `settings` gives the parameters their meaning, and `connect` reaches one host with
//! the help of `password` and `tls`. `primary` chooses among several hosts, `regions` says where they are, and `lag`
//! how far behind. Files are read and names are resolved for each connection.

mod connect;
mod conninfo;
mod error;
mod lag;
mod password;
mod primary;
mod region_tables;
mod regions;
mod settings;
mod survey;
#[cfg(test)]
mod tests;
mod tls;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use seawall_policy::Clock;
use tokio_postgres::Socket;
use tokio_postgres::config::TargetSessionAttrs;

pub(super) use error::ServerErrorKind;
pub use error::{ServerError, UrlError};
pub(crate) use lag::Lag;
pub use lag::{AppliedHold, LagBound};
use primary::Opened;
pub(super) use primary::Primary;
pub use regions::RegionError;
use regions::Regions;
use settings::{Env, Settings};
pub use survey::HostSession;
use tls::SslMode;

/// The I/O half of a connection, with or without TLS.
pub(super) type Connection = tokio_postgres::Connection<Socket, tls::TlsStream>;

/// A PostgreSQL database on one or more hosts, of which one is the primary.
#[derive(Clone)]
pub struct Server {
    settings: Arc<Settings>,
    /// For errors and logs; without the password.
    name: String,
    /// The primary, or a standby.
    target: TargetSessionAttrs,
    /// Whether an unencrypted connection to another machine has been logged.
    has_warned: Arc<AtomicBool>,
    primary: Arc<Primary>,
    /// Present if any host will do, because the process only reads: the index of the last one that accepted.
    read_only_host: Option<Arc<AtomicUsize>>,
    regions: Option<Arc<Regions>>,
    /// The index of the one standby to connect to.
    only_host: Option<usize>,
    /// Receives the certificates of the first host that completes a handshake.
    presented: Option<tls::Presented>,
    share: u32,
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

impl Server {
    /// Parses a libpq connection string, without connecting: `postgres://USER@HOST:PORT,HOST:PORT/DATABASE?…` or
    /// `host=HOST dbname=DATABASE …`. The `PG*` environment variables supply what it leaves out. `password` applies
    /// if the string has none.
    ///
    /// No error repeats the URL, which may contain a password.
    pub fn parse(url: &str, password: Option<&str>) -> Result<Server, UrlError> {
        Server::parse_in(url, password, &|name| match name {
            "HOME" => std::env::home_dir()?.into_os_string().into_string().ok(),
            _ => std::env::var(name).ok(),
        })
    }

    fn parse_in(url: &str, password: Option<&str>, env: Env<'_>) -> Result<Server, UrlError> {
        let settings = Settings::parse(url, password, env)?;
        let hosts: Vec<String> =
            settings.hosts.iter().map(|host| format!("{}:{}", host.name, host.port)).collect();
        let database = settings.driver.get_dbname().or(settings.driver.get_user()).unwrap_or_default();
        Ok(Server {
            name: format!("{}/{database}", hosts.join(",")),
            settings: Arc::new(settings),
            target: TargetSessionAttrs::ReadWrite,
            has_warned: Arc::default(),
            primary: Arc::default(),
            read_only_host: None,
            regions: None,
            only_host: None,
            presented: None,
            share: 1,
        })
    }

    /// Takes the password from the first non-empty line of `file`, unless the URL has one. The file is read for each
    /// connection. An empty path means no file.
    #[must_use]
    pub fn with_password_file(mut self, file: &Path) -> Server {
        Arc::make_mut(&mut self.settings).passwords.file =
            (!file.as_os_str().is_empty()).then(|| file.into());
        self
    }

    /// Reads the certificate files that a connection would need, without connecting.
    pub fn check_certificates(&self) -> Result<(), ServerError> {
        let tls = &self.settings.tls;
        let has_tcp = self.settings.hosts.iter().any(|host| !host.name.starts_with('/'));
        let is_needed = tls.mode >= Some(SslMode::Require) || tls.names_files();
        if has_tcp && is_needed && tls.mode != Some(SslMode::Disable) {
            tls.load().map_err(|detail| self.unusable_certificates(detail))?;
        }
        Ok(())
    }

    /// Whether the connection string contains a password.
    pub(crate) fn has_inline_password(&self) -> bool {
        self.settings.passwords.inline.is_some()
    }

    /// The same hosts, configured for standby reads; `None` if there is only one, or none in this process's region.
    /// All are tried concurrently, and the first to accept is taken as the nearest.
    pub(crate) fn standbys(&self) -> Option<Server> {
        (self.settings.hosts.len() > 1
            && !self.is_read_only()
            && self.region().is_none_or(|own| self.has_host_in(own)))
        .then(|| Server { target: TargetSessionAttrs::ReadOnly, ..self.clone() })
    }

    /// The same hosts, for a process that only reads and takes a standby or the primary.
    pub(crate) fn read_only(&self) -> Server {
        let read_only_host = Some(Arc::new(self.first_local_host()));
        Server { target: TargetSessionAttrs::Any, read_only_host, ..self.clone() }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.read_only_host.is_some()
    }

    /// Whether both come from one URL, and connect to its primary.
    pub(super) fn is_same_primary(&self, other: &Server) -> bool {
        Arc::ptr_eq(&self.settings, &other.settings)
            && self.target == TargetSessionAttrs::ReadWrite
            && other.target == TargetSessionAttrs::ReadWrite
    }

    /// Whether this connects only to standbys.
    pub(super) fn is_standby(&self) -> bool {
        self.target == TargetSessionAttrs::ReadOnly
    }

    /// What is known about the primary, if this connects to the primary among several hosts.
    pub(super) fn primary(&self) -> Option<&Arc<Primary>> {
        (self.settings.hosts.len() > 1 && !self.is_standby() && !self.is_read_only()).then_some(&self.primary)
    }

    /// Connects to the primary, or to the nearest standby. Each address gets the URL's `connect_timeout`, by default
    /// [`CONNECT_TIME_MAX`](crate::limits::CONNECT_TIME_MAX).
    pub(super) fn connect<'a>(&'a self, clock: &'a dyn Clock) -> BoxFuture<'a, Result<Opened, ServerError>> {
        if let Some(primary) = self.primary() {
            return Box::pin(self.connect_primary(primary, clock));
        }
        if let Some(last) = &self.read_only_host {
            return Box::pin(self.connect_in_turn(last));
        }
        let hosts = self.only_host.map_or(&self.settings.hosts[..], |host| &self.settings.hosts[host..=host]);
        let mut attempts: FuturesUnordered<_> = hosts.iter().map(|host| self.connect_host(host)).collect();
        Box::pin(async move {
            let mut errors = Vec::new();
            while let Some(attempt) = attempts.next().await {
                match attempt {
                    Ok((client, connection)) => return Ok((client, connection, 0)),
                    Err(error) => errors.push(error),
                }
            }
            Err(self.most_informative(errors))
        })
    }

    /// Tries the hosts in turn, from the last one that accepted. Standbys differ in what they have replayed, so
    /// connections should stay on one.
    async fn connect_in_turn(&self, last: &AtomicUsize) -> Result<Opened, ServerError> {
        let (hosts, mut errors) = (&self.settings.hosts, Vec::new());
        let first = last.load(Ordering::Relaxed);
        for index in (first..hosts.len()).chain(0..first) {
            match self.connect_host(&hosts[index]).await {
                Ok((client, connection)) => {
                    last.store(index, Ordering::Relaxed);
                    return Ok((client, connection, 0));
                }
                Err(error) => errors.push(error),
            }
        }
        Err(self.most_informative(errors))
    }
}
