//! Evaluates the rules, and moves alerts from pending to firing to resolved. It takes the time as an argument.
//!
//! A restarted operator may lack past samples, so a rule that finds nothing does not show that its condition has
//! ended. A restored alert therefore keeps firing until its rule confirms it, or has enough samples to resolve it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Wall;

use super::template::{expand_label, is_label_template};
use super::{Alert, Config, Rule, Rules, State};
use crate::tsdb::{Labels, NAME, Sample, Tsdb};

/// Alerts of one rule, in any state.
const ALERTS_MAX: usize = 1000;
/// How long a resolved alert is listed and sent, as in Prometheus.
const RESOLVED_KEPT: Duration = Duration::from_secs(15 * 60);
/// Time for discovery and the first scrapes, in evaluations.
const WARM_UP: u32 = 4;
const RELOAD_WARM_UP: u32 = 2;
const NOT_HELD: Wall = Wall(i64::MIN);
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

impl Evaluation {
    pub(super) fn has_pending(&self) -> bool {
        self.alerts.iter().any(|alert| alert.state == State::Pending)
    }
}

#[derive(Clone)]
pub struct Evaluator {
    rules: Rules,
    /// `operator.alerts.labels`.
    labels: Labels,
    interval: Duration,
    /// For each alert rule.
    alerts: Vec<BTreeMap<Labels, Entry>>,
    /// Resolved alerts whose rule is gone. A receiver still has to learn of their end.
    orphans: Vec<Entry>,
    /// The latest reading of the clock.
    last_time: Wall,
}

#[derive(Clone)]
struct Entry {
    alert: Alert,
    /// After a restart or a reload, it does not end before this time.
    held_until: Wall,
    /// The first of the latest evaluations that have not found it.
    missing_since: Option<Wall>,
}

impl Entry {
    /// Applies an evaluation that has not found the alert. Returns whether it is still listed.
    fn miss(&mut self, keep_firing_for: Duration, now: Wall) -> bool {
        match self.alert.state {
            State::Pending => now < self.held_until,
            State::Resolved => now < after(self.alert.since, RESOLVED_KEPT),
            State::Firing => {
                let missing_since = *self.missing_since.get_or_insert(now);
                if now >= after(missing_since, keep_firing_for).max(self.held_until) {
                    self.resolve(now);
                }
                true
            }
        }
    }

    fn resolve(&mut self, now: Wall) {
        self.alert.state = State::Resolved;
        self.alert.since = now;
    }
}

pub(super) fn after(time: Wall, duration: Duration) -> Wall {
    Wall(time.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
}

impl Evaluator {
    pub fn new(config: &Config) -> Evaluator {
        let rules = Rules::configured(config);
        let labels = config.common_labels();
        let alerts = rules.alerts.iter().map(|_| BTreeMap::new()).collect();
        Evaluator {
            rules,
            labels,
            interval: config.interval,
            alerts,
            orphans: Vec::new(),
            last_time: Wall::default(),
        }
    }

    /// Continues the alerts of an earlier process.
    pub fn restore(&mut self, alerts: Vec<Alert>, now: Wall) {
        self.last_time = now;
        for alert in alerts {
            let mut hold = self.interval * WARM_UP;
            if let Some(index) = self.rule_of(&alert).filter(|_| alert.state == State::Firing) {
                hold += self.rules.history(&self.rules.alerts[index].expr).min(HOLD_MAX);
            }
            self.adopt(Entry { alert, held_until: after(now, hold), missing_since: None }, now);
        }
    }

    /// Continues the alerts from before a reload. It loses no samples, but the operator's own gauges start empty.
    pub(super) fn resume(&mut self, mut previous: Evaluator, now: Wall) {
        previous.follow_clock(now);
        self.last_time = now;

        let warm_at = after(now, self.interval * RELOAD_WARM_UP);
        for entry in previous.alerts.iter_mut().flat_map(BTreeMap::values_mut) {
            // Repeated reloads must not keep an alert whose condition has ended.
            if entry.held_until == NOT_HELD {
                entry.held_until = warm_at;
            }
        }

        let mut unassigned = previous.orphans;
        for (rule, entries) in previous.rules.alerts.iter().zip(previous.alerts) {
            // An alert's labels alone may fit several rules.
            match self.rules.alerts.iter().position(|new| new.has_labels_of(rule)) {
                Some(index) if self.labels == previous.labels => self.alerts[index].extend(entries),
                _ => unassigned.extend(entries.into_values()),
            }
        }

        for entry in unassigned {
            self.adopt(entry, now);
        }
    }

    /// Moves the running timers back with the clock, or no alert that waits would fire or end until it has caught up.
    fn follow_clock(&mut self, now: Wall) {
        let step_ms = std::mem::replace(&mut self.last_time, now).0.saturating_sub(now.0);
        if step_ms <= 0 {
            return;
        }

        let move_back = |time: Wall| Wall(time.0.saturating_sub(step_ms));
        for entry in self.alerts.iter_mut().flat_map(BTreeMap::values_mut) {
            entry.held_until = move_back(entry.held_until);
            entry.missing_since = entry.missing_since.map(move_back);
            // In the other states `since` identifies a notification, which would be sent again.
            if entry.alert.state == State::Pending {
                entry.alert.since = move_back(entry.alert.since);
                entry.alert.starts_at = entry.alert.since;
            }
        }
    }

    fn adopt(&mut self, mut entry: Entry, now: Wall) {
        if let Some(index) = self.rule_of(&entry.alert) {
            self.alerts[index].insert(entry.alert.labels.clone(), entry);
            return;
        }

        if entry.alert.state == State::Firing {
            entry.resolve(now);
            entry.alert.summary += " (its rule was changed or removed)";
        }
        if entry.alert.state == State::Resolved {
            self.orphans.push(entry);
        }
    }

    /// Of the rules that can have raised the alert, the one with the most labels.
    fn rule_of(&self, alert: &Alert) -> Option<usize> {
        let rules = self.rules.alerts.iter().enumerate();
        let candidates = rules.filter(|(_, rule)| can_raise(rule, &self.labels, alert));
        candidates.min_by_key(|(_, rule)| Reverse(rule.labels.len())).map(|(index, _)| index)
    }

    /// Also stores the recording rules' results and, like Prometheus, the series `ALERTS`.
    pub fn evaluate(&mut self, tsdb: &Tsdb, now: Wall) -> Evaluation {
        self.follow_clock(now);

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
        self.orphans.retain_mut(|entry| entry.miss(Duration::ZERO, now));

        let alerts = self.list();
        let series = alerts.iter().filter(|alert| alert.state != State::Resolved).map(|alert| Sample {
            labels: alert.labels.with(NAME, "ALERTS").with("alertstate", alert.state.as_str()),
            value: 1.0,
        });
        store("ALERTS", &series.collect::<Vec<_>>());
        Evaluation { at: Some(now), alerts, errors }
    }

    pub fn list(&self) -> Vec<Alert> {
        let mut alerts: Vec<_> = self
            .alerts
            .iter()
            .flat_map(BTreeMap::values)
            .chain(&self.orphans)
            .map(|entry| entry.alert.clone())
            .collect();
        alerts.sort_by_key(|alert| (alert.state, alert.severity));
        alerts
    }
}

/// The rule's labels override the series', which override the common ones.
fn identity(rule: &Rule, common: &Labels, sample: &Sample) -> Labels {
    let fixed = [("alertname", rule.name.as_str()), ("severity", rule.severity.as_str())];
    let mut labels = common.with_all(&mut sample.labels.iter().chain(fixed));
    for (key, template) in &rule.labels {
        labels = labels.with(key, &expand_label(template, sample));
    }
    labels
}

/// A label that the rule computes can have any value.
fn can_raise(rule: &Rule, common: &Labels, alert: &Alert) -> bool {
    let mut constants = rule.labels.iter().filter(|(_, text)| !is_label_template(text));
    rule.name == alert.name
        && rule.severity == alert.severity
        && constants.all(|(key, value)| alert.labels.get(key).unwrap_or_default() == value.as_str())
        && common.iter().all(|(key, _)| alert.labels.get(key).is_some() || rule.labels.contains_key(key))
}

fn update(
    rule: &Rule,
    common: &Labels,
    alerts: &mut BTreeMap<Labels, Entry>,
    samples: &[Sample],
    now: Wall,
) -> Result<(), String> {
    let current: BTreeMap<_, _> =
        samples.iter().map(|sample| (identity(rule, common, sample), sample)).collect();
    alerts.retain(|labels, entry| current.contains_key(labels) || entry.miss(rule.keep_firing_for, now));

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
        alerts.insert(labels, Entry { alert, held_until: NOT_HELD, missing_since: None });
    }
    result
}
