//! One alert, and its forms for the API and for the state file.

use seawall_policy::Wall;
use serde_json::{Value, json};

use super::Severity;
use crate::tsdb::Labels;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Firing,
    Pending,
    Resolved,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            State::Firing => "firing",
            State::Pending => "pending",
            State::Resolved => "resolved",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Alert {
    pub name: String,
    pub severity: Severity,
    pub state: State,
    /// The alert's identity, which is the same on every operator. Includes `alertname` and `severity`.
    pub labels: Labels,
    pub summary: String,
    /// How to respond.
    pub action: String,
    /// The expression's last result.
    pub value: f64,
    /// When it entered its state.
    pub since: Wall,
    /// When it began to fire; while it is pending, when its condition was first met.
    pub starts_at: Wall,
}

pub(super) fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

impl Alert {
    /// A hash of the labels, as Alertmanager computes it.
    pub(super) fn fingerprint(&self) -> String {
        let parts = self.labels.iter().flat_map(|(key, value)| [key, value]);
        format!("{:016x}", fnv1a(parts.flat_map(|part| part.bytes().chain([0xff]))))
    }

    /// The fields that the API and Alertmanager's formats have in common.
    pub(super) fn common_json(&self) -> Value {
        json!({ "labels": self.labels, "annotations": { "summary": self.summary, "action": self.action } })
    }

    pub(super) fn to_json(&self) -> Value {
        let mut json = self.common_json();
        json["state"] = self.state.as_str().into();
        json["since"] = self.since.to_string().into();
        json["value"] = self.value.into();
        json
    }

    pub(super) fn to_saved(&self) -> Value {
        let mut json = self.to_json();
        json["since"] = self.since.0.into();
        json["starts_at"] = self.starts_at.0.into();
        json
    }

    pub(super) fn from_saved(json: &Value) -> Option<Alert> {
        let text = |pointer| Some(json.pointer(pointer)?.as_str()?.to_owned());
        let pairs = json["labels"].as_object()?.iter();
        Some(Alert {
            name: text("/labels/alertname")?,
            severity: serde_json::from_value(json["labels"]["severity"].clone()).ok()?,
            state: [State::Firing, State::Pending, State::Resolved]
                .into_iter()
                .find(|state| json["state"] == state.as_str())?,
            labels: Labels::new(pairs.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()))),
            summary: text("/annotations/summary")?,
            action: text("/annotations/action")?,
            value: json["value"].as_f64().unwrap_or(f64::NAN),
            since: Wall(json["since"].as_i64()?),
            starts_at: Wall(json["starts_at"].as_i64()?),
        })
    }
}
