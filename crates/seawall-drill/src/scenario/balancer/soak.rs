//! Drill: sustained load while the balancer's memory and file descriptors are sampled.
//!
//! Every request opens a connection, the configuration is reloaded every second, and some clients stop in the
//! middle of a request, so that a leak on any of those paths adds up.
//!
//! A bound on the slope per hour would turn a short run's noise into a verdict. The bound is instead on the
//! growth that the slope implies over the run, and is the same for every duration. A longer run thus detects
//! a smaller leak, and the report says how small.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Load, NO_ERRORS, NO_WRONG_BYTES, conclude, without};
use crate::load::Step;
use crate::scenario::fleet::{Balanced, Layout};
use crate::scenario::{DrillError, Mechanism, Repeat, RunContext, Scenario, Target, Value};

const MEMORY_SLOPE: &str = "memory slope";
const MEMORY_GROWTH: &str = "memory growth";
const DESCRIPTOR_SLOPE: &str = "descriptor slope";
const DESCRIPTOR_GROWTH: &str = "descriptor growth";
const DETECTABLE: &str = "smallest detectable leak";

/// Above what the allocator's arenas and the buffer pools still add after the warm-up.
const GROWTH_KIB_MAX: f64 = 4_096.0;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "balancer-soak",
    title: "sustained load with new connections, stalled clients and reloads",
    promise: "no request fails, and neither memory nor file descriptors grow",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::informational(MEMORY_SLOPE, "KiB/min", "of the resident set, after the warm-up"),
        Target::at_most(MEMORY_GROWTH, GROWTH_KIB_MAX, "KiB", "the slope times the measured time"),
        Target::informational(DETECTABLE, "bytes/request", "a smaller leak passes a run of this length"),
        Target::informational(DESCRIPTOR_SLOPE, "files/min", "of the open descriptors, after the warm-up"),
        Target::at_most(DESCRIPTOR_GROWTH, 32.0, "files", "the slope times the measured time"),
    ],
    controls: &[without(Mechanism::Timeout, &[DESCRIPTOR_GROWTH])],
    repeats: 1,
    run_repeat: |ctx| Box::pin(run(ctx)),
};

pub(in crate::scenario) const DURATION_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Below this the warm-up is not over, and the result is NOT MEASURED.
const DURATION_MIN: Duration = Duration::from_secs(8);

/// A closed connection holds its port for a minute, so this rate uses 12,000 of the usual 28,000.
const PER_SECOND: f64 = 200.0;

/// Samples in a run of any length. The first third is the warm-up.
const SAMPLES: u32 = 120;

/// The interval between stalled clients.
const TICK: Duration = Duration::from_millis(25);
const TICKS_PER_RELOAD: u32 = 40;
/// Stalled clients that the drill holds open; it stays below the usual limit of 1,024 descriptors.
const STALLED_MAX: usize = 400;
/// The unfinished head of a stalled client: large, so that leaking it shows in memory too.
const STALLED_BYTES: usize = 24 * 1_024;

struct Sample {
    at_s: f64,
    resident_kib: f64,
    descriptors: f64,
}

async fn run(ctx: RunContext) -> Result<Repeat, DrillError> {
    let duration = ctx.options.duration.unwrap_or(ctx.phase(DURATION_MIN.as_secs(), 600));
    let head_timeout = if ctx.has(Mechanism::Timeout) { "1s" } else { "1h" };
    let layout = Layout { balancer_keys: format!("head_timeout = \"{head_timeout}\""), ..Layout::default() };
    let mut fleet = Balanced::start(&ctx, layout).await?;
    let load = Load::start(&ctx, &fleet, vec![Step { at: Duration::ZERO, per_second: PER_SECOND }], true)?;

    let (started, mut stalled, mut samples) = (ctx.clock.now(), JoinSet::new(), Vec::new());
    let mut next_sample = duration / 3;
    for tick in 1u32.. {
        sleep((started + TICK * tick).since(ctx.clock.now())).await;
        let elapsed = ctx.clock.now().since(started);
        if elapsed >= duration {
            break;
        }
        while stalled.try_join_next().is_some() {}
        if stalled.len() < STALLED_MAX {
            stalled.spawn(stall(fleet.address));
        }
        if tick % TICKS_PER_RELOAD == 0 {
            let version = tick / TICKS_PER_RELOAD;
            fleet.reload(&fleet.config(version, Some(version as usize % fleet.layout.backends_per_pool)))?;
        }
        if elapsed >= next_sample {
            samples.extend(sample(&fleet, elapsed));
            next_sample += duration / SAMPLES;
        }
    }

    let mut repeat = Repeat::new(ctx.seed);
    record_trends(&mut repeat, &samples, duration);
    Ok(conclude(repeat, load.finish().await?, &fleet.layout.pools))
}

/// Sends the start of a request, then waits for the balancer to close the connection.
async fn stall(balancer: SocketAddr) -> std::io::Result<u64> {
    let mut stream = TcpStream::connect(balancer).await?;
    stream
        .write_all(format!("GET / HTTP/1.1\r\nx-padding: {}", "x".repeat(STALLED_BYTES)).as_bytes())
        .await?;
    copy(&mut stream, &mut sink()).await
}

fn sample(fleet: &Balanced, at: Duration) -> Option<Sample> {
    let pid = fleet.pid()?.as_raw_nonzero();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(Sample {
        at_s: at.as_secs_f64(),
        resident_kib: resident.split_whitespace().next()?.parse().ok()?,
        descriptors: fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as f64,
    })
}

fn record_trends(repeat: &mut Repeat, samples: &[Sample], duration: Duration) {
    if duration < DURATION_MIN || samples.len() < SAMPLES as usize / 3 {
        let reason = format!(
            "inconclusive: {} samples in {duration:?}; run for {DURATION_MIN:?} or more",
            samples.len()
        );
        for target in [MEMORY_SLOPE, MEMORY_GROWTH, DETECTABLE, DESCRIPTOR_SLOPE, DESCRIPTOR_GROWTH] {
            repeat.record(target, Value::NotMeasured(reason.clone()));
        }
        return;
    }
    let measured_s = samples[samples.len() - 1].at_s - samples[0].at_s;
    for (per_minute, growth, slope) in [
        (MEMORY_SLOPE, MEMORY_GROWTH, slope(samples, |sample| sample.resident_kib)),
        (DESCRIPTOR_SLOPE, DESCRIPTOR_GROWTH, slope(samples, |sample| sample.descriptors)),
    ] {
        repeat.record(per_minute, Value::Measured(slope * 60.0));
        repeat.record(growth, Value::Measured(slope * measured_s));
    }
    repeat.record(DETECTABLE, Value::Measured(GROWTH_KIB_MAX * 1_024.0 / (PER_SECOND * measured_s)));
}

/// The change per second, as the median slope of all pairs of samples (Theil-Sen). Unlike least squares, it
/// ignores a brief burst of connections.
fn slope(samples: &[Sample], value: fn(&Sample) -> f64) -> f64 {
    let mut slopes = Vec::new();
    for (index, a) in samples.iter().enumerate() {
        slopes.extend(samples[index + 1..].iter().map(|b| (value(b) - value(a)) / (b.at_s - a.at_s)));
    }
    slopes.sort_by(f64::total_cmp);
    slopes[slopes.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(seconds: u64, resident_kib: fn(f64) -> f64) -> Value {
        let sample = |at_s| Sample { at_s, resident_kib: resident_kib(at_s), descriptors: 0.0 };
        let samples: Vec<Sample> = (0..=80).map(f64::from).map(sample).collect();
        let mut repeat = Repeat::new(0);
        record_trends(&mut repeat, &samples, Duration::from_secs(seconds));
        repeat.values[MEMORY_GROWTH].clone()
    }

    #[test]
    fn leak_counts_burst_does_not_and_short_run_is_inconclusive() {
        assert_eq!(growth(120, |at| 5_000.0 + 100.0 * at), Value::Measured(8_000.0));
        assert_eq!(growth(120, |at| if at > 75.0 { 90_000.0 } else { 5_000.0 }), Value::Measured(0.0));
        assert!(matches!(growth(2, |_| 5_000.0), Value::NotMeasured(_)));
    }
}
