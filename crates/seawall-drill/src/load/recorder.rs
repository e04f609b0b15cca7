//! Collects counts and latencies during a load run. Only the sending loop uses it, so it needs no lock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hdrhistogram::Histogram;
use seawall_policy::Mono;

use super::report::{BIN, Bin, Latency, OperationReport, Report, Second};
use super::{Failure, Operation};

/// Longer latencies are recorded as this value.
const LATENCY_MAX: Duration = Duration::from_secs(300);

/// Seconds that still have a histogram; a later response counts toward the oldest of them. This is ten times
/// the timeouts that drills use, and keeps a day of load within a few megabytes.
const OPEN_SECONDS_MAX: usize = 64;

pub(super) struct Recorder {
    started: Mono,
    planned: u64,
    sent: u64,
    ok: u64,
    unsent: u64,
    panicked: u64,
    latency: Histogram<u64>,
    lag: Histogram<u64>,
    operations: Vec<OperationStats>,
    bins: Vec<Bin>,
    closed: Vec<Second>,
    open: VecDeque<OpenSecond>,
}

struct OperationStats {
    name: &'static str,
    sent: u64,
    ok: u64,
    unsent: u64,
    errors: BTreeMap<String, u64>,
    latency: Histogram<u64>,
}

struct OpenSecond {
    ok: u64,
    errors: u64,
    unsent: u64,
    latency: Histogram<u64>,
}

impl Recorder {
    pub(super) fn new(operations: &[Operation], started: Mono) -> Recorder {
        let operations = operations
            .iter()
            .map(|operation| OperationStats {
                name: operation.name,
                sent: 0,
                ok: 0,
                unsent: 0,
                errors: BTreeMap::new(),
                latency: histogram(3),
            })
            .collect();
        Recorder {
            started,
            planned: 0,
            sent: 0,
            ok: 0,
            unsent: 0,
            panicked: 0,
            latency: histogram(3),
            lag: histogram(3),
            operations,
            bins: Vec::new(),
            closed: Vec::new(),
            open: VecDeque::new(),
        }
    }

    /// Records a request sent `lag` after its scheduled start.
    pub(super) fn sent(&mut self, operation: usize, lag: Duration) {
        self.planned += 1;
        self.sent += 1;
        self.operations[operation].sent += 1;
        self.lag.saturating_record(micros(lag));
    }

    /// Records an arrival that exceeded the in-flight limit.
    pub(super) fn unsent(&mut self, operation: usize, scheduled: Mono) {
        self.planned += 1;
        self.unsent += 1;
        self.operations[operation].unsent += 1;
        let at = scheduled.since(self.started);
        self.bin(at).bad += 1;
        self.second(at).unsent += 1;
    }

    /// Records a finished request. Failures count toward latency too, since their user also waited.
    pub(super) fn done(
        &mut self,
        operation: usize,
        scheduled: Mono,
        ended: Mono,
        outcome: Result<(), Failure>,
    ) {
        let at = scheduled.since(self.started);
        let latency = micros(ended.since(scheduled));
        self.latency.saturating_record(latency);
        self.second(at).latency.saturating_record(latency);
        let stats = &mut self.operations[operation];
        stats.latency.saturating_record(latency);
        match outcome {
            Ok(()) => {
                stats.ok += 1;
                self.ok += 1;
                self.bin(at).ok += 1;
                self.second(at).ok += 1;
            }
            Err(failure) => {
                *stats.errors.entry(failure.kind()).or_default() += 1;
                self.bin(at).bad += 1;
                self.second(at).errors += 1;
            }
        }
    }

    /// Records a call with no outcome because the workload panicked.
    pub(super) fn panicked(&mut self) {
        self.panicked += 1;
    }

    fn bin(&mut self, at: Duration) -> &mut Bin {
        let index = (at.as_nanos() / BIN.as_nanos()) as usize;
        if self.bins.len() <= index {
            self.bins.resize(index + 1, Bin::default());
        }
        &mut self.bins[index]
    }

    fn second(&mut self, at: Duration) -> &mut OpenSecond {
        let index = at.as_secs() as usize;
        while self.closed.len() + self.open.len() <= index {
            if self.open.len() == OPEN_SECONDS_MAX
                && let Some(oldest) = self.open.pop_front()
            {
                self.closed.push(oldest.close(self.closed.len()));
            }
            self.open.push_back(OpenSecond { ok: 0, errors: 0, unsent: 0, latency: histogram(2) });
        }
        &mut self.open[index.saturating_sub(self.closed.len())]
    }

    pub(super) fn report(mut self, seed: u64, ended: Mono) -> Report {
        while let Some(oldest) = self.open.pop_front() {
            self.closed.push(oldest.close(self.closed.len()));
        }
        let mut errors = BTreeMap::new();
        for stats in &self.operations {
            for (kind, n) in &stats.errors {
                *errors.entry(kind.clone()).or_default() += n;
            }
        }
        if self.panicked > 0 {
            errors.insert("workload panicked".to_owned(), self.panicked);
        }
        let operations = self.operations.into_iter().map(|stats| OperationReport {
            name: stats.name.to_owned(),
            sent: stats.sent,
            ok: stats.ok,
            unsent: stats.unsent,
            errors: stats.errors,
            latency: Latency::from_histogram(&stats.latency),
        });
        Report {
            seed,
            lasted_s: ended.since(self.started).as_secs_f64(),
            planned: self.planned,
            sent: self.sent,
            ok: self.ok,
            unsent: self.unsent,
            errors,
            latency: Latency::from_histogram(&self.latency),
            lag: Latency::from_histogram(&self.lag),
            operations: operations.collect(),
            seconds: self.closed,
            started: self.started,
            bins: self.bins,
        }
    }
}

impl OpenSecond {
    fn close(self, at: usize) -> Second {
        Second {
            at_s: at as u64,
            ok: self.ok,
            errors: self.errors,
            unsent: self.unsent,
            p50_ms: millis(self.latency.value_at_quantile(0.5)),
            p99_ms: millis(self.latency.value_at_quantile(0.99)),
        }
    }
}

fn histogram(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(1, micros(LATENCY_MAX), digits)
        .expect("1 µs to five minutes with two or three digits is a valid range")
}

fn micros(d: Duration) -> u64 {
    u64::try_from(d.as_micros()).unwrap_or(u64::MAX)
}

pub(super) fn millis(micros: u64) -> f64 {
    micros as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_arrival_once_at_its_scheduled_second() {
        let mut recorder = Recorder::new(&[Operation { name: "get", weight: 1 }], Mono(0));
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        recorder.sent(0, Duration::ZERO);
        recorder.done(0, at(100), at(2_100), Ok(()));
        recorder.sent(0, Duration::ZERO);
        recorder.done(0, at(1_500), at(1_510), Err(Failure::Status(503)));
        recorder.unsent(0, at(1_600));
        let report = recorder.report(1, at(3_000));
        assert_eq!((report.planned, report.sent, report.ok, report.unsent), (3, 2, 1, 1));
        assert_eq!(report.errors["status 503"], 1);
        let seconds: Vec<_> = report.seconds.iter().map(|s| (s.ok, s.errors, s.unsent)).collect();
        assert_eq!(seconds, [(1, 0, 0), (0, 1, 1)]);
        assert!(report.seconds[0].p99_ms > 1_900.0);
        assert_eq!((report.bins[1], report.bins[15]), (Bin { ok: 1, bad: 0 }, Bin { ok: 0, bad: 1 }));
    }

    #[test]
    fn day_long_run_keeps_few_histograms_open() {
        let mut recorder = Recorder::new(&[Operation { name: "get", weight: 1 }], Mono(0));
        for s in 0..86_400 {
            recorder.unsent(0, Mono(0) + Duration::from_secs(s));
        }
        assert!(recorder.open.len() <= OPEN_SECONDS_MAX);
        assert_eq!(recorder.report(0, Mono(0)).seconds.len(), 86_400);
    }
}
