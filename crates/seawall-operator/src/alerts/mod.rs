//! Alerts: one set of definitions, which the operator evaluates and from which Prometheus's rules are generated.
//!
//! `rules.toml` has the definitions, `evaluator` applies them to the series, and `notify` sends the result.
//! `dashboards` generates Grafana's dashboards.

mod alert;
mod config;
pub mod dashboards;
mod evaluator;
mod notify;
mod rules;
mod saved;
mod template;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Json, Router};
use seawall_net::host::Fault;
use seawall_policy::Wall;
use serde_json::{Value, json};
use tokio::sync::watch;

pub use self::alert::{Alert, State};
pub use self::config::Config;
pub use self::evaluator::{Evaluation, Evaluator};
pub use self::rules::{Record, Rule, Rules, Severity};
use crate::Context;

/// The current alerts. Cheap to clone.
#[derive(Clone)]
pub struct Alerts {
    evaluations: watch::Receiver<Arc<Evaluation>>,
    receivers: Vec<notify::Status>,
}

/// Evaluates the rules and sends their alerts until the system stops.
///
/// # Errors
/// A receiver's URL or CA file is unusable.
pub fn start(config: &Config, context: &Context, data_dir: &Path) -> Result<Alerts, Fault> {
    let (file, now) = (data_dir.join("operator/alerts.json"), context.host.clock.wall());
    let mut evaluator = Evaluator::new(config);
    evaluator.restore(saved::read(&file, now), now);
    let (publish, evaluations) =
        watch::channel(Arc::new(Evaluation { alerts: evaluator.list(), ..Default::default() }));
    let receivers = notify::start(config, context, &evaluations)?;
    let task = Task { context: context.clone(), evaluator, publish, file, saved_at: Wall::default() };
    context.host.tasks.critical("operator-alerts", task.run(config.interval));
    Ok(Alerts { evaluations, receivers })
}

impl Alerts {
    /// Firing alerts, then pending ones, then those resolved in the last 15 minutes; the most severe first.
    pub fn list(&self) -> Vec<Alert> {
        self.evaluations.borrow().alerts.clone()
    }

    /// `GET /v1/alerts`
    pub fn routes(&self) -> Router {
        let alerts = self.clone();
        Router::new().route("/v1/alerts", get(move || std::future::ready(Json(alerts.to_json()))))
    }

    pub(crate) fn to_json(&self) -> Value {
        let evaluation = self.evaluations.borrow().clone();
        let receivers =
            self.receivers.iter().map(|(name, error)| json!({ "name": name, "error": *error.borrow() }));
        let errors = evaluation.errors.iter().map(|(name, error)| json!({ "name": name, "error": error }));
        json!({
            "evaluated_at": evaluation.at.map(|at| at.to_string()),
            "alerts": evaluation.alerts.iter().map(Alert::to_json).collect::<Value>(),
            "failing_rules": errors.collect::<Value>(),
            "receivers": receivers.collect::<Value>(),
        })
    }
}

struct Task {
    context: Context,
    evaluator: Evaluator,
    publish: watch::Sender<Arc<Evaluation>>,
    file: PathBuf,
    saved_at: Wall,
}

impl Task {
    async fn run(mut self, interval: Duration) {
        let tasks = self.context.host.tasks.clone();
        // Waits for the second round of scrapes: in the first, the other systems of this process are still starting.
        let mut pause = interval.min(Duration::from_secs(8));
        while tasks.sleep(std::mem::replace(&mut pause, interval)).await {
            let evaluate = move || {
                self.evaluate();
                self
            };
            // After a panic the task ends, which restarts the system.
            let Ok(task) = tasks.blocking(evaluate).await else { return };
            self = task;
        }
    }

    fn evaluate(&mut self) {
        let Context { host, tsdb, .. } = &self.context;
        let now = host.clock.wall();
        let evaluation = Arc::new(self.evaluator.evaluate(tsdb, now));
        // The other systems of this process are stopping too, which must not resolve or raise anything.
        if host.tasks.is_stopping() {
            return;
        }
        let sent = || evaluation.alerts.iter().filter(|alert| alert.state != State::Pending);
        let mut has_changed = false;
        for alert in sent().filter(|alert| alert.since == now) {
            has_changed = true;
            match alert.state {
                State::Firing => tracing::warn!(alert = alert.name, summary = alert.summary, "alert firing"),
                _ => tracing::info!(alert = alert.name, summary = alert.summary, "alert resolved"),
            }
        }
        if has_changed || (sent().count() > 0 && now >= evaluator::after(self.saved_at, saved::REFRESH)) {
            self.saved_at = now;
            if let Err(error) = saved::write(&self.file, &evaluation.alerts, now) {
                tracing::warn!(file = %self.file.display(), %error, "cannot save the alerts for the next start");
            }
        }
        let gauges = host.metrics.gauges::<[(&str, &str); 1]>("alerts", "Alerts, by state");
        for state in [State::Firing, State::Pending] {
            let count = evaluation.alerts.iter().filter(|alert| alert.state == state).count();
            gauges.get_or_create(&[("state", state.as_str())]).set(count as i64);
        }
        let failing = host.metrics.gauge("alert_rules_failing", "Rules whose last evaluation failed");
        failing.set(evaluation.errors.len() as i64);
        self.publish.send_replace(evaluation);
    }
}
