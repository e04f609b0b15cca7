//! Evaluates the rules, and moves alerts from pending to firing to resolved. It takes the time as an argument.
//!
//! A restarted operator has no past samples, so a rule that finds nothing does not show that its condition has
//! ended. A restored alert therefore keeps firing until its rule confirms it, or has enough samples to resolve it.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Wall;

use super::{Alert, Config, Rule, Rules, State};
use crate::tsdb::{Labels, NAME, Sample, Tsdb};

/// Alerts of one rule, in any state.
const ALERTS_MAX: usize = 1000;
/// How long a resolved alert is listed and sent, as in Prometheus.
const RESOLVED_KEPT: Duration = Duration::from_secs(15 * 60);
/// Time for discovery and the first scrapes, in evaluations.
const WARM_UP: u32 = 4;
/// Only the burn rates look back further, and their short windows confirm them much sooner.
const HOLD_MAX: Duration = Duration::from_secs(2 * 3600);

/// The outcome of an evaluation.
#[derive(Debug, Clone, Default)]
pub struct Evaluation {
    /// `None` before the first one.
    pub at: Option<Wall>,
    /// Firing, then pending, then resolved; the most severe first.
    pub alerts: Vec<Alert>,
    /// The rules that failed, with their errors. Their alerts are unchanged.
    pub errors: Vec<(String, String)>,
}

pub struct Evaluator {
    rules: Rules,
    /// `operator.alerts.labels`.
    labels: Labels,
    interval: Duration,
    /// For each alert rule.
    alerts: Vec<BTreeMap<Labels, Entry>>,
}

struct Entry {
    alert: Alert,
    /// After a restart, it is not resolved before this time.
    held_until: Wall,
}

pub(super) fn after(time: Wall, duration: Duration) -> Wall {
    Wall(time.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
}

impl Evaluator {
    pub fn new(config: &Config) -> Evaluator {
        let rules = Rules::configured(config);
        let labels = Labels::new(config.labels.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let alerts = rules.alerts.iter().map(|_| BTreeMap::new()).collect();
        Evaluator { rules, labels, interval: config.interval, alerts }
    }

    /// Continues the alerts of an earlier run, except those whose rule is gone.
    pub fn restore(&mut self, alerts: Vec<Alert>, now: Wall) {
        for alert in alerts {
            let owns = |rule: &Rule| identity(rule, &self.labels, &alert.labels) == alert.labels;
            let Some(index) = self.rules.alerts.iter().position(owns) else { continue };
            let hold =
                self.rules.history(&self.rules.alerts[index].expr).min(HOLD_MAX) + self.interval * WARM_UP;
            self.alerts[index].insert(alert.labels.clone(), Entry { alert, held_until: after(now, hold) });
        }
    }

    /// Also stores the recording rules' results and, like Prometheus, the series `ALERTS`.
    pub fn evaluate(&mut self, tsdb: &Tsdb, now: Wall) -> Evaluation {
        let mut errors = Vec::new();
        let store = |name: &str, samples: &[Sample]| tsdb.append(&Labels::new([(NAME, name)]), now, samples);
        for record in &self.rules.records {
            let mut samples = tsdb.query(&record.expr, now).unwrap_or_else(|error| {
                errors.push((record.name.clone(), error.to_string()));
                Vec::new()
            });
            samples.iter_mut().for_each(|sample| sample.labels = sample.labels.with(NAME, &record.name));
            store(&record.name, &samples);
        }
        for (rule, alerts) in self.rules.alerts.iter().zip(&mut self.alerts) {
            let samples = tsdb.query(&rule.expr, now).map_err(|error| error.to_string());
            if let Err(error) = samples.and_then(|samples| update(rule, &self.labels, alerts, &samples, now))
            {
                errors.push((rule.name.clone(), error));
            }
        }
        let alerts = self.list();
        let series = alerts.iter().filter(|alert| alert.state != State::Resolved).map(|alert| Sample {
            labels: alert.labels.with(NAME, "ALERTS").with("alertstate", alert.state.as_str()),
            value: 1.0,
        });
        store("ALERTS", &series.collect::<Vec<_>>());
        Evaluation { at: Some(now), alerts, errors }
    }

    pub fn list(&self) -> Vec<Alert> {
        let mut alerts: Vec<_> =
            self.alerts.iter().flat_map(BTreeMap::values).map(|entry| entry.alert.clone()).collect();
        alerts.sort_by_key(|alert| (alert.state, alert.severity));
        alerts
    }
}

/// The rule's labels override the series', which override the common ones.
fn identity(rule: &Rule, common: &Labels, series: &Labels) -> Labels {
    let own = rule.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let fixed = [("alertname", rule.name.as_str()), ("severity", rule.severity.as_str())];
    common.with_all(&mut series.iter().chain(own).chain(fixed))
}

fn update(
    rule: &Rule,
    common: &Labels,
    alerts: &mut BTreeMap<Labels, Entry>,
    samples: &[Sample],
    now: Wall,
) -> Result<(), String> {
    let current: BTreeMap<_, _> =
        samples.iter().map(|sample| (identity(rule, common, &sample.labels), sample)).collect();
    alerts.retain(|labels, Entry { alert, held_until }| match alert.state {
        State::Pending => current.contains_key(labels),
        State::Resolved => now < after(alert.since, RESOLVED_KEPT),
        State::Firing => {
            if !current.contains_key(labels) && now >= *held_until {
                (alert.state, alert.since) = (State::Resolved, now);
            }
            true
        }
    });
    let mut result = Ok(());
    for (labels, sample) in current {
        let earlier = alerts.get(&labels).map(|entry| &entry.alert);
        if earlier.is_none() && alerts.len() >= ALERTS_MAX {
            result = Err(format!("the rule has more than {ALERTS_MAX} alerts; the others are dropped"));
            continue;
        }
        let (state, since) = match earlier.filter(|alert| alert.state != State::Resolved) {
            Some(alert) => (alert.state, alert.since),
            None => (State::Pending, now),
        };
        let fires = state == State::Pending && now >= after(since, rule.pending_for);
        let (state, since) = if fires { (State::Firing, now) } else { (state, since) };
        let alert = Alert {
            name: rule.name.clone(),
            severity: rule.severity,
            state,
            labels: labels.clone(),
            summary: rule.summary.expand(sample),
            action: rule.action.expand(sample),
            value: sample.value,
            since,
            starts_at: since,
        };
        alerts.insert(labels, Entry { alert, held_until: Wall(i64::MIN) });
    }
    result
}
