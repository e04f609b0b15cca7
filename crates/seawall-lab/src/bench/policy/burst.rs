//! Times calls in short bursts, so that the results hold on a busy machine.
//!
//! With one thread, a round's result is the *fastest* of hundreds of bursts: interference can only lengthen a
//! burst, and some bursts escape it. Subjects alternate burst by burst, so a slow period affects all of them.
//! Ratios are computed within a round and compared across rounds.
//!
//! Two threads contend only while both are running. Each is pinned to its own core (on a shared core they
//! would alternate and never contend), a barrier starts each burst, and a burst counts only if the start
//! times differ by less than 12 % of its length. The result is the *lower quartile*, because the fastest
//! contended burst is one in which the threads happened to miss each other.

use std::sync::mpsc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Mono};

use super::barrier::SpinBarrier;
use super::stream::{CallBatch, Cursor, Stream};
use crate::LabError;
use seawall_testkit::servers::program::{Cores, pin_current_thread};

/// Target burst length with one thread and with two: long compared with a clock read (20 ns), short compared
/// with a scheduler time slice (milliseconds).
const BURST: [Duration; 2] = [Duration::from_micros(300), Duration::from_micros(150)];
/// Largest difference between two threads' start times, as a share of the burst.
const START_SKEW_MAX: f64 = 0.12;
/// Fewest calls per burst.
const CALLS_MIN: usize = 64;
/// Most calls per burst: a few laps of the stream.
const CALLS_MAX: usize = 1 << 18;
/// Bursts used to calibrate the number of calls per burst.
const CALIBRATION_BURSTS: usize = 10;
/// With fewer bursts in a round, its result is unreliable.
const BURSTS_MIN: usize = 40;

/// An operation whose calls are timed.
pub(super) struct Subject {
    pub name: &'static str,
    /// Whether two threads may call it at once.
    pub shared: bool,
    expected: Admit,
    burst: Box<dyn Fn(CallBatch<'_>) -> usize + Send + Sync>,
}

/// Which calls a subject must admit. The speed of wrong decisions is meaningless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admit {
    All,
    None,
}

impl Subject {
    /// `burst` makes every call of the given batch and returns how many were admitted.
    pub(super) fn new(
        name: &'static str,
        expected: Admit,
        burst: impl Fn(CallBatch<'_>) -> usize + Send + Sync + 'static,
    ) -> Subject {
        Subject { name, shared: true, expected, burst: Box::new(burst) }
    }

    /// Excludes the subject from the two-thread rounds.
    pub(super) fn single_threaded(self) -> Subject {
        Subject { shared: false, ..self }
    }
}

/// Nanoseconds per call over one round's bursts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Timing {
    pub fastest: f64,
    /// The lower quartile.
    pub quartile: f64,
    bursts: usize,
}

impl Timing {
    pub(super) fn from_bursts(mut bursts: Vec<f64>) -> Timing {
        bursts.sort_by(f64::total_cmp);
        let at = |i: usize| bursts.get(i).copied().unwrap_or(f64::NAN);
        Timing { fastest: at(0), quartile: at(bursts.len() / 4), bursts: bursts.len() }
    }

    pub(super) fn has_enough_bursts(self) -> bool {
        self.bursts >= BURSTS_MIN
    }
}

/// One timing per subject, in subject order.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Round {
    pub one_thread: Vec<Timing>,
    /// Both threads make the same calls at the same time.
    pub two_threads: Vec<Timing>,
}

/// Runs all subjects and tracks each one's position in the stream.
pub(super) struct Runner<'a> {
    stream: Stream,
    clock: SystemClock,
    states: Vec<SubjectState<'a>>,
    cores: Cores,
}

#[derive(Clone)]
struct SubjectState<'a> {
    subject: &'a Subject,
    cursor: Cursor,
    /// Calls per burst, with one thread and with two.
    calls: [usize; 2],
    /// Calls made so far. `wrong_decisions` of them were wrongly admitted or rejected.
    total_calls: usize,
    wrong_decisions: usize,
}

/// A burst's start and end.
pub(super) type Span = (Mono, Mono);

impl<'a> Runner<'a> {
    /// Calibrates how many calls fill a burst for each subject.
    pub(super) fn new(subjects: &'a [Subject], cores: Cores) -> Runner<'a> {
        pin_current_thread(cores.server);
        let (stream, clock) = (Stream::new(), SystemClock::new());
        let states = subjects.iter().map(|subject| {
            let mut state = SubjectState {
                subject,
                cursor: Cursor::start(),
                calls: [CALLS_MIN; 2],
                total_calls: 0,
                wrong_decisions: 0,
            };
            let trials = (0..CALIBRATION_BURSTS)
                .map(|_| per_call(state.run(&stream, &clock, CALLS_MIN, 0), CALLS_MIN));
            let fastest = trials.fold(f64::INFINITY, f64::min);
            state.calls = BURST.map(|burst| calls_per_burst(burst, fastest, CALLS_MIN));
            state
        });
        let states = states.collect();
        Runner { stream, clock, states, cores }
    }

    /// Runs the rounds, each for `duration` with one thread and again with two.
    ///
    /// All rounds use the same second thread, as a server would. The mechanisms assign a counter to each
    /// thread they see, and a fifth thread could share the first one's.
    pub(super) fn run_rounds(&mut self, rounds: u32, duration: Duration) -> Vec<Round> {
        let Runner { stream, clock, states, cores } = self;
        let (stream, clock, core, barrier) = (&*stream, &*clock, cores.load, &SpinBarrier::default());
        let (to_second, from_first) = mpsc::channel::<Vec<SubjectState<'_>>>();
        let (to_first, from_second) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                pin_current_thread(core);
                for mut states in from_first {
                    while let Some((index, calls)) = barrier.wait_for_burst() {
                        barrier.finish_burst(states[index].run(stream, clock, calls, 1));
                    }
                    let _ = to_first.send(states);
                }
            });
            let round = |_| {
                let one_thread = run_one_thread(states, stream, clock, duration);
                let _ = to_second.send(states.clone());
                let two_threads = run_two_threads(states, stream, clock, barrier, duration);
                for (state, other) in states.iter_mut().zip(from_second.recv().into_iter().flatten()) {
                    state.wrong_decisions = state.wrong_decisions.max(other.wrong_decisions);
                }
                Round { one_thread, two_threads }
            };
            let rounds = (0..rounds).map(round).collect();
            drop(to_second);
            rounds
        })
    }

    /// Checks that every subject made the expected decisions.
    pub(super) fn verify(&self) -> Result<(), LabError> {
        let Some(state) = self.states.iter().find(|state| state.wrong_decisions > 0) else { return Ok(()) };
        let SubjectState { subject, total_calls, wrong_decisions, .. } = state;
        let admitted =
            if subject.expected == Admit::All { total_calls - wrong_decisions } else { *wrong_decisions };
        let actual = format!("{admitted} of {total_calls} admitted");
        let expected = format!("{:?}", subject.expected).to_lowercase();
        Err(LabError::wrong_response(subject.name, "its calls", actual, &expected))
    }
}

fn run_one_thread(
    states: &mut [SubjectState<'_>],
    stream: &Stream,
    clock: &SystemClock,
    duration: Duration,
) -> Vec<Timing> {
    let mut bursts = vec![Vec::new(); states.len()];
    let end = clock.now() + duration;
    while clock.now() < end {
        for (state, bursts) in states.iter_mut().zip(&mut bursts) {
            let calls = state.calls[0];
            bursts.push(per_call(state.run(stream, clock, calls, 0), calls));
        }
    }
    bursts.into_iter().map(Timing::from_bursts).collect()
}

fn run_two_threads(
    states: &mut [SubjectState<'_>],
    stream: &Stream,
    clock: &SystemClock,
    barrier: &SpinBarrier,
    duration: Duration,
) -> Vec<Timing> {
    let mut bursts = vec![Vec::new(); states.len()];
    let started = clock.now();
    while !is_over(clock.now().since(started), duration, states, &bursts) {
        let shared = states.iter_mut().zip(&mut bursts).enumerate();
        for (i, (state, bursts)) in shared.filter(|(_, (state, _))| state.subject.shared) {
            let calls = state.calls[1];
            barrier.start_burst(i, calls);
            let own_span = state.run(stream, clock, calls, 0);
            if let Some(cost) = aligned_cost(own_span, barrier.wait_for_worker(), calls) {
                bursts.push(cost);
                // Keep a lower bound relative to the single-thread count, because a burst's first calls are
                // atypical.
                state.calls[1] = calls_per_burst(BURST[1], cost, state.calls[0] / 16);
            }
        }
    }
    barrier.stop();
    bursts.into_iter().map(Timing::from_bursts).collect()
}

/// A two-thread round lasts `duration`, or up to four times as long if interference leaves too few valid
/// bursts.
fn is_over(elapsed: Duration, duration: Duration, states: &[SubjectState<'_>], bursts: &[Vec<f64>]) -> bool {
    let enough =
        || states.iter().zip(bursts).all(|(state, b)| !state.subject.shared || b.len() >= BURSTS_MIN);
    elapsed >= duration * 4 || elapsed >= duration && enough()
}

impl SubjectState<'_> {
    fn run(&mut self, stream: &Stream, clock: &SystemClock, calls: usize, thread: usize) -> Span {
        let mut admitted = 0;
        let started = clock.now();
        stream.run_burst(&mut self.cursor, calls, thread, |batch| admitted += (self.subject.burst)(batch));
        let ended = clock.now();
        self.total_calls += calls;
        self.wrong_decisions += match self.subject.expected {
            Admit::All => calls - admitted,
            Admit::None => admitted,
        };
        (started, ended)
    }
}

fn calls_per_burst(burst: Duration, cost: f64, min_calls: usize) -> usize {
    ((burst.as_nanos() as f64 / cost) as usize).clamp(min_calls.max(CALLS_MIN), CALLS_MAX)
}

fn per_call((started, ended): Span, calls: usize) -> f64 {
    ended.since(started).as_nanos() as f64 / calls as f64
}

/// Nanoseconds per call, averaged over both threads, if they started close enough together.
fn aligned_cost(a: Span, b: Span, calls: usize) -> Option<f64> {
    let [cost_a, cost_b] = [a, b].map(|span| per_call(span, calls));
    let skew = a.0.0.abs_diff(b.0.0) as f64 / calls as f64;
    (skew < START_SKEW_MAX * cost_a.min(cost_b)).then(|| f64::midpoint(cost_a, cost_b))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(started: u64, ended: u64) -> Span {
        (Mono(started), Mono(ended))
    }

    #[test]
    fn burst_counts_only_if_starts_within_12_percent() {
        let first = span(1_000, 2_000);
        assert_eq!(aligned_cost(first, span(1_119, 2_319), 100), Some(11.0));
        assert_eq!(aligned_cost(first, span(1_120, 2_320), 100), None);
        assert_eq!(aligned_cost(span(1_120, 2_320), first, 100), None);
        // A short burst inside a long one does not count.
        assert_eq!(aligned_cost(span(1_000, 9_000), span(1_030, 1_230), 100), None);
    }

    #[test]
    fn timing_has_fastest_burst_and_lower_quartile() {
        let timing = Timing::from_bursts((1..=100).rev().map(f64::from).collect());
        assert_eq!((timing.fastest, timing.quartile), (1.0, 26.0));
        assert!(timing.has_enough_bursts());
        assert!(!Timing::from_bursts(vec![1.0; BURSTS_MIN - 1]).has_enough_bursts());
        assert!(Timing::from_bursts(Vec::new()).fastest.is_nan());
    }

    #[test]
    fn both_threads_make_identical_calls() {
        use std::collections::HashSet;
        use std::sync::{Arc, Mutex};
        let seen = Arc::new(Mutex::new([Vec::new(), Vec::new()]));
        let recorded = Arc::clone(&seen);
        let subject = Subject::new("noting", Admit::None, move |batch| {
            let last = batch.calls().last().map(|(call, now)| (batch.burst, call.client_hash, now));
            recorded.lock().unwrap()[batch.thread].extend(last);
            0
        });
        let single = Subject::new("once", Admit::None, |batch| batch.thread).single_threaded();
        let subjects = [subject, single];
        let mut runner = Runner::new(&subjects, Cores::default());
        let rounds = runner.run_rounds(2, Duration::from_millis(20));
        let [first, second] = &*seen.lock().unwrap();
        let single: HashSet<_> = first.iter().filter(|burst| !second.contains(burst)).collect();
        assert!(!second.is_empty() && !single.is_empty());
        assert!(second.iter().all(|burst| first.contains(burst)), "{first:?} {second:?}");
        assert!(
            rounds[1].two_threads[1].fastest.is_nan(),
            "a single-threaded subject must have no two-thread timing"
        );
        runner.verify().unwrap();
    }

    #[test]
    fn wrong_admission_decisions_are_an_error() {
        for (expected, message) in [(Admit::None, "10 of 640 admitted"), (Admit::All, "10 of 640 admitted")] {
            let subjects = [Subject::new("odd", expected, |_| 1)];
            let error = Runner::new(&subjects, Cores::default()).verify().unwrap_err().to_string();
            assert!(error.contains("odd") && error.contains(message), "{error}");
        }
    }
}
