//! The pools and backends of all balancers, merged into one table per pool.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::response::Response;
use futures_util::future::join_all;
use seawall_net::access::Level;
use seawall_net::page::Thousands;
use serde_json::Value;

use super::page::Page;
use super::view::{self, Badge, Tone, items, text};
use crate::collect::Instance;

/// For each pool; the command line lists the others.
const BACKENDS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "balancers.html")]
struct BalancersPage<'a> {
    page: &'a Page,
    /// The number that responded.
    balancers: usize,
    unknown: Vec<(&'a Instance, &'a str)>,
    pools: BTreeMap<&'a str, Pool<'a>>,
    may_drain: bool,
}

#[derive(Default)]
struct Pool<'a> {
    routes: BTreeSet<&'a str>,
    warnings: BTreeSet<&'static str>,
    backends: BTreeMap<&'a str, Backend<'a>>,
}

/// What the balancers say about one backend. They may disagree, so each verdict has the number that hold it.
#[derive(Default)]
struct Backend<'a> {
    states: BTreeMap<Badge, usize>,
    breakers: BTreeMap<Badge, usize>,
    reasons: BTreeSet<&'a str>,
    /// Whether any balancer has drained it, and whether any has not.
    is_drained: bool,
    is_in_service: bool,
    weight: u64,
    /// In flight, requests and failures, over all balancers.
    counts: [u64; 3],
}

pub(super) async fn show(page: &Page) -> Response {
    if let Err(problem) = page.require("balancer", Level::Read) {
        return page.error(&problem);
    }
    let instances: Vec<_> = page.cluster.instances_of("balancer").collect();
    let calls: Vec<_> =
        instances.iter().map(|instance| page.fetch(instance, Level::Read, "/backends")).collect();
    let responses = join_all(calls).await;
    let (mut pools, mut unknown) = (BTreeMap::<_, Pool<'_>>::new(), Vec::new());
    for (instance, response) in instances.iter().zip(&responses) {
        match response {
            Ok(body) => {
                items(&body["pools"]).for_each(|pool| pools.entry(text(&pool["name"])).or_default().add(pool))
            }
            Err(error) => unknown.push((*instance, error.as_str())),
        }
    }
    let (balancers, may_drain) = (instances.len() - unknown.len(), page.may_change("balancer", Level::Write));
    page.live("Balancers", &BalancersPage { page, balancers, unknown, pools, may_drain })
}

impl<'a> Pool<'a> {
    fn add(&mut self, pool: &'a Value) {
        self.routes.extend(items(&pool["routes"]).map(text));
        if pool["mode"] == "panic" {
            self.warnings.insert("Panic mode: too few backends are up, so their health is ignored.");
        }
        if matches!(text(&pool["freshness"]), "cached" | "expired" | "unknown") {
            self.warnings.insert(if pool["source"] == "kubernetes" {
                "Kubernetes has not confirmed this list of backends."
            } else {
                "The registry has not confirmed this list of backends."
            });
        }
        for backend in items(&pool["backends"]) {
            self.backends.entry(text(&backend["address"])).or_default().add(backend);
        }
    }
}

impl<'a> Backend<'a> {
    fn add(&mut self, backend: &'a Value) {
        let is_drained = backend["drained"] == true;
        let state = match text(&backend["health"]) {
            _ if is_drained => Tone::Warn.badge("drained"),
            "up" if backend["asked"] == true => Tone::Good.badge("up"),
            "up" => Tone::Warn.badge("not used"),
            "down" => Tone::Bad.badge("down"),
            other => Tone::Unknown.badge(other),
        };
        let breaker = match text(&backend["breaker"]) {
            "closed" => Tone::Good.badge("closed"),
            "open" => Tone::Bad.badge("open"),
            other => Tone::Warn.badge(other),
        };
        *self.states.entry(state).or_default() += 1;
        *self.breakers.entry(breaker).or_default() += 1;
        self.reasons
            .extend(backend["why_not"].as_str().filter(|_| !is_drained).or(backend["last_fault"].as_str()));
        self.is_drained |= is_drained;
        self.is_in_service |= !is_drained;
        self.weight = backend["weight"].as_u64().unwrap_or_default();
        for (sum, key) in self.counts.iter_mut().zip(["in_flight", "requests", "failures"]) {
            *sum = sum.saturating_add(backend[key].as_u64().unwrap_or_default());
        }
    }

    fn figures(&self) -> [(&'static str, Thousands); 4] {
        let [in_flight, requests, failures] = self.counts.map(Thousands);
        [
            ("Weight", Thousands(self.weight)),
            ("In flight", in_flight),
            ("Requests", requests),
            ("Failures", failures),
        ]
    }
}
