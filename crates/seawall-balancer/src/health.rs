//! Active health checks of all backends, and monitoring of each pool's mode.
//!
//! One task schedules the checks; each check runs as its own task, at most [`CHECKS_MAX`] at a time. A
//! backend is first checked immediately and then once per interval, with ±10 % jitter so that checks started
//! together drift apart.
//!
//! ## Inconclusive checks
//!
//! A check leaves the backend's state unchanged if this machine has no route, free port or file descriptor,
//! or if the check ran far past its timeout because this process was paused.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Host, State};
use seawall_policy::probe::{CheckResult, HealthChange};
use seawall_policy::{Mono, Rng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use crate::backend::Backend;
use crate::config::{Config, ProbeKind};
use crate::exchange::Balancer;
use crate::metrics::Metrics;
use crate::pick::Mode;
use crate::table::Table;

/// Maximum concurrent checks. Even if every backend hangs for the 1 s timeout, 256 are checked per second;
/// the rest wait.
const CHECKS_MAX: usize = 256;
/// How often pool modes are evaluated, regardless of the check interval.
const SCAN_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Minimum time between scans. With thousands of backends one is nearly always due, and each scan visits all
/// of them.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Response bytes to read; the status code is within the first 15.
const STATUS_LINE_MAX: usize = 64;

/// Schedules the checks. A critical task: without it a backend marked down would never recover.
pub(crate) struct HealthChecker {
    balancer: Arc<Balancer>,
    host: Host,
    metrics: Metrics,
    /// Notified when the table is rebuilt.
    table_changed: Arc<Notify>,
    state: watch::Sender<State>,
    rng: Rng,
    permits: Arc<Semaphore>,
    due: HashMap<SocketAddr, Mono>,
    modes: HashMap<String, Mode>,
}

impl HealthChecker {
    pub(crate) fn new(
        balancer: Arc<Balancer>,
        host: &Host,
        metrics: Metrics,
        table_changed: Arc<Notify>,
        state: watch::Sender<State>,
    ) -> HealthChecker {
        HealthChecker {
            balancer,
            host: host.clone(),
            metrics,
            table_changed,
            state,
            rng: Rng::new(host.seed),
            permits: Arc::new(Semaphore::new(CHECKS_MAX)),
            due: HashMap::new(),
            modes: HashMap::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.host.tasks.is_stopping() {
            let table = self.balancer.table();
            self.update_pool_modes(&table);
            let pause = self.start_due_checks(&table);
            tokio::select! {
                _ = self.host.tasks.sleep(pause) => {}
                () = self.table_changed.notified() => {}
            }
        }
    }

    /// Starts the checks that are due. Returns the time until the next check or pool scan.
    fn start_due_checks(&mut self, table: &Arc<Table>) -> Duration {
        let now = self.host.clock.now();
        let interval = table.config.probe.interval;
        let mut backends: HashMap<SocketAddr, &Arc<Backend>> = HashMap::new();
        for backend in table.pools.iter().flat_map(|p| &p.members) {
            backends.insert(backend.addr(), backend);
        }
        self.due.retain(|addr, _| backends.contains_key(addr));
        let mut next = now + SCAN_INTERVAL_MAX;
        for (addr, backend) in backends {
            let mut due = self.due.get(&addr).copied().unwrap_or(now);
            if due <= now {
                // No permit is free; the backend stays due for the next scan.
                let Ok(permit) = self.permits.clone().try_acquire_owned() else { break };
                self.spawn_check(table, backend.clone(), permit);
                let jitter = 0.9 + 0.2 * self.rng.unit();
                due = now + interval.mul_f64(jitter);
                self.due.insert(addr, due);
            }
            next = next.min(due);
        }
        next.since(now).max(SCAN_INTERVAL_MIN)
    }

    fn spawn_check(&self, table: &Table, backend: Arc<Backend>, permit: OwnedSemaphorePermit) {
        let config = table.config.clone();
        let clock = self.host.clock.clone();
        self.host.tasks.connection("health-check", async move {
            let _permit = permit;
            let policy = config.probe.policy();
            let started = clock.now();
            let timed = timeout(policy.timeout, check(backend.addr(), &config)).await;
            let was_paused = clock.now().since(started) > policy.timeout * 2;
            let result = match timed {
                Ok(result) => result,
                Err(_) if was_paused => Err((CheckResult::Unknown, "the checker was paused".to_owned())),
                Err(_) => Err((CheckResult::Fail, format!("no response within {:?}", policy.timeout))),
            };
            let reason = result.as_ref().err().map(|(_, reason)| reason.clone());
            match backend.record_check(&policy, result) {
                Some(HealthChange::Up) => tracing::info!(backend = %backend.addr(), "backend is up"),
                Some(HealthChange::Down) => {
                    tracing::warn!(backend = %backend.addr(), reason, "backend is down");
                }
                None => tracing::debug!(backend = %backend.addr(), reason, "backend checked"),
            }
        });
    }

    /// Logs every change of a pool's mode and updates the state reported by `/-/ready`.
    fn update_pool_modes(&mut self, table: &Table) {
        let now = self.host.clock.now();
        let mut modes = HashMap::new();
        for (pool, health) in table.pool_health(now) {
            let name = pool.source.to_string();
            let (mode, up, total) = (health.mode, health.up, health.total);
            let before = self.modes.get(&name).copied();
            match (before, mode) {
                _ if before == Some(mode) => {}
                (_, Mode::Panic) => {
                    tracing::warn!(
                        pool = name,
                        up,
                        total,
                        "too few healthy backends, routing to all of them"
                    );
                }
                (_, Mode::Empty) => tracing::warn!(pool = name, "pool has no backends, responding with 503"),
                (Some(_), Mode::Normal) => {
                    tracing::info!(
                        pool = name,
                        up,
                        total,
                        "pool recovered, routing to healthy backends only"
                    );
                }
                _ => tracing::debug!(pool = name, mode = mode.as_str(), "pool changed"),
            }
            modes.insert(name, mode);
        }
        self.modes = modes;
        let count_in = |mode| self.modes.values().filter(|m| **m == mode).count();
        let (panicking, empty) = (count_in(Mode::Panic), count_in(Mode::Empty));
        self.metrics.pools_in_panic.set(i64::try_from(panicking).unwrap_or(i64::MAX));
        let state = match (panicking, empty) {
            (0, 0) => State::Ready,
            _ => State::Degraded(self.degraded_reason().into()),
        };
        self.state.send_if_modified(|current| {
            let changed = *current != state;
            *current = state;
            changed
        });
    }

    fn degraded_reason(&self) -> String {
        let mut reasons: Vec<String> = self
            .modes
            .iter()
            .filter_map(|(pool, mode)| match mode {
                Mode::Panic => Some(format!("pool {pool} routes to all backends, too few are healthy")),
                Mode::Empty => Some(format!("pool {pool} has no backends")),
                Mode::Normal | Mode::Unchecked => None,
            })
            .collect();
        reasons.sort_unstable();
        reasons.join("; ")
    }
}

/// Runs one check on a new connection, so that it also tests whether the backend accepts connections.
async fn check(addr: SocketAddr, config: &Config) -> Result<(), (CheckResult, String)> {
    let mut stream = TcpStream::connect(addr).await.map_err(|e| classify_error("cannot connect", &e))?;
    if config.probe.kind == ProbeKind::Tcp {
        return Ok(());
    }
    let path = &config.probe.path;
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {addr}\r\nUser-Agent: seawall-health-check\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.map_err(|e| classify_error("cannot send the request", &e))?;
    let mut line = Vec::with_capacity(STATUS_LINE_MAX);
    while line.len() < STATUS_LINE_MAX && !line.contains(&b'\n') {
        let read = stream.read_buf(&mut line).await.map_err(|e| classify_error("no response", &e))?;
        if read == 0 {
            break;
        }
    }
    match parse_status(&line) {
        Some(200..=399) => Ok(()),
        Some(other) => Err((CheckResult::Fail, format!("GET {path} returned {other}"))),
        None => Err((CheckResult::Fail, format!("GET {path} returned an invalid HTTP response"))),
    }
}

/// Parses the status code from a line such as `HTTP/1.1 200 OK`.
fn parse_status(line: &[u8]) -> Option<u16> {
    let rest = line.strip_prefix(b"HTTP/1.1 ").or_else(|| line.strip_prefix(b"HTTP/1.0 "))?;
    let (digits, after) = rest.split_at_checked(3)?;
    let ends = after.first().is_some_and(|b| matches!(b, b' ' | b'\r' | b'\n'));
    (ends && digits.iter().all(u8::is_ascii_digit)).then(|| std::str::from_utf8(digits).ok()?.parse().ok())?
}

/// Classifies a check error. Exhausting a local resource says nothing about the backend.
fn classify_error(context: &str, error: &io::Error) -> (CheckResult, String) {
    use io::ErrorKind::{AddrNotAvailable, NetworkDown, NetworkUnreachable, OutOfMemory, PermissionDenied};
    /// Too many open files: system-wide (`ENFILE`) and in this process (`EMFILE`).
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    let is_local = matches!(
        error.kind(),
        AddrNotAvailable | NetworkDown | NetworkUnreachable | OutOfMemory | PermissionDenied
    ) || matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
    (if is_local { CheckResult::Unknown } else { CheckResult::Fail }, format!("{context}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_line_is_parsed_strictly() {
        for (line, expected) in [
            (&b"HTTP/1.1 200 OK\r\n"[..], Some(200)),
            (b"HTTP/1.0 503\r\n", Some(503)),
            (b"HTTP/1.1 2000\r\n", None),
            (b"HTTP/1.1 20", None),
            (b"HTTP/1.1 200", None),
            (b"HTTP/2 200 OK\r\n", None),
            (b"SSH-2.0-OpenSSH_9.2\r\n", None),
            (b"", None),
        ] {
            assert_eq!(parse_status(line), expected, "{}", String::from_utf8_lossy(line));
        }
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
            assert_eq!(classify_error("cannot connect", &error).0, expected, "{error}");
        }
    }
}
