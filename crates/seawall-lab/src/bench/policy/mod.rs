//! Policy benchmark: the cost of one decision, against a `fetch_add` floor and against popular crates, in one
//! process.
//!
//! ```text
//! stream.rs                     the input: identical calls, timestamps and failures for every subject
//! mechanisms.rs, baselines.rs   the measured subjects, one closure each
//! burst.rs, barrier.rs          time the calls, with one thread and with two
//! comparison.rs                 pairs subjects with baselines and targets
//! report.rs                     prints the results
//! ```
//!
//! # The floor
//!
//! Nanoseconds vary between machines, so targets are multiples of the cheapest decision that is visible to
//! other threads: one relaxed `fetch_add`, measured in the same rounds. With two threads there are two
//! floors. A mechanism with one shared counter is compared with a contended word, and one that needs no
//! shared counter with a word per thread.
//!
//! # `now` and clock reads
//!
//! Our mechanisms take the time as an argument, because a request passes through several of them and one
//! clock read can serve all. The baselines read the clock themselves, some only when they need it. Each
//! mechanism is therefore measured twice: with `now` passed in, against the floor, and with its own clock
//! reads, against the baselines. Those reads use the coarse clock, which suffices for windows of seconds, and
//! happen only when the time affects the decision. The cost with the precise clock is shown alongside.
//!
//! # Validating the benchmark
//!
//! `--failpoint itself` replaces our breaker with a `fetch_add`, whose ratio must be 1.00. `--failpoint slow-breaker`
//! adds a lock in front of the breaker, which must miss the target.

mod barrier;
mod baselines;
mod burst;
mod comparison;
mod mechanisms;
mod report;
mod stream;

use std::time::Duration;

use comparison::Comparison;

use super::evaluation::Verdict;
use super::targets::PolicyTargets;
use super::{Options, Print};
use crate::LabError;
use seawall_testkit::servers::program::Cores;

/// Duration of a smoke run's round, for one thread and again for two.
const SMOKE_ROUND: Duration = Duration::from_millis(100);

pub(super) fn run(
    targets: &PolicyTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let comparison = Comparison::new(targets, options);
    let duration = if options.full { options.duration } else { SMOKE_ROUND };
    report::header(options, duration, cores, print);
    // Use a dedicated thread: it gets pinned to a core, and it must be outside the runtime, where tokio's
    // locks would block a task that never yields forever.
    let rounds = std::thread::scope(|scope| {
        let worker = scope.spawn(|| comparison.run_rounds(cores, options.rounds, duration));
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    let checks = comparison.evaluate(&rounds, options.full);
    report::tables(&comparison, &rounds, &checks, print);
    report::record(&comparison, &rounds, &checks, &options.figures);
    Ok(report::summary(&checks, print))
}
