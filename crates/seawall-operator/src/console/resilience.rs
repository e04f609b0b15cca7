//! Single points of failure, and drills with their results.

use askama::Template;
use axum::response::Response;
use seawall_net::access::Level;

use super::page::Page;
use super::view::{self, Badge, Tone};
use crate::drills::{self, Measure, Run, State};
use crate::plan::{self, Finding, Status};

#[derive(Template)]
#[template(path = "resilience.html")]
struct ResiliencePage<'a> {
    page: &'a Page,
    findings: Vec<Finding>,
    drills: State,
    may_start: bool,
}

pub(super) fn show(page: &Page) -> Response {
    let (drills, may_start) =
        (page.console.drills.state().clone(), page.may_change("operator", Level::Admin));
    let findings = plan::redundancy(&page.cluster, &page.console.context.tsdb, page.now);
    page.live("Resilience", &ResiliencePage { page, findings, drills, may_start })
}

impl ResiliencePage<'_> {
    fn running_since(&self, name: &str) -> Option<i64> {
        self.drills.running.filter(|(running, _)| *running == name).map(|(_, since)| since)
    }

    fn last_run(&self, name: &str) -> Option<&Run> {
        self.drills.runs.iter().find(|run| run.name == name)
    }
}

fn redundancy(status: &Status) -> Badge {
    let tone = match status {
        Status::Redundant => Tone::Good,
        Status::BelowTarget => Tone::Warn,
        Status::SinglePoint => Tone::Bad,
        Status::Unknown => Tone::Unknown,
    };
    tone.badge(status.as_str())
}

fn result(run: &Run) -> Badge {
    run.outcome.as_ref().map_or_else(|_| Tone::Unknown.badge("no result"), |report| verdict(&report.verdict))
}

fn verdict(verdict: &str) -> Badge {
    match verdict {
        "pass" => Tone::Good.badge("passed"),
        "fail" => Tone::Bad.badge("missed"),
        _ => Tone::Unknown.badge("not measured"),
    }
}

fn measured(Measure { worst, unit, .. }: &Measure) -> String {
    match (worst["measured"].as_f64(), worst["not_measured"].as_str()) {
        (Some(value), _) => format!("{} {unit}", view::number(&value)),
        (_, Some(reason)) => reason.to_owned(),
        _ => "never".to_owned(),
    }
}
