//! The bodies that Alertmanager takes at its API v2, and that it sends to webhooks.

use std::time::Duration;

use seawall_policy::Wall;
use serde_json::{Value, json};

use crate::alerts::{Alert, State};

pub(super) const PATH: &str = "/api/v2/alerts";
/// As in Prometheus.
pub(super) const RESEND: Duration = Duration::from_secs(60);
pub(super) const BATCH_MAX: usize = 64;
/// Go's zero time, which Alertmanager sends while an alert fires.
const NO_END: &str = "0001-01-01T00:00:00Z";

pub(super) fn api_body(alerts: &[&Alert], ends_at: Wall, console: &str) -> Value {
    alerts.iter().map(|alert| entry(alert, Some(ends_at), console)).collect()
}

/// `group` is one or more alerts of one name.
pub(super) fn webhook_body(group: &[&Alert], console: &str) -> Value {
    let mut alerts = Vec::new();
    for alert in group {
        let mut json = entry(alert, None, console);
        json["status"] = alert.state.as_str().into();
        json["fingerprint"] = alert.fingerprint().into();
        alerts.push(json);
    }

    let name = &group[0].name;
    json!({
        "version": "4",
        "receiver": "seawall",
        "status": if group.iter().any(|alert| alert.state == State::Firing) { "firing" } else { "resolved" },
        "groupKey": format!("{{}}:{{alertname=\"{name}\"}}"),
        "groupLabels": { "alertname": name },
        "commonLabels": common(&alerts, "labels"),
        "commonAnnotations": common(&alerts, "annotations"),
        "externalURL": console,
        "truncatedAlerts": 0,
        "alerts": alerts,
    })
}

fn entry(alert: &Alert, ends_at: Option<Wall>, console: &str) -> Value {
    let ends_at = if alert.state == State::Resolved { Some(alert.since) } else { ends_at };
    // Alertmanager refuses an end before the start, which a clock that was set back would give.
    let starts_at = ends_at.map_or(alert.starts_at, |ends_at| alert.starts_at.min(ends_at));
    let mut json = alert.common_json();
    json["startsAt"] = starts_at.to_string().into();
    json["endsAt"] = ends_at.map_or(NO_END.to_owned(), |time| time.to_string()).into();
    json["generatorURL"] = format!("{console}/console/alerts").into();
    json
}

fn common(alerts: &[Value], field: &str) -> Value {
    let mut shared = alerts[0][field].as_object().cloned().unwrap_or_default();
    for alert in alerts {
        shared.retain(|key, value| alert[field][key] == *value);
    }
    shared.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::Severity;
    use crate::tsdb::Labels;

    #[test]
    fn alert_does_not_end_before_it_starts_after_the_clock_is_set_back() {
        let now = Wall(1_000_000);
        for state in [State::Firing, State::Resolved] {
            let alert = Alert {
                name: "Down".to_owned(),
                severity: Severity::Warning,
                state,
                labels: Labels::default(),
                summary: String::new(),
                action: String::new(),
                value: 1.0,
                since: now,
                starts_at: Wall(9_000_000),
            };
            let body = api_body(&[&alert], now, "");
            assert_eq!(body[0]["startsAt"], now.to_string());
            assert_eq!(body[0]["endsAt"], now.to_string());
        }
    }
}
