//! Assembles a plan: what runs now, and what is needed now and under growth.

use seawall_net::systems;
use serde::Serialize;

use super::components::Builder;
use super::pool::{Pool, Sizing};
use super::units::{number, percent};
use super::workload::{Service, Workload, within};

/// A month of 30 days.
const MONTH_SECONDS: f64 = 30.0 * 86_400.0;

#[derive(Debug, Clone, Default, Serialize)]
pub struct Plan {
    /// The parts whose present size is known, under today's load.
    pub running: Vec<Sizing>,
    /// Today first.
    pub horizons: Vec<Horizon>,
    /// What to do, and by when.
    pub notes: Vec<String>,
    /// Each capacity, with its source.
    pub capacities: Vec<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Horizon {
    pub name: String,
    /// The load as a multiple of today's.
    pub growth: f64,
    pub components: Vec<Sizing>,
    /// `None` unless every component has a price.
    pub monthly_cost: Option<f64>,
    pub cost_per_million_requests: Option<f64>,
}

pub fn plan(workload: &Workload) -> Result<Plan, String> {
    workload.check()?;
    let mut plan = Plan::default();
    for (name, growth) in horizons(workload) {
        let builder = Builder { workload, growth };
        let mut components = Vec::new();
        for service in &workload.service {
            components.push(builder.service(service)?.size()?.1);
        }
        for database in &workload.database {
            let (count, shards) = builder.shards(database)?.size()?;
            components.extend([shards, builder.replicas(database, count)?.size()?.1]);
        }
        for cache in &workload.cache {
            components.push(builder.cache(cache)?.size()?.1);
        }
        if let Some(history) = &workload.history {
            components.push(builder.history(history)?.size()?.1);
        }
        components.extend(workload.registry.as_ref().map(|registry| builder.registry(registry)).transpose()?);
        let monthly_cost: Option<f64> = components.iter().map(|sizing| sizing.monthly_cost).sum();
        let millions = workload.mean_requests.map(|rate| rate * growth * MONTH_SECONDS / 1e6);
        let cost_per_million_requests = monthly_cost.zip(millions).map(|(cost, millions)| cost / millions);
        plan.horizons.push(Horizon { name, growth, components, monthly_cost, cost_per_million_requests });
    }
    plan.review_today(workload)?;
    Ok(plan)
}

fn horizons(workload: &Workload) -> Vec<(String, f64)> {
    let mut horizons = vec![("now".to_owned(), 1.0)];
    let multiple = |factor: &f64| (format!("at {factor} × the load"), *factor);
    match (&workload.growth, workload.yearly_growth) {
        (Some(factors), _) => horizons.extend(factors.iter().map(multiple)),
        (None, Some(rate)) => {
            horizons.extend([(1, "1 year"), (3, "3 years"), (5, "5 years")].map(|(years, name)| {
                let factor = (1.0 + rate).powi(years);
                (format!("in {name}, at {} × the load", number(factor)), factor)
            }))
        }
        (None, None) => horizons.extend([2.0, 10.0].iter().map(multiple)),
    }
    horizons
}

impl Plan {
    /// Lists services whose utilization is unknown.
    pub fn add_unsized(&mut self, services: &[Service]) {
        let row = |service: &Service| Sizing {
            name: service.name.clone(),
            instances: u64::from(service.instances.unwrap_or(0)),
            bound_by: "unknown".to_owned(),
            ..Sizing::default()
        };
        self.running.splice(..0, services.iter().map(row));
    }

    /// Names the capacities, and compares what runs with what is needed.
    fn review_today(&mut self, workload: &Workload) -> Result<(), String> {
        let today = Builder { workload, growth: 1.0 };
        let mut names =
            workload.service.iter().map(|s| &s.name).chain(workload.database.iter().map(|d| &d.name));
        if names.any(String::is_empty) || workload.cache.iter().any(|cache| cache.name.is_empty()) {
            return Err("give each service, database and cache a name".to_owned());
        }
        for service in &workload.service {
            let system = service.system.as_ref().unwrap_or(&service.name);
            let has_ring = systems::find(system.as_str()).is_some_and(|system| system.has_owners);
            self.review(workload, &today.service(service)?, service.instances, has_ring)?;
        }
        for database in &workload.database {
            let shards = today.shards(database)?;
            self.review(workload, &shards, database.shards, true)?;
            let count = database.shards.map_or_else(|| shards.size().map(|(count, _)| count), Ok)?;
            self.review(workload, &today.replicas(database, count)?, database.replicas, false)?;
            self.notes.extend(database.describe_caches());
        }
        if let Some(history) = &workload.history {
            self.review(workload, &today.history(history)?, None, true)?;
        }
        workload
            .cache
            .iter()
            .try_for_each(|cache| self.review(workload, &today.cache(cache)?, cache.partitions, true))
    }

    /// `moves_keys`: whether growing the pool moves data between its instances.
    fn review(
        &mut self,
        workload: &Workload,
        pool: &Pool,
        running: Option<u32>,
        moves_keys: bool,
    ) -> Result<(), String> {
        let name = &pool.name;
        for resource in &pool.resources {
            let capacity = resource.show(resource.capacity);
            self.capacities
                .push(format!("{name}, {}: {capacity} per instance ({})", resource.name, resource.source));
        }
        let (needed, sizing) = pool.size()?;
        if sizing.utilization > Some(0.95) {
            self.notes.push(format!("{name}: the plan leaves no headroom; raise the safety factor"));
        }
        let Some(running) = running else { return Ok(()) };
        within(&format!("{name}: the running count"), Some(running.into()), 1.0, 1e6)?;
        self.running.push(pool.judge(running));
        let limit = pool.lasts_until(running);
        if needed > running {
            let added = u64::from(needed - running) * u64::from(pool.copies);
            // With consistent hashing only the new instances' share moves.
            let moved = percent(f64::from(needed - running) / f64::from(needed));
            let moves = if moves_keys { format!("; that moves {moved} of the keys") } else { String::new() };
            self.notes.push(format!("{name}: add {added} now, for {}{moves}", sizing.bound_by));
        } else if limit < 1_000.0 {
            let months = workload.yearly_growth.map(|rate| 12.0 * limit.ln() / rate.ln_1p());
            let when =
                months.map_or(String::new(), |months| format!(", which is reached in {months:.0} months"));
            self.notes.push(format!("{name}: enough for {} × the load{when}", number(limit)));
        }
        Ok(())
    }
}
