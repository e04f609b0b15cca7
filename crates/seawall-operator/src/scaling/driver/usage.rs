//! The CPU time and memory of each instance's process group, so that an application needs no metrics of its own.

use std::collections::BTreeMap;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use seawall_net::telemetry::Scope;

use super::procfs::{Stat, TICKS_PER_SECOND};
use super::table::Entry;

type Labels = [(&'static str, String); 2];
pub(super) type Samples = BTreeMap<Labels, Sample>;

pub(super) struct Sample {
    cpu_ticks: u64,
    resident_bytes: u64,
}

/// Blocks.
pub(super) fn measure(mut entries: Vec<Entry>) -> Samples {
    entries.retain(|entry| entry.spec.is_foreign && !entry.has_exited);
    let all = if entries.is_empty() { Vec::new() } else { Stat::all() };

    let mut samples = Samples::new();
    for Entry { spec, identity, .. } in entries {
        let members = identity.members_among(&all);
        let sample = Sample {
            cpu_ticks: members.iter().map(|member| member.cpu_ticks).sum(),
            resident_bytes: members.iter().filter_map(Stat::resident_bytes).sum(),
        };
        let backend = if spec.is_worker() { spec.id } else { spec.addr.to_string() };
        samples.insert([("app", spec.group), ("backend", backend)], sample);
    }
    samples
}

pub(super) struct Usage {
    cpu: Family<Labels, Counter<f64>>,
    memory: Family<Labels, Gauge>,
    last: Samples,
}

impl Usage {
    pub(super) fn new(scope: &Scope) -> Usage {
        let usage = Usage {
            cpu: scope.metric("app_cpu_seconds", "CPU time of an instance's processes", Family::default),
            memory: scope.gauges("app_memory_bytes", "Resident memory of an instance's processes"),
            last: Samples::new(),
        };
        // The families outlive a reload.
        usage.cpu.clear();
        usage.memory.clear();
        usage
    }

    pub(super) fn publish(&mut self, samples: Samples) {
        for (labels, sample) in &samples {
            // The sum falls when a member exits that no other member reaps.
            let before = self.last.remove(labels).map_or(0, |last| last.cpu_ticks);
            let ticks = sample.cpu_ticks.saturating_sub(before);
            self.cpu.get_or_create(labels).inc_by(ticks as f64 / TICKS_PER_SECOND);
            self.memory.get_or_create(labels).set(sample.resident_bytes as i64);
        }

        for ended in self.last.keys() {
            self.cpu.remove(ended);
            self.memory.remove(ended);
        }
        self.last = samples;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_never_falls_and_ends_with_its_instance() {
        let scope = Scope::new("operator");
        let mut usage = Usage::new(&scope);
        let labels = [("app", "shop".to_owned()), ("backend", "a".to_owned())];

        for cpu_ticks in [200, 100, 150] {
            usage.publish(Samples::from([(labels.clone(), Sample { cpu_ticks, resident_bytes: 1 })]));
        }
        assert!(
            scope.encode().contains(r#"seawall_operator_app_cpu_seconds_total{app="shop",backend="a"} 2.5"#)
        );

        usage.publish(Samples::new());
        assert!(!scope.encode().contains("shop"));
    }
}
