//! Active health checks of all backends, and monitoring of each pool's mode and latency.
//!
//! One task schedules the checks; each check runs as its own task, at most [`CHECKS_MAX`] at a time. A
//! backend is first checked immediately and then once per interval, with ±10 % jitter so that checks started
//! together drift apart. Checks on [kept connections](probe_connection) are cheaper than a wake-up, so they start together.
//!
//! ## Inconclusive checks
//!
//! A check leaves the backend's state unchanged if this machine has no route, free port or file descriptor,
//! or if the check ran far past its timeout because this process was paused. So does a default TCP check that times
//! out while the backend is serving requests, and an HTTP check that times out because all its workers are busy.
//!
//! ## Removed gateways
//!
//! A chat gateway leaves the registry both when it drains and when its host is lost, and only in the second case must
//! its WebSockets be closed. So it is still checked for as long as it has connections.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::Freshness;
use seawall_net::host::{Host, State};
use seawall_net::probe::{self, Check};
use seawall_net::tick;
use seawall_policy::probe::{CheckResult, HealthChange};
use seawall_policy::{Mono, Rng};
use seawall_proxy::handler::{Failure, FailureKind};
use seawall_proxy::{Address, Endpoint, Protocol};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use crate::backend::Health;
use crate::config::{Probe, ProbeKind};
use crate::exchange::Balancer;
use crate::pick::{Mode, PoolHealth};
use crate::pool::{Pool, PoolId};
use crate::table::Table;
use crate::{dialogue, kubernetes, own_services, probe_connection};

/// Maximum concurrent checks. Even if every backend hangs for the 1 s timeout, 256 are checked per second;
/// the rest wait.
const CHECKS_MAX: usize = 256;
/// How often pool modes and latencies are evaluated, regardless of the check interval.
const SCAN_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Minimum time between scans. With thousands of backends one is nearly always due, and each scan visits all
/// of them.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How long after the start the systems of the default routes may still be registering.
const REGISTRATION_TIME: Duration = Duration::from_secs(5);
/// How long a backend at its limit may be silent before it counts as hung. gunicorn gives a worker as long.
const BUSY_TIME_MAX: Duration = Duration::from_secs(30);

/// Why a pool makes `/-/ready` report `degraded`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Degraded {
    Empty,
    Panic,
    AllDown,
    Outdated,
}

impl Degraded {
    fn of(pool: &Pool, mode: Mode) -> Option<Degraded> {
        let mut backends = pool.members.iter().map(|member| &member.backend);
        match mode {
            // `seawall status --wait` relies on the report until the first one is discovered.
            Mode::Empty if pool.has_had_members && own_services::is_optional(pool) => None,
            Mode::Empty => Some(Degraded::Empty),
            Mode::Panic => Some(Degraded::Panic),
            // A pool that turns panic mode off itself, such as another region's, is expected to be down at times.
            _ if pool.settings.own.panic_threshold.is_some() => None,
            _ => backends
                .all(|backend| backend.is_drained() || backend.health() == Health::Down)
                .then_some(Degraded::AllDown),
        }
    }
}

/// Schedules the checks. A critical task: without it a backend marked down would never recover.
pub(crate) struct HealthChecker {
    balancer: Arc<Balancer>,
    host: Host,
    /// Notified when the table is rebuilt.
    table_changed: Arc<Notify>,
    state: watch::Sender<State>,
    started: Mono,
    rng: Rng,
    permits: Arc<Semaphore>,
    degraded: HashMap<PoolId, Degraded>,
    /// The table of the last scan.
    table: Arc<Table>,
    /// Gateways that have left the table and still have connections, each as a member of its last pool.
    removed: Vec<(Arc<Pool>, usize)>,
}

impl HealthChecker {
    pub(crate) fn new(
        balancer: Arc<Balancer>,
        host: &Host,
        table_changed: Arc<Notify>,
        state: watch::Sender<State>,
    ) -> HealthChecker {
        HealthChecker {
            table: balancer.table(),
            removed: Vec::new(),
            balancer,
            host: host.clone(),
            table_changed,
            state,
            started: host.clock.now(),
            rng: Rng::new(host.seed),
            permits: Arc::new(Semaphore::new(CHECKS_MAX)),
            degraded: HashMap::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        let (mut evaluate_at, mut is_first) = (Mono::default(), true);
        while !self.host.tasks.is_stopping() {
            let (table, now) = (self.balancer.table(), self.host.clock.now());
            if now >= evaluate_at {
                table.pools.iter().for_each(|pool| pool.update_latency_factors());
                self.update_pool_modes(&table, std::mem::take(&mut is_first), now);
                evaluate_at = now + until_tick(SCAN_INTERVAL_MAX);
            }
            self.track_removed(&table);
            let next = self.start_due_checks(&table, now).map_or(evaluate_at, |due| due.min(evaluate_at));
            tokio::select! {
                _ = self.host.tasks.sleep(next.since(now).max(SCAN_INTERVAL_MIN)) => {}
                () = self.table_changed.notified() => evaluate_at = now,
            }
        }
    }

    fn track_removed(&mut self, table: &Arc<Table>) {
        if !Arc::ptr_eq(&self.table, table) {
            let previous = std::mem::replace(&mut self.table, table.clone());
            for pool in
                previous.pools.iter().filter(|pool| pool.settings.is_gateway && pool.settings.trusts_probe)
            {
                self.removed.extend((0..pool.members.len()).map(|index| (pool.clone(), index)));
            }
        }
        self.removed.retain(|(pool, index)| {
            let backend = &pool.members[*index].backend;
            backend.is_removed() && backend.in_flight() > 0
        });
    }

    /// Starts the checks that are due. Returns when the next one is.
    fn start_due_checks(&mut self, table: &Table, now: Mono) -> Option<Mono> {
        let members =
            table.pools.iter().flat_map(|pool| (0..pool.members.len()).map(move |index| (pool, index)));
        let removed = self.removed.clone();
        let members = members.chain(removed.iter().map(|(pool, index)| (pool, *index)));
        let start_if_due = |(pool, index): (&Arc<Pool>, usize)| {
            let (backend, interval) = (&pool.members[index].backend, pool.settings.probe.interval);
            // The second condition holds after the interval was shortened.
            let is_due = backend.check_due() <= now || backend.check_due() > now + 2 * interval;
            // Without a free permit, the backend stays due for the next scan.
            if is_due && let Ok(permit) = self.permits.clone().try_acquire_owned() {
                self.spawn_check(pool.clone(), index, permit);
                let pause = if probe_connection::applies(pool, &pool.members[index]) {
                    until_tick(interval)
                } else {
                    interval.mul_f64(0.9 + 0.2 * self.rng.unit())
                };
                backend.set_check_due(now + pause);
            }
            backend.check_due()
        };
        members.map(start_if_due).min()
    }

    fn spawn_check(&self, pool: Arc<Pool>, index: usize, permit: OwnedSemaphorePermit) {
        let clock = self.host.clock.clone();
        self.host.tasks.connection("health-check", async move {
            let _permit = permit;
            let (member, probe) = (&pool.members[index], &pool.settings.probe);
            // A pass would also end an ejection, which is the only signal that such a pool has.
            if probe.kind == ProbeKind::None && member.backend.health() == Health::Up {
                return;
            }
            let started = clock.now();
            let was_busy = is_busy(&pool, index, started);
            let checking = async {
                if probe_connection::applies(&pool, member)
                    && probe_connection::confirm(member, probe, started).await
                {
                    return Ok(());
                }
                check(&member.endpoint, probe).await
            };
            let timed = timeout(probe.timeout, checking).await;
            let was_paused = clock.now().since(started) > probe.timeout * 2;
            let mut policy = probe.policy();
            if pool.settings.trusts_probe && !was_paused {
                member.backend.record_silence(timed.as_ref().map_or(true, is_unreachable), probe.fall);
                if matches!(&timed, Ok(Err(failure)) if failure.is_unavailable()) {
                    policy.fall = 1;
                }
            }
            if member.backend.is_removed() {
                return;
            }
            let is_default_probe = probe.kind == ProbeKind::Tcp && !pool.settings.requires_probe;
            let result = match timed {
                Ok(result) => result.map_err(|failure| (failure.result, failure.reason)),
                Err(_) if was_paused => Err((CheckResult::Unknown, "the checker was paused".to_owned())),
                Err(_) if is_default_probe && pool.is_backlogged(index, clock.now()) => {
                    Err((CheckResult::Unknown, "its listen queue is full".to_owned()))
                }
                Err(_) if was_busy => Err((CheckResult::Unknown, "all its workers are busy".to_owned())),
                Err(_) if probe.kind == ProbeKind::Expect => Err((
                    CheckResult::Fail,
                    format!("no response with probe.expect within {:?}", probe.timeout),
                )),
                Err(_) => Err((CheckResult::Fail, format!("no response within {:?}", probe.timeout))),
            };
            if result.is_ok() {
                member.backend.set_passed_at(started);
            }
            let reason = result.as_ref().err().map(|(_, reason)| reason.clone());
            let backend = member.backend.address();
            let change = member.backend.record_check(&policy, result);
            if should_close_sessions(&pool, index, change.is_some(), clock.now()) {
                member.backend.close_sessions();
            }
            match change {
                Some(HealthChange::Up) => {
                    member.backend.set_up_since(clock.now());
                    tracing::info!(pool = %pool.id, %backend, "backend is up");
                }
                Some(HealthChange::Down) => {
                    tracing::warn!(pool = %pool.id, %backend, reason, "backend is down")
                }
                None => tracing::debug!(%backend, reason, "backend checked"),
            }
        });
    }

    /// Logs every change of a pool's mode and updates the state reported by `/-/ready`.
    fn update_pool_modes(&mut self, table: &Table, is_first: bool, now: Mono) {
        let mut degraded = HashMap::new();
        for pool in &table.pools {
            let name = &pool.id;
            let PoolHealth { mode, up, total, .. } = pool.health(now);
            let state = Degraded::of(pool, mode).filter(|_| !self.is_left_out(pool, table, now));
            let state = state.or(kubernetes::is_outdated(pool).then_some(Degraded::Outdated));
            match (self.degraded.get(name).copied(), state) {
                (before, _) if before == state => {}
                (_, Some(Degraded::AllDown)) => {
                    tracing::warn!(pool = %name, total, "pool has no healthy backend")
                }
                (_, Some(Degraded::Panic)) => {
                    tracing::warn!(pool = %name, up, total, "too few healthy backends, routing to all of them")
                }
                // At start, services are still registering. A request for an empty pool logs a warning.
                (_, Some(Degraded::Empty)) if !is_first => {
                    tracing::warn!(pool = %name, "pool has no backends, responding with 503")
                }
                (Some(Degraded::Panic | Degraded::AllDown), None | Some(Degraded::Outdated)) if up > 0 => {
                    tracing::info!(pool = %name, up, total, "pool recovered, routing to healthy backends only");
                }
                _ => {}
            }
            if let Some(state) = state {
                degraded.insert(name.clone(), state);
            }
        }
        if degraded != self.degraded || is_first {
            self.degraded = degraded;
            self.publish();
        }
    }

    /// Whether `pool` is empty only because the user has not started the system of a default route.
    fn is_left_out(&self, pool: &Pool, table: &Table, now: Mono) -> bool {
        own_services::has_never_run(pool, &table.config)
            && pool.freshness == Freshness::Fresh
            && now.since(self.started) >= REGISTRATION_TIME
            && self.host.listeners.bound(&format!("{}.listen", pool.id)).is_none()
    }

    fn publish(&self) {
        let panicking = self.degraded.values().filter(|state| **state == Degraded::Panic).count();
        self.balancer.metrics.pools_in_panic.set(i64::try_from(panicking).unwrap_or(i64::MAX));
        let describe = |(pool, state): (&PoolId, &Degraded)| match state {
            Degraded::Panic => format!("pool {pool} routes to all backends, too few are healthy"),
            Degraded::AllDown => format!("pool {pool} has no healthy backend"),
            Degraded::Empty => format!("pool {pool} has no backends"),
            Degraded::Outdated => format!("pool {pool} cannot follow its Kubernetes Service"),
        };
        let mut reasons: Vec<String> = self.degraded.iter().map(describe).collect();
        reasons.sort_unstable();
        self.state.send_replace(State::serving(&reasons));
    }
}

/// The time until the next tick. A scan can run just before the tick that it was scheduled for, and then skips it.
fn until_tick(period: Duration) -> Duration {
    let pause = tick::until_next(period);
    if pause < period / 10 { pause + period } else { pause }
}

/// Whether a check may have to wait for a worker. A full backend gets no requests anyway, so only a pool that fails
/// over needs to know at once whether it hangs.
fn is_busy(pool: &Pool, index: usize, now: Mono) -> bool {
    let member = &pool.members[index];
    if pool.queue.as_ref().is_none_or(|queue| queue.has_room(member)) {
        return false;
    }

    let probe = &pool.settings.probe;
    let needs_worker = probe.kind == ProbeKind::Http && probe.port.is_none();
    let fails_over = pool.settings.own.close_on_down || pool.members.iter().any(|other| other.is_backup);
    let last_alive = member.backend.passed_at().max(member.backend.responsive_until());
    needs_worker && !fails_over && now < last_alive + BUSY_TIME_MAX
}

/// Whether `close_on_down` applies after a check. Later checks catch a session that began as the backend went down,
/// except in panic mode, which sends sessions there on purpose.
fn should_close_sessions(pool: &Pool, member: usize, has_changed: bool, now: Mono) -> bool {
    pool.settings.own.close_on_down
        && pool.members[member].backend.health() == Health::Down
        && (has_changed || pool.health(now).mode != Mode::Panic)
}

/// Whether a check found no process at the backend's address. A router or the kernel reports a lost host at once, so
/// such a check does not time out.
fn is_unreachable(result: &Result<(), probe::Failure>) -> bool {
    matches!(result, Err(failure)
        if failure.result == CheckResult::Fail && failure.reason.starts_with(Failure::CANNOT_CONNECT))
}

/// Runs one check on a new connection, so that it also tests whether the backend accepts connections.
async fn check(endpoint: &Endpoint, probe: &Probe) -> Result<(), probe::Failure> {
    let elsewhere = match (probe.port, &endpoint.address) {
        (Some(port), Address::Ip { addr, fallback }) => {
            let at_port = |addr: &SocketAddr| SocketAddr::new(addr.ip(), port.get());
            let address = Address::Ip { addr: at_port(addr), fallback: fallback.as_ref().map(at_port) };
            Some(Endpoint::new(address, at_port(addr).to_string(), Protocol::Http1, None, Duration::ZERO))
        }
        _ => None,
    };
    let endpoint = elsewhere.as_ref().unwrap_or(endpoint);
    let host = if probe.host.is_empty() { &endpoint.authority } else { &probe.host };
    let (path, tls) = (&probe.path, endpoint.tls.is_some());
    // The caller's timeout decides, because it also detects a pause of this process.
    let limit = probe.timeout * 4;
    let check = match (probe.kind, endpoint.protocol) {
        (ProbeKind::None, _) => return Ok(()),
        (ProbeKind::Postgres | ProbeKind::Mysql | ProbeKind::Redis | ProbeKind::Expect, _) => {
            return check_by_dialogue(endpoint, probe, limit).await;
        }
        (ProbeKind::Tcp | ProbeKind::Auto, _) if !tls => {
            return endpoint.probe(limit).await.map_err(connect_failure);
        }
        (ProbeKind::Tcp | ProbeKind::Auto, _) => Check::Connect,
        (ProbeKind::Http, Protocol::Http1) => Check::Http { host, path },
        (ProbeKind::Http, Protocol::Http2) => Check::Http2 { host, path, tls },
        (ProbeKind::Grpc, _) => Check::Grpc { host, service: &probe.service, tls },
    };
    let stream = endpoint.connect(limit).await.map_err(connect_failure)?;
    probe::run(Box::new(stream), check).await
}

async fn check_by_dialogue(
    endpoint: &Endpoint,
    probe: &Probe,
    limit: Duration,
) -> Result<(), probe::Failure> {
    let mut stream = endpoint.connect(limit).await.map_err(connect_failure)?;
    let result = match probe.kind {
        ProbeKind::Postgres => dialogue::postgres(&mut stream, &probe.user).await,
        ProbeKind::Mysql => dialogue::mysql(&mut stream, &probe.user).await,
        ProbeKind::Redis => dialogue::redis(&mut stream).await,
        _ => dialogue::expect(&mut stream, &probe.send, &probe.expect).await,
    };
    result.map_err(|error| probe::Failure { result: CheckResult::Fail, reason: error.to_string() })?;

    // Closes without a reset, which the server would log.
    probe::run(Box::new(stream), Check::Connect).await
}

fn connect_failure(failure: Failure) -> probe::Failure {
    probe::Failure {
        result: if failure.kind == FailureKind::Local { CheckResult::Unknown } else { CheckResult::Fail },
        reason: failure.detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{NOW, table};

    #[test]
    fn only_the_operators_pool_may_become_empty() {
        for (service, key, is_degraded) in [
            ("operator", "panic_threshold = 0.0", false),
            ("operator", "", true),
            ("shop", "panic_threshold = 0.0", true),
        ] {
            let text = format!("[[route]]\npool = 'p'\n[pool.p]\nservice = '{service}'\n{key}");
            let mut pool = table(&text).pools.remove(0);
            assert!(Degraded::of(&pool, Mode::Empty).is_some(), "{service} {key}");

            Arc::get_mut(&mut pool).unwrap().has_had_members = true;
            assert_eq!(Degraded::of(&pool, Mode::Empty).is_some(), is_degraded, "{service} {key}");
        }
    }

    #[test]
    fn full_backend_counts_as_busy_for_a_limited_time() {
        const POOL: &str =
            "[pool.p]\nbackends = ['127.0.0.1:1']\nbackend_in_flight_max = 1\nprobe.path = '/'\n";
        for (key, expected) in [("", true), ("probe.port = 2", false), ("close_on_down = true", false)] {
            let pool = table(&format!("{POOL}{key}")).pools.pop().unwrap();
            let member = &pool.members[0];
            member.backend.set_passed_at(NOW);
            assert!(!is_busy(&pool, 0, NOW));

            let _slot = pool.queue.as_ref().unwrap().try_acquire(member).unwrap();
            assert_eq!(is_busy(&pool, 0, NOW), expected, "{key}");
            assert!(!is_busy(&pool, 0, NOW + BUSY_TIME_MAX));
        }
    }
}
