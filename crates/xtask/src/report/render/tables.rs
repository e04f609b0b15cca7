//! The tables of `layout.toml`, the description of the build, and the lists of misses.

use std::collections::BTreeSet;

use super::format::markdown;
use super::layout::{Entry, Layout, Table};
use super::summary::{Absent, Summary};
use crate::report::results::{Build, Kind, Results, Verdict};

pub(super) const NO_REPORT: &str = "No report has been run.";
/// Marks a row that includes a `--quick` run.
pub(super) const QUICK: &str = " *(quick)*";
const HEADER: [&str; 5] = ["Measure", "Baseline", "Result (range)", "Target", "Verdict"];

pub(super) fn build(results: &Results) -> String {
    let Some(Build { commit, date, hardware, .. }) = &results.build else { return NO_REPORT.to_owned() };
    let mut text = format!("The release build of commit `{commit}`, measured on {date} with {hardware}.");
    let versions = results.jobs.iter().flat_map(|job| &job.runs).flat_map(|run| &run.versions);
    let versions: BTreeSet<String> = versions.map(|(name, version)| format!("{name} {version}")).collect();
    if !versions.is_empty() {
        text += &format!("\n\nBaselines and load generators: {}.", Vec::from_iter(versions).join(", "));
    }
    text
}

pub(super) fn table(table: &Table, results: &Results) -> String {
    if !table.columns.is_empty() {
        let mut header = vec![table.title.as_deref().unwrap_or_default()];
        header.extend(table.columns.iter().map(|column| column.label.as_str()));
        let rows = table.rows.iter().map(|row| grid_row(row, &table.columns, results));
        return markdown(&header, &rows.collect::<Vec<_>>());
    }
    let rows = table.rows.iter().map(|row| match Summary::find(results, &row.path) {
        Ok(summary) => target_row(&row.label, row.baseline.as_deref(), &summary),
        Err(absent) => vec![row.label.clone(), String::new(), absent.label().to_owned()],
    });
    markdown(&HEADER, &rows.collect::<Vec<_>>())
}

fn target_row(label: &str, baseline: Option<&str>, summary: &Summary<'_>) -> Vec<String> {
    let label = format!("{label}{}", if summary.is_quick() { QUICK } else { "" });
    vec![label, summary.baseline(baseline), summary.result(), summary.target(), summary.verdict()]
}

fn grid_row(row: &Entry, columns: &[Entry], results: &Results) -> Vec<String> {
    let mut cells = vec![row.label.clone()];
    let mut is_quick = false;
    for column in columns {
        let summary = Summary::find(results, &format!("{}{}", row.path, column.path));
        is_quick |= summary.as_ref().is_ok_and(Summary::is_quick);
        cells.push(match summary {
            Ok(summary) => summary.quantity(),
            Err(Absent::Unknown) => "–".to_owned(),
            Err(absent) => absent.label().to_owned(),
        });
    }
    if is_quick {
        cells[0] += QUICK;
    }
    cells
}

/// Everything that is not known to be met. It is built from the results, so it includes figures that no table has.
pub(super) fn misses(kind: Kind, layout: &Layout, results: &Results) -> String {
    if results.build.is_none() {
        return NO_REPORT.to_owned();
    }
    let mut rows = Vec::new();
    let mut met = 0;
    let mut inconclusive = Vec::new();
    let mut failed = Vec::new();
    let mut not_run = Vec::new();
    for job in results.jobs.iter().filter(|job| job.kind == kind) {
        let name = format!("`{}`", job.name);
        let summaries = Summary::all(job);
        let with = |verdict| summaries.iter().filter(move |summary| summary.figure.verdict == Some(verdict));
        for summary in summaries.iter().filter(|summary| summary.is_miss()) {
            let entry = layout.entry(&job.name, &summary.figure.id);
            let label = format!("{name}: {}", entry.map_or(summary.label(), |entry| &entry.label));
            rows.push(target_row(&label, entry.and_then(|entry| entry.baseline.as_deref()), summary));
        }
        met += with(Verdict::Met).count();
        if let count @ 1.. = with(Verdict::Inconclusive).filter(|summary| !summary.is_miss()).count() {
            inconclusive.push(format!("{count} in {name}"));
        }
        for (index, run) in job.runs.iter().enumerate() {
            failed.extend(
                run.error
                    .iter()
                    .map(|error| format!("{name} (run {} of {} {error})", index + 1, job.runs.len())),
            );
        }
        if job.runs.is_empty() {
            not_run.push(name);
        }
    }

    let mut text = format!("Targets met: {met}. Missed: {}.\n\n", rows.len());
    if !rows.is_empty() {
        text += &(markdown(&HEADER, &rows) + "\n");
    }
    for (title, list) in [
        ("Met by the median, but inconclusive", inconclusive),
        ("Not measured, or only in part", failed),
        ("Not run", not_run),
    ] {
        if !list.is_empty() {
            text += &format!("- **{title}:** {}.\n", list.join(", "));
        }
    }
    text
}
