//! The database as its users see it, the owners of the hash ranges, and the backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use axum::response::Response;
use futures_util::future::{join_all, select_ok};
use seawall_cluster::ownership::RANGES;
use seawall_net::access::Level;
use seawall_net::problem::Problem;
use seawall_net::systems::SHARDED;
use serde_json::Value;

use super::chart::Chart;
use super::page::Page;
use super::view::{self, Badge, Tone, items, text};
use super::{series, topology};
use crate::backups::Backups;
use crate::health::history::HistoryTier;

/// Each instance knows all owners. Several are asked, so that a silent one delays nothing.
const ASKED_MAX: usize = 3;

#[derive(Template)]
#[template(path = "storage.html")]
struct StoragePage<'a> {
    page: &'a Page,
    database: Badge,
    charts: [Chart; 3],
    /// Redirect-only processes that serve from a standby which is behind.
    stale: Vec<String>,
    ownerships: Vec<(&'static str, Result<Ownership, String>)>,
    backups: Vec<Backups>,
    /// By the address of each chat process that has it.
    history: Vec<(String, HistoryTier)>,
    /// Hosts whose metrics cannot be read.
    silent: BTreeSet<String>,
}

struct Ownership {
    badge: Badge,
    owners: Vec<Owner>,
}

struct Owner {
    address: String,
    badge: Badge,
    ranges: usize,
    /// Draws its ranges.
    path: String,
}

fn has_owners(name: &str) -> bool {
    SHARDED.iter().any(|system| system.name == name && system.has_owners)
}

pub(super) async fn show(page: &Arc<Page>) -> Result<Response, Problem> {
    let systems = topology::running(&page.cluster).filter(|name| has_owners(name));
    let calls: Vec<_> = systems.map(|system| ownership(page, system)).collect();
    let ownerships = join_all(calls).await;
    page.compute(move |page| {
        let series = &page.console.series;
        let panels =
            [("Reads", "store_read"), ("Commits", "store_commit"), ("Replication lag", "store_standby_lag")];
        let chart = |(title, name)| {
            series.chart(&series::latency(title, &series::buckets(name)), page.period(), page.now)
        };
        let content = StoragePage {
            page,
            database: topology::database(page),
            charts: panels.map(chart),
            stale: labels(page, "seawall_links_shards_behind > 0", "instance").into_iter().collect(),
            ownerships,
            history: history(page),
            backups: page.observation().backups().into_iter().cloned().collect(),
            silent: labels(page, "max by (host) (up) == 0", "host"),
        };
        page.live("Storage", &content)
    })
    .await
}

fn history(page: &Page) -> Vec<(String, HistoryTier)> {
    let seen = page.observation();
    let views =
        seen.instance_signals().map(|(instance, signals)| (instance.address.clone(), signals.history));
    views.filter(|(_, tier)| tier.is_used()).collect()
}

fn history_badge(tier: &HistoryTier) -> Badge {
    match tier {
        HistoryTier { is_unavailable: true, .. } => Tone::Bad.badge("unavailable"),
        HistoryTier { is_damaged: true, .. } => Tone::Bad.badge("damaged"),
        HistoryTier { is_stalled: true, .. } => Tone::Warn.badge("stalled"),
        _ if tier.nodes_up < tier.nodes => Tone::Warn.badge("node down"),
        _ => Tone::Good.badge("healthy"),
    }
}

fn history_size(tier: &HistoryTier) -> String {
    crate::plan::Bytes(tier.bytes as f64).into()
}

fn labels(page: &Page, query: &str, label: &str) -> BTreeSet<String> {
    let samples = page.console.series.samples(query, page.now);
    samples.iter().filter_map(|sample| sample.labels.get(label)).map(str::to_owned).collect()
}

async fn ownership(page: &Page, system: &'static str) -> (&'static str, Result<Ownership, String>) {
    let mut instances: Vec<_> = page.cluster.instances_of(system).collect();
    instances.sort_by_key(|instance| Tone::of(instance.health));
    let calls: Vec<_> = instances
        .iter()
        .take(ASKED_MAX)
        .map(|asked| Box::pin(page.fetch(asked, Level::Admin, "/-/ownership")))
        .collect();
    (system, select_ok(calls).await.map(|(report, _)| parse(&report)))
}

fn parse(report: &Value) -> Ownership {
    let owner = |member: &Value| {
        let unreachable: Vec<_> = items(&member["cannot_reach"]).map(text).collect();
        let badge = match unreachable[..] {
            _ if member["is_healthy"] != true => Tone::Bad.badge("unhealthy"),
            [] => Tone::Good.badge("healthy"),
            _ => Tone::Warn.badge(format!("cannot reach {}", unreachable.join(", "))),
        };
        let ranges: Vec<_> = items(&member["ranges"]).filter_map(Value::as_u64).collect();
        let path = ranges.iter().map(|range| format!("M{range} 0h1v1h-1z")).collect();
        Owner { address: text(&member["address"]).to_owned(), badge, ranges: ranges.len(), path }
    };
    let owners: Vec<_> = items(&report["members"]).map(owner).collect();
    let badge = match RANGES.saturating_sub(owners.iter().map(|owner| owner.ranges).sum()) {
        0 if report["is_settled"] == true => Tone::Good.badge("settled"),
        0 => Tone::Warn.badge("ranges are moving"),
        unowned => Tone::Bad.badge(format!("{} without an owner", view::count(unowned, "range"))),
    };
    Ownership { badge, owners }
}

fn ago(seconds: &Option<u64>) -> String {
    seconds.map_or_else(|| "never".to_owned(), |seconds| format!("{} ago", view::age(seconds as i64)))
}
