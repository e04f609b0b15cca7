//! The results file: one build, and every run of each benchmark and drill on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::files;
use crate::run::Failure;

pub(super) const FILE: &str = "docs/internals/results.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    /// `None` until a report is started.
    pub build: Option<Build>,
    pub jobs: Vec<Job>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Build {
    pub commit: String,
    /// The day on which the report was started, in UTC.
    pub date: String,
    pub hardware: String,
    /// By the binary's name.
    pub sha256: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Job {
    pub name: String,
    pub kind: Kind,
    /// A drill's fault.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub title: String,
    pub runs: Vec<Run>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Footprint,
    Benchmark,
    Drill,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Run {
    pub quick: bool,
    pub seconds: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<usize>,
    /// Why the run is incomplete. The details stay in its log, because they name this machine's paths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// By the name of the baseline or load generator.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, String>,
    #[serde(serialize_with = "one_per_line")]
    pub figures: Vec<Figure>,
}

/// One measure of one run. `bench --json` writes this format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Figure {
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    pub unit: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<String>,
    /// One per round or repetition; `None` if it gave no number.
    pub values: Vec<Option<f64>>,
    /// The 95 % confidence interval of the values' geometric mean, if that is the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval: Option<[f64; 2]>,
    /// The awaited event did not happen in some repetition, which is worse than any number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_least: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_most: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub goal: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
}

/// Ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    #[serde(alias = "pass")]
    Met,
    Inconclusive,
    NotMeasured,
    #[serde(alias = "fail")]
    Missed,
}

impl Verdict {
    pub(super) fn label(self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Inconclusive => "inconclusive",
            Verdict::NotMeasured => "not measured",
            Verdict::Missed => "missed",
        }
    }
}

impl Results {
    pub(super) fn parse(json: &[u8]) -> Result<Results, Failure> {
        serde_json::from_slice(json).map_err(|error| Failure::new(format!("cannot parse {FILE}: {error}")))
    }

    pub(super) fn load(file: &Path) -> Result<Results, Failure> {
        Results::parse(&files::read(file)?)
    }

    /// Replaces the file atomically.
    pub(super) fn save(&self, file: &Path) -> Result<(), Failure> {
        let json = serde_json::to_string_pretty(self)
            .map_err(|error| Failure::new(format!("cannot encode the results: {error}")))?;
        let temporary = file.with_extension("tmp");
        files::write(&temporary, json + "\n")?;
        fs::File::open(&temporary)
            .and_then(|file| file.sync_all())
            .map_err(Failure::io("sync", &temporary))?;
        fs::rename(&temporary, file).map_err(Failure::io("replace", file))
    }
}

impl Job {
    pub(super) fn new(name: &str, kind: Kind) -> Job {
        Job { name: name.to_owned(), kind, title: String::new(), runs: Vec::new() }
    }

    /// The worst verdict of its runs, if it has any.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        self.runs.iter().map(Run::verdict).max()
    }
}

impl Run {
    pub(super) fn verdict(&self) -> Verdict {
        let best = if self.error.is_some() { Verdict::NotMeasured } else { Verdict::Met };
        self.figures.iter().filter_map(|figure| figure.verdict).fold(best, Verdict::max)
    }
}

/// Keeps the file short and its diffs readable.
fn one_per_line<S: Serializer>(figures: &[Figure], serializer: S) -> Result<S::Ok, S::Error> {
    let lines: Result<Vec<_>, _> = figures.iter().map(serde_json::value::to_raw_value).collect();
    lines.map_err(S::Error::custom)?.serialize(serializer)
}
