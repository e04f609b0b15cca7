//! One health check of an instance, by the operator on its host.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::Request;
use http::header::{CONNECTION, HOST, USER_AGENT};
use seawall_net::client::{Client, Payload};
use seawall_net::host::{Host, chain};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::process::Identity;
use super::snapshot::Snapshot;
use super::table::Entry;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The body is read only so that the application logs no broken connection.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);
const BODY_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::scaling) enum Probe {
    Healthy,
    /// The health path responded with this status.
    Unhealthy(u16),
    NoResponse(String),
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Probe::Healthy => f.write_str("healthy"),
            Probe::Unhealthy(status) => write!(f, "the health check returned status {status}"),
            Probe::NoResponse(cause) => f.write_str(cause),
        }
    }
}

pub(super) async fn run(host: &Host, entry: &Entry, snapshot: &Snapshot) -> Probe {
    let addr = entry.spec.addr;
    if !entry.spec.is_worker() {
        if snapshot.http || !snapshot.health_path.is_empty() {
            return get(host, addr, &snapshot.health_path).await;
        }
        match timeout(TIMEOUT, TcpStream::connect(addr)).await {
            // The kernel also accepts connections for a stopped process.
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Probe::NoResponse(error.kind().to_string()),
            Err(_) => return Probe::NoResponse(format!("no connection within {TIMEOUT:?}")),
        }
    }

    let identity = entry.identity.clone();
    let probe = host.tasks.blocking(move || inspect(&identity)).await;
    probe.unwrap_or_else(|error| Probe::NoResponse(error.to_string()))
}

fn inspect(identity: &Identity) -> Probe {
    if identity.leader().is_none() {
        Probe::NoResponse("the process has exited".to_owned())
    } else if identity.members().iter().any(|member| member.is_stopped) {
        Probe::NoResponse("the process is stopped".to_owned())
    } else {
        Probe::Healthy
    }
}

/// Without a `health_path`, any response is a sign of life. With one, 200 to 399 are healthy, as in Kubernetes.
async fn get(host: &Host, addr: SocketAddr, health_path: &str) -> Probe {
    let request = Request::get(if health_path.is_empty() { "/" } else { health_path })
        .header(HOST, addr.to_string())
        .header(USER_AGENT, "seawall-probe")
        // An idle connection would occupy a server that has one thread.
        .header(CONNECTION, "close");
    let head = match request.body(()) {
        Ok(request) => request.into_parts().0,
        Err(error) => return Probe::NoResponse(format!("the health path is not valid: {error}")),
    };

    let client = Client::new(host.clock.clone(), host.tasks.clone());
    let mut payload = Payload::Kept(Bytes::new());
    let response = match client.send(addr, head, &mut payload, TIMEOUT, TIMEOUT).await {
        Ok(response) => response,
        Err(error) => return Probe::NoResponse(chain(&error)),
    };
    let status = response.status().as_u16();
    drop(timeout(BODY_TIMEOUT, to_bytes(Body::new(response.into_body()), BODY_BYTES_MAX)).await);

    if health_path.is_empty() || (200..400).contains(&status) {
        Probe::Healthy
    } else {
        Probe::Unhealthy(status)
    }
}
