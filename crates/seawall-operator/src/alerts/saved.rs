//! The files that carry alerts and silences over a restart. Without them, a firing alert would be pending again, and
//! Alertmanager would take the pause for its end.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use seawall_net::file::{self, Durability};
use seawall_policy::Wall;
use serde_json::{Value, json};

use super::evaluator::after;
use super::{Alert, Silence, State};

/// An older file is ignored, like Prometheus's state after an outage of this length.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// How often unchanged alerts are written, so that the file's age is that of the outage.
pub(super) const REFRESH: Duration = Duration::from_secs(300);

/// A missing or damaged file has no alerts.
pub(super) fn read(file: &Path, now: Wall) -> Vec<Alert> {
    let saved: Value = serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default();
    let Some(at) = saved["at"].as_i64().filter(|at| now < after(Wall(*at), AGE_MAX)) else {
        return Vec::new();
    };
    let mut alerts =
        Vec::from_iter(saved["alerts"].as_array().into_iter().flatten().filter_map(Alert::from_saved));

    // As in Prometheus, the outage does not count towards `for`.
    for alert in alerts.iter_mut().filter(|alert| alert.state == State::Pending) {
        alert.since = Wall(alert.since.0.saturating_add(now.0.saturating_sub(at)));
        alert.starts_at = alert.since;
    }
    alerts
}

pub(super) fn write(file: &Path, alerts: &[Alert], now: Wall) -> io::Result<()> {
    let alerts: Vec<_> = alerts.iter().map(Alert::to_saved).collect();
    replace(file, json!({ "at": now.0, "alerts": alerts }).to_string())
}

/// A missing or damaged file has no silences.
pub(super) fn read_silences(file: &Path) -> Vec<Silence> {
    serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default()
}

pub(super) fn write_silences(file: &Path, silences: &[Silence]) -> io::Result<()> {
    replace(file, json!(silences).to_string())
}

fn replace(file: &Path, text: String) -> io::Result<()> {
    fs::create_dir_all(file.parent().unwrap_or(file))?;
    // A sync would block the event loop.
    file::replace(file, file.with_extension("new"), text, Durability::Unsynced)
}
