//! Decides which messages a receiver is due. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use super::alertmanager::{BATCH_MAX, RESEND};
use super::receiver::Kind;
use crate::alerts::alert::fnv1a;
use crate::alerts::webhook::Format;
use crate::alerts::{Alert, Silence, State};
use crate::tsdb::Labels;

/// How each current alert was last delivered.
#[derive(Default)]
pub(super) struct Deliveries(BTreeMap<Labels, Delivery>);

#[derive(Debug)]
struct Delivery {
    state: State,
    since: Wall,
    sent_at: Mono,
}

impl Deliveries {
    /// The alerts of each message. Pass those that were delivered to [`Deliveries::record`].
    pub(super) fn due<'a>(
        &mut self,
        kind: &Kind,
        alerts: &'a [Alert],
        silences: &[Silence],
        now: Mono,
    ) -> Vec<Vec<&'a Alert>> {
        self.0 = alerts.iter().filter_map(|alert| self.0.remove_entry(&alert.labels)).collect();
        let mut alerts = Vec::from_iter(alerts.iter().filter(|alert| alert.state != State::Pending));
        alerts.retain(|alert| !is_silenced(alert, silences) || self.passes_silence(alert, kind, now));

        let Kind::Webhook { format, repeat_interval } = *kind else {
            alerts.retain(|alert| self.is_due(alert, RESEND, now));
            return alerts.chunks(BATCH_MAX).map(|batch| batch.to_vec()).collect();
        };

        alerts.retain(|alert| alert.state == State::Firing || self.current(alert).is_none());
        let mut groups = BTreeMap::<String, Vec<&Alert>>::new();
        for alert in alerts {
            let key = if format == Format::PagerDuty { alert.fingerprint() } else { alert.name.clone() };
            groups.entry(key).or_default().push(alert);
        }

        let mut messages = Vec::new();
        for mut group in groups.into_values() {
            if group.iter().any(|alert| self.is_due(alert, repeat_interval, now)) {
                // A chat message may have room only for what has changed.
                group.sort_by_key(|alert| self.current(alert).is_some());
                messages.push(group);
            }
        }
        // A rate limit then delays the least severe.
        messages.sort_by_key(|group| group[0].severity);
        messages
    }

    pub(super) fn record(&mut self, alerts: &[&Alert], now: Mono) {
        for alert in alerts {
            self.0.insert(
                alert.labels.clone(),
                Delivery { state: alert.state, since: alert.since, sent_at: now },
            );
        }
    }

    /// The same for a retry, and new for a change or a repetition.
    pub(super) fn message_id(&self, alerts: &[&Alert], seed: u64) -> String {
        let states: Vec<_> =
            alerts.iter().map(|alert| (&alert.labels, alert.since, self.0.get(&alert.labels))).collect();
        format!("msg_{:016x}", fnv1a(format!("{seed} {states:?}").bytes()))
    }

    /// The delivery of the alert in its present state.
    fn current(&self, alert: &Alert) -> Option<&Delivery> {
        self.0
            .get(&alert.labels)
            .filter(|delivery| delivery.state == alert.state && delivery.since == alert.since)
    }

    fn is_due(&self, alert: &Alert, repeat_interval: Duration, now: Mono) -> bool {
        self.current(alert).is_none_or(|delivery| now.since(delivery.sent_at) >= repeat_interval)
    }

    /// Only the resolution of an alert that the receiver may have passes.
    fn passes_silence(&mut self, alert: &Alert, kind: &Kind, now: Mono) -> bool {
        if alert.state == State::Firing {
            return false;
        }

        // PagerDuty may have the alert from another operator, and ignores the resolution of one that it does not have.
        let may_have_it = matches!(kind, Kind::Webhook { format: Format::PagerDuty, .. })
            || self.0.get(&alert.labels).is_some_and(|last| last.state == State::Firing);
        if !may_have_it {
            // Or it would be sent when the silence ends.
            self.record(&[alert], now);
        }
        may_have_it
    }
}

fn is_silenced(alert: &Alert, silences: &[Silence]) -> bool {
    silences.iter().any(|silence| silence.matches(alert))
}

/// The alerts as a receiver is to see them.
///
/// Alertmanager keeps notifying about an alert that is merely held back, and then resolves it without a reason. So for
/// Alertmanager a silenced alert ends at once, and says why.
pub(super) fn as_seen_by(kind: &Kind, alerts: &[Alert], silences: &[Silence], now: Wall) -> Vec<Alert> {
    let is_alertmanager = matches!(kind, Kind::Alertmanager { .. });
    let mut alerts = alerts.to_vec();
    for alert in &mut alerts {
        if is_alertmanager && alert.state == State::Firing && is_silenced(alert, silences) {
            alert.state = State::Resolved;
            alert.since = now.max(alert.starts_at);
            alert.summary += " (still firing, but silenced in Seawall)";
        }
    }
    alerts
}
