//! Derives a workload from the operator's series.

use std::time::Duration;

use seawall_net::systems::SHARDED;
use seawall_policy::Wall;

use super::published::{Published, SERVICES};
use super::units::{Bytes, number};
use super::workload::{Database, Instance, Registry, Service, Workload};
use crate::collect::Cluster;
use crate::inventory::query;
use crate::tsdb::{Sample, Tsdb};

/// A range in minutes, and the age in hours up to which the thinned series have two samples in it.
const RANGES: [(u64, u64); 4] = [(1, 1), (5, 6), (20, 24), (120, 192)];
/// Requests per second and instance below which background work dominates the CPU time.
const MEASURABLE_RATE: f64 = 50.0;

/// Matches the counters of what counts as a request.
fn request_matcher() -> String {
    let systems = Vec::from_iter(SHARDED.iter().map(|system| system.name)).join("|");
    let others = "seawall_graph_resp_commands_total|seawall_balancer_requests_total";
    format!(r#"__name__=~"seawall_({systems})_http_requests_total|{others}""#)
}

/// The highest value in the window, with its time and the range that replaced `RANGE`.
struct Peak {
    value: f64,
    at: Wall,
    range: String,
}

pub(super) struct Series<'a> {
    pub(super) tsdb: &'a Tsdb,
    pub(super) now: Wall,
    pub(super) window: Duration,
}

/// The peaks of the last `window`, and a note for each system that has no series.
pub(super) fn measure(
    cluster: &Cluster,
    tsdb: &Tsdb,
    now: Wall,
    window: Duration,
) -> (Workload, Vec<String>) {
    let (series, mut workload, mut notes) = (Series { tsdb, now, window }, Workload::default(), Vec::new());
    let mut systems = Vec::new();
    for published in
        SERVICES.iter().filter(|published| cluster.instances_of(published.system).next().is_some())
    {
        let system = published.system;
        let serving = cluster.instances_of(system).filter(|instance| instance.health.is_serving()).count();
        match series.service(published) {
            Some(service) => workload
                .service
                .push(Service { instances: (serving > 0).then_some(serving as u32), ..service }),
            None => notes.push(format!("{system} is left out: the operator has no metrics from it yet")),
        }
        systems.push(system);
    }
    workload.database = series.databases(&systems);
    let has_registry = cluster.instances_of("registry").next().is_some();
    let registrations = series.peak("max(seawall_registry_instances)").filter(|_| has_registry);
    let requests = series.peak("sum(rate(seawall_registry_http_requests_total[RANGE]))");
    workload.registry = registrations.zip(requests).map(|(registrations, requests)| Registry {
        registrations: registrations.value,
        requests: requests.value,
        price: None,
    });
    (workload, notes)
}

impl Series<'_> {
    /// The highest total rate of the counters that `selector` matches.
    pub(super) fn peak_rate(&self, selector: &str) -> Option<f64> {
        self.peak(&format!("sum(rate({selector}[RANGE]))")).map(|peak| peak.value)
    }

    fn peak(&self, text: &str) -> Option<Peak> {
        let peaks = RANGES.into_iter().filter_map(|(minutes, hours)| {
            let (range, step) = (format!("{minutes}m"), Duration::from_secs(minutes * 30));
            // A whole number of steps, so that the last one is now.
            let steps = self.window.as_secs().min(hours * 3_600) / step.as_secs();
            let start = Wall(self.now.0 - (steps * step.as_secs() * 1_000) as i64);
            // A longer range would reach back beyond the window.
            let expr = text.replace("[RANGE]", &format!("[{range}]")).parse().ok().filter(|_| steps >= 2)?;
            let points = self.tsdb.query_range(&expr, start, self.now, step).ok()?.pop()?.points;
            let (at, value) = points
                .into_iter()
                .filter(|(_, value)| value.is_finite())
                .max_by(|a, b| a.1.total_cmp(&b.1))?;
            Some(Peak { value: (value * 100.0).round() / 100.0, at, range })
        });
        peaks.rev().max_by(|a, b| a.value.total_cmp(&b.value))
    }

    fn service(&self, published: &Published) -> Option<Service> {
        let system = published.system;
        let own = format!(r#"{{system="{system}"}}"#);
        // The CPU time is always there, whereas a counter with labels appears with the first request.
        let cpu = self.peak(&format!("sum(rate(process_cpu_seconds_total{own}[RANGE]))"))?;
        let requests =
            self.peak(&format!(r#"sum(rate({{{},system="{system}"}}[RANGE]))"#, request_matcher()));
        let requests = requests.unwrap_or(Peak { value: 0.0, ..cpu });
        let now = |text: String| query(self.tsdb, &text, self.now).first().map(|sample| sample.value);
        let cpu_micros = self.cpu_micros(system, &requests);
        let memory = now(format!("min(process_memory_max_bytes{own})")).map(Bytes);
        let cached = self.peak(&format!("sum(seawall_{system}_cache_bytes)")).filter(|_| memory.is_some());
        let source = cpu_micros.map(|_| {
            format!(
                "measured over {} at {}, at {} requests/s",
                requests.range,
                requests.at,
                number(requests.value)
            )
        });
        Some(Service {
            name: system.to_owned(),
            requests: Some(requests.value),
            connections: self.peak(&format!("sum(seawall_chat_connections{own})")).map(|peak| peak.value),
            instance: Instance {
                cores: now(format!("min(process_cpu_cores{own})")),
                cpu_micros,
                memory: memory.filter(|_| cached.is_some()),
                source: source.or(cached.as_ref().map(|_| "the process's limit".to_owned())),
                ..Instance::default()
            },
            memory: cached.map(|peak| Bytes(peak.value)),
            ..Service::default()
        })
    }

    /// CPU time per request at the peak. Systems in one process report the same CPU time, which is divided
    /// among them by their requests and published costs.
    fn cpu_micros(&self, system: &str, peak: &Peak) -> Option<f64> {
        let at_peak = |text: &str| query(self.tsdb, &text.replace("RANGE", &peak.range), peak.at);
        let requests =
            at_peak(&format!("sum by (instance, host, system) (rate({{{}}}[RANGE]))", request_matcher()));
        let (cpu, memory) =
            (at_peak("rate(process_cpu_seconds_total[RANGE])"), at_peak("process_resident_memory_bytes"));
        let value_of = |samples: &[Sample], of: &Sample| {
            samples
                .iter()
                .find(|sample| sample.labels.get("instance") == of.labels.get("instance"))
                .map(|s| s.value)
        };
        let is_near = |samples: &[Sample], a: &Sample, b: &Sample| {
            value_of(samples, a)
                .zip(value_of(samples, b))
                .is_some_and(|(a, b)| (a - b).abs() <= 0.1 * a.max(b))
        };
        let is_own = |sample: &Sample| sample.labels.get("system") == Some(system);
        let weight = |sample: &Sample| {
            let published = sample.labels.get("system").and_then(super::published::service);
            sample.value * published.map_or(0.0, |published| published.micros)
        };
        let (mut seconds, mut rate, mut instances) = (0.0, 0.0, 0.0);
        for own in requests.iter().filter(|sample| is_own(sample) && sample.value > 0.0) {
            // No metric names the process, but two processes hardly agree in both CPU time and memory.
            let neighbours = requests.iter().filter(|other| {
                let is_on_host = other.labels.get("host") == own.labels.get("host");
                !is_own(other) && is_on_host && is_near(&cpu, own, other) && is_near(&memory, own, other)
            });
            seconds +=
                value_of(&cpu, own)? * weight(own) / (weight(own) + neighbours.map(weight).sum::<f64>());
            (rate, instances) = (rate + own.value, instances + 1.0);
        }
        (seconds > 0.0 && rate >= MEASURABLE_RATE * instances).then(|| (seconds / rate * 1e8).round() / 100.0)
    }

    /// One for each system. The store counts its operations per process, so if systems share one, they are planned as
    /// one database.
    fn databases(&self, systems: &[&str]) -> Vec<Database> {
        let readers = |system: &str, matcher: &str, names: &str| {
            format!(r#"seawall_store_readers{{system="{system}",shard{matcher}"({names})-[0-9]+"}} > 0"#)
        };
        let is_shared = |system: &&str| {
            !query(self.tsdb, &readers(system, "!~", &format!("{system}|analytics")), self.now).is_empty()
        };
        if systems.iter().any(is_shared) {
            let once_per_process = "[RANGE]) and on (instance) seawall_process_primary == 1";
            return self.database("shared", once_per_process, None).into_iter().collect();
        }
        let own = |system: &&str| {
            let shards = format!("max(count by (instance) ({}))", readers(system, "=~", system));
            let shards = query(self.tsdb, &shards, self.now).first().map(|sample| sample.value as u32);
            self.database(system, &format!(r#"{{system="{system}"}}[RANGE])"#), shards)
        };
        systems.iter().filter_map(own).collect()
    }

    /// `selection` follows a counter's name in `rate(`. `None` below one operation per second, which needs no plan.
    fn database(&self, name: &str, selection: &str, shards: Option<u32>) -> Option<Database> {
        let rate = |counter: &str| format!("sum(rate(seawall_store_{counter}_total{selection})");
        let writes = self.peak(&rate("batches"))?.value;
        let reads = self.peak(&format!("{} + {}", rate("reads"), rate("standby_reads")))?.value;
        (reads + writes >= 1.0).then(|| Database {
            name: name.to_owned(),
            reads: Some(reads),
            writes: Some(writes),
            shards,
            ..Database::default()
        })
    }
}
