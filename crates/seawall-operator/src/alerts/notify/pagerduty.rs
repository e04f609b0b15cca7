//! Events for PagerDuty's Events API v2.

use serde_json::{Value, json};

use super::one_line;
use crate::alerts::{Alert, State};

/// The API's limit for a summary. Applied to every text, it also keeps an event far below the limit of its size.
const TEXT_BYTES_MAX: usize = 1024;
const LABELS_MAX: usize = 64;

/// The `dedup_key` is the same on every operator, so a repeated event opens no second incident.
pub(super) fn body(alert: &Alert, routing_key: &str, console: &str) -> Value {
    let dedup_key = format!("seawall-{}", alert.fingerprint());
    if alert.state == State::Resolved {
        return json!({ "routing_key": routing_key, "dedup_key": dedup_key, "event_action": "resolve" });
    }

    let limited = |text: &str| one_line(text, TEXT_BYTES_MAX);
    let source = ["pool", "instance", "system"].into_iter().find_map(|key| alert.labels.get(key));
    let labels: Value =
        alert.labels.iter().take(LABELS_MAX).map(|(key, value)| (key, limited(value))).collect();
    json!({
        "routing_key": routing_key,
        "dedup_key": dedup_key,
        "event_action": "trigger",
        "client": "Seawall",
        "client_url": format!("{console}/console/alerts"),
        "payload": {
            "summary": limited(&format!("{}: {}", alert.name, alert.summary)),
            "source": limited(source.unwrap_or("seawall")),
            "severity": alert.severity.as_str(),
            "timestamp": alert.starts_at.to_string(),
            "class": alert.name,
            "custom_details": { "action": limited(&alert.action), "labels": labels },
        },
    })
}
