//! Probes one target once. It never presents this node's certificate or token: the caller chose the target.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use seawall_net::host::chain;
use seawall_net::probe::{self, Check, Failure, Io};
use seawall_policy::Mono;
use seawall_policy::probe::CheckResult;
use tokio_rustls::TlsConnector;

use super::connect::connect;
use super::outcome::Outcome;
use super::{http, tls};
use crate::machine::Status;
use crate::machine::probe::{Probe, Target, Tls, host_of};

/// A timeout is waited out in steps of this length.
const STEP: Duration = Duration::from_millis(250);
/// The process was paused if a step ends late by half the timeout, kept within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(750);

/// Reads the clock.
pub(super) type Now<'a> = &'a (dyn Fn() -> Mono + Sync);

pub(super) struct Prober {
    ca_file: Option<PathBuf>,
    /// By whether to skip verification, then by whether to speak HTTP/2. Built on first use.
    tls: [[OnceLock<Arc<ClientConfig>>; 2]; 2],
}

impl Prober {
    pub(super) fn new(ca_file: Option<PathBuf>) -> Prober {
        Prober { ca_file, tls: Default::default() }
    }

    pub(super) async fn probe(&self, probe: &Probe, now: Now<'_>) -> Outcome {
        let timed_out = match &probe.target {
            Target::Http(request) => {
                format!("{} {:?}: context deadline exceeded", request.method, request.url)
            }
            Target::Tcp(address) | Target::Grpc { address, .. } => format!("dial tcp {address}: i/o timeout"),
            Target::Alias { .. } => String::new(),
        };
        let attempt = async { self.attempt(probe).await.unwrap_or_else(|failure| failure) };
        within(probe.timeout(), Box::pin(attempt), timed_out, now).await
    }

    async fn attempt(&self, probe: &Probe) -> Result<Outcome, Outcome> {
        let (tls, timeout) = (probe.tls.as_ref(), probe.timeout());
        let output = match &probe.target {
            Target::Http(request) => return Ok(http::check(self, probe, request).await),
            Target::Tcp(address) => {
                // Only closes the connection, which cannot fail the check.
                let close = probe::run(self.open(address, tls, false, timeout).await?, Check::Connect);
                drop(tokio::time::timeout(timeout / 4, close).await);
                format!("TCP{} connect {address}: Success", if tls.is_some() { "+TLS" } else { "" })
            }
            Target::Grpc { address, service } => {
                let check = Check::Grpc { host: address, service, tls: tls.is_some() };
                probe::run(self.open(address, tls, true, timeout).await?, check).await?;
                format!("gRPC check {address}{}{service}: success", if service.is_empty() { "" } else { "/" })
            }
            Target::Alias { .. } => return Err(Outcome::inconclusive("an alias has no target".to_owned())),
        };
        Ok(Outcome::new(Status::Passing, output))
    }

    pub(super) async fn open(
        &self,
        address: &str,
        tls: Option<&Tls>,
        is_http2: bool,
        timeout: Duration,
    ) -> Result<Box<dyn Io>, Outcome> {
        let Some(tls) = tls else { return Ok(Box::new(connect(address, timeout).await?)) };
        let connector = TlsConnector::from(self.tls_config(tls.skip_verify, is_http2)?);
        let name = if tls.server_name.is_empty() { host_of(address) } else { &tls.server_name };
        let name =
            ServerName::try_from(name.to_owned()).map_err(|e| Outcome::critical(format!("tls: {e}")))?;
        let stream = connector.connect(name, connect(address, timeout).await?).await;
        Ok(Box::new(stream.map_err(|error| tls::failure(&error))?))
    }

    /// A failure is not kept, so the next run reads the file again.
    fn tls_config(&self, skip_verify: bool, is_http2: bool) -> Result<Arc<ClientConfig>, Outcome> {
        let slot = &self.tls[usize::from(skip_verify)][usize::from(is_http2)];
        if let Some(config) = slot.get() {
            return Ok(config.clone());
        }
        let config = tls::config(self.ca_file.clone(), skip_verify, is_http2);
        let config = config.map_err(|error| Outcome::inconclusive(chain(&error)))?;
        Ok(slot.get_or_init(|| Arc::new(config)).clone())
    }
}

impl From<Failure> for Outcome {
    fn from(Failure { result, reason }: Failure) -> Outcome {
        if result == CheckResult::Unknown { Outcome::inconclusive(reason) } else { Outcome::critical(reason) }
    }
}

/// Limits `attempt` to `timeout`. After a pause of this process a failure is inconclusive: the target may have responded
/// in time, or have given up waiting for the request.
pub(super) async fn within(
    timeout: Duration,
    mut attempt: futures_util::future::BoxFuture<'_, Outcome>,
    timed_out: String,
    now: Now<'_>,
) -> Outcome {
    let (mut remaining, mut was_paused) = (timeout, false);
    let outcome = loop {
        let (began, step) = (now(), remaining.min(STEP));
        let result = tokio::time::timeout(step, &mut attempt).await;
        was_paused |= now().since(began) >= step + (timeout / 2).clamp(PAUSE_MIN, PAUSE_MAX);
        remaining -= step;
        match result {
            Ok(outcome) => break outcome,
            Err(_) if remaining.is_zero() => break Outcome::critical(timed_out),
            Err(_) => {}
        }
    };
    if was_paused && outcome.status == Some(Status::Critical) {
        return Outcome::inconclusive(String::new());
    }
    outcome
}

#[cfg(test)]
mod tests {
    use seawall_policy::Clock;

    use super::*;

    #[tokio::test]
    async fn timeout_during_a_pause_is_inconclusive() {
        let paused = async {
            std::thread::sleep(2 * STEP);
            std::future::pending().await
        };
        let clock = seawall_net::clock::SystemClock::new();
        assert_eq!(within(STEP, Box::pin(paused), String::new(), &|| clock.now()).await.status, None);
    }
}
