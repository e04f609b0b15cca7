//! Decides which regions the clients of one location get. Pure: health and time are arguments.
//!
//! 1. The nearest regions that are up share the clients by weight.
//! 2. Otherwise the first region that is up in the failover order gets them all.
//! 3. If there is none, the last good answer stands, because the fault may well be this server's own connection.
//!
//! An answer counts as good only once it has lasted as long as a failure takes to detect. When this server is cut
//! off, its regions go down a moment apart, and the last of them would otherwise be left with the whole world.

use std::time::Duration;

use seawall_policy::Mono;

use super::config::GeoDns;
use super::locations::{RegionSet, members, set_of};

#[derive(Clone, Copy)]
pub(super) struct Health {
    pub up: RegionSet,
    /// The regions that are not drained and have addresses. No other is ever chosen.
    pub allowed: RegionSet,
    /// The longest time that a health check takes to detect a failure.
    pub detection: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Choice {
    /// Empty if no region is allowed.
    pub regions: RegionSet,
    pub is_healthy: bool,
}

/// The past choices of one location and address family.
#[derive(Clone, Copy, Default)]
pub(super) struct History {
    current: RegionSet,
    since: Mono,
    last_good: RegionSet,
}

impl History {
    pub(super) fn choose(
        &mut self,
        config: &GeoDns,
        nearest: RegionSet,
        health: Health,
        now: Mono,
    ) -> Choice {
        let healthy = best(config, nearest, health.up & health.allowed);
        if self.current != 0 && now.since(self.since) >= health.detection {
            self.last_good = self.current;
        }
        if healthy != self.current {
            (self.current, self.since) = (healthy, now);
        }
        if healthy != 0 {
            return Choice { regions: healthy, is_healthy: true };
        }
        let regions = match best(config, nearest, self.last_good & health.allowed) {
            0 => best(config, nearest, health.allowed),
            last_good => last_good,
        };
        Choice { regions, is_healthy: false }
    }
}

/// Applies the first two rules to the regions in `usable`.
fn best(config: &GeoDns, nearest: RegionSet, usable: RegionSet) -> RegionSet {
    let sharing = set_of(members(nearest & usable).filter(|i| config.region[*i].weight > 0));
    if sharing != 0 {
        return sharing;
    }
    let failover = |i: usize| match &config.region[i].failover {
        Some(names) => names.iter().filter_map(|name| config.position(name)).find(|i| usable >> i & 1 == 1),
        None => members(usable).next(),
    };
    set_of(members(nearest & usable).chain(members(nearest).filter_map(failover)).take(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGIONS: &str = "region = [{ name = 'a', failover = ['c', 'b'] }, { name = 'b' }, \
                           { name = 'c', failover = [] }, { name = 'd', weight = 0 }]";
    const A: RegionSet = 1;
    const B: RegionSet = 2;
    const C: RegionSet = 4;
    const D: RegionSet = 8;
    const ALL: RegionSet = 15;

    /// The last choice after steps of (second, regions that are up, regions that are allowed).
    fn after(nearest: RegionSet, steps: &[(u64, RegionSet, RegionSet)]) -> (RegionSet, bool) {
        let (config, mut history) = (toml::from_str(REGIONS).unwrap(), History::default());
        let choices = steps.iter().map(|&(second, up, allowed)| {
            let health = Health { up, allowed, detection: Duration::from_secs(4) };
            history.choose(&config, nearest, health, Mono(0) + Duration::from_secs(second))
        });
        choices.fold((0, false), |_, choice| (choice.regions, choice.is_healthy))
    }

    #[test]
    fn nearest_regions_come_first_and_then_the_failover_order() {
        for (nearest, up, expected) in [
            (A, ALL, (A, true)),
            (A, B | C | D, (C, true)),
            (A, B | D, (B, true)),
            (A, D, (A, false)),
            (B, C | D, (C, true)),
            (C, A | B | D, (C, false)),
            (A | B, ALL, (A | B, true)),
            (A | B, B | C, (B, true)),
            (A | D, ALL, (A, true)),
            (A | D, B | C | D, (D, true)),
        ] {
            assert_eq!(after(nearest, &[(0, up, ALL)]), expected, "nearest {nearest:b}, up {up:b}");
        }
    }

    #[test]
    fn last_good_answer_stands_unless_it_was_brief_or_is_drained() {
        assert_eq!(after(A, &[(0, ALL, ALL), (10, B, ALL), (20, 0, ALL), (99, 0, ALL)]), (B, false));
        assert_eq!(after(A, &[(0, ALL, ALL), (10, B, ALL), (11, 0, ALL), (99, 0, ALL)]), (A, false));
        assert_eq!(after(A, &[(0, B, ALL), (10, 0, ALL), (11, 0, A | C)]), (A, false));
        assert_eq!(after(A, &[(0, ALL, ALL), (10, A, B)]), (B, false));
        assert_eq!(after(C, &[(0, ALL, ALL), (10, ALL, A | B)]), (0, false));
    }
}
