//! Logic of the admin API: reports the current pools, backends and routes, and explains routing decisions. It
//! reads the same state as the data port and changes nothing.

use std::sync::Arc;

use http::{HeaderMap, Method};
use seawall_cluster::Freshness;
use seawall_policy::{Clock, Mono};

use crate::api::{Backend, Backends, ExcludedBackend, Explanation, Pool, Route, Routes};
use crate::backend;
use crate::exchange::{Balancer, is_idempotent};
use crate::pick::{Mode, PoolHealth, exclusion_reason};
use crate::table::{self, Source, Table};

/// Read-only queries on the balancer's state.
pub(crate) struct Service {
    balancer: Arc<Balancer>,
    clock: Arc<dyn Clock>,
}

impl Service {
    pub(crate) fn new(balancer: Arc<Balancer>, clock: Arc<dyn Clock>) -> Service {
        Service { balancer, clock }
    }

    pub(crate) fn backends(&self) -> Backends {
        let table = self.balancer.table();
        let now = self.clock.now();
        let pools =
            table.pool_health(now).map(|(pool, health)| self.pool(&table, pool, &health, now)).collect();
        Backends { pools }
    }

    pub(crate) fn routes(&self) -> Routes {
        Routes { routes: self.balancer.table().routes.iter().map(route_view).collect() }
    }

    /// Explains how a request's first attempt would be routed.
    pub(crate) fn explain(&self, host: &str, path: &str, method: &Method) -> Explanation {
        let table = self.balancer.table();
        let now = self.clock.now();
        let request = format!("{method} {host}{path}");
        if method == Method::TRACE {
            return Explanation::rejected(format!("{request} returns 405: TRACE is not forwarded"));
        }
        let Some(entry) = table.route(host, path) else {
            let route_count = table.routes.len();
            return Explanation::rejected(format!(
                "{request} returns 404 no_route: none of {route_count} routes matches"
            ));
        };
        let pool = &entry.pool;
        let health = PoolHealth::of(&pool.members, table.config.panic_threshold, now);
        let mut candidates = Vec::new();
        let mut others = Vec::new();
        for (b, reason) in pool.members.iter().zip(exclusion_reasons(pool, &health, now)) {
            let address = b.addr().to_string();
            match reason {
                None => candidates.push(address),
                Some(reason) => others.push(ExcludedBackend { address, why_not: reason }),
            }
        }
        let idempotent = is_idempotent(method, &HeaderMap::new());
        let decision = format!(
            "{request} matches route {}{} to pool {} ({}; {}): {}; {}",
            entry.host,
            entry.path_prefix,
            pool.source,
            freshness(pool.freshness),
            describe_mode(&health),
            describe_selection(&candidates),
            describe_retries(&table, idempotent),
        );
        Explanation { decision, route: Some(route_view(entry)), candidates, others }
    }

    fn pool(&self, table: &Table, pool: &table::Pool, health: &PoolHealth, now: Mono) -> Pool {
        let wall = self.clock.wall();
        let backend = |(b, reason): (&Arc<backend::Backend>, Option<String>)| {
            let until = b.ejected_until(now);
            let remaining_ms = until.map(|u| i64::try_from(u.since(now).as_millis()).unwrap_or(i64::MAX));
            Backend {
                address: b.addr(),
                eligible: reason.is_none(),
                why_not: reason,
                health: b.health().as_str().to_owned(),
                last_fault: b.last_error(),
                breaker: b.breaker_state(now).as_str().to_owned(),
                ejected_until_ms: remaining_ms.map(|remaining| wall.0.saturating_add(remaining)),
                in_flight: b.in_flight(),
                requests: b.requests(),
                failures: b.failures(),
            }
        };
        let routes = table.routes.iter().filter(|r| r.pool.source == pool.source);
        Pool {
            name: pool.source.to_string(),
            source: match pool.source {
                Source::Service(_) => "registry",
                Source::Static(_) => "config",
            }
            .to_owned(),
            freshness: freshness(pool.freshness).to_owned(),
            routes: routes.map(|r| format!("{}{}", r.host, r.path_prefix)).collect(),
            mode: health.mode.as_str().to_owned(),
            backends: pool.members.iter().zip(exclusion_reasons(pool, health, now)).map(backend).collect(),
        }
    }
}

/// For each member, why it is not eligible for a first attempt; `None` if it is.
fn exclusion_reasons(pool: &table::Pool, health: &PoolHealth, now: Mono) -> Vec<Option<String>> {
    let mut reasons: Vec<_> = pool.members.iter().map(|b| exclusion_reason(b, health, now)).collect();
    if reasons.iter().all(Option::is_some) {
        // If every breaker is open, healthy backends are eligible regardless.
        for (b, reason) in pool.members.iter().zip(&mut reasons) {
            if health.exclusion(b, now).is_none() {
                *reason = None;
            }
        }
    }
    reasons
}

fn route_view(entry: &table::RouteEntry) -> Route {
    Route {
        host: entry.host.to_string(),
        path_prefix: entry.path_prefix.clone(),
        pool: entry.pool.source.to_string(),
    }
}

fn freshness(freshness: Freshness) -> &'static str {
    match freshness {
        Freshness::Fresh => "fresh",
        Freshness::Cached { .. } => "cached",
        Freshness::Static => "static",
        Freshness::Expired => "expired",
        Freshness::Unknown => "unknown",
    }
}

fn describe_mode(health: &PoolHealth) -> String {
    let PoolHealth { up, total, .. } = health;
    match health.mode {
        Mode::Empty => "no backends".to_owned(),
        Mode::Unchecked => format!("none of {total} checked yet, so all are eligible"),
        Mode::Normal => format!("{up} of {total} up"),
        Mode::Panic => format!("only {up} of {total} up, so health is ignored"),
    }
}

fn describe_selection(candidates: &[String]) -> String {
    match candidates {
        [] => "no backend is eligible, the response is 503 no_backends".to_owned(),
        [only] => format!("{only} is selected"),
        several => format!("the less busy of two random backends out of {} is selected", several.len()),
    }
}

fn describe_retries(table: &Table, idempotent: bool) -> String {
    let config = &table.config;
    let [other, connect, timeout] =
        [&config.retry, &config.retry_connect, &config.retry_timeout].map(|policy| policy.attempts.max(1));
    match (idempotent, connect, other.max(timeout)) {
        (_, 1, 1) => "failures are not retried".to_owned(),
        (true, ..) => format!(
            "a failure is retried on another backend, up to {other} attempts ({connect} for connection \
             failures, {timeout} for timeouts)"
        ),
        (false, 1, _) => "failures are not retried without an Idempotency-Key".to_owned(),
        (false, _, 1) => format!("only connection failures are retried, up to {connect} attempts"),
        (false, ..) => format!(
            "only connection failures are retried, up to {connect} attempts; with an Idempotency-Key \
             other failures are too"
        ),
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::clock::SystemClock;
    use seawall_net::telemetry::Scope;
    use seawall_policy::{Outcome, probe};

    use super::*;
    use crate::config::{self, Config};
    use crate::metrics::Metrics;
    use crate::table::TableBuilder;

    #[test]
    fn all_backends_shown_eligible_when_every_breaker_is_open() {
        let route_to = |host: &str, ports: &[u16]| config::Route {
            host: host.to_owned(),
            backends: ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect(),
            ..config::Route::default()
        };
        let config = Config { route: vec![route_to("one.test", &[1, 2])], ..Config::default() };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let now = clock.now();
        let table = TableBuilder::new().build(&Arc::new(config), now);
        for b in &table.pools[0].members {
            b.record_check(&probe::Policy::fast(), Ok(()));
            for _ in 0..20 {
                b.begin(b.admit(now), now).end(Outcome::Failed, false, now);
            }
        }
        let balancer = Arc::new(Balancer::new(table, Metrics::new(&Scope::new("balancer")), 7));
        let service = Service::new(balancer, clock);
        let backends = service.backends().pools.remove(0).backends;
        assert!(
            backends.iter().all(|b| b.breaker == "open" && b.eligible && b.why_not.is_none()),
            "{backends:?}"
        );
        assert_eq!(service.explain("one.test", "/", &Method::GET).candidates.len(), 2);
    }
}
