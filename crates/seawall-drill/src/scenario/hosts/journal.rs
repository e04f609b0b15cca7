//! Every request of the load with its times and outcome, and the outages that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Mono;

/// How long an operation must go without a failure or a hanging request to count as steady.
const STEADY: Duration = Duration::from_secs(2);

/// The operation that is no request: a chat message reaches every session. A session that identifies again may miss
/// messages, so this counts only towards chat's outage.
pub(super) const DELIVERY: &str = "delivery";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    Balancer,
    Registry,
    Links,
    Chat,
    Graph,
    Feed,
}

impl System {
    pub(super) const ALL: [System; 6] =
        [System::Balancer, System::Registry, System::Links, System::Chat, System::Graph, System::Feed];

    pub(super) const fn outage_measure(self) -> &'static str {
        match self {
            System::Balancer => "outage, balancer",
            System::Registry => "outage, registry",
            System::Links => "outage, links",
            System::Chat => "outage, chat",
            System::Graph => "outage, graph",
            System::Feed => "outage, feed",
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.outage_measure().trim_start_matches("outage, ")
    }
}

/// The time from one action of a drill to the next. A failure belongs to the phase in which the client saw it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Phase {
    pub(super) start: Mono,
    pub(super) end: Mono,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) system: System,
    pub(super) operation: &'static str,
    pub(super) start: Mono,
    /// `None` while in flight.
    end: Option<Mono>,
    error: Option<Error>,
}

#[derive(Debug)]
pub(super) struct Error {
    pub(super) description: String,
    /// The response claimed something false, such as that an acknowledged item does not exist.
    pub(super) is_wrong_response: bool,
}

impl Entry {
    fn failed_at(&self) -> Option<Mono> {
        self.end.filter(|_| self.error.is_some())
    }

    fn succeeded_at(&self) -> Option<Mono> {
        self.end.filter(|_| self.error.is_none())
    }

    fn failed_in(&self, phase: &Phase) -> bool {
        self.failed_at().is_some_and(|at| (phase.start..phase.end).contains(&at))
    }

    fn describe(&self) -> String {
        format!("{}: {}", self.operation, self.error.as_ref().map_or("", |error| &error.description))
    }
}

/// Its size is bounded by the load's rate and its longest duration.
#[derive(Debug, Default)]
pub(super) struct Journal(Mutex<Vec<Entry>>);

impl Journal {
    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock()
    }

    /// Records the start of a request, and returns its number for [`Journal::end`].
    pub(super) fn begin(&self, system: System, operation: &'static str, start: Mono) -> usize {
        let mut entries = self.entries();
        entries.push(Entry { system, operation, start, end: None, error: None });
        entries.len() - 1
    }

    pub(super) fn end(&self, number: usize, end: Mono, error: Option<Error>) {
        let entry = &mut self.entries()[number];
        (entry.end, entry.error) = (Some(end), error);
    }

    /// A system with an operation that has lately failed or hung, or has not succeeded since `since`.
    pub(super) fn unsteady_system(&self, since: Mono, now: Mono) -> Option<System> {
        let entries = self.entries();
        let is_recent = |at: Mono| now.since(at) < STEADY;
        let mut has_succeeded = BTreeMap::new();
        for entry in entries.iter() {
            if entry.failed_at().is_some_and(is_recent) || (entry.end.is_none() && !is_recent(entry.start)) {
                return Some(entry.system);
            }
            *has_succeeded.entry((entry.system, entry.operation)).or_default() |=
                entry.succeeded_at().is_some() && entry.start >= since && is_recent(entry.start);
        }
        has_succeeded.into_iter().find(|(_, has): &(_, bool)| !has).map(|((system, _), _)| system)
    }

    /// The time from the start of `phase` until each operation has succeeded after its last failure in the phase.
    /// Zero if none failed, and `None` if one never succeeded again.
    pub(super) fn outage(&self, system: System, phase: &Phase) -> Option<Duration> {
        outage(&self.entries(), system, phase)
    }

    /// The time from the start of `phase` to its last failed request.
    pub(super) fn last_error(&self, phase: &Phase) -> Duration {
        let entries = self.entries();
        let failed = entries.iter().filter(|entry| entry.operation != DELIVERY && entry.failed_in(phase));
        failed.filter_map(Entry::failed_at).max().map_or(Duration::ZERO, |at| at.since(phase.start))
    }

    pub(super) fn failed_requests(&self, filter: impl Fn(&Entry) -> bool) -> usize {
        self.entries().iter().filter(|e| e.operation != DELIVERY && e.error.is_some() && filter(e)).count()
    }

    pub(super) fn slowest_success(&self) -> Option<Duration> {
        self.entries().iter().filter_map(|entry| Some(entry.succeeded_at()?.since(entry.start))).max()
    }

    pub(super) fn wrong_responses(&self) -> Vec<String> {
        let entries = self.entries();
        let wrong = entries.iter().filter(|entry| entry.error.as_ref().is_some_and(|e| e.is_wrong_response));
        wrong.map(|entry| format!("{}: {}", entry.system.name(), entry.describe())).collect()
    }

    /// Timeline entries for the first and the last failure of each system in each phase.
    pub(super) fn describe_failures(&self, phases: &[Phase]) -> Vec<(Mono, String)> {
        let entries = self.entries();
        let mut events = Vec::new();
        for (phase, system) in phases.iter().flat_map(|phase| System::ALL.map(|system| (phase, system))) {
            let mut failed: Vec<_> =
                entries.iter().filter(|e| e.system == system && e.failed_in(phase)).collect();
            failed.sort_by_key(|entry| entry.end);
            let outage = outage(&entries, system, phase);
            let outage = outage.map_or("no recovery".to_owned(), |time| format!("outage {time:.1?}"));
            let mut add = |entry: &Entry, which: String| {
                events.extend(
                    entry.end.map(|at| (at, format!("  {}, {which}: {}", system.name(), entry.describe()))),
                );
            };
            if let [first, _, ..] = failed[..] {
                add(first, "first failure".to_owned());
            }
            if let Some(last) = failed.last() {
                add(last, format!("last of {} failures, {outage}", failed.len()));
            }
        }
        events
    }
}

fn outage(entries: &[Entry], system: System, phase: &Phase) -> Option<Duration> {
    let operations: BTreeSet<&str> =
        entries.iter().filter(|e| e.system == system).map(|e| e.operation).collect();
    operations.into_iter().try_fold(Duration::ZERO, |longest, operation| {
        let own = || entries.iter().filter(|entry| entry.system == system && entry.operation == operation);
        let Some(last_failed) = own().filter(|entry| entry.failed_in(phase)).map(|entry| entry.start).max()
        else {
            return Some(longest);
        };
        let recovered =
            own().filter(|entry| entry.start > last_failed).filter_map(Entry::succeeded_at).min()?;
        Some(longest.max(recovered.since(phase.start)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    /// Chat's operations with their start, end (0 while in flight) and success.
    fn journal(requests: &[(&'static str, u64, u64, bool)]) -> Journal {
        let journal = Journal::default();
        for &(operation, start, end, is_ok) in requests {
            let number = journal.begin(System::Chat, operation, at(start));
            let error = Error { description: format!("error at {end}"), is_wrong_response: false };
            if end > 0 {
                journal.end(number, at(end), (!is_ok).then_some(error));
            }
        }
        journal
    }

    #[test]
    fn outage_lasts_until_every_operation_succeeds_after_its_last_failure() {
        let phase = Phase { start: at(10), end: at(20) };
        for (case, requests, outage) in [
            ("no failure", &[("read", 11, 12, true)][..], Some(0)),
            ("in flight at the fault", &[("read", 9, 11, false), ("read", 12, 13, true)], Some(3)),
            ("relapse", &[("read", 11, 12, true), ("read", 15, 16, false), ("read", 16, 17, true)], Some(7)),
            ("only reads work", &[("write", 11, 12, false), ("read", 13, 14, true)], None),
            ("recovery after the phase", &[("read", 18, 19, false), ("read", 24, 25, true)], Some(15)),
            ("failure of the next phase", &[("read", 19, 21, false)], Some(0)),
            ("delivery", &[(DELIVERY, 11, 13, false), (DELIVERY, 14, 15, true)], Some(5)),
        ] {
            assert_eq!(
                journal(requests).outage(System::Chat, &phase),
                outage.map(Duration::from_secs),
                "{case}"
            );
        }
    }

    #[test]
    fn errors_exclude_deliveries_and_are_reported_with_samples() {
        let journal = journal(&[("read", 10, 11, false), ("read", 11, 13, false), (DELIVERY, 12, 15, false)]);
        let phase = Phase { start: at(10), end: at(20) };
        assert_eq!((journal.last_error(&phase).as_secs(), journal.failed_requests(|_| true)), (3, 2));
        let expected = [
            (at(11), "  chat, first failure: read: error at 11".to_owned()),
            (at(15), "  chat, last of 3 failures, no recovery: delivery: error at 15".to_owned()),
        ];
        assert_eq!(journal.describe_failures(&[phase]), expected);
    }

    #[test]
    fn steady_needs_a_recent_success_of_each_operation_and_no_failure_or_hang() {
        for (case, other, is_steady) in [
            ("old failure", ("read", 10, 11, false), true),
            ("recent failure", ("read", 18, 19, false), false),
            ("hanging", ("read", 15, 0, true), false),
            ("just started", ("read", 20, 0, true), true),
            ("old success only", ("write", 12, 13, true), false),
        ] {
            let unsteady = journal(&[("read", 19, 20, true), other]).unsteady_system(at(10), at(20));
            assert_eq!(unsteady.is_none(), is_steady, "{case}");
        }
    }
}
