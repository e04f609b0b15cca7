//! A backup location's own clock, which measures the ages of its backups.
//!
//! It adds up the time that its writers' monotonic clocks prove to have passed, so it never runs fast. It stands still
//! while the writer's machine is off, and between one machine's last write and another's first.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A reading of the location's clock, and of the uptime of the machine that took it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Elapsed {
    pub(super) ms: i64,
    /// A hash, since the machine's id is confidential.
    machine: Option<u64>,
    boot: Option<String>,
    uptime_ms: i64,
}

impl Elapsed {
    /// Sets the clock to `ms`, now and on this machine.
    pub(super) fn starting_at(ms: i64) -> Elapsed {
        let machine = std::fs::read_to_string("/etc/machine-id").ok().filter(|id| !id.trim().is_empty());
        let uptime_ms = seawall_net::clock::uptime().as_millis() as i64;
        Elapsed { ms, machine: machine.map(hash), boot: seawall_store::claim::boot_id(), uptime_ms }
    }

    /// A new reading. The caller knows that `at_least` has passed since this one.
    pub(super) fn read_again(&self, at_least: Duration) -> Elapsed {
        let mut now = Elapsed::starting_at(self.ms);
        now.ms += now.proven_since(self).max(at_least.as_millis() as i64);
        now
    }

    fn proven_since(&self, earlier: &Elapsed) -> i64 {
        match (&self.boot, &earlier.boot) {
            (Some(boot), Some(before)) if boot == before => self.uptime_ms - earlier.uptime_ms,
            (Some(_), Some(_)) if self.machine.is_some() && self.machine == earlier.machine => self.uptime_ms,
            _ => 0,
        }
    }
}

/// May differ between builds.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uptime_of_the_same_machine_counts() {
        let reading =
            |machine, boot: &str, uptime_ms| Elapsed { ms: 0, machine, boot: Some(boot.into()), uptime_ms };
        for (before, after, boot, proven) in [
            (None, None, "a", 20),
            (Some(1), Some(1), "b", 120),
            (Some(1), Some(2), "b", 0),
            (None, None, "b", 0),
        ] {
            assert_eq!(reading(after, boot, 120).proven_since(&reading(before, "a", 100)), proven);
        }
    }
}
