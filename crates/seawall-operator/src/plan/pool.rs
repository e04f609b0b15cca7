//! Sizes a pool of equal instances, and judges a given size.

use serde::Serialize;

use super::units::{Bytes, number, percent, round_up};

/// The largest pool. Erlang's formula takes a step per instance.
const INSTANCES_MAX: f64 = 1e6;

#[derive(Debug, Clone)]
pub(super) struct Resource {
    pub(super) name: &'static str,
    pub(super) load: f64,
    /// Of one instance.
    pub(super) capacity: f64,
    pub(super) source: String,
}

impl Resource {
    /// The highest planned utilization. Memory grows slowly and network bursts are sharp.
    fn ceiling(&self) -> f64 {
        match self.name {
            "memory" => 0.8,
            "Gbit/s" => 0.6,
            _ => 0.7,
        }
    }

    pub(super) fn show(&self, value: f64) -> String {
        if matches!(self.name, "memory" | "storage" | "entries") {
            Bytes(value).into()
        } else {
            number(value)
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Pool {
    pub(super) name: String,
    /// Not empty.
    pub(super) resources: Vec<Resource>,
    /// Replaces the resources' ceilings.
    pub(super) safety_factor: Option<f64>,
    /// Instances that may fail. `None` if each holds its own data, so that no other takes over its load.
    pub(super) spare: Option<u32>,
    pub(super) regions: u32,
    /// How many such pools there are: one per shard, or one per copy.
    pub(super) copies: u32,
    pub(super) price: Option<f64>,
}

/// A number of instances under a load. Utilizations are those of the busiest resource; 1 is full.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Sizing {
    pub name: String,
    pub instances: u64,
    /// The resource or the requirement that decides the number.
    pub bound_by: String,
    pub utilization: Option<f64>,
    /// `None` where that does not apply. Infinite, and so `null` in JSON, if no instance is left.
    pub one_lost: Option<f64>,
    pub two_lost: Option<f64>,
    pub region_lost: Option<f64>,
    /// Erlang C: the share of requests that find every instance busy.
    pub wait_probability: Option<f64>,
    pub mean_wait_seconds: Option<f64>,
    pub monthly_cost: Option<f64>,
    /// How each number follows from the workload.
    pub formulas: Vec<String>,
}

impl Pool {
    /// The instances that `resource` would fill completely.
    fn filled(resource: &Resource) -> f64 {
        resource.load / resource.capacity
    }

    fn busiest(&self) -> f64 {
        self.resources.iter().map(Pool::filled).fold(0.0, f64::max)
    }

    /// Each requirement, with the instances that it needs before rounding and its formula.
    fn requirements(&self) -> Vec<(&'static str, f64, String)> {
        let for_resource = |resource: &Resource| {
            let (factor, margin) = match self.safety_factor {
                Some(factor) => (factor, format!("× {factor}")),
                None => (1.0 / resource.ceiling(), format!("÷ {}", percent(resource.ceiling()))),
            };
            let (load, capacity) = (resource.show(resource.load), resource.show(resource.capacity));
            (resource.name, Pool::filled(resource) * factor, format!("{load} ÷ {capacity} {margin}"))
        };
        let mut all: Vec<_> = self.resources.iter().map(for_resource).collect();
        let (busiest, regions) = (self.busiest(), f64::from(self.regions));
        if let Some(spare) = self.spare.filter(|spare| *spare > 0) {
            // Even without load, one must be left.
            let full = round_up(busiest).max(1.0);
            all.push(("spare", full + f64::from(spare), format!("{full} full + {spare}")));
        }
        if self.regions > 1 {
            let formula = format!("{} full × {regions} ÷ {}", number(busiest), regions - 1.0);
            all.push(("region loss", busiest * regions / (regions - 1.0), formula));
        }
        all
    }

    /// The fewest instances that meet every requirement, the same number in each region.
    pub(super) fn size(&self) -> Result<(u32, Sizing), String> {
        let requirements = self.requirements();
        // Of equal counts, the first is a resource.
        let highest = requirements.iter().rev().max_by(|a, b| {
            let is_resource = |name: &str| self.resources.iter().any(|resource| resource.name == name);
            let key = |(name, needed, _): &(&str, f64, String)| (round_up(*needed) as u64, is_resource(name));
            key(a).cmp(&key(b)).then(a.1.total_cmp(&b.1))
        });
        let (bound_by, needed) = highest.map_or(("", 0.0), |(name, needed, _)| (name, *needed));
        let regions = f64::from(self.regions);
        let count = (round_up(needed).max(1.0) / regions).ceil() * regions;
        if count > INSTANCES_MAX {
            return Err(format!("{} would need {} instances; check the units", self.name, number(count)));
        }
        let mut sizing = Sizing { bound_by: bound_by.to_owned(), ..self.judge(count as u32) };
        let mut formulas: Vec<_> = requirements
            .iter()
            .map(|(name, needed, formula)| format!("{name}: {formula} = {}", number(*needed)))
            .collect();
        let multiple = if self.regions > 1 { format!(" to a multiple of {regions}") } else { String::new() };
        let copies = if self.copies > 1 {
            format!(", × {} = {}", self.copies, sizing.instances)
        } else {
            String::new()
        };
        formulas.push(format!("instances: the largest, rounded up{multiple} = {count}{copies}"));
        sizing.formulas.splice(..0, formulas);
        Ok((count as u32, sizing))
    }

    /// What happens with `count` instances.
    pub(super) fn judge(&self, count: u32) -> Sizing {
        let (busiest, n, mut formulas) = (self.busiest(), f64::from(count), Vec::new());
        let mut without = |label: &str, lost: f64| {
            let left = (n - lost).max(0.0);
            let share = if left > 0.0 { busiest / left } else { f64::INFINITY };
            let result = if left > 0.0 { percent(share) } else { "down".to_owned() };
            formulas.push(format!("{label}: {} ÷ {left} = {result}", number(busiest)));
            share
        };
        let instances = u64::from(count) * u64::from(self.copies);
        let mut sizing = Sizing {
            name: self.name.clone(),
            instances,
            bound_by: self.tightest().map_or("", |(resource, _)| resource.name).to_owned(),
            utilization: Some(without("utilization", 0.0)),
            one_lost: self.spare.map(|_| without("one lost", 1.0)),
            two_lost: self.spare.map(|_| without("two lost", 2.0)),
            region_lost: (self.regions > 1)
                .then(|| without("region lost", (n / f64::from(self.regions)).ceil())),
            monthly_cost: self.price.map(|price| price * instances as f64),
            ..Sizing::default()
        };
        let rate = self.resources.iter().find(|resource| matches!(resource.name, "requests" | "reads"));
        if let Some(rate) = rate.filter(|_| self.spare.is_some()) {
            let (offered, probability) = (Pool::filled(rate), erlang_c(count, Pool::filled(rate)));
            sizing.wait_probability = Some(probability);
            sizing.mean_wait_seconds = (offered < n).then(|| probability / (n * rate.capacity - rate.load));
            let mean = sizing.mean_wait_seconds.map_or("the queue grows without end".to_owned(), |seconds| {
                let (capacity, load) = (number(rate.capacity), number(rate.load));
                format!("mean wait: that ÷ ({n} × {capacity} − {load}) = {} ms", number(seconds * 1e3))
            });
            formulas.push(format!(
                "wait: Erlang C({n}, {}) = {}; {mean}",
                number(offered),
                percent(probability)
            ));
        }
        formulas.extend(
            self.price
                .zip(sizing.monthly_cost)
                .map(|(price, cost)| format!("cost: {instances} × {price} = {}", number(cost))),
        );
        Sizing { formulas, ..sizing }
    }

    /// The resource that needs the most instances, and how many.
    fn tightest(&self) -> Option<(&Resource, f64)> {
        let needs = self
            .resources
            .iter()
            .zip(self.requirements())
            .map(|(resource, (_, needed, _))| (resource, needed));
        needs.max_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// The multiple of the load up to which `count` instances meet every requirement.
    pub(super) fn lasts_until(&self, count: u32) -> f64 {
        let n = f64::from(count);
        let region = if self.regions > 1 { (n / f64::from(self.regions)).ceil() } else { 0.0 };
        let survivors = (n - region.max(f64::from(self.spare.unwrap_or(0)))).max(0.0);
        let for_failures = if survivors > 0.0 { survivors / self.busiest() } else { 0.0 };
        self.tightest().map_or(f64::INFINITY, |(_, needed)| n / needed).min(for_failures)
    }
}

/// The probability of waiting in an M/M/c queue, from Erlang B's recurrence, which does not overflow.
fn erlang_c(servers: u32, offered: f64) -> f64 {
    let n = f64::from(servers);
    if offered >= n {
        return 1.0;
    }
    let blocking = (1..=servers).fold(1.0, |b, k| offered * b / (f64::from(k) + offered * b));
    blocking / (1.0 - offered / n * (1.0 - blocking))
}
