//! Why a connection string or a server cannot be used, with the fix.

use std::error::Error;
use std::io;

use seawall_net::host::chain;
use seawall_net::tls::handshake_advice;
use tokio_postgres::error::SqlState;
use tokio_rustls::rustls;

use super::Server;
use crate::sql::postgres::failure::{self, is_server_lost};

const NO_RESPONSE: &str = "no response; is it running, and are the host and port in store.url correct?";
pub(super) const WRONG_PASSWORD: &str =
    "it rejected the user or the password; correct store.url or store.password_file";
pub(super) const NO_PASSWORD: &str = "it requires a password; put it in store.password_file";

/// Why a PostgreSQL URL cannot be used. No error repeats a value, which may be part of a password.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The text is neither a URL nor a list of `key=value` pairs.
    #[error("use postgres://USER@HOST:PORT/DATABASE, with several hosts as HOST:PORT,HOST:PORT")]
    Form(#[source] Option<tokio_postgres::Error>),
    #[doc(hidden)]
    #[error("TLS is not supported")]
    Tls,
    /// The URL contains a password, and would be stored.
    #[error("this URL is stored with the data; put the password in a file and pass --password-file")]
    Password,
    #[doc(hidden)]
    #[error("{host} is another machine and traffic would be unencrypted")]
    Open { host: String },
    /// The URL requests a read-only server, but a primary is required.
    #[error("target_session_attrs can only be read-write, primary or any; leave it out")]
    ReadOnly,
    /// A part is malformed; the text says how to write it.
    #[error("{0}")]
    Syntax(&'static str),
    /// libpq has no such parameter.
    #[error("unknown parameter {name}; remove it")]
    Unknown {
        /// The parameter.
        name: String,
    },
    /// A parameter has an invalid value, or cannot be honoured.
    #[error("{name}: {advice}")]
    Parameter {
        /// The parameter, and the environment variable if it came from one.
        name: String,
        /// The fix.
        advice: String,
    },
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
    pub source: Box<dyn Error + Send + Sync>,
    pub(in crate::sql::postgres) kind: ServerErrorKind,
}

/// The kind of error, from least to most informative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::sql::postgres) enum ServerErrorKind {
    NoResponse,
    /// The server is starting or stopping.
    Starting,
    /// The server rejected the request and will do so again.
    Refused,
}

impl Server {
    /// Classifies an error and attaches a fix.
    pub(in crate::sql::postgres) fn classify(&self, source: tokio_postgres::Error) -> ServerError {
        if let Some(advice) = tls_error(&source).map(handshake_advice) {
            return self.refused(advice, source);
        }
        let io = io_error(&source);
        let refused = |advice| (ServerErrorKind::Refused, advice);
        let (kind, advice) = match (source.code(), io.map(io::Error::kind)) {
            (Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION), _) => refused(
                "it rejected the user or the password, or requires TLS or a client certificate; correct store.url",
            ),
            (Some(&SqlState::INVALID_PASSWORD), _) => refused(WRONG_PASSWORD),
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
            (Some(_), _) => refused(failure::advice(&source).unwrap_or("see the server's error")),
            // The driver reports this when it needs a writable server and finds a read-only one.
            (None, Some(io::ErrorKind::PermissionDenied))
                if io.is_some_and(|io| io.raw_os_error().is_none()) =>
            {
                refused(
                    "it is read-only; add the primary to store.url, or if it is there, check why it does not respond",
                )
            }
            (None, Some(_)) => (ServerErrorKind::NoResponse, NO_RESPONSE),
            (None, None) if source.is_closed() => (ServerErrorKind::NoResponse, NO_RESPONSE),
            (None, None) => refused(driver_advice(&chain(&source))),
        };
        self.error(kind, advice, source.into())
    }

    pub(in crate::sql::postgres) fn no_response(&self) -> ServerError {
        self.error(ServerErrorKind::NoResponse, NO_RESPONSE, io::Error::from(io::ErrorKind::TimedOut).into())
    }

    /// The error for unexpected contents in the internal tables.
    pub(in crate::sql::postgres) fn corrupt_tables(&self, detail: String) -> ServerError {
        let advice = "the store's internal tables are corrupt; restore a backup";
        self.error(ServerErrorKind::Refused, advice, detail.into())
    }

    /// The error for missing operating system resources.
    pub(in crate::sql::postgres) fn no_runtime(&self, error: io::Error) -> ServerError {
        let advice = "this process cannot open more files or threads";
        self.error(ServerErrorKind::NoResponse, advice, error.into())
    }

    /// Of the errors of several hosts or addresses, the first that says the most.
    pub(super) fn most_informative(&self, errors: Vec<ServerError>) -> ServerError {
        errors.into_iter().rev().max_by_key(|error| error.kind).unwrap_or_else(|| self.no_response())
    }

    pub(super) fn refused(
        &self,
        advice: &'static str,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> ServerError {
        self.error(ServerErrorKind::Refused, advice, source.into())
    }

    pub(super) fn error(
        &self,
        kind: ServerErrorKind,
        advice: &'static str,
        source: Box<dyn Error + Send + Sync>,
    ) -> ServerError {
        ServerError { server: self.name.clone(), advice, source, kind }
    }
}

fn io_error(error: &tokio_postgres::Error) -> Option<&io::Error> {
    error.source()?.downcast_ref()
}

/// The TLS failure behind an error. In TLS 1.3 a rejected client certificate shows only after the handshake.
pub(super) fn tls_error(error: &tokio_postgres::Error) -> Option<&rustls::Error> {
    io_error(error)?.get_ref()?.downcast_ref()
}

/// The fix for an error that the driver raises itself. Only the text tells these apart.
fn driver_advice(message: &str) -> &'static str {
    let known = [
        ("password missing", NO_PASSWORD),
        (
            "does not support TLS",
            "it does not offer TLS; enable it there, or set sslmode=disable if the network is trusted",
        ),
        (
            "channel binding",
            "channel_binding=require needs TLS and a SCRAM password, and it did not use both",
        ),
        ("unsupported", "its authentication method is not supported; use a password or a client certificate"),
    ];
    known
        .iter()
        .find(|(text, _)| message.contains(text))
        .map_or("its response is not valid", |(_, advice)| advice)
}

impl ServerError {
    /// Whether waiting may help: the server is down, starting, out of connections, or not yet promoted.
    /// False if it rejected the user, the database or the TLS settings.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        /// PgBouncer reports everything as a protocol violation, so only the text tells.
        const POOLER_WITHOUT_SERVER: [&str; 6] = [
            "cannot connect to server",
            "server login has been failing",
            "server conn crashed",
            "no more connections allowed",
            "_timeout",
            "shutting down",
        ];
        if self.kind != ServerErrorKind::Refused {
            return true;
        }
        let Some(error) = self.source.downcast_ref::<tokio_postgres::Error>() else { return false };
        match error.as_db_error() {
            Some(error) if *error.code() == SqlState::PROTOCOL_VIOLATION => {
                POOLER_WITHOUT_SERVER.iter().any(|text| error.message().contains(text))
            }
            Some(db_error) => is_server_lost(error) || *db_error.code() == SqlState::TOO_MANY_CONNECTIONS,
            // The driver reports this when it needs a writable server and finds a read-only one.
            None => {
                let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
                cause.is_some_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
            }
        }
    }
}
