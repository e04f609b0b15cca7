//! The link service's metrics. Label values come from the enums below.

use std::fmt;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use seawall_net::telemetry::{Counter, Family, Histogram, Scope};
use seawall_store::cache::Tier;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RedirectOutcome {
    /// A redirect.
    Found,
    /// A redirect from a stale cache entry, because the store was unavailable.
    Stale,
    /// 404.
    NotFound,
    /// 410.
    Gone,
    /// Another 4xx: a missing or wrong password, or a link that is held for review.
    Denied,
    /// 503.
    Unavailable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CreateOutcome {
    /// A new link.
    Created,
    /// An idempotent replay of an earlier request with the same key.
    Replayed,
    /// An invalid URL, alias or key, or an alias that is taken.
    Refused,
    /// The store failed, or no code was left.
    Unavailable,
}

impl EncodeLabelValue for RedirectOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> fmt::Result {
        let label = match self {
            RedirectOutcome::Found => "found",
            RedirectOutcome::Stale => "stale",
            RedirectOutcome::NotFound => "not_found",
            RedirectOutcome::Gone => "gone",
            RedirectOutcome::Denied => "denied",
            RedirectOutcome::Unavailable => "unavailable",
        };
        label.encode(encoder)
    }
}

impl EncodeLabelValue for CreateOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> fmt::Result {
        let label = match self {
            CreateOutcome::Created => "created",
            CreateOutcome::Replayed => "replayed",
            CreateOutcome::Refused => "refused",
            CreateOutcome::Unavailable => "unavailable",
        };
        label.encode(encoder)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RedirectLabels {
    pub outcome: RedirectOutcome,
    /// The tier that served the result; `None` for an invalid name, or if no tier was available.
    pub tier: Option<Tier>,
}

/// The most common case by far.
const HIT: RedirectLabels = RedirectLabels { outcome: RedirectOutcome::Found, tier: Some(Tier::App) };

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CreateLabels {
    outcome: CreateOutcome,
}

/// Metric handles, created once per start.
#[derive(Clone)]
pub struct Metrics {
    hit: Counter,
    redirects: Family<RedirectLabels, Counter>,
    creates: Family<CreateLabels, Counter>,
    pub block_leases: Counter,
    pub indexed: Counter,
    /// Store read latency, in seconds.
    pub store_read_seconds: Histogram,
    /// Store write latency, in seconds.
    pub store_write_seconds: Histogram,
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        let redirects: Family<RedirectLabels, Counter> =
            scope.counters("redirects", "Visits of short links, by outcome and serving tier");
        let hit = redirects.get_or_create(&HIT).clone();
        Metrics {
            hit,
            redirects,
            creates: scope.counters("creates", "Requests to create a link, by outcome"),
            block_leases: scope.counter("block_leases", "Blocks of ids leased from the store"),
            indexed: scope.counter("indexed", "Links that this process has added to the search index"),
            store_read_seconds: scope.seconds("store_read_seconds", "Latency of store reads"),
            store_write_seconds: scope.seconds("store_write_seconds", "Latency of store writes"),
        }
    }

    /// Counts a redirect and returns the previous count for these labels. An in-process cache hit is one
    /// atomic add without a label lookup.
    pub fn record_redirect(&self, labels: RedirectLabels) -> u64 {
        if labels == HIT { self.hit.inc() } else { self.redirects.get_or_create(&labels).inc() }
    }

    pub fn record_create(&self, outcome: CreateOutcome) {
        self.creates.get_or_create(&CreateLabels { outcome }).inc();
    }
}
