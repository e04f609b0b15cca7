//! Logic of the admin API: reports the current pools, backends and routes, and explains routing decisions. It
//! reads the same state as the data port and changes nothing.

use std::sync::Arc;

use seawall_cluster::Freshness;
use seawall_policy::{Clock, Mono, Wall};
use seawall_proxy::Request;

use crate::api::{Backend, Backends, ExcludedBackend, Explanation, Pool, Route, Routes};
use crate::config::{Algorithm, DEFAULT_LISTENER, Listener, ListenerProtocol};
use crate::exchange::{Balancer, is_idempotent, normalize};
use crate::own_services;
use crate::pick::{Mode, PoolHealth, exclusion_reason};
use crate::pool::{self, Member, Settings, WEIGHT_UNIT};
use crate::table::{RouteEntry, Table};
use crate::traffic::live::Report;
use crate::traffic::overlap::Overlap;

/// Read-only queries on the balancer's state.
pub(crate) struct Service {
    balancer: Arc<Balancer>,
    clock: Arc<dyn Clock>,
    started: Wall,
    overlap: Option<Arc<Overlap>>,
}

impl Service {
    pub(crate) fn new(balancer: Arc<Balancer>, clock: Arc<dyn Clock>) -> Service {
        Service { balancer, started: clock.wall(), clock, overlap: None }
    }

    pub(crate) fn with_overlap(self, overlap: Arc<Overlap>) -> Service {
        Service { overlap: Some(overlap), ..self }
    }

    pub(crate) fn traffic(&self, service: &str) -> Report {
        let mut report = Report::new(&self.balancer.table(), service, self.started, self.clock.now());
        report.partial = self.overlap.as_deref().is_some_and(Overlap::has_others);
        report
    }

    pub(crate) fn backends(&self) -> Backends {
        let (table, now) = (self.balancer.table(), self.clock.now());
        let mut pools: Vec<Pool> = table.pools.iter().map(|pool| self.pool(pool, now)).collect();
        for route in &table.routes {
            route.pools.iter().for_each(|(index, _)| pools[*index].routes.push(route.to_string()));
        }
        Backends { pools }
    }

    pub(crate) fn routes(&self) -> Routes {
        let table = self.balancer.table();
        Routes { routes: table.routes.iter().map(|entry| route_view(&table, entry)).collect() }
    }

    /// The listener called `name`; or else the one that a URL with this scheme and authority reaches, by its port if
    /// one has that; or else the default one.
    pub(crate) fn listener(
        &self,
        name: Option<&str>,
        is_https: Option<bool>,
        authority: &str,
    ) -> Result<String, String> {
        let all: Vec<Listener> =
            self.balancer.table().config.listeners().into_iter().map(|(_, l)| l).collect();
        let found = match (name, is_https) {
            (Some(name), _) => all.iter().find(|listener| listener.name == name),
            (None, None) => {
                return Ok(all.first().map_or(DEFAULT_LISTENER, |first| first.name.as_str()).to_owned());
            }
            (None, Some(is_https)) => {
                let (protocol, usual) =
                    if is_https { (ListenerProtocol::Https, 443) } else { (ListenerProtocol::Http, 80) };
                let port =
                    authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(usual);
                let candidates = all.iter().filter(|listener| listener.protocol == protocol);
                let http = candidates.min_by_key(|listener| listener.listen.port() != port);
                let layer4 = all.iter().filter(|l| !l.protocol.is_http() && l.listen.port() == port);
                let exact = http.filter(|listener| listener.listen.port() == port);
                exact.or(layer4.min_by_key(|listener| listener.is_udp())).or(http)
            }
        };
        found.map(|listener| listener.name.clone()).ok_or_else(|| {
            let names: Vec<&str> = all.iter().map(|listener| listener.name.as_str()).collect();
            format!("no listener has this name or scheme; the listeners are {}", names.join(", "))
        })
    }

    /// Explains how the first attempt of a request on `listener` would be routed.
    pub(crate) fn explain(&self, mut request: Request, listener: &str) -> Explanation {
        let (table, now) = (self.balancer.table(), self.clock.now());
        if let Some(route) = table.l4_routes.get(listener) {
            let pool = route.pool(Some(request.host())).map(|index| &*table.pools[index]);
            return explain_flow(&request.authority, listener, pool, now);
        }
        let subject = format!("{} {}{}", request.method, request.authority, request.target);
        if let Err(refusal) = normalize(&mut request) {
            let error: serde_json::Value = serde_json::from_slice(&refusal.reply.body).unwrap_or_default();
            let (status, message) =
                (refusal.reply.status.as_u16(), error["error"]["message"].as_str().unwrap_or_default());
            return Explanation::rejected(format!("{subject} returns {status}: {message}"));
        }
        if table.config.listener.iter().any(|own| own.name == listener && own.redirect_to_https) {
            return Explanation::rejected(format!(
                "{subject} returns 308 to its https:// URL: listener {listener} has redirect_to_https"
            ));
        }
        let Some(route_index) = table.find(&request, listener) else {
            let route_count = table.routes.len();
            return Explanation::rejected(format!(
                "{subject} returns 404 no_route: none of {route_count} routes matches"
            ));
        };
        let Ok(aliases) = table.aliases(route_index, &request, listener) else {
            return Explanation::rejected(format!(
                "{subject} returns 400: a backend could read this path as one that is restricted"
            ));
        };

        let entry = &table.routes[route_index];
        let (mut candidates, mut others, mut destinations) = (Vec::new(), Vec::new(), Vec::new());
        let total_weight: u32 = entry.pools.iter().map(|(_, weight)| weight).sum();
        for (index, weight) in entry.pools.iter().filter(|(_, weight)| *weight > 0) {
            let pool = &table.pools[*index];
            let (health, first) = (pool.health(now), candidates.len());
            let (eligible, excluded) = partition(pool, &health, now);
            candidates.extend(eligible);
            others.extend(excluded);
            let share = if *weight < total_weight {
                format!(" for {weight} in {total_weight} requests")
            } else {
                String::new()
            };
            let needs_key = !request.method.is_idempotent();
            let retries = if own_services::is_registry_write(pool, &request) {
                "a write to the registry is retried only after a connection failure or a 503".to_owned()
            } else if own_services::is_unrepeatable_get(pool, &request) {
                "this request writes, so only connection failures are retried".to_owned()
            } else if needs_key && entry.config.rewrites_path() && own_services::system_of(pool).is_some() {
                "whether an Idempotency-Key allows retries depends on the rewritten path".to_owned()
            } else if own_services::ignores_key(pool, &request) {
                "only connection failures are retried, even with an Idempotency-Key".to_owned()
            } else {
                describe_retries(&pool.settings, is_idempotent(&request))
            };
            destinations.push(format!(
                "to pool {}{share} ({}; {}): {}; {}",
                pool.id,
                freshness(pool.freshness),
                describe_mode(&health),
                describe_selection(&pool.settings, &candidates[first..]),
                retries,
            ));
        }
        let mut steps = describe_rules(&entry.config);
        if let Some(alias) = aliases.first() {
            steps.push(format!("(subject to the rules of route {})", table.routes[alias.route]));
        }
        steps.push(destinations.join("; and "));
        let decision = format!("{subject} matches route {entry} {}", steps.join(" ").trim_end());
        Explanation { decision, route: Some(route_view(&table, entry)), candidates, others }
    }

    fn pool(&self, pool: &pool::Pool, now: Mono) -> Pool {
        let (wall, health) = (self.clock.wall(), pool.health(now));
        let backend = |(member, reason): (&Member, Option<String>)| {
            let b = &member.backend;
            let until = b.ejected_until(now);
            let remaining_ms = until.map(|u| i64::try_from(u.since(now).as_millis()).unwrap_or(i64::MAX));
            Backend {
                address: b.address().to_string(),
                zone: member.zone.clone(),
                weight: member.base_weight(),
                effective_weight: member.effective_weight(pool.settings.own.slow_start, now) as f64
                    / f64::from(WEIGHT_UNIT),
                latency_ms: b.latency.typical().map(|latency| latency.as_micros() as f64 / 1e3),
                drained: b.is_drained(),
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
        let source = match &pool.settings.own.service {
            Some(service) if service.starts_with(seawall_cluster::kubernetes::PREFIX) => "kubernetes",
            Some(_) => "registry",
            None => "config",
        };
        Pool {
            name: pool.id.to_string(),
            source: source.to_owned(),
            freshness: freshness(pool.freshness).to_owned(),
            routes: Vec::new(),
            mode: health.mode.as_str().to_owned(),
            concurrency_limit: pool.adaptive.as_ref().map(|adaptive| adaptive.limit().max()),
            backends: pool.members.iter().zip(exclusion_reasons(pool, &health, now)).map(backend).collect(),
        }
    }
}

/// Explains where a layer 4 listener sends a connection.
fn explain_flow(authority: &str, listener: &str, pool: Option<&pool::Pool>, now: Mono) -> Explanation {
    let subject =
        format!("{authority} reaches the layer 4 listener {listener}, which uses no HTTP routes and");
    let Some(pool) = pool else {
        return Explanation::rejected(format!("{subject} has no pool for this server name"));
    };
    let health = pool.health(now);
    let (candidates, others) = partition(pool, &health, now);
    let decision = format!("{subject} forwards to pool {} ({})", pool.id, describe_mode(&health));
    Explanation { decision, route: None, candidates, others }
}

/// The addresses that are eligible for a first attempt, and the other members.
fn partition(pool: &pool::Pool, health: &PoolHealth, now: Mono) -> (Vec<String>, Vec<ExcludedBackend>) {
    let (mut eligible, mut excluded) = (Vec::new(), Vec::new());
    for (member, reason) in pool.members.iter().zip(exclusion_reasons(pool, health, now)) {
        let address = member.backend.address().to_string();
        match reason {
            None => eligible.push(address),
            Some(why_not) => excluded.push(ExcludedBackend { address, why_not }),
        }
    }
    (eligible, excluded)
}

/// For each member, why it is not eligible for a first attempt; `None` if it is.
pub(crate) fn exclusion_reasons(pool: &pool::Pool, health: &PoolHealth, now: Mono) -> Vec<Option<String>> {
    let mut reasons: Vec<_> =
        pool.members.iter().map(|member| exclusion_reason(member, health, now)).collect();
    if reasons.iter().all(Option::is_some) {
        // If every breaker is open, healthy backends are eligible regardless.
        for (member, reason) in pool.members.iter().zip(&mut reasons) {
            if health.exclusion(&member.backend, now).is_none() && member.base_weight() > 0 {
                *reason = None;
            }
        }
    }
    for (member, reason) in pool.members.iter().zip(&mut reasons) {
        if reason.is_none() && crate::pick::is_standing_by(member, pool, now) {
            *reason = Some("it is a backup".to_owned());
        }
    }
    reasons
}

/// What a route requires, and what it answers by itself.
fn describe_rules(route: &crate::config::Route) -> Vec<String> {
    let mut required = Vec::new();
    required.extend((!route.access.is_empty()).then(|| "an allowed address".to_owned()));
    required.extend(route.basic_auth.as_ref().map(|_| "a password".to_owned()));
    required.extend(route.forward_auth.as_ref().map(|auth| format!("a 2xx from pool {}", auth.pool)));

    let mut steps = Vec::new();
    if !required.is_empty() {
        let separator = if route.satisfy == Some(crate::config::Satisfy::Any) { " or " } else { " and " };
        steps.push(format!("(which requires {})", required.join(separator)));
    }
    steps.extend(route.files.as_ref().map(|files| format!("with the files in {}", files.root_dir.display())));
    steps.extend(route.respond.as_ref().map(|respond| format!("and returns {}", respond.status)));
    if let Some(redirect) = &route.redirect {
        steps.push(format!("and returns {} to {}", redirect.status, redirect.to.as_str()));
    }
    steps
}

fn route_view(table: &Table, entry: &RouteEntry) -> Route {
    let pool = |(index, weight): &(usize, u32)| match entry.pools.len() {
        1 => table.pools[*index].id.to_string(),
        _ => format!("{}={weight}", table.pools[*index].id),
    };
    Route {
        host: entry.host.to_string(),
        path_prefix: entry.config.path_pattern().to_owned(),
        conditions: entry.config.conditions(),
        pool: entry.pools.iter().map(pool).collect::<Vec<_>>().join(" "),
        redirect: entry.config.redirect.as_ref().map(|redirect| redirect.to.as_str().to_owned()),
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

fn describe_selection(settings: &Settings, candidates: &[String]) -> String {
    let rule = match settings.own.algorithm {
        Algorithm::P2c => "the less busy of two random backends",
        Algorithm::RoundRobin => "the next backend in turn",
        Algorithm::LeastConnections => "the least busy backend",
        Algorithm::Hash | Algorithm::Maglev => "the backend for the request's hash key",
    };
    let sticky =
        settings.own.sticky_cookie.as_ref().map(|name| format!(", unless the cookie {name} names one"));
    let zone = (!settings.zone.is_empty()).then(|| format!(", preferring zone {}", settings.zone));
    match candidates {
        [] => "no backend is eligible, the response is 503 no_backends".to_owned(),
        [only] => format!("{only} is selected"),
        several => format!(
            "{rule} out of {} is selected{}",
            several.len(),
            zone.into_iter().chain(sticky).collect::<String>()
        ),
    }
}

fn describe_retries(config: &Settings, idempotent: bool) -> String {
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
    use seawall_policy::Outcome;

    use super::*;
    use crate::fixture::{balancer, request};

    #[test]
    fn all_backends_shown_eligible_when_every_breaker_is_open() {
        let (balancer, _) = balancer("[[route]]\nbackends = ['127.0.0.1:1', '127.0.0.1:2']");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let now = clock.now();
        for Member { backend, .. } in &balancer.table().pools[0].members {
            for _ in 0..20 {
                backend.begin(backend.admit(now), now).end(Outcome::Timeout, false, now);
            }
        }
        let service = Service::new(balancer, clock);
        let backends = service.backends().pools.remove(0).backends;
        assert!(
            backends.iter().all(|b| b.breaker == "open" && b.eligible && b.why_not.is_none()),
            "{backends:?}"
        );
        assert_eq!(service.explain(request("GET one.test/"), "default").candidates.len(), 2);
    }

    #[test]
    fn port_of_a_layer_4_listener_is_explained_by_its_pool() {
        let (balancer, _) = balancer(
            "[[listener]]\nname = 'db'\nlisten = '127.0.0.1:5432'\nprotocol = 'tcp'\npool = 'pg'\n\
             [pool.pg]\nbackends = ['127.0.0.1:1']",
        );
        let service = Service::new(balancer, Arc::new(SystemClock::new()));
        assert_eq!(service.listener(None, Some(false), "a.test").unwrap(), DEFAULT_LISTENER);
        assert_eq!(service.listener(None, Some(true), "a.test:5432").unwrap(), "db");
        let explanation = service.explain(request("GET a.test:5432/"), "db");
        assert!(explanation.decision.contains("to pool pg (1 of 1 up)"), "{explanation:?}");
        assert_eq!(explanation.candidates, ["127.0.0.1:1"]);
    }
}
