//! What the balancer may assume about Seawall's own services, and cannot about other backends.
//!
//! Their `/-/ready` responds at once however busy they are, and is an instance's own verdict on whether it can
//! serve. So one such probe decides, a probe that times out means a stopped process, and neither panic mode nor a
//! long breaker period should overrule it. A key that the operator has changed keeps its value.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use seawall_cluster::discovery::PEER_TLS_KEY;
use seawall_cluster::{Freshness, Instance, VISIT_ID};
use seawall_net::access::SYSTEMS;
use seawall_net::systems;
use seawall_policy::retry::{Attempt, Class, hedge};
use seawall_proxy::{BodyLength, Request};

use crate::config::{Config, ProbeKind, Route};
use crate::exchange::has_idempotency_key;
use crate::pool::{Pool, PoolId, Settings};
use crate::random_id;
use crate::table::parameter;

/// Upgrades without TLS that count as one with it.
const PLAIN_UPGRADES: u32 = 4;
/// The upgrades per second for a pool that limits its backends. A request can wait in only one queue.
const LIMITED_POOL_UPGRADES: u32 = 40;
/// In the metadata of a registry server.
const SERVER_ID_KEY: &str = "seawall-id";
/// One probe interval, so that a backend which has recovered does not wait for its breaker.
const BREAKER_OPEN: Duration = Duration::from_secs(1);
/// Probes take seconds to notice a silent host. Until then a copy of each request goes to another one after this long:
/// far above a redirect's or a commit's latency, and well below the second after which clients give up.
const LINKS_HEDGE_AFTER: Duration = Duration::from_millis(250);

/// `registry` is recognised by its metadata, because other software uses that name too.
fn is_own(service: &str, instance: &Instance) -> bool {
    systems::of_service(service).is_some() || instance.meta.contains_key(SERVER_ID_KEY)
}

/// Whether the pool's service has the name of one of Seawall's own.
pub(crate) fn is_system(pool: &Pool) -> bool {
    service_name(pool).is_some_and(|name| SYSTEMS.contains(&name) || systems::of_service(name).is_some())
}

fn service_name(pool: &Pool) -> Option<&str> {
    let Settings { own, probe, .. } = &pool.settings;
    let name = match (&own.service, &pool.id) {
        (Some(service), _) => service,
        // A cluster that 0.2.0 generated lists the addresses of its registries and operators.
        (None, PoolId::Named(name)) if own.probe.is_configured() && probe.asks_readiness() => name,
        _ => return None,
    };
    Some(name.as_str())
}

/// Whether a request changes the registry. Consul's API uses PUT for writes that are not idempotent: a second attempt
/// could create another session, undo a later write, or fail a condition that the first has met.
pub(crate) fn is_registry_write(pool: &Pool, request: &Request) -> bool {
    !request.method.is_safe() && system_of(pool).is_some_and(|system| system.name == systems::REGISTRY.name)
}

/// Whether an `Idempotency-Key` cannot make a request safe to repeat. `request` must have the path that the backend gets.
pub(crate) fn ignores_key(pool: &Pool, request: &Request) -> bool {
    !request.method.is_idempotent()
        && system_of(pool).is_some_and(|system| !system.accepts_key(request.path()))
}

/// Whether a GET makes a write that must not be repeated. HEAD counts too, because it runs the same handler. `request`
/// must have the path that the backend gets.
pub(crate) fn is_unrepeatable_get(pool: &Pool, request: &Request) -> bool {
    if !request.method.is_safe() {
        return false;
    }
    if completes_sign_in(request) {
        return system_of(pool).is_some();
    }

    creates_link(request) && !has_idempotency_key(request) && is_links(pool)
}

/// Lets links count all attempts of a request as one visit. Every request gets an id, because a link with a visit limit
/// looks like any other here. A client's own value is replaced, or several visitors could share one visit.
pub(crate) fn set_visit_id(pool: &Pool, request: &mut Request) {
    if is_links(pool) {
        request.fields.set(VISIT_ID, random_id::generate());
    }
}

/// Whether a response may be a refusal that the request's own hedge has caused, by using a link's last visit. To keep a
/// crowd from the store, links refuses a first attempt from its cache, and looks up the visit id only for later ones.
pub(crate) fn may_be_refused_by_own_hedge(pool: &Pool, attempt: Attempt, status: StatusCode) -> bool {
    status == StatusCode::GONE && !attempt.is_retry() && is_links(pool)
}

fn is_links(pool: &Pool) -> bool {
    system_of(pool).is_some_and(|system| system.name == systems::LINKS.name)
}

/// The callback of any system's single sign-on. The identity provider accepts its code once.
fn completes_sign_in(request: &Request) -> bool {
    request.path().ends_with("/login/sso") && parameter(request, "code").is_some()
}

/// Shlink's and YOURLS's calls that create a link by GET.
fn creates_link(request: &Request) -> bool {
    let path = request.path();
    if !path.ends_with("/yourls-api.php") {
        return path.ends_with("/short-urls/shorten");
    }

    // Links trims the action, and prefers one in the body.
    let action = parameter(request, "action").unwrap_or_default();
    String::from_utf8_lossy(&action).trim() == "shorturl" || request.body != BodyLength::None
}

/// The system that the pool's backends run, if it is one of Seawall's own.
pub(crate) fn system_of(pool: &Pool) -> Option<&'static systems::Descriptor> {
    let name = service_name(pool)?;
    if !pool.settings.has_own_instances && !pool.settings.probe.asks_readiness() {
        return None;
    }

    if name == systems::REGISTRY.name || name == systems::OPERATOR.name {
        systems::of_section(name)
    } else {
        systems::of_service(name)
    }
}

/// Whether `pool` is the operators', as `cluster init` writes it. No client depends on them, so all may leave the registry.
pub(crate) fn is_optional(pool: &Pool) -> bool {
    service_name(pool) == Some(systems::OPERATOR.name) && pool.settings.own.panic_threshold == Some(0.0)
}

/// Whether only a default route leads to `pool`, and its system has not been seen. The user may not want that system.
pub(crate) fn has_never_run(pool: &Pool, config: &Config) -> bool {
    let PoolId::Service(name) = &pool.id else { return false };
    let mut routes = config.route.iter().filter(|route| route.service.as_ref() == Some(name));
    !pool.has_had_members && is_system(pool) && routes.all(|route| *route == Route::to_service(name))
}

/// Whether `instance` speaks TLS with a node's certificate, given that this process does.
pub(crate) fn has_peer_tls(service: &str, instance: &Instance, freshness: Freshness) -> bool {
    let has = |key| instance.meta.contains_key(key);
    // A static address has no metadata.
    has(PEER_TLS_KEY)
        || has(SERVER_ID_KEY)
        || (freshness == Freshness::Static && systems::of_service(service).is_some())
}

/// Changes the defaults of a pool whose `instances` are one of Seawall's own services.
pub(crate) fn adjust(settings: &mut Settings, instances: &[Instance], config: &Config) {
    let Some(service) = settings.own.service.as_deref() else { return };
    if instances.is_empty() || !instances.iter().all(|instance| is_own(service, instance)) {
        return;
    }
    settings.has_own_instances = true;
    // They accept at once and shed load by responding, so a connection that times out means a lost host.
    settings.waits_for_backlog = false;
    // A path in `[balancer.probe]` is meant for the user's applications, and must not take these services down.
    if !settings.own.probe.is_configured() && settings.own.panic_threshold.is_none() {
        settings.panic_threshold = config.panic_threshold;
        settings.requires_probe = false;
    }
    settings.is_gateway = service == "chat";
    if settings.is_gateway {
        let has_tls = instances.iter().any(|instance| instance.meta.contains_key(PEER_TLS_KEY));
        let default = settings.own.limits_backends().then_some(LIMITED_POOL_UPGRADES);
        let factor = if has_tls { 1 } else { PLAIN_UPGRADES };
        settings.upgrade_rate =
            config.gateway_upgrades_per_second.or(default).map(|rate| rate.saturating_mul(factor));
    }
    settings.has_owners = systems::find(service).is_some_and(|system| system.names_owners)
        && settings.own.sticky_cookie.is_none();
    // Only links has no leader, for which a copy would have to wait as well.
    let spans_hosts = instances.iter().any(|instance| instance.addr.ip() != instances[0].addr.ip());
    if service == "links" && spans_hosts && settings.own.hedge.is_none() {
        let after = hedge::After::Fixed(LINKS_HEDGE_AFTER);
        settings.own.hedge = Some(hedge::Policy { after, ..hedge::Policy::default() });
    }
    let probe = config.probe.for_pool(&settings.own.probe, Some(systems::LINKS.name));
    settings.trusts_probe = probe.kind == ProbeKind::Http && probe.asks_readiness();
    settings.probe = probe;
    if !settings.trusts_probe {
        return;
    }
    let default = Config::default();
    if settings.own.probe.rise.is_none() && config.probe.rise == default.probe.rise {
        settings.probe.rise = 1;
    }
    if settings.own.panic_threshold.is_none() && config.panic_threshold == default.panic_threshold {
        // Only while no instance is ready.
        settings.panic_threshold = f64::MIN_POSITIVE;
        settings.requires_probe = false;
    }
    if settings.own.breaker.is_none() && config.breaker.open == default.breaker.open {
        let open = &mut Arc::make_mut(&mut settings.breaker).open;
        (open.for_, open.max) = (BREAKER_OPEN, BREAKER_OPEN);
    }
    // Their 5xx means that the instance or its database is failing, not that the request was odd.
    if settings.own.breaker.is_none() && config.breaker.count == default.breaker.count {
        Arc::make_mut(&mut settings.breaker).count.push(Class::Failed);
    }
}

#[cfg(test)]
mod tests {
    use seawall_cluster::Snapshot;
    use seawall_net::clock::SystemClock;
    use seawall_net::tls::NodeTls;
    use seawall_testkit::tls::Authority;

    use super::*;
    use crate::files::Files;
    use crate::fixture::{NOW, config};
    use crate::table::TableBuilder;

    #[test]
    fn links_on_several_hosts_is_hedged_unless_the_pool_has_its_own_policy() {
        for (service, hosts, key, delay) in [
            ("links", [1, 2], "", Some(LINKS_HEDGE_AFTER)),
            ("links", [1, 2], "hedge = { after = '2s' }", Some(Duration::from_secs(2))),
            ("links", [1, 1], "", None),
            ("chat", [1, 2], "", None),
        ] {
            let instance = |(port, host): (u16, u8)| {
                let (tags, meta) = Default::default();
                Instance {
                    id: port.to_string(),
                    addr: ([10, 0, 0, host], port).into(),
                    weight: 1,
                    tags,
                    meta,
                }
            };
            let instances = (1..).zip(hosts).map(instance).collect();
            let mut builder = TableBuilder::default();
            builder.update_service(service, &Snapshot { instances, freshness: Freshness::Fresh });
            let config = config(&format!("[[route]]\npool = 'p'\n[pool.p]\nservice = '{service}'\n{key}"));
            let pool = builder.build(&config, &Files::default(), NOW).pools.remove(0);
            let found = pool.hedge.as_ref().and_then(|hedge| hedge.wait(NOW, 1, true));
            assert_eq!(found, delay, "{service} on {hosts:?} {key}");
        }
    }

    #[test]
    fn gateways_are_paced_by_response_time_unless_a_rate_is_set() {
        for (service, key, expected) in [
            ("chat", "", None),
            ("chat", "gateway_upgrades_per_second = 40", Some(160)),
            ("chat", "gateway_upgrades_per_second = 0", Some(0)),
            ("shop", "", Some(0)),
        ] {
            let addr = ([127, 0, 0, 1], 1).into();
            let instance = Instance { id: "a".into(), addr, weight: 1, tags: Vec::new(), meta: [].into() };
            let mut builder = TableBuilder::default();
            builder.update_service(
                service,
                &Snapshot { instances: [instance].into(), freshness: Freshness::Fresh },
            );

            let config = config(&format!("{key}\n[[route]]\nservice = '{service}'"));
            let pool = builder.build(&config, &Files::default(), NOW).pools.remove(0);
            assert_eq!(pool.settings.upgrade_rate, expected, "{service} {key}");
        }
    }

    #[test]
    fn global_probe_is_required_of_applications_only() {
        for (service, is_required) in [("links", false), ("shop", true)] {
            let addr = ([127, 0, 0, 1], 1).into();
            let instance = Instance { id: "a".into(), addr, weight: 1, tags: Vec::new(), meta: [].into() };
            let mut builder = TableBuilder::default();
            builder.update_service(
                service,
                &Snapshot { instances: [instance].into(), freshness: Freshness::Fresh },
            );

            let config = config(&format!("probe.path = '/health'\n[[route]]\nservice = '{service}'"));
            let pool = builder.build(&config, &Files::default(), NOW).pools.remove(0);
            assert_eq!(pool.settings.requires_probe, is_required, "{service}");
            assert_eq!(pool.settings.panic_threshold == 0.0, is_required, "{service}");
        }
    }

    #[test]
    fn only_own_instances_get_the_current_certificate_and_other_defaults() {
        let ca = Authority::new();
        let node = NodeTls::load(seawall_testkit::node::files(&ca), Arc::new(SystemClock::new())).unwrap();
        for (service, key, is_own) in
            [("links", PEER_TLS_KEY, true), ("registry", SERVER_ID_KEY, true), ("registry", "zone", false)]
        {
            let (addr, meta) = (([127, 0, 0, 1], 1).into(), [(key.to_owned(), "x".to_owned())].into());
            let instance = Instance { id: "a".into(), addr, weight: 1, tags: Vec::new(), meta };
            let mut builder = TableBuilder::default();
            builder.update_service(
                service,
                &Snapshot { instances: [instance].into(), freshness: Freshness::Fresh },
            );
            let config = config(&format!("[[route]]\nservice = '{service}'"));
            for _ in 0..2 {
                node.reload().unwrap();
                assert!(builder.update_peer_tls(&node) && !builder.update_peer_tls(&node));
                let pool = builder.build(&config, &Files::default(), NOW).pools.remove(0);
                let tls = pool.members[0].endpoint.tls.as_ref();
                assert_eq!(tls.map(|tls| Arc::ptr_eq(&tls.config, &node.client())), is_own.then_some(true));
                assert!(pool.members[0].flow_endpoint.tls.is_none());
                assert_eq!(pool.settings.probe.kind == ProbeKind::Http, is_own);
                assert_eq!(pool.settings.breaker.open.max == BREAKER_OPEN, is_own);
                assert_eq!(pool.settings.breaker.count.contains(&Class::Failed), is_own);
                assert_eq!(pool.settings.waits_for_backlog, !is_own);
            }
        }
    }
}
