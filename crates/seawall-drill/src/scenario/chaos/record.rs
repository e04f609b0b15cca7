//! What happened in one run, and what the checkers made of it. All times are readings of the drill's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::observe::Samples;
use super::schedule::{Database, Event, Regions, Schedule, Topology};
use super::workload::History;
use crate::scenario::Value;
use crate::scenario::matrix::first_and_last_line;

/// Everything must serve this long after the last repair of a round.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) topology: Topology,
    pub(super) regions: Regions,
    #[serde(default)]
    pub(super) database: Database,
    pub(super) seed: u64,
    /// `None` if the run did not start, or an earlier release recorded it.
    pub(super) origin: Option<Origin>,
    /// From when everything first served until the load stopped.
    pub(super) load: Span,
    pub(super) rounds: Vec<PlayedRound>,
    /// Writes that were acknowledged in these spans may be lost: the RPO of a failover or a restore.
    pub(super) loss_allowed: Vec<Span>,
    /// While a split of chat was rolled back, which ends its sessions.
    #[serde(default)]
    pub(super) chat_rollbacks: Vec<Span>,
    pub(super) history: History,
    pub(super) samples: Samples,
    #[serde(default)]
    pub(super) notes: Vec<Note>,
    /// Why the run ended before its schedule and its audit did.
    pub(super) stopped_early: Option<String>,
}

/// What a run depends on besides its schedule.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) version: String,
    /// The wall time at the end of the installation.
    pub(super) installed: String,
    pub(super) failpoint: Option<String>,
    pub(super) upgrade_from: Option<String>,
}

/// What a named drill has observed, for its timeline.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Note {
    #[serde(with = "seconds")]
    pub(super) at: Mono,
    pub(super) text: String,
}

impl Record {
    /// The options that a replay needs, each after a space.
    pub(super) fn flags(&self) -> String {
        let mut flags = String::new();
        if let Some(origin) = &self.origin {
            flags.extend(origin.failpoint.iter().map(|name| format!(" --failpoint {name}")));
            flags.extend(origin.upgrade_from.iter().map(|path| format!(" --upgrade-from {path}")));
        }
        flags
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &PlayedEvent> {
        self.rounds.iter().flat_map(|round| &round.events)
    }
}

/// Includes both ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::scenario) struct Span {
    #[serde(with = "seconds")]
    pub(in crate::scenario) start: Mono,
    #[serde(with = "seconds")]
    pub(in crate::scenario) end: Mono,
}

impl Span {
    pub(in crate::scenario) fn contains(self, at: Mono) -> bool {
        self.start <= at && at <= self.end
    }

    pub(super) fn overlaps(self, other: Span) -> bool {
        self.start <= other.end && other.start <= self.end
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct PlayedRound {
    /// Ends when everything served and `status` succeeded again, or the drill stopped waiting.
    pub(super) span: Span,
    /// The Seawall hosts at its start.
    pub(super) members: Vec<String>,
    /// In the order of their start. The repetition of a failed action is a further entry.
    pub(super) events: Vec<PlayedEvent>,
    /// The manual steps that the runbook called for.
    pub(super) runbook: Vec<String>,
    /// When the last repair, action or manual step ended.
    #[serde(with = "seconds")]
    pub(super) repaired: Mono,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PlayedEvent {
    pub(super) event: Event,
    /// What `event.on` resolved to.
    pub(super) hosts: Vec<String>,
    /// What `event.peer` resolved to; empty if it is not set.
    pub(super) peers: Vec<String>,
    /// From before the injection until after the repair, or while the action ran.
    pub(super) span: Span,
    pub(super) is_repetition: bool,
    pub(super) outcome: Outcome,
}

impl PlayedEvent {
    /// From the injection of a fault until its repair began.
    pub(super) fn held(&self) -> Span {
        Span { start: self.span.start, end: self.span.start + self.event.duration }
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_))
    }
}

impl fmt::Display for PlayedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.event)?;
        for hosts in [&self.hosts, &self.peers].into_iter().filter(|hosts| !hosts.is_empty()) {
            write!(f, " ({})", hosts.join(", "))?;
        }
        let length = self.span.end.since(self.span.start);
        match &self.outcome {
            Outcome::Done => write!(f, " lasted {length:.1?}"),
            Outcome::Failed(error) => write!(f, " failed after {length:.1?}: {}", first_and_last_line(error)),
            Outcome::Skipped(reason) => write!(f, " was skipped: {reason}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    Done,
    /// The action failed, or the drill could not inject or repair the fault.
    Failed(String),
    /// Nothing was done, for example because no host had the role.
    Skipped(String),
}

/// A property that every run must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Lost,
    Doubled,
    Resurrected,
    ChatOrder,
    StaleRead,
    Linearizable,
    Sum,
    Unique,
    Revoked,
    SinglePrimary,
    SingleRegistry,
    Restore,
    Untouched,
    Recovery,
    Action,
    StatusTruth,
    StatusGreen,
}

impl Check {
    pub(super) const ALL: [Check; 17] = [
        Check::Lost,
        Check::Doubled,
        Check::Resurrected,
        Check::ChatOrder,
        Check::StaleRead,
        Check::Linearizable,
        Check::Sum,
        Check::Unique,
        Check::Revoked,
        Check::SinglePrimary,
        Check::SingleRegistry,
        Check::Restore,
        Check::Untouched,
        Check::Recovery,
        Check::Action,
        Check::StatusTruth,
        Check::StatusGreen,
    ];

    /// The name of the measure that counts its violations.
    pub(super) const fn name(self) -> &'static str {
        self.describe().0
    }

    pub(super) const fn promise(self) -> &'static str {
        self.describe().1
    }

    const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Check::Lost => ("lost writes", "no acknowledged write is lost beyond the RPO"),
            Check::Doubled => ("doubled writes", "no write takes effect twice"),
            Check::Resurrected => ("resurrected items", "what was deleted stays deleted"),
            Check::ChatOrder => ("messages out of order", "all readers see a channel in one order"),
            Check::StaleRead => ("unmarked stale reads", "a stale response is marked"),
            Check::Linearizable => ("keys not linearizable", "the registry is linearizable"),
            Check::Sum => ("changed sums", "transfers between objects keep their sum"),
            Check::Unique => ("races without one winner", "one writer gets a unique value"),
            Check::Revoked => ("revoked credentials accepted", "a revoked credential stays invalid"),
            Check::SinglePrimary => ("second primaries", "one database server takes writes"),
            Check::SingleRegistry => ("second registries", "the hosts form one registry"),
            Check::Restore => ("differences after the restore", "the last backup has the final state"),
            Check::Untouched => ("unexplained outages", "what a fault does not touch keeps serving"),
            Check::Recovery => ("late recoveries", "everything serves within 60 s of the last repair"),
            Check::Action => ("failed actions", "an action succeeds, at the latest after the repairs"),
            Check::StatusTruth => ("outages that status missed", "status fails once clients have for 15 s"),
            Check::StatusGreen => ("status failing at the end", "status is green after each round"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Violation {
    pub(super) check: Check,
    #[serde(with = "seconds")]
    pub(super) at: Mono,
    pub(super) description: String,
}

/// The results of checkers. A check passes only if it was made, has no violation and is not in `unmeasured`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Findings {
    pub(super) checked: BTreeSet<Check>,
    pub(super) violations: Vec<Violation>,
    /// Checks that could not be made in full, with the reason.
    pub(super) unmeasured: BTreeMap<Check, String>,
}

impl Findings {
    /// Records that `check` was made, and what it found.
    pub(super) fn add(&mut self, check: Check, violations: Vec<Violation>) {
        self.checked.insert(check);
        self.violations.extend(violations);
    }

    pub(super) fn not_measured(&mut self, check: Check, reason: impl Into<String>) {
        self.unmeasured.entry(check).or_insert_with(|| reason.into());
    }

    pub(super) fn merge(&mut self, other: Findings) {
        self.checked.extend(other.checked);
        self.violations.extend(other.violations);
        self.unmeasured.extend(other.unmeasured);
    }

    pub(super) fn is_clean(&self) -> bool {
        Check::ALL.into_iter().all(|check| self.value(check) == Value::Measured(0.0))
    }

    /// The checks that did not pass, in one line.
    pub(super) fn summary(&self) -> String {
        let mut parts = Vec::new();
        let mut unmeasured = Vec::new();
        for check in Check::ALL {
            match self.value(check) {
                Value::Measured(0.0) => {}
                Value::NotMeasured(_) => unmeasured.push(check.name()),
                count => parts.push(format!("{count} {}", check.name())),
            }
        }

        match unmeasured.as_slice() {
            [] => {}
            [name] => parts.push(format!("{name} not measured")),
            names => parts.push(format!("{} checks not measured", names.len())),
        }
        if parts.is_empty() { "clean".to_owned() } else { parts.join(", ") }
    }

    /// The number of violations. Those of an incomplete check still count.
    pub(super) fn value(&self, check: Check) -> Value {
        let count = self.violations.iter().filter(|violation| violation.check == check).count();
        match self.unmeasured.get(&check) {
            _ if count > 0 => Value::Measured(count as f64),
            Some(reason) => Value::NotMeasured(reason.clone()),
            None if self.checked.contains(&check) => Value::Measured(0.0),
            None => Value::NotMeasured("the check did not run".to_owned()),
        }
    }
}

/// A schedule that was played and judged.
#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    pub(super) schedule: Schedule,
    pub(super) record: Record,
    pub(super) findings: Findings,
    pub(super) logs: Option<PathBuf>,
}

impl Run {
    pub(super) fn new(schedule: &Schedule) -> Run {
        let Schedule { topology, regions, database, seed, .. } = *schedule;
        let record = Record { topology, regions, database, seed, ..Record::default() };
        Run { schedule: schedule.clone(), record, findings: Findings::default(), logs: None }
    }

    /// The file that replays `schedule`, which is this run's or a part of it.
    pub(super) fn schedule_file(&self, schedule: &Schedule) -> String {
        format!("# seawall drill run chaos --schedule FILE{}\n{schedule}", self.record.flags())
    }
}

/// For `#[serde(with = "seconds")]`.
pub(super) mod seconds {
    use seawall_policy::Mono;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(at: &Mono, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(at.0 as f64 / 1e9)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mono, D::Error> {
        f64::deserialize(deserializer).map(|seconds| Mono((seconds * 1e9).round() as u64))
    }
}
