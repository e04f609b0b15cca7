//! Prometheus metrics. Handles are created at start-up, so an increment costs one atomic addition.
//!
//! A [`Scope`] belongs to one system and outlives its restarts: registering the same name again returns the
//! same handle, so counters continue after a restart. Names are `seawall_<system>_<name>_<unit>`; the scope
//! supplies the first two parts.

use std::any::Any;
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
pub use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Metric;
pub use prometheus_client::registry::Registry;

/// Histogram buckets in seconds. The latency targets (0.05, 0.1, 0.2, 0.5) are bucket boundaries.
pub const LATENCY_BUCKETS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0];

/// The metrics of one system.
#[derive(Clone)]
pub struct Scope(Arc<Mutex<Inner>>);

struct Inner {
    registry: Registry,
    /// Process-wide registries that several systems use and each of them exports.
    shared: Vec<Registry>,
    by_name: HashMap<String, Box<dyn Any + Send>>,
    /// Deprecated metric names, by current name.
    aliases: HashMap<&'static str, &'static str>,
}

impl Scope {
    /// Metrics named `seawall_<system>_…`.
    #[must_use]
    pub fn new(system: &str) -> Scope {
        let registry = Registry::with_prefix(format!("seawall_{system}"));
        let inner = Inner { registry, shared: Vec::new(), by_name: HashMap::new(), aliases: HashMap::new() };
        Scope(Arc::new(Mutex::new(inner)))
    }

    /// Exports the metric `name` under its deprecated name `old` as well. Call it before creating the metric.
    pub fn alias(&self, name: &'static str, old: &'static str) -> &Scope {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).aliases.insert(name, old);
        self
    }

    /// A counter; the exposition adds `_total`.
    #[must_use]
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        self.metric(name, help, Counter::default)
    }

    /// A gauge.
    #[must_use]
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        self.metric(name, help, Gauge::default)
    }

    /// A histogram of seconds, with [`LATENCY_BUCKETS`].
    #[must_use]
    pub fn seconds(&self, name: &str, help: &str) -> Histogram {
        self.metric(name, help, || Histogram::new(LATENCY_BUCKETS))
    }

    /// A family of counters. Label values must come from a fixed set: never an id, a path, or other client
    /// input.
    #[must_use]
    pub fn counters<L>(&self, name: &str, help: &str) -> Family<L, Counter>
    where
        L: EncodeLabelSet + Clone + Hash + Eq + Debug + Send + Sync + 'static,
    {
        self.metric(name, help, Family::default)
    }

    /// A family of gauges; see [`Scope::counters`].
    #[must_use]
    pub fn gauges<L>(&self, name: &str, help: &str) -> Family<L, Gauge>
    where
        L: EncodeLabelSet + Clone + Hash + Eq + Debug + Send + Sync + 'static,
    {
        self.metric(name, help, Family::default)
    }

    /// Returns the metric `name`, creating it with `make` on first use.
    ///
    /// # Panics
    /// If `name` is already registered with another type.
    pub fn metric<M: Metric + Clone>(&self, name: &str, help: &str, make: impl FnOnce() -> M) -> M {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(existing) = inner.by_name.get(name) {
            match existing.downcast_ref::<M>() {
                Some(metric) => return metric.clone(),
                None => panic!("metric {name} was registered with another type"),
            }
        }
        let metric = make();
        // prometheus-client appends its own full stop to every help text.
        inner.registry.register(name, help.trim_end_matches('.'), metric.clone());
        if let Some(old) = inner.aliases.get(name).copied() {
            inner.registry.register(old, format!("Deprecated name of {name}"), metric.clone());
        }
        inner.by_name.insert(name.to_owned(), Box::new(metric.clone()));
        metric
    }

    /// Exports another registry, with its own prefix, along with this system's metrics.
    pub fn attach(&self, registry: Registry) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).shared.push(registry);
    }

    /// All metrics as OpenMetrics text.
    #[must_use]
    pub fn encode(&self) -> String {
        let inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut text = String::new();
        let mut all = std::iter::once(&inner.registry).chain(&inner.shared);
        let written = all.try_for_each(|r| encode_registry(&mut text, r));
        match written.and_then(|()| encode_eof(&mut text)) {
            Ok(()) => text,
            // Only a metric's own encoder can fail, and partial output would be misleading.
            Err(_) => String::new(),
        }
    }

    /// All metrics in Prometheus's older text format, for clients that do not ask for OpenMetrics. The samples are the
    /// same, but a counter is declared with its suffix.
    #[must_use]
    pub fn encode_text(&self) -> String {
        let page = self.encode();
        let counters: HashSet<&str> =
            page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();

        let mut text = String::with_capacity(page.len());
        for line in page.lines().filter(|line| *line != "# EOF") {
            if let Some(comment) = line.strip_prefix("# ")
                && let Some((keyword, declaration)) = comment.split_once(' ')
                && let Some((name, rest)) = declaration.split_once(' ')
                && counters.contains(name)
            {
                text.extend(["# ", keyword, " ", name, "_total ", rest, "\n"]);
            } else {
                text.extend([line, "\n"]);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_exports_the_same_value() {
        let scope = Scope::new("test");
        scope.alias("terms", "old_terms").counter("terms", "Terms").inc_by(3);
        let page = scope.encode();
        assert!(page.contains("seawall_test_terms_total 3\n"), "{page}");
        assert!(page.contains("seawall_test_old_terms_total 3\n"), "{page}");
    }

    #[test]
    fn counters_survive_a_restart() {
        let scope = Scope::new("links");
        scope.counter("redirects", "Redirects answered.").inc();
        scope.counter("redirects", "Redirects answered.").inc();
        let text = scope.encode();
        assert!(text.contains("seawall_links_redirects_total 2"), "{text}");
        assert!(text.contains("# HELP seawall_links_redirects Redirects answered.\n"), "{text}");
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn text_format_declares_counters_with_their_suffix() {
        let scope = Scope::new("a");
        scope.counter("hits", "All hits").inc();
        scope.gauge("size", "Size").set(2);
        let expected = "# HELP seawall_a_hits_total All hits.\n# TYPE seawall_a_hits_total counter\nseawall_a_hits_total 1\n\
                        # HELP seawall_a_size Size.\n# TYPE seawall_a_size gauge\nseawall_a_size 2\n";
        assert_eq!(scope.encode_text(), expected);
    }

    #[test]
    fn attached_registry_keeps_its_own_prefix() {
        let scope = Scope::new("links");
        let mut store = Registry::with_prefix("seawall_store");
        store.register("commits", "Transactions", Counter::<u64>::default());
        scope.attach(store);
        let text = scope.encode();
        assert!(text.contains("seawall_store_commits_total 0"), "{text}");
        assert_eq!(text.matches("# EOF").count(), 1);
    }
}
