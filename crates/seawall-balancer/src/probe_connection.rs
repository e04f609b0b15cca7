//! Keeps a TLS connection to one of Seawall's own instances between health checks. A handshake each second would be
//! the largest cost of an idle cluster.
//!
//! Such a connection can only confirm health. After any other response the caller checks on a new connection, which
//! also reaches the successor of a process that is draining.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode};
use parking_lot::Mutex;
use seawall_net::http_connection::HttpConnection;
use seawall_policy::Mono;
use seawall_proxy::{Endpoint, Protocol, Stream};

use crate::backend::Health;
use crate::config::{Probe, ProbeKind};
use crate::own_services;
use crate::pool::{Member, Pool};

/// How long an instance without failed requests can refuse new connections unnoticed.
const LIFETIME: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 64 << 10;

/// A backend's connection, unless a check is using it.
#[derive(Default)]
pub(crate) struct ProbeConnection(Mutex<Option<Box<Open>>>);

struct Open {
    connection: HttpConnection<Stream>,
    /// A new certificate replaces the endpoint.
    endpoint: Arc<Endpoint>,
    /// The backend's failed requests when it was opened. A further one may be a failure to connect.
    failures: u64,
    expires_at: Mono,
}

/// Whether the member's next check may use a kept connection.
pub(crate) fn applies(pool: &Pool, member: &Member) -> bool {
    let probe = &pool.settings.probe;
    member.endpoint.tls.is_some()
        && probe.kind == ProbeKind::Http
        && probe.asks_readiness()
        && probe.port.is_none()
        && own_services::is_system(pool)
        && member.endpoint.protocol == Protocol::Http1
        && member.backend.health() == Health::Up
        && member.backend.last_error().is_none()
}

/// Whether the member responds with 200. Otherwise, or if the future is dropped, the connection is closed.
pub(crate) async fn confirm(member: &Member, probe: &Probe, now: Mono) -> bool {
    let slot = &member.backend.probe_connection.0;
    let mut open = slot.lock().take().filter(|open| open.is_current(member, now));
    if open.is_none() {
        open = Open::connect(member, probe, now).await;
    }

    let Some(mut open) = open else { return false };
    let is_ready = open.status(probe).await == Some(StatusCode::OK);
    *slot.lock() = is_ready.then_some(open);
    is_ready
}

impl Open {
    async fn connect(member: &Member, probe: &Probe, now: Mono) -> Option<Box<Open>> {
        let failures = member.backend.failures();
        let endpoint = member.endpoint.clone();
        // The caller's timeout decides.
        let stream = endpoint.connect(probe.timeout * 4).await.ok()?;
        let connection = HttpConnection::new(stream).await.ok()?;
        Some(Box::new(Open { connection, endpoint, failures, expires_at: now + LIFETIME }))
    }

    fn is_current(&self, member: &Member, now: Mono) -> bool {
        now < self.expires_at
            && self.failures == member.backend.failures()
            && Arc::ptr_eq(&self.endpoint, &member.endpoint)
    }

    async fn status(&mut self, probe: &Probe) -> Option<StatusCode> {
        let host: &str = if probe.host.is_empty() { &self.endpoint.authority } else { &probe.host };
        let request = Request::get(&probe.path).header(HOST, host).header(USER_AGENT, "seawall-health-check");
        let request = request.body(Bytes::new()).ok()?;

        let response = self.connection.call(request, BODY_BYTES_MAX).await.ok()?;
        self.connection.is_open().then_some(response.status())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::fixture::{NOW, table};

    #[tokio::test]
    async fn connection_is_reused_until_it_expires_or_a_check_fails() {
        // The time in seconds, the response, and the connection that must carry it.
        const CHECKS: [(u64, u16, usize); 5] =
            [(0, 200, 0), (1, 200, 0), (30, 200, 1), (31, 503, 1), (32, 200, 2)];
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let mut used = Vec::new();
            for (number, stream) in listener.incoming().enumerate() {
                let stream = stream.unwrap();
                for _ in BufReader::new(&stream).lines().map_while(Result::ok).filter(String::is_empty) {
                    let status = CHECKS[used.len()].1;
                    write!(&stream, "HTTP/1.1 {status} X\r\ncontent-length: 2\r\n\r\nok").unwrap();
                    used.push(number);
                }
                if used.len() == CHECKS.len() {
                    break;
                }
            }
            used
        });

        let pool = table(&format!("[pool.p]\nbackends = ['{addr}']\nprobe.path = '/'")).pools.pop().unwrap();
        let member = &pool.members[0];
        assert!(!applies(&pool, member), "a user's backend gets a new connection each time");
        for (second, status, _) in CHECKS {
            let now = NOW + Duration::from_secs(second);
            assert_eq!(confirm(member, &pool.settings.probe, now).await, status == 200, "at {second} s");
        }
        *member.backend.probe_connection.0.lock() = None;
        assert_eq!(server.join().unwrap(), CHECKS.map(|(.., connection)| connection));
    }
}
