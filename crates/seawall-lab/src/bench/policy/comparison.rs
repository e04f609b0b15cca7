//! Pairs each policy with its floor, its baselines and its target, and evaluates the results.

use std::time::Duration;

use super::burst::{Round, Runner, Subject, Timing};
use super::{baselines, mechanisms};
use crate::LabError;
use crate::bench::evaluation::{self, Evaluation, InconclusiveReason};
use crate::bench::targets::{PolicyTargets, Target};
use crate::bench::{InjectedFault, Options};
use seawall_testkit::servers::program::Cores;

/// An index into [`Comparison::subjects`].
pub(super) type SubjectId = usize;

/// One thread, or two at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Threads {
    One,
    Two,
}

impl Threads {
    pub(super) const BOTH: [Threads; 2] = [Threads::One, Threads::Two];

    pub(super) fn label(self) -> &'static str {
        match self {
            Threads::One => "1 thread",
            Threads::Two => "2 threads",
        }
    }
}

/// A subject measured with a given number of threads.
pub(super) type Series = (SubjectId, Threads);

/// The reference subjects that other timings are multiples of.
#[derive(Clone, Copy)]
pub(super) struct Floor {
    pub shared: SubjectId,
    pub own: SubjectId,
    pub precise_clock: SubjectId,
    pub coarse_clock: SubjectId,
}

/// One of our mechanisms and the baselines that do the same job.
pub(super) struct Row<'a> {
    target: &'a Target,
    /// The target for the slowdown with a second thread, if there is one.
    second_thread: Option<&'a Target>,
    /// The floor with two threads: a shared word, or a word per thread.
    floor: SubjectId,
    /// With `now` passed in.
    pub with_now: SubjectId,
    /// Reads the coarse clock itself. Equals `with_now` if the mechanism needs no time.
    pub with_coarse_clock: SubjectId,
    /// Reads the precise clock itself.
    pub with_precise_clock: Option<SubjectId>,
    pub baselines: Vec<SubjectId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckKind {
    /// A mechanism against the floor.
    Floor(SubjectId, Threads),
    /// A mechanism with two threads against itself with one.
    SecondThread(SubjectId),
    /// Our mechanism against a baseline.
    Baseline(SubjectId, Threads),
}

/// One evaluated ratio.
pub(super) struct Check<'a> {
    pub kind: CheckKind,
    /// The name in the summary.
    pub label: String,
    pub target: &'a Target,
    pub evaluation: Evaluation,
}

pub(super) struct Comparison<'a> {
    pub subjects: Vec<Subject>,
    pub floor: Floor,
    pub rows: Vec<Row<'a>>,
    baseline_target: &'a Target,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(targets: &'a PolicyTargets, options: &Options) -> Comparison<'a> {
        let floor = Floor { shared: 0, own: 1, precise_clock: 2, coarse_clock: 3 };
        let subjects = vec![
            mechanisms::shared_word(),
            mechanisms::own_word(),
            mechanisms::precise_clock(),
            mechanisms::coarse_clock(),
        ];
        let mut comparison =
            Comparison { subjects, floor, rows: Vec::new(), baseline_target: &targets.baselines };
        let breaker = if options.injects(InjectedFault::SlowBreaker) {
            mechanisms::breaker_with_lock()
        } else if options.injects(InjectedFault::Itself) {
            mechanisms::Variants { with_now: mechanisms::own_word(), with_clock: None }
        } else {
            mechanisms::breaker_closed()
        };
        let Floor { shared, own, .. } = comparison.floor;
        comparison.add_row(&targets.breaker, own, breaker, baselines::breakers_closed()).second_thread =
            Some(&targets.breaker_second_thread);
        comparison.add_row(&targets.open_reject, own, mechanisms::breaker_open(), baselines::breakers_open());
        comparison.add_row(&targets.rate, shared, mechanisms::rate_allow(), baselines::rate_allow());
        comparison.add_row(&targets.rate, own, mechanisms::rate_reject(), baselines::rate_reject());
        comparison.add_row(&targets.bulkhead, shared, mechanisms::bulkhead(), baselines::bulkhead());
        comparison.add_row(&targets.budget, shared, mechanisms::budget(), baselines::budget());
        comparison.add_row(&targets.chain, shared, mechanisms::chain(), Vec::new());
        comparison
    }

    /// `floor` applies to the two-thread case.
    fn add_row(
        &mut self,
        target: &'a Target,
        floor: SubjectId,
        ours: mechanisms::Variants,
        baselines: Vec<Subject>,
    ) -> &mut Row<'a> {
        let with_now = self.add(ours.with_now);
        let (with_coarse_clock, with_precise_clock) = match ours.with_clock {
            Some(readers) => (self.add(readers.coarse), Some(self.add(readers.precise))),
            None => (with_now, None),
        };
        let baselines = baselines.into_iter().map(|subject| self.add(subject)).collect();
        self.rows.push(Row {
            target,
            second_thread: None,
            floor,
            with_now,
            with_coarse_clock,
            with_precise_clock,
            baselines,
        });
        let last = self.rows.len() - 1;
        &mut self.rows[last]
    }

    fn add(&mut self, subject: Subject) -> SubjectId {
        self.subjects.push(subject);
        self.subjects.len() - 1
    }

    /// Fails if a subject admits a call it should reject, or the reverse.
    pub(super) fn run_rounds(
        &self,
        cores: Cores,
        rounds: u32,
        duration: Duration,
    ) -> Result<Vec<Round>, LabError> {
        let mut runner = Runner::new(&self.subjects, cores);
        let rounds = runner.run_rounds(rounds, duration);
        runner.verify()?;
        Ok(rounds)
    }

    /// Evaluates every ratio that has a target.
    pub(super) fn evaluate(&self, rounds: &[Round], enforce: bool) -> Vec<Check<'a>> {
        let mut checks = Vec::new();
        let mut check = |kind, label, target: &'a Target, ours, baseline| {
            let evaluation = compare(target, rounds, ours, baseline, enforce);
            checks.push(Check { kind, label, target, evaluation });
        };
        for row in &self.rows {
            let (id, name) = (row.with_now, self.subjects[row.with_now].name);
            for threads in Threads::BOTH {
                let floor = if threads == Threads::One { self.floor.shared } else { row.floor };
                let label = format!("{name} with {}", threads.label());
                check(CheckKind::Floor(id, threads), label, row.target, (id, threads), (floor, threads));
            }
            if let Some(target) = row.second_thread {
                let label = format!("{name}, a second thread");
                check(CheckKind::SecondThread(id), label, target, (id, Threads::Two), (id, Threads::One));
            }
            for &other in &row.baselines {
                for threads in Threads::BOTH {
                    if threads == Threads::Two && !self.subjects[other].shared {
                        continue;
                    }
                    let label = format!("{name} / {} with {}", self.subjects[other].name, threads.label());
                    let (ours, baseline) = ((row.with_coarse_clock, threads), (other, threads));
                    check(CheckKind::Baseline(other, threads), label, self.baseline_target, ours, baseline);
                }
            }
        }
        checks
    }
}

/// The reported timing: the fastest burst with one thread, the lower quartile with two.
pub(super) fn nanos_per_call(round: &Round, (id, threads): Series) -> f64 {
    match threads {
        Threads::One => round.one_thread[id].fastest,
        Threads::Two => round.two_threads[id].quartile,
    }
}

fn timing_of(round: &Round, (id, threads): Series) -> Timing {
    match threads {
        Threads::One => round.one_thread[id],
        Threads::Two => round.two_threads[id],
    }
}

/// Evaluates the per-round ratios of `ours` to `baseline`.
fn compare(target: &Target, rounds: &[Round], ours: Series, baseline: Series, enforce: bool) -> Evaluation {
    let is_valid =
        |round: &&Round| [ours, baseline].iter().all(|series| timing_of(round, *series).has_enough_bursts());
    let mut valid = Vec::from_iter(rounds.iter().filter(is_valid));
    let mut inconclusive = None;
    if 2 * valid.len() < rounds.len() {
        valid = rounds.iter().collect();
        inconclusive = Some(InconclusiveReason::TooFewBursts);
    }

    let ratios = valid.iter().map(|round| nanos_per_call(round, ours) / nanos_per_call(round, baseline));
    evaluation::evaluate_ratios(target, ratios.collect(), inconclusive, enforce)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::evaluation::Verdict;
    use crate::bench::targets::Targets;

    /// Synthetic rounds: a floor of 6 ns (18 ns when two threads share the word) and 3 ns for everything
    /// else.
    fn rounds(comparison: &Comparison<'_>) -> Vec<Round> {
        let timing = |ns: f64| Timing::from_bursts(vec![ns; 100]);
        let all = |floor: f64| {
            let mut timings = vec![timing(3.0); comparison.subjects.len()];
            (timings[comparison.floor.shared], timings[comparison.floor.own]) = (timing(floor), timing(6.0));
            timings
        };
        vec![Round { one_thread: all(6.0), two_threads: all(18.0) }; 6]
    }

    fn options(faults: &[InjectedFault]) -> Options {
        Options { faults: faults.to_vec(), ..Options::for_test(true) }
    }

    fn set(rounds: &mut [Round], (id, threads): Series, ns: f64) {
        for round in rounds {
            let timings =
                if threads == Threads::One { &mut round.one_thread } else { &mut round.two_threads };
            timings[id] = Timing::from_bursts(vec![ns; 100]);
        }
    }

    fn verdict(checks: &[Check<'_>], kind: CheckKind) -> Verdict {
        checks.iter().find(|check| check.kind == kind).unwrap().evaluation.verdict
    }

    #[test]
    fn breaker_targets_bound_floor_ratio_and_contention() {
        let targets = Targets::read().unwrap().policy;
        let comparison = Comparison::new(&targets, &options(&[]));
        let breaker = comparison.rows[0].with_now;
        // (ns with one thread, ns with two, verdicts: [floor with one thread, floor with two, second thread])
        use Verdict::{Met, Missed};
        for (one, two, verdicts) in [
            (11.0, 11.0, [Met, Met, Met]),
            (12.0, 12.0, [Met, Met, Met]),
            (12.1, 12.1, [Missed, Missed, Met]),
            (9.0, 11.0, [Met, Met, Missed]),
            (20.0, 56.0, [Missed, Missed, Missed]),
        ] {
            let mut rounds = rounds(&comparison);
            set(&mut rounds, (breaker, Threads::One), one);
            set(&mut rounds, (breaker, Threads::Two), two);
            let checks = comparison.evaluate(&rounds, true);
            let [first, second] = Threads::BOTH.map(|threads| CheckKind::Floor(breaker, threads));
            let actual = [first, second, CheckKind::SecondThread(breaker)].map(|kind| verdict(&checks, kind));
            assert_eq!(actual, verdicts, "{one} {two}");
        }
    }

    #[test]
    fn shared_counters_are_compared_with_contended_floor() {
        let targets = Targets::read().unwrap().policy;
        let comparison = Comparison::new(&targets, &options(&[]));
        let named = |name: &str| {
            let mut ids = comparison.rows.iter().map(|row| row.with_now);
            ids.find(|id| comparison.subjects[*id].name == name).unwrap()
        };
        for (name, max_nanos) in [("rate limit, admitted", 2.3 * 18.0), ("bulkhead", 2.3 * 18.0)] {
            let series = (named(name), Threads::Two);
            for (ns, expected) in [(max_nanos - 0.1, Verdict::Met), (max_nanos + 0.1, Verdict::Missed)] {
                let mut rounds = rounds(&comparison);
                set(&mut rounds, series, ns);
                let checks = comparison.evaluate(&rounds, true);
                assert_eq!(verdict(&checks, CheckKind::Floor(series.0, series.1)), expected, "{name} {ns}");
            }
        }
        let mut rounds = rounds(&comparison);
        set(&mut rounds, (named("breaker, open"), Threads::Two), 3.1);
        let checks = comparison.evaluate(&rounds, true);
        assert_eq!(verdict(&checks, CheckKind::Floor(named("breaker, open"), Threads::Two)), Verdict::Missed);
    }

    #[test]
    fn interval_decides_against_noisy_baseline() {
        let targets = Targets::read().unwrap().policy;
        let comparison = Comparison::new(&targets, &options(&[]));
        let baseline_id = (comparison.rows[0].baselines[0], Threads::Two);
        // Ours is 3 ns.
        for (baseline, expected) in [
            ([60.0, 200.0], Verdict::Met),
            ([4.0, 3.31], Verdict::Met),
            ([2.0, 40.0], Verdict::Inconclusive(InconclusiveReason::NearTarget)),
            ([1.0, 2.0], Verdict::Missed),
            ([2.9, 2.95], Verdict::Missed),
            ([3.1, 3.05], Verdict::Met),
        ] {
            let mut rounds = rounds(&comparison);
            set(&mut rounds, baseline_id, baseline[0]);
            set(&mut rounds[3..], baseline_id, baseline[1]);
            let checks = comparison.evaluate(&rounds, true);
            let kind = CheckKind::Baseline(baseline_id.0, baseline_id.1);
            assert_eq!(verdict(&checks, kind), expected, "{baseline:?}");
        }
    }

    #[test]
    fn rounds_with_few_bursts_are_left_out_unless_they_are_most() {
        let targets = Targets::read().unwrap().policy;
        let comparison = Comparison::new(&targets, &options(&[]));
        let mut rounds = rounds(&comparison);
        rounds[0].one_thread[comparison.floor.shared] = Timing::from_bursts(vec![0.001; 3]);
        for round in &mut rounds[2..] {
            round.two_threads[comparison.floor.own] = Timing::from_bursts(vec![6.0; 3]);
        }
        let checks = comparison.evaluate(&rounds, true);
        let breaker = comparison.rows[0].with_now;
        let verdict_with = |threads| verdict(&checks, CheckKind::Floor(breaker, threads));
        assert_eq!(
            [Threads::One, Threads::Two].map(verdict_with),
            [Verdict::Met, Verdict::Inconclusive(InconclusiveReason::TooFewBursts)]
        );
    }

    #[test]
    fn smoke_run_is_not_evaluated() {
        let targets = Targets::read().unwrap().policy;
        let comparison = Comparison::new(&targets, &options(&[]));
        let checks = comparison.evaluate(&rounds(&comparison), false);
        assert!(checks.iter().all(|check| check.evaluation.verdict == Verdict::NotEvaluated));
    }

    #[test]
    fn injected_fault_replaces_breaker() {
        let targets = Targets::read().unwrap().policy;
        let name = |faults: &[InjectedFault]| {
            let comparison = Comparison::new(&targets, &options(faults));
            comparison.subjects[comparison.rows[0].with_now].name
        };
        assert_eq!(name(&[InjectedFault::Itself]), "fetch_add, word per thread");
        assert_eq!(name(&[InjectedFault::SlowBreaker]), "breaker, closed");
    }
}
