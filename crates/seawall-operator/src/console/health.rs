//! The findings of the health model with their remedies, and the facts behind them.

use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;

use super::page::Page;
use super::view::{self, Badge, Tone};
use crate::health::{Assessment, Level, Observation, format_millis};

const FINDINGS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "health.html")]
struct HealthPage<'a> {
    seen: &'a Observation,
    assessment: Assessment,
    tone: Tone,
    hosts: Vec<HostRow<'a>>,
}

struct HostRow<'a> {
    name: &'a str,
    /// Version, clock offset, free disk and certificate.
    cells: [String; 4],
}

pub(super) fn show(page: &Page) -> Response {
    let seen = page.observation();
    let assessment = page.console.context.health.assess(&seen);
    let tone = match assessment.findings.first() {
        Some(worst) => badge(&worst.level).tone,
        None if seen.cluster.instances.is_empty() => Tone::Unknown,
        None => Tone::Good,
    };
    page.live("Health", &HealthPage { seen: &seen, assessment, tone, hosts: hosts(&seen) })
}

pub(super) fn badge(level: &Level) -> Badge {
    let tone = match level {
        Level::Unknown => Tone::Unknown,
        Level::Warning | Level::NoRedundancy => Tone::Warn,
        Level::DataAtRisk | Level::Failing => Tone::Bad,
    };
    tone.badge(level.as_str())
}

fn hosts(seen: &Observation) -> Vec<HostRow<'_>> {
    let clocks = seen.clocks();
    let mut rows = Vec::new();
    for name in seen.hosts() {
        let instances = seen.cluster.instances.iter().filter(|instance| instance.host == name);
        let versions: BTreeSet<&str> = instances.filter_map(|instance| instance.version.as_deref()).collect();
        let disks =
            seen.processes().filter(|(host, _)| *host == name).filter_map(|(_, process)| process.disk);
        let has_metrics = seen.instance_signals().any(|(instance, _)| instance.host == name);
        let expiry = seen.certificate_expiry(name).map(|expiry| format_millis(expiry.0 - seen.now.0));

        let cells = [
            (!versions.is_empty()).then(|| Vec::from_iter(versions).join(", ")),
            clocks.get(name).map(|offset| format!("{:+} ms", offset.millis)),
            disks.min_by_key(|disk| disk.free_bytes).map(|disk| disk.to_string()),
            expiry.or(has_metrics.then(|| "no TLS".to_owned())),
        ];
        rows.push(HostRow { name, cells: cells.map(|cell| cell.unwrap_or_else(|| "unknown".to_owned())) });
    }
    rows
}
