//! Decides whether the node is healthy, and damps flapping. Time is an argument.
//!
//! Every change of route moves connections between nodes, and routers on the internet suppress a prefix that changes
//! often. So a failure counts at once, but a recovery only after a hold-down, which doubles with each recent failure.

use std::time::Duration;

use seawall_cluster::Freshness;
use seawall_policy::Mono;

use crate::backend::Health;
use crate::kernel_l4::api::Service;
use crate::pool::{Member, Pool};
use crate::table::Table;

/// How long the last verdict stands while health is unknown, as it is after a start or a change of all backends.
const UNKNOWN_MAX: Duration = Duration::from_secs(5);
/// A failure within this time of the last one doubles the hold-down.
const FLAP_WINDOW: Duration = Duration::from_secs(600);
const DOUBLINGS_MAX: u32 = 4;

/// Ordered from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Healthy,
    Unknown,
    Unhealthy(String),
}

/// The verdict on all of the pools in `required`, or if there are none, on the best pool.
pub(super) fn observe(table: &Table, required: &[String]) -> Verdict {
    if !required.is_empty() {
        let named = |name: &String| table.named_pool(name).map_or(Verdict::Unknown, pool_verdict);
        return required.iter().map(named).max().unwrap_or(Verdict::Unknown);
    }
    // A node without pools serves by itself, such as redirects.
    match table.pools.iter().map(|pool| pool_verdict(pool)).min().unwrap_or(Verdict::Healthy) {
        Verdict::Unhealthy(_) => Verdict::Unhealthy("no pool has a backend that is up".to_owned()),
        verdict => verdict,
    }
}

fn pool_verdict(pool: &Pool) -> Verdict {
    let has =
        |health| pool.members.iter().any(|m: &Member| m.is_in_service() && m.backend.health() == health);
    if has(Health::Up) {
        Verdict::Healthy
    } else if has(Health::Unchecked) || pool.freshness == Freshness::Unknown {
        Verdict::Unknown
    } else {
        Verdict::Unhealthy(format!("pool {} has no backend that is up", pool.id))
    }
}

/// A node cannot forward a kernel L4 service until its rules are written.
pub(super) fn of_service(service: &Service) -> Verdict {
    match service {
        Service { error: Some(_), name, .. } => {
            Verdict::Unhealthy(format!("kernel L4 service {name} has failed"))
        }
        Service { fingerprint: None, .. } => Verdict::Unknown,
        Service { .. } => Verdict::Healthy,
    }
}

pub(super) struct Damper {
    hold_down: Duration,
    /// `Unknown` only until the first verdict.
    verdict: Verdict,
    last_known: Mono,
    last_unhealthy: Mono,
    /// When the node last became unhealthy.
    last_failure: Option<Mono>,
    doublings: u32,
}

impl Damper {
    pub(super) fn new(hold_down: Duration, now: Mono) -> Damper {
        let verdict = Verdict::Unknown;
        Damper { hold_down, verdict, last_known: now, last_unhealthy: now, last_failure: None, doublings: 0 }
    }

    /// Records an observation, and returns the verdict to act on.
    pub(super) fn step(&mut self, observed: Verdict, now: Mono) -> &Verdict {
        if observed != Verdict::Unknown {
            self.last_known = now;
        }
        let was_unhealthy = matches!(self.verdict, Verdict::Unhealthy(_));
        let hold_down = self.hold_down * (1 << self.doublings);
        match observed {
            Verdict::Unknown if now.since(self.last_known) < UNKNOWN_MAX => {}
            Verdict::Unknown => self.fail("the backends' health is unknown".to_owned(), now),
            Verdict::Unhealthy(reason) => self.fail(reason, now),
            Verdict::Healthy if was_unhealthy && now.since(self.last_unhealthy) < hold_down => {
                self.verdict = Verdict::Unhealthy(format!("healthy again, but not yet for {hold_down:?}"));
            }
            Verdict::Healthy => self.verdict = Verdict::Healthy,
        }
        &self.verdict
    }

    fn fail(&mut self, reason: String, now: Mono) {
        if self.verdict == Verdict::Healthy {
            let is_flap = self.last_failure.replace(now).is_some_and(|last| now.since(last) < FLAP_WINDOW);
            self.doublings = if is_flap { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
        }
        (self.verdict, self.last_unhealthy) = (Verdict::Unhealthy(reason), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::balancer;

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn hold_down_doubles_while_health_flaps_and_then_resets() {
        let (mut damper, mut now) = (Damper::new(Duration::from_secs(5), at(0)), 0);
        assert_eq!(damper.step(Verdict::Healthy, at(0)), &Verdict::Healthy);
        for (calm, expected) in [(1, 5), (1, 10), (1, 20), (1, 40), (1, 80), (1, 80), (600, 5)] {
            now += calm;
            assert_ne!(damper.step(Verdict::Unhealthy(String::new()), at(now)), &Verdict::Healthy);
            let held = (1..).find(|s| damper.step(Verdict::Healthy, at(now + s)) == &Verdict::Healthy);
            assert_eq!(held, Some(expected));
            now += expected;
        }
    }

    #[test]
    fn unknown_health_keeps_the_verdict_briefly_and_then_is_unhealthy() {
        for first in [Verdict::Unknown, Verdict::Healthy] {
            let mut damper = Damper::new(Duration::ZERO, at(0));
            damper.step(first.clone(), at(0));
            assert_eq!(damper.step(Verdict::Unknown, at(4)), &first);
            assert!(matches!(damper.step(Verdict::Unknown, at(5)), Verdict::Unhealthy(_)));
        }
    }

    #[test]
    fn every_listed_pool_is_required_and_otherwise_any() {
        let pools = "route = []\npool.a.backends = ['127.0.0.1:1']\npool.b.backends = ['127.0.0.1:2']";
        let table = balancer(pools).0.table();
        table.pools[1].members[0].backend.set_drained(true);
        assert_eq!(observe(&table, &[]), Verdict::Healthy);
        let expected = Verdict::Unhealthy("pool b has no backend that is up".to_owned());
        assert_eq!(observe(&table, &["a".to_owned(), "b".to_owned()]), expected);
        table.pools[0].members[0].backend.set_weight_override(Some(0));
        assert!(matches!(observe(&table, &[]), Verdict::Unhealthy(_)));
    }
}
