//! One health check of an instance, by the operator on its host.
//!
//! Under overload the checks of all instances time out together, and taking those out would empty the pool. So after a
//! timeout the instance is judged by what it has done for the balancers meanwhile.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use std::{fmt, io};

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::Request;
use http::header::{CONNECTION, HOST, LOCATION, USER_AGENT};
use http::response::Parts;
use seawall_net::client::{Client, Payload};
use seawall_net::host::{Host, chain};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use url::{Position, Url};

use super::process::Identity;
use super::snapshot::Snapshot;
use super::supervisor::Supervisor;
use super::table::{Entry, Spec};
use crate::traffic::{self, Activity, Reading};

const TIMEOUT: Duration = Duration::from_secs(2);
/// For the `health_path` of a scaling group without `http`. It is that of the group's check in the registry.
const GROUP_TIMEOUT: Duration = Duration::from_secs(10);
/// A check that is faster asks no balancer.
const SLOW: Duration = Duration::from_millis(250);
/// Requests of one check, as in the registry.
const REQUESTS_MAX: usize = 10;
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

pub(super) async fn run(supervisor: &Supervisor, entry: &Entry, snapshot: &Snapshot) -> Probe {
    let context = &supervisor.context;
    let limit = if snapshot.http || snapshot.health_path.is_empty() { TIMEOUT } else { GROUP_TIMEOUT };
    let mut checking = pin!(timeout(limit, check(&context.host, entry, snapshot)));
    let reading = async {
        sleep(SLOW).await;
        traffic::read(context, entry.spec.service_name()).await
    };

    let mut before = Reading::default();
    let checked = tokio::select! {
        checked = &mut checking => checked,
        read = reading => {
            before = read;
            checking.await
        }
    };
    match checked {
        Ok(probe) => probe,
        Err(_) => judge_timeout(supervisor, &entry.spec, &before, limit).await,
    }
}

/// Deregisters an instance that has stalled. It is registered again once it passes a check.
async fn judge_timeout(supervisor: &Supervisor, spec: &Spec, before: &Reading, limit: Duration) -> Probe {
    if before.backend(spec.addr).listed {
        let after = traffic::read(&supervisor.context, spec.service_name()).await;
        let activity = Activity::of(spec.addr, before, &after);
        if activity == Activity::Serving {
            return Probe::Healthy;
        }
        if activity == Activity::Stalled && supervisor.deregister(spec).await {
            tracing::warn!(group = spec.group, id = spec.id, "an instance has stalled and leaves its pool");
        }
    }
    Probe::NoResponse(format!("no response within {limit:?}"))
}

pub(super) async fn is_reachable(addr: SocketAddr) -> bool {
    matches!(timeout(TIMEOUT, TcpStream::connect(addr)).await, Ok(Ok(_)))
}

async fn check(host: &Host, entry: &Entry, snapshot: &Snapshot) -> Probe {
    let addr = entry.spec.addr;
    if !entry.spec.is_worker() {
        if snapshot.http || !snapshot.health_path.is_empty() {
            let checked = check_http(host, addr, &snapshot.health_path).await;
            return checked.unwrap_or_else(|error| Probe::NoResponse(chain(&error)));
        }
        // Success is not enough: the kernel also accepts connections for a stopped process.
        if let Err(error) = TcpStream::connect(addr).await {
            return Probe::NoResponse(error.kind().to_string());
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

/// Without a `health_path`, any response is a sign of life. With one, it must not pass what the registry's check fails,
/// or a release that gets no traffic would replace one that does.
async fn check_http(host: &Host, addr: SocketAddr, health_path: &str) -> io::Result<Probe> {
    let mut url = Url::parse(&format!("http://{addr}{health_path}")).map_err(io::Error::other)?;
    let mut response = get(host, addr, &url).await?;
    if health_path.is_empty() {
        return Ok(Probe::Healthy);
    }

    for _ in 1..REQUESTS_MAX {
        let Some(next) = local_redirect(&url, &response) else { break };
        url = next;
        response = get(host, addr, &url).await?;
    }
    Ok(if response.status.is_success() { Probe::Healthy } else { Probe::Unhealthy(response.status.as_u16()) })
}

fn local_redirect(url: &Url, response: &Parts) -> Option<Url> {
    let location = response.headers.get(LOCATION).filter(|_| response.status.is_redirection())?;
    url.join(location.to_str().ok()?).ok().filter(|next| next.origin() == url.origin())
}

async fn get(host: &Host, addr: SocketAddr, url: &Url) -> io::Result<Parts> {
    let request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, addr.to_string())
        .header(USER_AGENT, "seawall-probe")
        // An idle connection would occupy a server that has one thread.
        .header(CONNECTION, "close");
    let head = request.body(()).map_err(io::Error::other)?.into_parts().0;

    let client = Client::new(host.clock.clone(), host.tasks.clone());
    let mut payload = Payload::Kept(Bytes::new());
    // The timeout of the whole check must come first.
    let response = client.send(addr, head, &mut payload, GROUP_TIMEOUT * 2, GROUP_TIMEOUT * 2).await;
    let (head, body) = response.map_err(|error| io::Error::other(chain(&error)))?.into_parts();

    drop(timeout(BODY_TIMEOUT, to_bytes(Body::new(body), BODY_BYTES_MAX)).await);
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_is_followed_only_within_the_instance() {
        let url = Url::parse("http://127.0.0.1:61000/health").unwrap();
        for (status, location, is_followed) in [
            (301, "/health/", true),
            (307, "http://127.0.0.1:61000/health/", true),
            (301, "https://127.0.0.1:61000/health", false),
            (302, "//login.example.org/", false),
            (201, "/health/", false),
        ] {
            let response =
                http::Response::builder().status(status).header(LOCATION, location).body(()).unwrap();
            assert_eq!(local_redirect(&url, &response.into_parts().0).is_some(), is_followed, "{location}");
        }
    }
}
