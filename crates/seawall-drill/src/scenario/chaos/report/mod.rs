//! The report of one or many runs, as an HTML file that has no script and loads nothing.

mod pairs;
mod timeline;

use super::record::{Check, Outcome, PlayedEvent, Run};
use super::schedule::Topology;
use crate::scenario::Value;
use crate::scenario::plot::{escape, page_head, seconds};

/// Listed for each check of a run.
const VIOLATIONS_MAX: usize = 10;

pub(super) fn html(runs: &[Run]) -> String {
    let clean = runs.iter().filter(|run| verdict(run) == Verdict::Pass).count();
    let events: usize = runs.iter().map(|run| played(run).count()).sum();
    let mut page = format!(
        "{}<p>Clean runs: {clean} of {}. Events: {events}.</p>",
        page_head("Seawall chaos drill"),
        runs.len()
    );
    for run in runs {
        page += &section(run, runs.len() == 1 || verdict(run) != Verdict::Pass);
    }

    page += "<h2>Events that overlapped</h2><p>Each cell counts the times that both events were under way at once. \
             A grey pair did not overlap, and a blank one is never drawn.</p>";
    for topology in Topology::ALL {
        let runs = Vec::from_iter(runs.iter().filter(|run| run.record.topology == topology));
        if !runs.is_empty() {
            page += &pairs::table(topology, &runs);
        }
    }
    page
}

/// From the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Pass,
    NotMeasured,
    Fail,
}

impl Verdict {
    fn of(value: &Value) -> Verdict {
        match value {
            Value::Measured(0.0) => Verdict::Pass,
            Value::NotMeasured(_) => Verdict::NotMeasured,
            Value::Measured(_) | Value::Never => Verdict::Fail,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Verdict::Pass => "<b class=good>PASS</b>",
            Verdict::NotMeasured => "<b class=warn>NOT MEASURED</b>",
            Verdict::Fail => "<b class=bad>FAIL</b>",
        }
    }
}

fn verdict(run: &Run) -> Verdict {
    Check::ALL
        .into_iter()
        .map(|check| Verdict::of(&run.findings.value(check)))
        .fold(Verdict::Pass, Verdict::max)
}

/// The schedule's events that took place. An action that failed did, and a fault that could not be injected did not.
pub(super) fn played(run: &Run) -> impl Iterator<Item = &PlayedEvent> {
    run.record.events().filter(|played| match played.outcome {
        _ if played.is_repetition => false,
        Outcome::Done => true,
        Outcome::Failed(_) => played.event.duration.is_zero(),
        Outcome::Skipped(_) => false,
    })
}

fn section(run: &Run, is_open: bool) -> String {
    let record = &run.record;
    let requests = &record.history.requests;
    let checks = Check::ALL.map(|check| check_row(run, check)).concat();
    format!(
        "<details{open}><summary>{verdict} {topology}, seed {seed}{flags}: {findings}. Events: {events}. Failed \
         requests: {failed} of {count}.</summary>{origin}{timeline}<h3>Checks</h3><table>{checks}</table>\
         <h3>Events</h3><table>{rows}</table><h3>Schedule</h3><pre>{schedule}</pre></details>\n",
        open = if is_open { " open" } else { "" },
        verdict = verdict(run).label(),
        topology = record.topology,
        seed = record.seed,
        flags = escape(record.flags()),
        findings = run.findings.summary(),
        origin = origin_line(run),
        events = played(run).count(),
        failed = requests.iter().filter(|request| request.error.is_some()).count(),
        count = requests.len(),
        timeline = timeline::svg(run),
        rows = event_rows(run),
        schedule = escape(run.schedule_file(&run.schedule)),
    )
}

fn origin_line(run: &Run) -> String {
    let mut text = String::new();
    if let Some(origin) = &run.record.origin {
        text += &format!("Seawall {}, {}. ", origin.version, origin.installed);
    }
    if let Some(dir) = &run.logs {
        text += &format!("Logs: {}", dir.display());
    }
    format!("<p>{}</p>", escape(text))
}

fn check_row(run: &Run, check: Check) -> String {
    let violations =
        Vec::from_iter(run.findings.violations.iter().filter(|violation| violation.check == check));
    let mut details = String::new();
    for violation in violations.iter().take(VIOLATIONS_MAX) {
        details += &format!("<li>at {:.1} s: {}", seconds(violation.at), escape(&violation.description));
    }
    if violations.len() > VIOLATIONS_MAX {
        details += &format!("<li>and {} more", violations.len() - VIOLATIONS_MAX);
    }

    let value = run.findings.value(check);
    if let Value::NotMeasured(reason) = &value {
        details += &format!("<li>{}", escape(reason));
    }
    format!("<tr><th>{}<td>{}<ul>{details}</ul>", Verdict::of(&value).label(), escape(check.promise()))
}

fn event_rows(run: &Run) -> String {
    let mut rows = String::new();
    for round in &run.record.rounds {
        for played in &round.events {
            let span = played.span;
            rows += &format!(
                "<tr><th>{:.1} to {:.1} s<td>{}",
                seconds(span.start),
                seconds(span.end),
                escape(title(played))
            );
            match &played.outcome {
                Outcome::Done => {}
                Outcome::Failed(error) => rows += &format!("<pre>failed: {}</pre>", escape(error)),
                Outcome::Skipped(reason) => rows += &format!("<pre>skipped: {}</pre>", escape(reason)),
            }
        }
        rows.extend(round.runbook.iter().map(|step| format!("<tr><th>runbook<td>{}", escape(step))));
    }
    rows
}

fn title(played: &PlayedEvent) -> String {
    let hosts = [&played.hosts[..], &played.peers].concat().join(", ");
    let hosts = if hosts.is_empty() { hosts } else { format!(" ({hosts})") };
    format!("{}{hosts}{}", played.event, if played.is_repetition { ", repeated" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::chaos::checks::{self, tests as fixtures};
    use crate::scenario::chaos::record::Origin;

    const EVENTS: &str = "{ fault = 'silence', on = 's3', for = '9s' }, { action = 'backup', at = '5s' }, \
                          { action = 'erase', at = '30s' }";

    #[test]
    fn recorded_text_is_escaped() {
        let text = || "<script>".to_owned();
        let mut run = fixtures::run("three-hosts", EVENTS);
        let record = &mut run.record;
        record.origin = Some(Origin { version: text(), failpoint: Some(text()), ..Origin::default() });
        record.history.requests[0].error = Some(text());
        record.samples.statuses[0].findings.push(text());
        record.samples.leaderships[0].host = text();
        record.rounds[0].runbook.push(text());
        record.rounds[0].events[0].hosts.push(text());
        record.rounds[0].events[1].outcome = Outcome::Failed(text());
        record.rounds[0].events[2].outcome = Outcome::Skipped(text());
        run.findings = checks::all(record);
        run.findings.not_measured(Check::Lost, text());

        let page = html(&[run]);
        assert!(page.contains("&lt;script&gt;") && !page.contains("<script"));
    }

    #[test]
    fn only_what_was_checked_is_clean_and_only_what_ran_at_once_overlapped() {
        let page = html(&[fixtures::run("three-hosts", EVENTS)]);
        assert!(page.contains("Clean runs: 0 of 1. Events: 3."));
        assert!(page.contains("three-hosts: 1 of "));
    }
}
