//! A pool at run time: its members, its settings, and the state of its policies.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use seawall_cluster::Freshness;
use seawall_policy::adaptive::Adaptive;
use seawall_policy::placement::hash;
use seawall_policy::retry::Budget;
use seawall_policy::retry::hedge::Hedge;
use seawall_policy::{Mono, breaker, retry};
use seawall_proxy::Endpoint;

use crate::backend::{Backend, Health};
use crate::config::{self, Config, Probe, ProbeKind, Timeout};
use crate::latency;
use crate::owner_hints::OwnerHints;
use crate::pick::{PoolHealth, Selector};
use crate::queue::Queue;
use crate::traffic::PoolTraffic;
use crate::upgrade_pacer::UpgradePacer;
use crate::upgrade_window::UpgradeWindow;

/// Weights are scaled by this, so that a fraction of weight 1 is a whole number.
pub(crate) const WEIGHT_UNIT: u32 = 1_000;
/// The share of its weight that a backend starts with during slow start, as in Envoy.
const SLOW_START_MIN: f32 = 0.1;
/// Minimum time between a pool's warnings about failed requests.
const WARN_INTERVAL: Duration = Duration::from_secs(5);
/// How often waiting traffic looks for the result of a first check.
const FIRST_CHECK_POLL: Duration = Duration::from_millis(10);

/// A pool's identity. Routes that name the same service or list the same backends share a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PoolId {
    Named(String),
    Service(String),
    Static(Vec<config::Backend>),
}

impl fmt::Display for PoolId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PoolId::Named(name) | PoolId::Service(name) => f.write_str(name),
            PoolId::Static(backends) => {
                f.write_str(&backends.iter().map(|backend| &*backend.address).collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// A pool's configuration, with what it inherits filled in.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The pool's own section. Read the inheritable keys from the fields below.
    pub own: config::Pool,
    pub connect_timeout: Duration,
    /// Whether a request may wait beyond `connect_timeout` for a full listen queue: the user has not set that key.
    pub waits_for_backlog: bool,
    pub try_timeout: Duration,
    pub keepalive: Duration,
    pub panic_threshold: f64,
    pub zone: String,
    pub probe: Probe,
    /// Whether only backends that pass the probe get traffic: the user has configured it and not asked for panic mode.
    pub requires_probe: bool,
    /// Whether the probe is the readiness check of one of Seawall's own services.
    pub trusts_probe: bool,
    /// Whether the backends are Seawall's chat gateways, whose clients stay connected and return to their gateway.
    pub is_gateway: bool,
    /// The upgrades per second that each backend gets in a burst; 0 for any number. `None` paces by response time.
    pub upgrade_rate: Option<u32>,
    /// Whether responses name the backend that owns the client's data.
    pub has_owners: bool,
    /// Whether discovery shows the backends to be one of Seawall's own services.
    pub has_own_instances: bool,
    pub breaker: Arc<breaker::Policy>,
    pub retry: retry::Policy,
    pub retry_connect: retry::Policy,
    pub retry_timeout: retry::Policy,
    pub retry_budget: retry::BudgetPolicy,
}

impl Settings {
    #[must_use]
    pub fn new(own: config::Pool, config: &Config, has_configured_probe: bool) -> Settings {
        let probe = config.probe.for_pool(&own.probe, own.service.as_deref());
        let has_configured_probe = has_configured_probe && probe.kind != ProbeKind::None;
        let panic_threshold = match own.panic_threshold {
            Some(threshold) => threshold,
            // The shipped file spells out the default, so that value does not ask for anything.
            None if has_configured_probe && config.panic_threshold == config::PANIC_THRESHOLD => 0.0,
            None => config.panic_threshold,
        };

        Settings {
            connect_timeout: Timeout::or(own.connect_timeout, config.connect_timeout),
            waits_for_backlog: own.connect_timeout.is_none()
                && config.connect_timeout == config::CONNECT_TIMEOUT,
            try_timeout: Timeout::or(own.try_timeout, config.try_timeout),
            keepalive: Timeout::or(own.backend_keepalive, config.backend_keepalive),
            panic_threshold,
            zone: config.zone.clone(),
            probe,
            requires_probe: has_configured_probe && panic_threshold == 0.0,
            trusts_probe: false,
            is_gateway: false,
            upgrade_rate: Some(0),
            has_owners: false,
            has_own_instances: false,
            breaker: Arc::new(own.breaker.as_ref().unwrap_or(&config.breaker).clone()),
            retry: own.retry.as_ref().unwrap_or(&config.retry).clone(),
            retry_connect: own.retry_connect.as_ref().unwrap_or(&config.retry_connect).clone(),
            retry_timeout: own.retry_timeout.as_ref().unwrap_or(&config.retry_timeout).clone(),
            retry_budget: own.retry_budget.unwrap_or(config.retry_budget),
            own,
        }
    }
}

/// A backend as a member of one pool.
pub struct Member {
    pub backend: Arc<Backend>,
    pub endpoint: Arc<Endpoint>,
    /// For layer 4 flows. It lacks the node's TLS, which would admit clients that have not encrypted anything.
    pub flow_endpoint: Arc<Endpoint>,
    /// As configured or registered.
    pub weight: u32,
    pub zone: Option<String>,
    /// Used only while no other member works.
    pub is_backup: bool,
    /// Its own limit, or else the pool's.
    pub in_flight_max: Option<NonZeroU32>,
    /// The value of the sticky cookie: the same on every balancer, without spelling out the address. Chat
    /// computes the same value for its resume URL.
    pub sticky_id: String,
    /// The same as a number.
    pub(crate) address_hash: u64,
    /// The share of its weight that its latency leaves it, as the bits of an `f32`.
    latency_factor: AtomicU32,
}

impl Member {
    #[must_use]
    pub fn new(
        backend: Arc<Backend>,
        endpoint: Arc<Endpoint>,
        weight: u32,
        zone: Option<String>,
        is_backup: bool,
    ) -> Member {
        let address_hash = hash::of(backend.address().to_string().as_bytes());
        let sticky_id = format!("{address_hash:016x}");
        Member {
            backend,
            flow_endpoint: endpoint.clone(),
            endpoint,
            weight,
            zone,
            is_backup,
            in_flight_max: None,
            sticky_id,
            address_hash,
            latency_factor: AtomicU32::new(1_f32.to_bits()),
        }
    }

    /// The weight that an operator has set, or else the configured one.
    #[must_use]
    pub fn base_weight(&self) -> u32 {
        self.backend.weight_override().unwrap_or(self.weight)
    }

    /// Whether it is neither drained nor of weight 0.
    pub(crate) fn is_in_service(&self) -> bool {
        !self.backend.is_drained() && self.base_weight() > 0
    }

    /// The weight after slow start and latency, in thousandths.
    #[must_use]
    pub fn effective_weight(&self, slow_start: Duration, now: Mono) -> u64 {
        let mut factor = f32::from_bits(self.latency_factor.load(Ordering::Relaxed));
        if !slow_start.is_zero() {
            factor *=
                now.since(self.backend.up_since()).div_duration_f32(slow_start).clamp(SLOW_START_MIN, 1.0);
        }
        u64::from(self.base_weight()) * u64::from((factor * WEIGHT_UNIT as f32) as u32)
    }

    pub(crate) fn is_same(&self, other: &Member) -> bool {
        Arc::ptr_eq(&self.backend, &other.backend)
            && Arc::ptr_eq(&self.endpoint, &other.endpoint)
            && (self.weight, &self.zone, self.is_backup) == (other.weight, &other.zone, other.is_backup)
    }
}

/// A set of interchangeable backends.
pub struct Pool {
    pub id: PoolId,
    pub settings: Settings,
    pub freshness: Freshness,
    /// The backends, in a stable order.
    pub members: Vec<Member>,
    /// Shared by retries and hedges.
    pub budget: Arc<Budget>,
    pub hedge: Option<Arc<Hedge>>,
    pub adaptive: Option<Arc<Adaptive>>,
    pub(crate) owner_hints: Option<Arc<OwnerHints>>,
    pub(crate) upgrades: Arc<UpgradePacer>,
    pub(crate) upgrade_window: Arc<UpgradeWindow>,
    pub(crate) selector: Selector,
    pub(crate) traffic: Arc<PoolTraffic>,
    pub(crate) has_backups: bool,
    /// `None` unless its backends have a limit.
    pub(crate) queue: Option<Arc<Queue>>,
    /// Whether it has a queue or `close_on_down`.
    pub(crate) is_protected: bool,
    /// Whether it has had a member since the balancer started.
    pub(crate) has_had_members: bool,
    /// Until when traffic may wait for first checks.
    checks_due: Mono,
    /// Monotonic nanoseconds.
    quiet_until: AtomicU64,
}

impl Pool {
    /// Creates a pool. Each policy keeps the state that it has in `previous`, unless its settings changed.
    #[must_use]
    pub fn new(
        id: PoolId,
        settings: Settings,
        freshness: Freshness,
        members: Vec<Member>,
        previous: Option<&Pool>,
        now: Mono,
    ) -> Pool {
        let same = |is_same: fn(&Settings, &Settings) -> bool| {
            previous.filter(|pool| is_same(&pool.settings, &settings))
        };
        let budget = same(|a, b| a.retry_budget == b.retry_budget).map(|pool| pool.budget.clone());
        let hedge = same(|a, b| a.own.hedge == b.own.hedge).and_then(|pool| pool.hedge.clone());
        let adaptive = same(|a, b| a.own.adaptive == b.own.adaptive).and_then(|pool| pool.adaptive.clone());
        let hints = || {
            previous.and_then(|pool| pool.owner_hints.clone()).unwrap_or_else(|| Arc::new(OwnerHints::new()))
        };
        let is_limited = settings.own.limits_backends();
        Pool {
            queue: is_limited.then(|| previous.and_then(|pool| pool.queue.clone()).unwrap_or_default()),
            is_protected: is_limited || settings.own.close_on_down,
            owner_hints: (settings.has_owners && members.len() > 1).then(hints),
            upgrade_window: previous.map(|pool| pool.upgrade_window.clone()).unwrap_or_default(),
            upgrades: previous.map(|pool| pool.upgrades.clone()).unwrap_or_default(),
            budget: budget.unwrap_or_else(|| Arc::new(Budget::new(settings.retry_budget))),
            hedge: hedge.or_else(|| settings.own.hedge.clone().map(|policy| Arc::new(Hedge::new(policy)))),
            adaptive: adaptive
                .or_else(|| settings.own.adaptive.as_ref().map(|policy| Arc::new(Adaptive::new(policy)))),
            selector: Selector::new(&settings.own, &members),
            has_backups: members.iter().any(|member| member.is_backup),
            has_had_members: !members.is_empty() || previous.is_some_and(|pool| pool.has_had_members),
            traffic: previous.map(|pool| pool.traffic.clone()).unwrap_or_default(),
            checks_due: now + 2 * settings.probe.timeout,
            quiet_until: AtomicU64::new(0),
            id,
            settings,
            freshness,
            members,
        }
    }

    #[must_use]
    pub fn health(&self, now: Mono) -> PoolHealth {
        PoolHealth::of(&self.members, &self.settings, now)
    }

    /// How long traffic waits before it asks again, if the first checks have yet to show where it may go. Without the
    /// wait, a start or a new pool would fail requests or send them to a backup.
    pub(crate) fn first_check_delay(&self, now: Mono) -> Option<Duration> {
        if !self.settings.requires_probe || now >= self.checks_due {
            return None;
        }
        let members = || self.members.iter().filter(|member| member.is_in_service());
        let waits = members().any(|member| member.backend.health() == Health::Unchecked)
            && !members().any(|member| !member.is_backup && member.backend.health() == Health::Up);
        waits.then_some(FIRST_CHECK_POLL)
    }

    /// Whether a connection to `member` that has timed out met a full listen queue rather than a lost host.
    pub(crate) fn is_backlogged(&self, member: usize, now: Mono) -> bool {
        self.settings.waits_for_backlog && now < self.members[member].backend.responsive_until()
    }

    /// The index of this pool in a later table, if attempts that are queued here can continue there.
    pub(crate) fn successor(&self, pools: &[Arc<Pool>]) -> Option<usize> {
        let header = self.settings.own.proxy_protocol;
        pools.iter().position(|pool| pool.id == self.id && pool.settings.own.proxy_protocol == header)
    }

    /// Recomputes how much weight slow members lose.
    pub(crate) fn update_latency_factors(&self) {
        if self.settings.own.latency_weighting && self.members.len() > 1 {
            let typical: Vec<_> = self.members.iter().map(|member| member.backend.latency.update()).collect();
            for (member, factor) in self.members.iter().zip(latency::weight_factors(&typical)) {
                member.latency_factor.store(factor.to_bits(), Ordering::Relaxed);
            }
        }
    }

    /// Whether to log a failed request now.
    pub(crate) fn may_warn(&self, now: Mono) -> bool {
        let next = |until| (now.0 >= until).then_some((now + WARN_INTERVAL).0);
        self.quiet_until.try_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}
