//! Runs and measures one chat round, at saturation or at a fixed rate.

use std::time::Duration;

use super::clients::{ClientPool, DeliveryStats};
use super::side::Side;
use crate::LabError;
use crate::bench::cpu::{self, CpuTime};
use crate::bench::evaluation::Cost;

/// Messages in flight at saturation: the next is sent once every subscriber has the oldest.
pub(super) const WINDOW: u32 = 128;
/// How long the window is kept full before measuring starts.
const WARM_UP: Duration = Duration::from_millis(500);
/// How long to wait for deliveries after the last send. Later ones count as lost.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Poll timeout at saturation and while draining.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// Busy-poll for a message due within this time, because a timer can be this late.
const SPIN: Duration = Duration::from_millis(1);

/// Measurements of one round.
#[derive(Debug, Clone, Default)]
pub(super) struct Outcome {
    /// Messages completed during the measured interval.
    pub messages: u64,
    /// Deliveries during the measured interval.
    pub deliveries: u64,
    pub bytes: u64,
    pub elapsed: Duration,
    /// CPU time the side used.
    pub cpu: CpuTime,
    /// CPU time the load generator used. If it equals `elapsed`, the load generator was the bottleneck.
    pub load_cpu: Duration,
    /// The fraction of the round's expected deliveries that arrived by its end.
    pub delivered: f64,
    /// Sorted latencies at the sampled subscribers, in nanoseconds.
    pub latencies: Vec<u64>,
}

impl Outcome {
    pub(super) fn cost(&self) -> Cost {
        Cost { operations: self.deliveries, cpu: self.cpu.total() }
    }

    pub(super) fn per_second(&self) -> f64 {
        self.deliveries as f64 / self.elapsed.as_secs_f64()
    }

    /// The fraction of `elapsed` for which the load thread was busy.
    pub(super) fn load_share(&self) -> f64 {
        self.load_cpu.as_secs_f64() / self.elapsed.as_secs_f64()
    }

    /// The delivery latency at `quantile` (0 to 1), in milliseconds.
    pub(super) fn latency(&self, quantile: f64) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let index = (last as f64 * quantile).round() as usize;
        self.latencies.get(index).map_or(f64::NAN, |nanos| *nanos as f64 / 1e6)
    }
}

/// Counter values at one instant.
struct Counters {
    /// Time on the pool's clock.
    nanos: u64,
    cpu: CpuTime,
    load_cpu: Duration,
    messages: u32,
    deliveries: u64,
    bytes: u64,
}

impl Counters {
    fn now(pool: &ClientPool, side: &Side, acked_before: u64) -> Result<Counters, LabError> {
        let DeliveryStats { deliveries, bytes, .. } = pool.stats;
        Ok(Counters {
            nanos: pool.now(),
            cpu: side.cpu_time()?,
            load_cpu: cpu::current_thread_time()?.total(),
            messages: pool.completed(acked_before),
            deliveries,
            bytes,
        })
    }
}

/// Keeps [`WINDOW`] messages in flight for `duration`, then drains them.
pub(super) fn run_saturated(
    pool: &mut ClientPool,
    side: &Side,
    length: usize,
    duration: Duration,
) -> Result<Outcome, LabError> {
    pool.start_round()?;
    let acked = pool.publisher.acked();
    let (measure_from, deadline) = (pool.deadline_after(WARM_UP), pool.deadline_after(WARM_UP + duration));
    let mut first = None;
    loop {
        while pool.sent() < pool.completed(acked) + WINDOW {
            pool.send(pool.now(), length)?;
        }
        pool.poll(POLL_TIMEOUT)?;
        if pool.now() >= measure_from && first.is_none() {
            first = Some(Counters::now(pool, side, acked)?);
        }
        if pool.now() >= deadline {
            break;
        }
    }
    let last = Counters::now(pool, side, acked)?;
    finish_round(pool, first.unwrap_or(Counters { ..last }), last, acked)
}

/// Sends `rate` messages per second for `duration` in an open loop, then drains them.
pub(super) fn run_fixed_rate(
    pool: &mut ClientPool,
    side: &Side,
    rate: u32,
    length: usize,
    duration: Duration,
) -> Result<Outcome, LabError> {
    pool.start_round()?;
    let acked = pool.publisher.acked();
    let interval = 1_000_000_000 / u64::from(rate.max(1));
    let total = u64::from(rate) * duration.as_millis() as u64 / 1000;
    let first = Counters::now(pool, side, acked)?;
    let start = pool.now();
    for i in 0..total {
        let due = start + i * interval;
        loop {
            let remaining = Duration::from_nanos(due.saturating_sub(pool.now()));
            if remaining.is_zero() {
                break;
            }
            pool.poll(remaining.saturating_sub(SPIN).min(POLL_TIMEOUT))?;
        }
        pool.send(due, length)?;
        pool.poll(Duration::ZERO)?;
    }
    let last = Counters::now(pool, side, acked)?;
    finish_round(pool, first, last, acked)
}

/// Waits for in-flight messages and computes the outcome.
fn finish_round(
    pool: &mut ClientPool,
    first: Counters,
    last: Counters,
    acked: u64,
) -> Result<Outcome, LabError> {
    let deadline = pool.deadline_after(DRAIN_TIMEOUT);
    while (pool.completed(acked) < pool.sent() || !pool.publisher.is_idle()) && pool.now() < deadline {
        pool.poll(POLL_TIMEOUT)?;
    }
    let expected = u64::from(pool.sent()) * pool.len() as u64;
    let delivered = if expected == 0 { 1.0 } else { pool.stats.deliveries as f64 / expected as f64 };
    if delivered >= 1.0 && !pool.is_complete() {
        let actual = "one message was missing and another was duplicated";
        return Err(LabError::parse("the round's deliveries", actual));
    }
    let mut latencies = std::mem::take(&mut pool.stats.latencies);
    latencies.sort_unstable();
    Ok(Outcome {
        messages: u64::from(last.messages - first.messages),
        deliveries: last.deliveries - first.deliveries,
        bytes: last.bytes - first.bytes,
        elapsed: Duration::from_nanos(last.nanos - first.nanos),
        cpu: last.cpu - first.cpu,
        load_cpu: last.load_cpu.saturating_sub(first.load_cpu),
        delivered,
        latencies,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_quantiles_come_from_sorted_samples() {
        let outcome =
            Outcome { latencies: (1..=101).map(|ms| ms * 1_000_000).collect(), ..Outcome::default() };
        assert_eq!((outcome.latency(0.5), outcome.latency(0.99), outcome.latency(1.0)), (51.0, 100.0, 101.0));
        assert!(Outcome::default().latency(0.5).is_nan());
    }

    #[test]
    fn computes_load_utilization_and_delivery_rate() {
        let second = Duration::from_secs(1);
        let outcome =
            Outcome { elapsed: 2 * second, load_cpu: second, deliveries: 500, ..Outcome::default() };
        assert_eq!((outcome.load_share(), outcome.per_second()), (0.5, 250.0));
    }
}
