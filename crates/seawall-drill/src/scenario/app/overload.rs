//! Measures the capacity of one instance, and then sends all of them twice as much as they can serve.

use std::time::Duration;

use super::run::{CONNECTIONS_MAX, Run, SAMPLE, WAIT_MAX};
use super::scratch::Backends;
use super::targets;
use crate::load::{self, Failure};
use crate::scenario::{DrillError, Value};

const RATE_MAX: f64 = 20_000.0;
const OVERLOAD: Duration = Duration::from_secs(8);
/// An instance that serves less than this share of the offered rate is saturated.
const SERVED_MIN: f64 = 0.8;
/// With a longer median delay before sending, the generator is the limit and not the application.
const LAG_MAX_MS: f64 = 100.0;
/// How long requests wait under the suggested concurrency limit, in seconds.
const QUEUE_S: f64 = 0.5;

pub(super) async fn play(run: &mut Run<'_>) -> Result<(), DrillError> {
    let plan = run.plan;
    let [capacity, goodput, latency, recovery] = targets::OVERLOAD;
    run.note("overload: the rate to one instance doubles until it falls behind".to_owned());
    let mut one = run.scratch.status(&plan.name).await.addresses();
    one.truncate(1);
    run.scratch.route(Backends::from([(plan.name.clone(), one)])).await?;

    let mut ramp = Ramp::new(plan.rate);
    let value = loop {
        let load = run.load(ramp.rate, SAMPLE).await?;
        if let Some(value) = ramp.advance(&Step::of(&load)) {
            break value;
        }
    };
    run.measure(capacity, value);
    run.scratch.route(Backends::new()).await?;

    let rate = (2.0 * ramp.best * run.record.instances as f64).max(plan.rate).min(RATE_MAX);
    run.note(format!("overload: {rate:.0} requests/s to all instances"));
    let load = run.load(rate, OVERLOAD).await?;
    run.note_load(&load);

    let step = Step::of(&load);
    let served = step.ok / step.lasted_s;
    run.record.concurrency_limit = ramp.concurrency_limit(run.record.instances, served);
    run.measure(goodput, Value::Measured(served.round()));
    run.measure(latency, ramp.p99(&step));

    let took = run.recovery(load.started + OVERLOAD, WAIT_MAX).await?;
    run.measure(recovery, Value::seconds(took));
    Ok(())
}

/// The result of one rate.
#[derive(Default)]
struct Step {
    ok: f64,
    lasted_s: f64,
    latency_s: f64,
    p99_s: f64,
    is_lagging: bool,
    /// Whether more than 1 % of the arrivals found every connection in use.
    lacks_connections: bool,
    /// Whether a limit was in effect: over a tenth of the arrivals got a 503, and none timed out.
    is_shedding: bool,
}

impl Step {
    fn of(load: &load::Report) -> Step {
        let count = |failure: Failure| load.errors.get(&failure.kind()).copied().unwrap_or(0);
        Step {
            ok: load.ok as f64,
            lasted_s: load.lasted_s,
            latency_s: load.latency.p90_ms / 1e3,
            // Latency counts from the scheduled start, so it includes the generator's own delay.
            p99_s: (load.latency.p99_ms - load.lag.p99_ms).max(0.0) / 1e3,
            is_lagging: load.lag.p50_ms > LAG_MAX_MS,
            lacks_connections: load.unsent * 100 > load.planned,
            is_shedding: count(Failure::Status(503)) * 10 > load.planned && count(Failure::Timeout) == 0,
        }
    }
}

struct Ramp {
    rate: f64,
    /// The most successes per second so far.
    best: f64,
    /// The lowest latency so far. A step lasts this much longer than its schedule even without a queue.
    latency_s: Option<f64>,
    /// Whether the instance fell behind at this rate. Once may be a pause, such as for garbage collection.
    fell_behind: bool,
}

impl Ramp {
    /// Starts well below `usual_rate`, which may already saturate a single instance.
    fn new(usual_rate: f64) -> Ramp {
        Ramp { rate: (usual_rate / 4.0).ceil(), best: 0.0, latency_s: None, fell_behind: false }
    }

    /// Returns the capacity, or else sets the next rate.
    fn advance(&mut self, step: &Step) -> Option<Value> {
        let latency_s = self.latency_s.map_or(step.latency_s, |lowest| lowest.min(step.latency_s));
        let served = step.ok / (step.lasted_s - latency_s).max(SAMPLE.as_secs_f64());
        self.latency_s = Some(latency_s);
        self.best = self.best.max(served);

        let is_saturated = served < self.rate * SERVED_MIN;
        if self.is_limited_by_generator(step) || (!is_saturated && self.rate >= RATE_MAX) {
            let reason = format!("it is at least {:.0} requests/s; the drill cannot send more", self.best);
            return Some(Value::NotMeasured(reason));
        }

        if !is_saturated {
            self.rate = (self.rate * 2.0).min(RATE_MAX);
        } else if self.fell_behind {
            return Some(Value::Measured(self.best.round()));
        }
        self.fell_behind = is_saturated;
        None
    }

    /// Connections that run out although nothing queues are too few for the application's normal latency. If they
    /// run out although the excess is rejected, the machine is too slow to reject it.
    fn is_limited_by_generator(&self, step: &Step) -> bool {
        let has_queue = step.latency_s > 2.0 * self.latency_s.unwrap_or_default() && !step.is_shedding;
        step.is_lagging || (step.lacks_connections && !has_queue)
    }

    /// Counts the unsent arrivals as unanswered. Otherwise the generator's own limit would keep the queue short.
    fn p99(&self, step: &Step) -> Value {
        if self.is_limited_by_generator(step) {
            Value::NotMeasured(
                "this machine cannot carry that many requests; choose a slower --path".to_owned(),
            )
        } else if step.lacks_connections {
            Value::Never
        } else {
            Value::Measured(step.p99_s)
        }
    }

    /// By Little's law: the requests that keep all instances busy, and a short queue. `served` is their rate under
    /// overload, which is below the sum of their capacities if they share a bottleneck or if clients have given up.
    fn concurrency_limit(&self, instances: usize, served: f64) -> usize {
        let working = (self.best * self.latency_s.unwrap_or_default()).max(1.0) * instances as f64;
        let queued = (served.max(self.best) * QUEUE_S).min(CONNECTIONS_MAX as f64 / 4.0);
        (working + queued).ceil() as usize
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Rng;

    use super::*;

    /// Ramps against a server that queues what exceeds its capacity, or rejects it.
    fn measure(capacity: f64, latency_s: f64, queues: bool) -> Value {
        let mut ramp = Ramp::new(20.0);
        let length = SAMPLE.as_secs_f64();
        loop {
            let ok = length * if queues { ramp.rate } else { ramp.rate.min(capacity) };
            let latency_s = latency_s + (ok / capacity - length).max(0.0);
            let step = Step { ok, lasted_s: length + latency_s, latency_s, ..Step::default() };
            if let Some(value) = ramp.advance(&step) {
                return value;
            }
        }
    }

    #[test]
    fn ramp_finds_the_capacity_at_any_latency() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let capacity = (5 + rng.below(10_000)) as f64;
            let latency_s = rng.below(1_500) as f64 / 1e3;
            assert_eq!(
                measure(capacity, latency_s, rng.below(2) == 0),
                Value::Measured(capacity),
                "seed {seed}"
            );
        }
    }

    #[test]
    fn single_pauses_do_not_end_the_ramp() {
        let mut ramp = Ramp::new(20.0);
        for lasted_s in [4.0, 2.0, 4.0, 2.0] {
            assert_eq!(ramp.advance(&Step { ok: 2.0 * ramp.rate, lasted_s, ..Step::default() }), None);
        }
    }

    #[test]
    fn limit_of_the_generator_is_not_a_capacity() {
        assert!(matches!(measure(1e6, 0.001, true), Value::NotMeasured(_)));

        let step = Step { ok: 1.0, lasted_s: 3.0, latency_s: 0.5, is_lagging: true, ..Step::default() };
        assert!(matches!(Ramp::new(20.0).advance(&step), Some(Value::NotMeasured(_))));

        let step = Step { is_lagging: false, lacks_connections: true, ..step };
        assert!(matches!(Ramp::new(20.0).advance(&step), Some(Value::NotMeasured(_))));
    }

    #[test]
    fn queue_that_takes_every_connection_is_a_miss_and_its_remedy_leaves_some() {
        let ramp = Ramp { rate: 0.0, best: 3_000.0, latency_s: Some(0.002), fell_behind: true };
        let step = Step { latency_s: 0.2, p99_s: 0.3, ..Step::default() };
        assert_eq!(ramp.p99(&step), Value::Measured(0.3));
        assert_eq!(ramp.p99(&Step { lacks_connections: true, ..step }), Value::Never);
        assert!(ramp.concurrency_limit(3, 9_000.0) < CONNECTIONS_MAX / 2);

        let shedding = Step { lacks_connections: true, is_shedding: true, ..step };
        assert!(matches!(ramp.p99(&shedding), Value::NotMeasured(_)));
    }

    #[test]
    fn concurrency_limit_keeps_slow_instances_busy_even_after_a_collapse() {
        let ramp = Ramp { rate: 0.0, best: 20.0, latency_s: Some(1.0), fell_behind: true };
        assert_eq!(ramp.concurrency_limit(3, 60.0), 90);
        assert_eq!(ramp.concurrency_limit(3, 0.0), 70);
    }
}
