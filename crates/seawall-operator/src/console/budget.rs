//! A service's error budget, over the history that this operator has of it.

use seawall_policy::Wall;

use super::view::{self, Badge, Tone, Unit};
use crate::inventory::{UserService, query};
use crate::tsdb::{Point, Tsdb};

/// The longest period that the series cover in full.
const DAYS: i64 = 7;
/// From this share of the budget on, the badge is a warning.
const NEARLY_SPENT: f64 = 0.75;

pub(super) struct Budget {
    /// The start of the period, which ends now.
    since: Wall,
    pub(super) requests: f64,
    pub(super) errors: f64,
    /// The share of requests that should succeed.
    objective: f64,
}

impl Budget {
    /// `None` without two samples of the service's pool.
    pub(super) fn read(tsdb: &Tsdb, service: &UserService, now: Wall) -> Option<Budget> {
        let increase = |series: String| value(tsdb, &format!("sum(increase({series}[{DAYS}d]))"), now);

        // The last known objective applies while the balancers are down.
        let ratio = service.series("availability_objective_ratio");
        let objective = format!("max({ratio}) or max(last_over_time({ratio}[{DAYS}d]))");
        Some(Budget {
            since: first_sample(tsdb, &service.name, now)?,
            requests: increase(service.series("requests_total"))?.round(),
            errors: increase(service.error_series())?.round(),
            objective: value(tsdb, &objective, now)?,
        })
    }

    pub(super) fn period(&self, now: &Wall) -> String {
        let seconds = (now.0 - self.since.0) / 1000;
        if seconds < 2 * 86_400 {
            return view::age(seconds);
        }
        // Whole days would be off by up to a third.
        format!("{} days", view::number(&(seconds as f64 / 86_400.0)))
    }

    /// The number of requests that may fail.
    pub(super) fn allowed(&self) -> f64 {
        self.requests * (1.0 - self.objective)
    }

    pub(super) fn badge(&self) -> Badge {
        if self.requests == 0.0 {
            return Tone::Plain.badge("no requests");
        }

        let spent = self.errors / self.allowed();
        if spent >= 1.0 {
            return Tone::Bad.badge("spent");
        }
        let tone = if spent >= NEARLY_SPENT { Tone::Warn } else { Tone::Good };
        tone.badge(format!("{} left", Unit::Ratio.format(1.0 - spent)))
    }

    /// With more digits than other numbers, which would show 99.99% as 100%.
    pub(super) fn objective(&self) -> String {
        format!("{}%", (self.objective * 1e8).round() / 1e6)
    }
}

fn value(tsdb: &Tsdb, text: &str, now: Wall) -> Option<f64> {
    query(tsdb, text, now).first().map(|sample| sample.value)
}

/// The time of the pool's first sample in the last [`DAYS`].
pub(super) fn first_sample(tsdb: &Tsdb, pool: &str, now: Wall) -> Option<Wall> {
    let mut firsts: Vec<Point> = Vec::new();
    let mut points = Vec::new();
    let store = tsdb.read();
    store.visit(Some("seawall_balancer_pool_backends"), &mut |series| {
        if series.labels().get("pool") == Some(pool) {
            series.points(now.0 - DAYS * 86_400_000, now.0, &mut points);
            firsts.extend(points.first().copied());
        }
    });
    firsts.iter().map(|point| point.at).min().map(Wall)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::{NOW, balancers, services};

    #[test]
    fn budget_covers_only_the_recorded_period() {
        let tsdb = balancers();
        let services = services(&tsdb);
        assert!(Budget::read(&tsdb, &services[0], NOW).is_none());
        assert!(Budget::read(&tsdb, &services[1], Wall(NOW.0 + 3_600_000)).is_some());

        let budget = Budget::read(&tsdb, &services[1], NOW).unwrap();
        assert_eq!(budget.period(&NOW), "10 min");
        assert_eq!(budget.objective(), "96%");
        assert_eq!(budget.badge(), Tone::Good.badge("75% left"));
        assert_eq!(Budget { objective: 0.999, ..budget }.badge(), Tone::Bad.badge("spent"));
        assert_eq!(Budget { requests: 0.0, errors: 0.0, ..budget }.badge(), Tone::Plain.badge("no requests"));
    }
}
