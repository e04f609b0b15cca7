//! Reads the JSON of `seawall drill list` and `seawall drill run`.

use serde::Deserialize;
use serde_json::Value;

use super::results::{Figure, Job, Kind, Verdict};

#[derive(Deserialize)]
struct Listed {
    name: String,
    title: String,
}

#[derive(Deserialize)]
struct Report {
    measures: Vec<Measure>,
}

#[derive(Deserialize)]
struct Measure {
    name: String,
    label: Option<String>,
    unit: String,
    unit_label: Option<String>,
    at_most: Option<f64>,
    /// Each is `{"measured": 1.5}`, `"never"` or `{"not_measured": "reason"}`.
    repeats: Vec<Value>,
    verdict: Option<Verdict>,
}

pub(super) fn job(line: &str) -> serde_json::Result<Job> {
    let Listed { name, title } = serde_json::from_str(line)?;
    Ok(Job { title, ..Job::new(&name, Kind::Drill) })
}

pub(super) fn figures(json: &str) -> serde_json::Result<Vec<Figure>> {
    let report: Report = serde_json::from_str(json)?;
    Ok(report.measures.into_iter().map(figure).collect())
}

fn figure(measure: Measure) -> Figure {
    Figure {
        label: measure.label.filter(|label| *label != measure.name),
        id: measure.name,
        unit: measure.unit_label.unwrap_or(measure.unit),
        values: measure.repeats.iter().map(|value| value["measured"].as_f64()).collect(),
        never: measure.repeats.iter().any(|value| value == "never"),
        at_most: measure.at_most,
        verdict: measure.verdict,
        ..Figure::default()
    }
}
