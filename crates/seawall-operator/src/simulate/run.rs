//! Steps a policy through a trace and measures the result.

use seawall_policy::Mono;
use seawall_policy::autoscale::{Core, INSTANCES_MAX, Observation, Policy};
use serde::Serialize;

use super::fleet::Fleet;
use super::model::Model;
use super::trace::{Trace, mean};
use super::{TICK, ticks};

/// Ticks between decisions, which is also the window of the metrics: Kubernetes' 15 s.
const INTERVAL: usize = 15 / TICK;
/// The first count leaves this utilization, so that the start does not count against a policy.
const INITIAL_UTILIZATION: f64 = 0.7;

#[derive(Debug, Clone, Default, Serialize)]
pub struct Outcome {
    pub policy: String,
    pub cost: f64,
    /// Including the time to start and to drain.
    pub instance_hours: f64,
    pub instances_min: u32,
    pub instances_max: u32,
    pub seconds_over_capacity: u64,
    /// The requests above capacity, as a share of all.
    pub share_over_capacity: f64,
    pub scale_outs: u64,
    pub scale_ins: u64,
    /// What limits the result's meaning.
    pub notes: Vec<String>,
    /// The running instances in each tick.
    #[serde(skip)]
    pub(super) running: Vec<u32>,
}

/// The baseline: always enough instances for the peak. Fails if no group can be that large.
pub fn fixed(trace: &Trace, model: &Model) -> Result<Outcome, String> {
    let count = ((trace.peak() / model.capacity).ceil() as u32).max(1);
    if count > INSTANCES_MAX {
        let peak = trace.peak();
        return Err(format!(
            "the peak of {peak:.0}/s needs more than {INSTANCES_MAX} instances; check --capacity"
        ));
    }
    let running = vec![count; trace.rates.len()];
    let outcome = Outcome { policy: "fixed at the peak".to_owned(), running, ..Outcome::default() };
    Ok(outcome.measure(trace, model, u64::from(count) * trace.rates.len() as u64))
}

/// Runs one policy. Fails if it does not scale, or needs a metric that a trace cannot give.
pub fn simulate(name: &str, policy: &Policy, trace: &Trace, model: &Model) -> Result<Outcome, String> {
    let metrics = policy.scaling_metrics();
    if !policy.scales() {
        return Err(format!("policy {name} only gives advice, so there is nothing to simulate"));
    }
    if let Some(metric) = metrics.iter().find(|metric| !Model::METRICS.contains(metric)) {
        return Err(format!(
            "policy {name} uses {metric}; a simulation has only {}",
            Model::METRICS.join(", ")
        ));
    }
    let mut core = Core::new(policy);
    let first =
        trace.rates.iter().flatten().next().map_or(0.0, |rate| rate / model.capacity / INITIAL_UTILIZATION);
    let mut fleet = Fleet::new((first.ceil() as u32).clamp(core.policy().min, core.policy().max));
    let mut outcome =
        Outcome { policy: name.to_owned(), notes: notes(policy, trace, model), ..Outcome::default() };
    let mut paid_ticks = 0;
    for tick in 0..trace.rates.len() {
        fleet.advance(tick);
        if tick % INTERVAL == 0 {
            let now = Mono((tick * TICK) as u64 * 1_000_000_000);
            let decision = core.step(now, &observe(&fleet, &metrics, trace, &outcome.running, model));
            let (from, to) = (decision.current, decision.desired);
            core.record_change(now, from, to);
            if to > from {
                fleet.add(to - from, tick + ticks(model.startup));
                outcome.scale_outs += 1;
            } else if to < from {
                fleet.remove(from - to, tick + ticks(policy.drain));
                outcome.scale_ins += 1;
            }
            fleet.advance(tick);
        }
        outcome.running.push(fleet.running);
        paid_ticks += u64::from(fleet.paid());
    }
    Ok(outcome.measure(trace, model, paid_ticks))
}

/// The fleet as it is now, with the metrics of one interval that ended `metric_delay` ago.
fn observe(fleet: &Fleet, metrics: &[&str], trace: &Trace, running: &[u32], model: &Model) -> Observation {
    let mut group = Observation::new(fleet.running + fleet.starting());
    (group.running, group.starting) = (fleet.running, fleet.starting());
    let end = running.len().saturating_sub(ticks(model.metric_delay));
    let window = end.saturating_sub(INTERVAL)..end;
    let Some(rate) = mean(&trace.rates[window.clone()]) else { return group };
    let then = &running[window];
    let instances = then.iter().copied().map(f64::from).sum::<f64>() / then.len() as f64;
    // Instances that have started since then have no metrics yet.
    let reporting = then.iter().copied().fold(fleet.running, u32::min);
    let load = rate / (instances * model.capacity);
    metrics
        .iter()
        .fold(group, |group, metric| group.with(metric, model.reading(metric, load, instances, reporting)))
}

fn notes(policy: &Policy, trace: &Trace, model: &Model) -> Vec<String> {
    let (needed, mut notes) = ((trace.peak() / model.capacity).ceil().max(1.0), Vec::new());
    if needed > f64::from(policy.max) {
        notes.push(format!(
            "the peak needs {needed} instances, but the maximum is {}; raise it with --max",
            policy.max
        ));
    }
    if f64::from(policy.min) > needed {
        notes.push(format!(
            "the minimum is {} instances, but the peak needs only {needed}; lower it with --min",
            policy.min
        ));
    }
    if policy.scaling_metrics().contains(&"memory") {
        notes.push("memory is not simulated and stays at 0".to_owned());
    }
    if policy.forecast.as_ref().is_some_and(|forecast| forecast.season.as_secs() >= trace.seconds()) {
        notes.push("the forecast has no effect, because the trace is not longer than one season".to_owned());
    }
    notes
}

impl Outcome {
    fn measure(mut self, trace: &Trace, model: &Model, paid_ticks: u64) -> Outcome {
        let (mut all, mut excess) = (0.0, 0.0);
        for (rate, running) in trace.rates.iter().zip(&self.running) {
            let Some(rate) = rate else { continue };
            let over = rate - f64::from(*running) * model.capacity;
            all += rate;
            // Averaging leaves rounding errors in a rate that equals the capacity.
            if over > rate * 1e-9 {
                excess += over;
                self.seconds_over_capacity += TICK as u64;
            }
        }
        self.share_over_capacity = if all > 0.0 { excess / all } else { 0.0 };
        self.instance_hours = paid_ticks as f64 * TICK as f64 / 3_600.0;
        self.cost = self.instance_hours * model.price;
        self.instances_min = self.running.iter().copied().min().unwrap_or(0);
        self.instances_max = self.running.iter().copied().max().unwrap_or(0);
        self
    }

    /// The share over capacity as a percentage. One that is not zero never looks like zero.
    pub fn percent_over_capacity(&self) -> String {
        match self.share_over_capacity * 100.0 {
            0.0 => "0%".to_owned(),
            ..0.001 => "<0.001%".to_owned(),
            percent => format!("{percent:.3}%"),
        }
    }
}
