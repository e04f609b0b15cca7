//! The result of an assessment.

use serde::Serialize;

use super::checks::{Check, Exit};

/// From the least to the most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "&'static str")]
pub enum Level {
    Warning,
    Unknown,
    /// One more failure would stop something.
    NoRedundancy,
    /// One more failure would lose data.
    DataAtRisk,
    Failing,
}

impl Level {
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Warning => "warning",
            Level::Unknown => "unknown",
            Level::NoRedundancy => "no redundancy",
            Level::DataAtRisk => "data at risk",
            Level::Failing => "failing",
        }
    }
}

impl From<Level> for &'static str {
    fn from(level: Level) -> &'static str {
        level.as_str()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    #[serde(flatten)]
    pub check: Check,
    pub level: Level,
    /// A host, an instance, a database or a configuration key.
    pub subject: String,
    /// Understandable without the subject. It may quote a peer, and is not escaped.
    pub message: String,
}

impl Finding {
    /// Whether `seawall status` exits 1 because of it.
    pub fn fails_status(&self) -> bool {
        self.check.exit != Exit::IfDataAtRisk || self.level == Level::DataAtRisk
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Serving,
    Unknown,
    WithoutRedundancy,
    DataAtRisk,
    Failing,
}

impl Verdict {
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Serving => "serving",
            Verdict::Unknown => "unknown",
            Verdict::WithoutRedundancy => "serving without redundancy",
            Verdict::DataAtRisk => "serving with data at risk",
            Verdict::Failing => "failing",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Assessment {
    pub verdict: Verdict,
    /// The most severe first.
    pub findings: Vec<Finding>,
    /// Those that `operator.ignore_findings` lists.
    pub ignored: Vec<Finding>,
}
