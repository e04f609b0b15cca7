//! One system: its traffic, its instances and their degradation levels.

use askama::Template;
use axum::response::Response;
use seawall_net::access::Level;
use seawall_net::degradation::Report;
use seawall_net::problem::Problem;

use super::chart::Chart;
use super::page::Page;
use super::view::{self, Badge, Tone};
use super::{series, topology};
use crate::collect::Instance;

#[derive(Template)]
#[template(path = "systems.html")]
struct SystemPage<'a> {
    page: &'a Page,
    system: &'a str,
    tabs: Vec<(&'static str, Badge)>,
    charts: [Chart; 3],
    instances: Vec<&'a Instance>,
    /// Empty if the system has no degradation levels.
    levels: Vec<LevelRow<'a>>,
    /// One instance's, for the choice of level and shard. `None` if the user may not pin.
    choices: Option<&'a Report>,
}

/// The level of an instance, or of one of its shards.
struct LevelRow<'a> {
    address: &'a str,
    shard: Option<usize>,
    badge: Badge,
    is_pinned: bool,
    reason: &'a str,
}

pub(super) fn show(page: &Page) -> Response {
    let cluster = &page.cluster;
    let system = match page.head.uri.path().strip_prefix("/console/systems/") {
        None => topology::running(cluster).next(),
        Some(name) => topology::SYSTEMS.into_iter().find(|system| *system == name),
    };
    let Some(system) = system.or(cluster.instances.is_empty().then_some("operator")) else {
        return page.error(&Problem::not_found("there is no such system"));
    };
    let instances: Vec<_> = cluster.instances_of(system).collect();
    let report = instances.iter().find_map(|instance| instance.degradation.as_ref());
    let has_levels =
        report.is_some() || instances.iter().any(|instance| instance.degradation_error.is_some());
    let content = SystemPage {
        page,
        system,
        tabs: topology::running(cluster).map(|name| (name, topology::summary(cluster, name))).collect(),
        charts: series::traffic(system)
            .map(|panel| page.console.series.chart(&panel, page.period(), page.now)),
        levels: instances.iter().filter(|_| has_levels).flat_map(|instance| level_rows(instance)).collect(),
        choices: report.filter(|_| page.may_change(system, Level::Admin)),
        instances,
    };
    page.live(&format!("System: {system}"), &content)
}

/// One row for each shard that is degraded or pinned, or else one for the instance.
fn level_rows<'a>(instance: &'a Instance) -> Vec<LevelRow<'a>> {
    let address = &instance.address;
    let Some(report) = &instance.degradation else {
        let reason = instance.degradation_error.as_deref().unwrap_or(&instance.state);
        return vec![LevelRow {
            address,
            shard: None,
            badge: Tone::Unknown.badge("unknown"),
            is_pinned: false,
            reason,
        }];
    };
    let row = |shard, report: &'a Report| {
        let active = report.levels.iter().find(|level| level.active && level.level == report.level);
        let badge = match active {
            _ if report.level == 0 => Tone::Good.badge("normal"),
            Some(level) => Tone::Warn.badge(format!("level {}: {}", level.level, level.name)),
            None => Tone::Warn.badge(format!("level {}", report.level)),
        };
        let reason = active.map_or("", |level| &level.reason);
        LevelRow { address, shard, badge, is_pinned: report.pinned.is_some(), reason }
    };
    let shards =
        report.shards.iter().enumerate().filter(|(_, shard)| shard.level > 0 || shard.pinned.is_some());
    let rows: Vec<_> = shards.map(|(number, shard)| row(Some(number), shard)).collect();
    if rows.is_empty() { vec![row(None, report)] } else { rows }
}
