//! One health check on a connection that the caller opened: TCP, a Unix socket or TLS.
//!
//! The caller sets the timeout. Nothing is spawned, so dropping the future closes the connection.

mod fetch;
mod grpc;
mod http1;
mod http2;

use std::io;
use std::time::Duration;

use seawall_policy::probe::CheckResult;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

pub use fetch::{Fetched, fetch};

const USER_AGENT: &str = "seawall-health-check";
/// The most bytes of a response that are read.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long each step of closing may take once the result is known. Closing with unread data sends a reset,
/// which backends log; waiting longer would delay the result of a backend that keeps the connection open.
const LINGER: Duration = Duration::from_millis(50);

/// A connection of any kind.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// What to ask the backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check<'a> {
    /// Nothing: opening the connection was the check.
    Connect,
    /// An HTTP/1.1 `GET`. Statuses 200 to 399 pass.
    Http {
        /// The `Host` header.
        host: &'a str,
        /// The path and query.
        path: &'a str,
    },
    /// An HTTP/2 `GET`. Statuses 200 to 399 pass.
    Http2 {
        /// The `:authority` header.
        host: &'a str,
        /// The path and query.
        path: &'a str,
        /// Whether `:scheme` is `https`.
        tls: bool,
    },
    /// A call of `grpc.health.v1.Health/Check`. Only `SERVING` passes.
    Grpc {
        /// The `:authority` header.
        host: &'a str,
        /// The service's name, or empty for the whole server.
        service: &'a str,
        /// Whether `:scheme` is `https`.
        tls: bool,
    },
}

/// Why a check did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// `Fail`, or `Unknown` if the cause is on this machine.
    pub result: CheckResult,
    /// The cause, for logs and status pages.
    pub reason: String,
}

impl Failure {
    /// Classifies an I/O error. Exhausting a local resource says nothing about the backend.
    #[must_use]
    pub fn from_io(context: &str, error: &io::Error) -> Failure {
        use io::ErrorKind::{
            AddrNotAvailable, NetworkDown, NetworkUnreachable, OutOfMemory, PermissionDenied,
        };
        /// Too many open files: system-wide (`ENFILE`) and in this process (`EMFILE`).
        const ENFILE: i32 = 23;
        const EMFILE: i32 = 24;
        let is_local = matches!(
            error.kind(),
            AddrNotAvailable | NetworkDown | NetworkUnreachable | OutOfMemory | PermissionDenied
        ) || matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
        let result = if is_local { CheckResult::Unknown } else { CheckResult::Fail };
        Failure { result, reason: format!("{context}: {error}") }
    }

    /// Whether an HTTP check got status 503, by which a backend says that it is not ready.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        self.reason.ends_with(" returned 503")
    }

    fn new(reason: impl Into<String>) -> Failure {
        Failure { result: CheckResult::Fail, reason: reason.into() }
    }
}

/// Runs one check and closes the connection.
///
/// # Errors
/// The check did not pass.
pub async fn run(mut stream: Box<dyn Io>, check: Check<'_>) -> Result<(), Failure> {
    match check {
        Check::Connect => {
            // Sends TLS close_notify, then reads any greeting or session ticket.
            let _ = timeout(LINGER, stream.shutdown()).await;
            http1::drain(&mut stream).await;
            Ok(())
        }
        Check::Http { host, path } => check_status(path, http1::get(stream, host, path).await?),
        Check::Http2 { host, path, tls } => check_status(path, http2::get(stream, host, path, tls).await?),
        Check::Grpc { host, service, tls } => grpc::check(stream, host, service, tls).await,
    }
}

fn check_status(path: &str, status: u16) -> Result<(), Failure> {
    match status {
        200..=399 => Ok(()),
        other => Err(Failure::new(format!("GET {path} returned {other}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_status_503_means_unavailable() {
        assert_eq!(
            [503, 500].map(|status| check_status("/", status).unwrap_err().is_unavailable()),
            [true, false]
        );
    }

    #[test]
    fn local_resource_errors_are_inconclusive() {
        for (error, expected) in [
            (io::Error::from(io::ErrorKind::ConnectionRefused), CheckResult::Fail),
            (io::Error::from(io::ErrorKind::HostUnreachable), CheckResult::Fail),
            (io::Error::from(io::ErrorKind::NetworkUnreachable), CheckResult::Unknown),
            (io::Error::from(io::ErrorKind::AddrNotAvailable), CheckResult::Unknown),
            (io::Error::from_raw_os_error(24), CheckResult::Unknown),
        ] {
            assert_eq!(Failure::from_io("cannot connect", &error).result, expected, "{error}");
        }
    }
}
