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

        // Alertmanager has its own silences, and would take an alert that is held back for resolved.
        let Kind::Webhook { format, repeat_interval } = *kind else {
            alerts.retain(|alert| self.is_due(alert, RESEND, now));
            return alerts.chunks(BATCH_MAX).map(|batch| batch.to_vec()).collect();
        };

        let mut groups = BTreeMap::<String, Vec<&Alert>>::new();
        for alert in alerts {
            let is_silenced = silences.iter().any(|silence| silence.matches(alert));
            if alert.state == State::Firing {
                if is_silenced {
                    continue;
                }
            } else if self.current(alert).is_some() {
                continue;
            } else if is_silenced && !self.awaits_resolution(alert, format) {
                // Or it would be sent when the silence ends.
                self.record(&[alert], now);
                continue;
            }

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
        self.0.get(&alert.labels).filter(|delivery| delivery.since == alert.since)
    }

    fn is_due(&self, alert: &Alert, repeat_interval: Duration, now: Mono) -> bool {
        self.current(alert).is_none_or(|delivery| now.since(delivery.sent_at) >= repeat_interval)
    }

    /// PagerDuty may have the alert from another operator, and ignores the resolution of one that it does not have.
    fn awaits_resolution(&self, alert: &Alert, format: Format) -> bool {
        format == Format::PagerDuty
            || self.0.get(&alert.labels).is_some_and(|last| last.state == State::Firing)
    }
}
