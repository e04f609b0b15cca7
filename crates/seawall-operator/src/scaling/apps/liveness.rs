//! Finds the hosts whose reports have stopped changing.
//!
//! It compares no clocks of different hosts, and counts only time during which the registry could be read.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Spans a restart of Seawall. With an election before it and a start after it, a share moves within 30 s.
const LOST_AFTER: Duration = Duration::from_secs(12);
/// In a longer gap between two reads, the other hosts may have been unable to write.
const GAP_MAX: Duration = Duration::from_secs(3);

struct Silence {
    version: u64,
    length: Duration,
}

#[derive(Default)]
pub(super) struct Liveness {
    hosts: BTreeMap<String, Silence>,
    last_read: Mono,
}

impl Liveness {
    /// Takes the version of each host's report, and returns the hosts that are lost.
    pub(super) fn observe(&mut self, now: Mono, versions: &BTreeMap<String, u64>) -> Vec<String> {
        let elapsed = now.since(self.last_read).min(GAP_MAX);
        self.last_read = now;

        self.hosts.retain(|host, silence| versions.get(host) == Some(&silence.version));
        for silence in self.hosts.values_mut() {
            silence.length += elapsed;
        }
        for (host, &version) in versions {
            self.hosts.entry(host.clone()).or_insert(Silence { version, length: Duration::ZERO });
        }

        let lost = self.hosts.iter().filter(|(_, silence)| silence.length >= LOST_AFTER);
        lost.map(|(host, _)| host.clone()).collect()
    }
}
