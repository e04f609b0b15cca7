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
    alerts.iter().map(|alert| entry(alert, &ends_at.to_string(), console)).collect()
}

/// `group` is one or more alerts of one name.
pub(super) fn webhook_body(group: &[&Alert], console: &str) -> Value {
    let mut alerts = Vec::new();
    for alert in group {
        let mut json = entry(alert, NO_END, console);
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

fn entry(alert: &Alert, ends_at: &str, console: &str) -> Value {
    let ends_at = if alert.state == State::Resolved { alert.since.to_string() } else { ends_at.to_owned() };
    let mut json = alert.common_json();
    json["startsAt"] = alert.starts_at.to_string().into();
    json["endsAt"] = ends_at.into();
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
