//! The report of an application's drill: that of every drill, with remedies and a timeline.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_policy::Mono;
use serde::Serialize;

use super::{Event, targets};
use crate::load;
use crate::scenario::chaos::Span;
use crate::scenario::plot::{GRAPH_HEIGHT, Plot, ROW_HEIGHT, escape, page_head};
use crate::scenario::verdict::judge;
use crate::scenario::{Repeat, Report, Value, Verdict};

const LEGEND: &str = "<p>Each second has its <b class=latency>p99</b>, from 1 ms to 10 s on a logarithmic scale, and \
    the share of requests that <b class=bad>failed</b>. Point at a bar for details.";

/// What happened in a run.
pub(super) struct Record {
    pub(super) repeat: Repeat,
    pub(super) events: Vec<(Event, Span)>,
    pub(super) loads: Vec<load::Report>,
    pub(super) instances: usize,
    /// The pool's limit that would have kept the overload's queue short.
    pub(super) concurrency_limit: usize,
}

impl Record {
    pub(super) fn new(seed: u64) -> Record {
        Record {
            repeat: Repeat::new(seed),
            events: Vec::new(),
            loads: Vec::new(),
            instances: 0,
            concurrency_limit: 1,
        }
    }
}

/// What mends a missed target.
#[derive(Debug, Serialize)]
pub struct Remedy {
    pub measure: String,
    pub advice: String,
    /// Each is `KEY=VALUE`, as `--set` takes it. Empty if the application itself must change.
    pub settings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct AppReport {
    #[serde(flatten)]
    pub report: Report,
    /// Requests per second that fully use one instance.
    pub capacity: Option<f64>,
    pub remedies: Vec<Remedy>,
    #[serde(skip)]
    timeline: String,
}

impl AppReport {
    pub(super) fn new(name: &str, dependencies: &[String], events: &[Event], record: Record) -> AppReport {
        let targets = Vec::from_iter(events.iter().copied().flat_map(targets::of).copied());
        let measures = judge(&targets, std::slice::from_ref(&record.repeat));
        let missed = measures.iter().filter(|measure| measure.verdict == Some(Verdict::Fail));
        let remedies = missed
            .filter_map(|measure| targets::remedy(&measure.name, name, dependencies, &record))
            .collect();

        let capacity = match record.repeat.values.get(targets::CAPACITY) {
            Some(Value::Measured(capacity)) if *capacity > 0.0 => Some(*capacity),
            _ => None,
        };
        let timeline = timeline(&record);

        let report = Report {
            scenario: format!("app {name}"),
            title: Vec::from_iter(events.iter().copied().map(Event::name)).join(", "),
            promise: "the application keeps responding, and recovers by itself".to_owned(),
            verdict: Verdict::worst_of(measures.iter().filter_map(|measure| measure.verdict)),
            measures,
            repeats: vec![record.repeat],
            command: String::new(),
        };
        AppReport { report, capacity, remedies, timeline }
    }

    /// The report of a run that missed every target, with which the CLI's tests validate the remedies' settings.
    #[doc(hidden)]
    #[must_use]
    pub fn with_every_miss(name: &str, dependencies: &[String], instances: usize) -> AppReport {
        let mut record = Record { instances, ..Record::new(0) };
        for target in Event::ALL.into_iter().flat_map(targets::of) {
            record.repeat.record(target.name, Value::Never);
        }
        AppReport::new(name, dependencies, &Event::ALL, record)
    }

    /// Formats the report for a terminal.
    #[must_use]
    pub fn table(&self) -> String {
        let mut text = self.report.table();
        for remedy in &self.remedies {
            text += &format!("\n  To mend \"{}\"\n    {}\n", remedy.measure, remedy.advice);
            text.extend(remedy.settings.iter().map(|setting| format!("    --set '{setting}'\n")));
        }
        text.extend(self.mended_command().map(|command| format!("\n  To try all of these\n    {command}\n")));
        text
    }

    fn mended_command(&self) -> Option<String> {
        let settings = BTreeSet::from_iter(self.remedies.iter().flat_map(|remedy| &remedy.settings));
        let mut command = self.report.command.clone();
        command.extend(settings.iter().map(|setting| format!(" --set '{setting}'")));
        (!settings.is_empty()).then_some(command)
    }

    /// A page that has no script and loads nothing.
    #[must_use]
    pub fn html(&self) -> String {
        let report = &self.report;
        let mut page = page_head(&format!("Drill of {}: {}", report.scenario, report.verdict));
        page += &format!("{}{LEGEND}<h3>Measures</h3><table>", self.timeline);
        for measure in &report.measures {
            let verdict = match measure.verdict {
                Some(Verdict::Pass) => "<b class=good>PASS</b>",
                Some(Verdict::Fail) => "<b class=bad>FAIL</b>",
                Some(Verdict::NotMeasured) => "<b class=warn>NOT MEASURED</b>",
                None => "",
            };
            let bound =
                measure.at_most.map(|bound| format!("at most {bound} {}", measure.unit)).unwrap_or_default();
            page += &format!(
                "<tr><th>{verdict}<th>{}<th>{} {}<th>{bound}<td>{}",
                measure.name, measure.worst, measure.unit, measure.rationale
            );

            if let Value::NotMeasured(reason) = &measure.worst {
                page += &format!("<pre>{}</pre>", escape(reason));
            }
            for remedy in self.remedies.iter().filter(|remedy| remedy.measure == measure.name) {
                page +=
                    &format!("<pre>{}\n<b>{}</b></pre>", remedy.advice, escape(remedy.settings.join("\n")));
            }
        }

        page += "</table><h3>Events</h3><table>";
        for event in report.repeats.iter().flat_map(|repeat| &repeat.events) {
            page += &format!("<tr><th>{:.1} s<td>{}", event.at_s, escape(&event.description));
        }
        page + &format!("</table><h3>Command</h3><pre>{}</pre>\n", escape(&report.command))
    }
}

fn timeline(record: &Record) -> String {
    let start = record.loads.first().map_or(Mono::default(), |load| load.started);
    let end = record.events.last().map_or(start, |(_, span)| span.end);
    let mut plot = Plot::new(Span { start, end });
    for (event, span) in &record.events {
        plot.row(event.name(), ROW_HEIGHT);
        plot.bar(*span, 1.0, "fault", event.name());
    }

    plot.row("requests", GRAPH_HEIGHT * 2.0);
    let mut line = Vec::new();
    for load in &record.loads {
        for second in &load.seconds {
            let start = load.started + Duration::from_secs(second.at_s);
            let span = Span { start, end: start + Duration::from_secs(1) };
            line.push((span, Duration::from_secs_f64(second.p99_ms / 1e3)));

            let failed = second.errors + second.unsent;
            let all = failed + second.ok;
            if failed > 0 {
                plot.bar(span, failed as f64 / all as f64, "bad", &format!("{failed} of {all} failed"));
            }
        }
    }
    plot.latency(&line);
    plot.finish([])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_miss_has_a_remedy_and_names_are_escaped() {
        let missed = AppReport::with_every_miss("<script>", &["stock".to_owned()], 3);
        let bounded = missed.report.measures.iter().filter(|measure| measure.at_most.is_some());
        assert_eq!(missed.remedies.len(), bounded.count());
        assert_eq!(missed.report.verdict, Verdict::Fail);
        assert!(missed.table().contains("--set 'balancer.pool.stock.try_timeout=\"500ms\"'"));
        assert!(!missed.html().contains("<script"));
    }

    #[test]
    fn remedies_give_each_key_one_value() {
        for instances in [1, 3] {
            let missed = AppReport::with_every_miss("shop", &["stock".to_owned()], instances);
            let command = missed.mended_command().unwrap();
            for (key, _) in command.split(' ').filter_map(|word| word.split_once('=')) {
                assert_eq!(command.matches(key).count(), 1, "{command}");
            }
        }
    }

    #[test]
    fn event_without_measures_does_not_pass() {
        let empty = AppReport::new("shop", &[], &[Event::Overload], Record::new(0));
        assert_eq!(empty.report.verdict, Verdict::NotMeasured);
        assert!(empty.remedies.is_empty() && empty.capacity.is_none());
    }
}
