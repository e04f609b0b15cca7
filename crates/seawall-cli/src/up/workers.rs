//! Chooses the number of worker threads of each system.

use super::System;
use crate::config::WORKERS_MAX;

/// `configured` is `up.workers`. The cores are those that the CPU affinity and the cgroup's quota allow.
pub(super) fn count(system: System, configured: usize) -> usize {
    choose(system, configured, std::thread::available_parallelism().map_or(1, usize::from))
}

fn choose(system: System, configured: usize, cores: usize) -> usize {
    match (configured, system) {
        // Its queries run on blocking threads. It takes this number for that of the processes which it starts.
        (0, System::Operator) => 1,
        (0, _) => cores.min(WORKERS_MAX),
        _ => configured,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn systems_use_every_core_unless_the_key_is_set() {
        let default = Config::default().up.workers;
        for (system, configured, cores, expected) in [
            (System::Registry, default, 16, 16),
            (System::Registry, default, 384, WORKERS_MAX),
            (System::Registry, 1, 16, 1),
            (System::Operator, default, 16, 1),
            (System::Operator, 4, 2, 4),
        ] {
            assert_eq!(choose(system, configured, cores), expected, "{configured} on {cores}");
        }
    }
}
