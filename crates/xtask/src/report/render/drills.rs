//! The drills' tables. Times, losses and misses get a row each; the many counts that must be 0, and are, share one.

use super::format::markdown;
use super::layout::DrillGroup;
use super::summary::{Summary, verdict_of_runs};
use super::tables::{NO_REPORT, QUICK};
use crate::report::results::{Job, Kind, Results, Run, Verdict};

const HEADER: [&str; 4] = ["Drill and measure", "Worst (range)", "Target", "Verdict"];

pub(super) fn tables(groups: &[DrillGroup], results: &Results) -> String {
    let mut drills: Vec<&Job> = results.jobs.iter().filter(|job| job.kind == Kind::Drill).collect();
    if drills.is_empty() {
        return NO_REPORT.to_owned();
    }
    let mut text = String::new();
    for group in groups {
        let members =
            drills.extract_if(.., |job| group.prefixes.iter().any(|prefix| job.name.starts_with(prefix)));
        let rows: Vec<_> = members.flat_map(rows).collect();
        if !rows.is_empty() {
            text += &format!("### {}\n\n{}\n", group.title, markdown(&HEADER, &rows));
        }
    }
    text
}

fn rows(job: &Job) -> Vec<Vec<String>> {
    let quick = if job.runs.iter().any(|run| run.quick) { QUICK } else { "" };
    let verdict = if job.runs.is_empty() {
        "not run".to_owned()
    } else {
        verdict_of_runs(job.runs.iter().map(Run::verdict).collect())
    };
    let title = format!("**`{}`: {}**{quick}", job.name, job.title);
    let mut rows = vec![vec![title, String::new(), String::new(), verdict]];

    let mut zeros = Vec::new();
    for summary in Summary::all(job) {
        let figure = summary.figure;
        if figure.at_most == Some(0.0) && figure.verdict == Some(Verdict::Met) {
            zeros.push(summary.label());
        } else if figure.verdict.is_some() || is_notable(&summary) {
            rows.push(vec![
                summary.label().to_owned(),
                summary.result(),
                summary.target(),
                summary.verdict(),
            ]);
        }
    }
    if !zeros.is_empty() {
        rows.push(vec![zeros.join("; "), "0".to_owned(), "0".to_owned(), Verdict::Met.label().to_owned()]);
    }
    rows
}

/// Whether a measure without a target shows what the fault cost, rather than the size of the load.
fn is_notable(summary: &Summary<'_>) -> bool {
    let is_time = matches!(summary.figure.unit.as_str(), "s" | "ms");
    let is_harm = ["lost", "failed", "reset"].iter().any(|word| summary.label().contains(word));
    is_time || (is_harm && summary.value() != Some(0.0))
}
