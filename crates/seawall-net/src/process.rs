//! Process metrics (version, CPU, memory, open files, disk, network), under the standard Prometheus names where those exist.
//!
//! They are read from `/proc` on each scrape and cost nothing otherwise. Values that the kernel does not
//! provide are omitted.

use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::thread::available_parallelism;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use seawall_policy::{Clock, Mono};

use crate::clock::SystemClock;
use crate::load::cpu_seconds;
use crate::telemetry::{Family, Gauge};

/// How long other systems may use a reading. The operator scrapes all systems of a process at once.
const SHARED_FOR: Duration = Duration::from_millis(100);

static CLOCK: LazyLock<SystemClock> = LazyLock::new(SystemClock::new);
static LATEST: Mutex<Option<Arc<Reading>>> = Mutex::new(None);

/// The process metrics. Add them to a system's `/metrics` with
/// [`Scope::attach`](crate::telemetry::Scope::attach).
#[must_use]
pub fn metrics() -> Registry {
    let mut registry = Registry::default();
    let build = Family::<[(&str, &str); 1], Gauge>::default();
    build.get_or_create(&[("version", env!("CARGO_PKG_VERSION"))]).set(1);
    registry.register("seawall_build_info", "Always 1, with the version as a label", build);
    registry.register_collector(Box::<Process>::default());
    registry
}

/// The values that are expensive to read.
#[derive(Debug)]
struct Reading {
    at: Mono,
    cores: i64,
    memory_max: Option<i64>,
    status: String,
    io: String,
    network: Option<[u64; 2]>,
}

impl Reading {
    fn take(at: Mono) -> Reading {
        Reading {
            at,
            cores: available_parallelism().map_or(1, |n| n.get() as i64),
            memory_max: memory_max(),
            status: read("/proc/self/status"),
            io: read("/proc/self/io"),
            network: network(&read("/proc/self/net/netstat")),
        }
    }
}

#[derive(Debug, Default)]
struct Process {
    reported: Mutex<Weak<Reading>>,
}

impl Process {
    /// The latest reading, unless it is old or this system has reported it already.
    fn reading(&self, latest: &Mutex<Option<Arc<Reading>>>, now: Mono) -> Arc<Reading> {
        let mut latest = latest.lock().unwrap_or_else(PoisonError::into_inner);
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        latest.take_if(|reading| {
            now.since(reading.at) >= SHARED_FOR || reported.ptr_eq(&Arc::downgrade(reading))
        });

        let reading = latest.get_or_insert_with(|| Arc::new(Reading::take(now))).clone();
        *reported = Arc::downgrade(&reading);
        reading
    }
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut put = |name: &str, help: &str, metric: &dyn EncodeMetric| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        };
        put("process_cpu_seconds", "User and system CPU time spent", &ConstCounter::new(cpu_seconds()))?;
        let reading = self.reading(&LATEST, CLOCK.now());
        put("process_cpu_cores", "CPU cores available to the process", &ConstGauge::new(reading.cores))?;
        if let Some(resident) = field(&reading.status, "VmRSS:") {
            put("process_resident_memory_bytes", "Resident memory", &ConstGauge::new(resident * 1024))?;
        }
        if let Some(limit) = reading.memory_max {
            let help = "Memory available to the process: its cgroup limit, or physical memory";
            put("process_memory_max_bytes", help, &ConstGauge::new(limit))?;
        }
        if let Some(open) = open_files() {
            put("process_open_fds", "Open file descriptors", &ConstGauge::new(open))?;
        }
        if let Some(limit) = getrlimit(Resource::Nofile).current {
            put("process_max_fds", "Limit on open file descriptors", &ConstGauge::new(limit))?;
        }
        for (key, name, help) in [
            ("read_bytes:", "process_disk_read_bytes", "Bytes fetched from disks"),
            ("write_bytes:", "process_disk_written_bytes", "Bytes sent to disks"),
        ] {
            if let Some(bytes) = field(&reading.io, key) {
                put(name, help, &ConstCounter::new(bytes as u64))?;
            }
        }
        if let Some([received, sent]) = reading.network {
            let help = "Bytes received over the network";
            put("process_network_receive_bytes", help, &ConstCounter::new(received))?;
            put("process_network_transmit_bytes", "Bytes sent over the network", &ConstCounter::new(sent))?;
        }
        Ok(())
    }
}

/// Since Linux 6.2 the directory's size is the count, which saves listing 100,000 sockets.
fn open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Empty if the file is missing or unreadable.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Parses the number on the line that starts with `key`.
fn field(text: &str, key: &str) -> Option<i64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

/// The memory limit in bytes: the minimum of physical memory and the limits of the cgroup (v2) and its
/// ancestors.
fn memory_max() -> Option<i64> {
    let physical = field(&read("/proc/meminfo"), "MemTotal:").map(|kib| kib * 1024);
    let groups = read("/proc/self/cgroup");
    let own_group = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let ancestors = Path::new(own_group).ancestors();
    let group_limit = |group: &Path| {
        let max = Path::new("/sys/fs/cgroup").join(group).join("memory.max");
        fs::read_to_string(max).ok()?.trim().parse().ok()
    };
    ancestors.filter_map(group_limit).chain(physical).min()
}

/// Bytes received and sent over IP. One line holds the field names and the next their values.
fn network(netstat: &str) -> Option<[u64; 2]> {
    let mut lines = netstat.lines().filter(|line| line.starts_with("IpExt:"));
    let (names, numbers) = (lines.next()?.split_whitespace(), lines.next()?.split_whitespace());
    let fields: Vec<_> = names.zip(numbers).collect();
    let number = |name| fields.iter().find(|(known, _)| *known == name)?.1.parse().ok();
    Some([number("InOctets")?, number("OutOctets")?])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Scope;

    #[test]
    fn process_metrics_are_exported() {
        let scope = Scope::new("links");
        scope.attach(metrics());
        let text = scope.encode();
        for name in [
            "process_cpu_seconds_total",
            "process_cpu_cores",
            "process_open_fds",
            "process_max_fds",
            "process_resident_memory_bytes",
            "process_memory_max_bytes",
            "process_network_receive_bytes_total",
        ] {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
            assert!(value.is_some_and(|value| value >= 0.0), "{name}: {text}");
        }
    }

    #[test]
    fn systems_share_a_recent_reading_once() {
        let latest = Mutex::default();
        let systems = [Process::default(), Process::default()];
        let at = |ms| Mono(0) + Duration::from_millis(ms);
        for (system, now, read_at) in [(0, 0, 0), (1, 10, 0), (1, 20, 20), (0, 120, 120)] {
            assert_eq!(systems[system].reading(&latest, at(now)).at, at(read_at), "at {now} ms");
        }
    }

    #[test]
    fn proc_fields_are_parsed_by_name() {
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 90\n";
        assert_eq!(network(netstat), Some([70, 90]));
        assert_eq!(network("IpExt: InOctets\n"), None);
        assert_eq!(field("VmPeak: 5 kB\nVmRSS:\t  123 kB\n", "VmRSS:"), Some(123));
        assert_eq!(field("VmRSS: x", "VmRSS:"), None);
    }
}
