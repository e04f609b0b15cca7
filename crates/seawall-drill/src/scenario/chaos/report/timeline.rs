//! One run as rows over a common time axis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use seawall_policy::Mono;

use super::title;
use crate::scenario::chaos::checks::explain;
use crate::scenario::chaos::record::{Outcome, Record, Run, Span};
use crate::scenario::chaos::schedule::Kind;
use crate::scenario::chaos::workload::{Request, System};
use crate::scenario::plot::{GRAPH_HEIGHT, Plot, ROW_HEIGHT};

/// Keeps the size of a long run's graphs constant.
const BUCKETS_MAX: u32 = 200;

const LEGEND: &str = "<p>Each system has its <b class=latency>slowest success</b>, from 1 ms to 10 s on a logarithmic \
    scale, and the share of requests that failed, <b class=warn>explained</b> by an event or <b class=bad>not</b>. \
    Shading lasts from a round's last repair until its recovery. CPU pressure affects no verdict. Point at a bar for details.";

pub(super) fn svg(run: &Run) -> String {
    let record = &run.record;
    let mut plot = Plot::new(record.load);
    for played in record.events().filter(|played| !matches!(played.outcome, Outcome::Skipped(_))) {
        plot.row(&title(played), ROW_HEIGHT);
        let class = if matches!(played.event.kind, Kind::Fault(_)) { "fault" } else { "action" };
        plot.bar(played.span, 1.0, class, &title(played));
        plot.caption(played.span, if played.outcome == Outcome::Done { "" } else { "failed" });
    }
    for system in System::ALL {
        plot_system(&mut plot, record, system);
    }
    plot_samples(&mut plot, record);

    plot.row("violations", ROW_HEIGHT);
    let violations = run.findings.violations.iter().map(|violation| (plot.x(violation.at) as u32, violation));
    for violation in BTreeMap::from_iter(violations).into_values() {
        plot.bar(Span { start: violation.at, end: violation.at }, 1.0, "bad", &violation.description);
    }

    let recoveries = record.rounds.iter().map(|round| {
        let text =
            format!("the round ended {:.1?} after its last repair", round.span.end.since(round.repaired));
        (Span { start: round.repaired, end: round.span.end }, text)
    });
    plot.finish(recoveries) + LEGEND
}

fn plot_system(plot: &mut Plot, record: &Record, system: System) {
    let step = (plot.length() / BUCKETS_MAX).max(Duration::from_secs(1));
    let mut buckets: BTreeMap<Mono, Vec<&Request>> = BTreeMap::new();
    for request in &record.history.requests {
        if request.system == system && record.load.contains(request.start) {
            let index = request.start.since(record.load.start).div_duration_f64(step) as u32;
            buckets.entry(record.load.start + step * index).or_default().push(request);
        }
    }

    let latency = |request: &&Request| request.error.is_none().then(|| request.end.since(request.start));
    let mut latencies = Vec::from_iter(buckets.values().flatten().filter_map(latency));
    latencies.sort();
    let percentile = |percent| {
        latencies
            .get(latencies.len() * percent / 100)
            .map_or("none".to_owned(), |time: &Duration| format!("{} ms", time.as_millis()))
    };
    plot.row(&format!("{}: p50 {}, p99 {}", system.name(), percentile(50), percentile(99)), GRAPH_HEIGHT);

    let mut line = Vec::new();
    for (start, requests) in buckets {
        let span = Span { start, end: start + step };
        let failures = Vec::from_iter(requests.iter().filter(|request| request.error.is_some()));
        if let Some(worst) = failures.iter().min_by_key(|request| explain(record, request)) {
            let (class, reason) =
                explain(record, worst).map_or(("bad", "unexplained"), |reason| ("warn", reason));
            let error = worst.error.as_deref().unwrap_or_default();
            let text =
                format!("{} of {} failed ({reason}): {worst}: {error}", failures.len(), requests.len());
            let waited = Span { start, end: span.end.max(worst.end) };
            plot.bar(waited, failures.len() as f64 / requests.len() as f64, class, &text);
        }
        line.extend(requests.iter().filter_map(latency).max().map(|slowest| (span, slowest)));
    }
    plot.latency(&line);
}

fn plot_samples(plot: &mut Plot, record: &Record) {
    let samples = &record.samples;
    plot.row("seawall status", ROW_HEIGHT);
    let ends = samples.statuses.iter().skip(1).map(|next| next.span.start).chain([record.load.end]);
    for (status, end) in samples.statuses.iter().zip(ends) {
        let class = match (status.says_serving(), status.is_green()) {
            (_, true) => "good",
            (true, false) => "warn",
            (false, false) => "bad",
        };
        plot.bar(Span { start: status.span.start, end }, 1.0, class, &status.describe());
    }

    for (group, host) in
        BTreeSet::from_iter(samples.leaderships.iter().map(|leader| (&leader.group, &leader.host)))
    {
        plot.row(&format!("{host} leads the {group}"), ROW_HEIGHT);
        for leader in
            samples.leaderships.iter().filter(|leader| leader.group == *group && leader.host == *host)
        {
            let span = Span { start: leader.first.end, end: leader.last.start };
            plot.bar(span, 1.0, "plain", &format!("term or timeline {}", leader.term));
        }
    }

    plot.row("CPU pressure of the drill's machine", GRAPH_HEIGHT / 2.0);
    for (span, percent) in &samples.cpu_pressure {
        plot.bar(*span, f64::from(*percent) / 100.0, "plain", &format!("{percent} %"));
    }
}
