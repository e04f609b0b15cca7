//! Sends alerts in the format of Alertmanager's webhooks, grouped by name and signed.
//!
//! The lease holder sends. Without a holder every operator does, because the registry's failure is itself worth an
//! alert. An operator that takes over cannot know what was delivered, and sends the current alerts again.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Request;
use seawall_policy::Mono;
use seawall_store::outbox::SigningKeys;
use serde_json::{Value, json};

use super::Receiver;
use crate::alerts::{Alert, State, config};
use crate::{Context, Lease};

/// Time for an operator that has just started to learn who holds the lease.
const START_DELAY: Duration = Duration::from_secs(3);
/// Go's zero time, which Alertmanager sends while an alert fires.
const NO_END: &str = "0001-01-01T00:00:00Z";

pub(super) struct Webhook {
    config: config::Webhook,
    lease: Lease,
    started: Mono,
    seed: u64,
}

impl Webhook {
    pub(super) fn new(config: &config::Webhook, context: &Context) -> Webhook {
        context.lease.contend();
        let (started, seed) = (context.host.clock.now(), context.host.seed);
        Webhook { config: config.clone(), lease: context.lease.clone(), started, seed }
    }

    pub(super) async fn notify(&self, receiver: &mut Receiver, alerts: &[&Alert]) -> Result<(), String> {
        let is_starting = receiver.host.clock.now().since(self.started) < START_DELAY;
        if !self.lease.is_held() && (self.lease.holder().is_some() || is_starting) {
            return Ok(());
        }
        let mut groups = BTreeMap::<&str, Vec<&Alert>>::new();
        for alert in alerts
            .iter()
            .filter(|alert| alert.state == State::Firing || receiver.delivered_ago(alert).is_none())
        {
            groups.entry(&alert.name).or_default().push(alert);
        }
        let mut result = Ok(());
        for (name, group) in groups {
            let is_due = |alert: &&Alert| {
                receiver.delivered_ago(alert).is_none_or(|ago| ago >= self.config.repeat_interval)
            };
            if group.iter().any(is_due) {
                // A message that the receiver rejects must not hold back the others.
                result = result.and(self.send(receiver, name, &group).await);
            }
        }
        result
    }

    async fn send(&self, receiver: &mut Receiver, name: &str, group: &[&Alert]) -> Result<(), String> {
        let file = self.config.secret_file.clone();
        let keys = receiver.host.tasks.blocking(move || SigningKeys::read(&file)).await;
        let keys = keys.map_err(|error| error.to_string())??;
        let body = message(receiver, name, group).to_string();
        // The same for a retry, and new for a change or a repetition.
        let states: Vec<_> = group
            .iter()
            .map(|alert| (&alert.labels, alert.since, receiver.delivered.get(&alert.labels)))
            .collect();
        let id = format!("msg_{:016x}", fnv1a(format!("{} {states:?}", self.seed).bytes()));
        let head = Request::post(receiver.url.path_and_query().map_or("/", |path| path.as_str()));
        let head = keys.sign(head, &id, receiver.host.clock.wall(), body.as_bytes());
        receiver.post(head, body, group).await
    }
}

fn message(receiver: &Receiver, name: &str, group: &[&Alert]) -> Value {
    let entry = |alert: &&Alert| {
        let mut json = receiver.to_json(alert, NO_END);
        json["status"] = alert.state.as_str().into();
        // As Alertmanager computes it.
        let parts = alert.labels.iter().flat_map(|(key, value)| [key, value]);
        json["fingerprint"] =
            format!("{:016x}", fnv1a(parts.flat_map(|part| part.bytes().chain([0xff])))).into();
        json
    };
    let alerts: Vec<Value> = group.iter().map(entry).collect();
    let common = |field: &str| {
        let mut shared = alerts[0][field].as_object().cloned().unwrap_or_default();
        shared.retain(|key, value| alerts.iter().all(|alert| alert[field][key] == *value));
        shared
    };
    json!({
        "version": "4",
        "receiver": "seawall",
        "status": if group.iter().any(|alert| alert.state == State::Firing) { "firing" } else { "resolved" },
        "groupKey": format!("{{}}:{{alertname=\"{name}\"}}"),
        "groupLabels": { "alertname": name },
        "commonLabels": common("labels"),
        "commonAnnotations": common("annotations"),
        "externalURL": receiver.console,
        "truncatedAlerts": 0,
        "alerts": alerts,
    })
}

fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}
