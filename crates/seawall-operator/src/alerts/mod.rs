//! Alerts: one set of definitions, which the operator evaluates and from which Prometheus's rules are generated.
//!
//! `rules.toml` has the definitions, `evaluator` applies them to the series, and `notify` sends the result,
//! except for what `silences` holds back.
//! `dashboards` generates Grafana's dashboards.

mod alert;
mod api;
mod config;
pub mod dashboards;
mod evaluator;
mod notify;
mod rules;
mod saved;
mod silences;
mod template;
#[cfg(test)]
mod tests;
mod webhook;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::host::Fault;
use seawall_policy::{Clock, Wall};
use tokio::sync::watch;

pub use self::alert::{Alert, State};
pub use self::config::Config;
pub use self::evaluator::{Evaluation, Evaluator};
pub use self::rules::{Record, Rule, Rules, Severity};
pub use self::silences::Silence;
use self::silences::Silences;
use crate::Context;
use crate::tsdb::Labels;

/// The current alerts. Cheap to clone.
#[derive(Clone)]
pub struct Alerts {
    evaluations: watch::Receiver<Arc<Evaluation>>,
    receivers: Vec<Arc<notify::Receiver>>,
    silences: Silences,
    /// `operator.alerts.labels`.
    labels: Labels,
    clock: Arc<dyn Clock>,
}

/// The state after the last evaluation, from which a reload continues.
type LastEvaluator = Mutex<Option<Evaluator>>;

/// Evaluates the rules and sends their alerts until the system stops.
///
/// # Errors
/// A receiver's URL or CA file is unusable.
pub fn start(config: &Config, context: &Context, data_dir: &Path) -> Result<Alerts, Fault> {
    let file = data_dir.join("operator/alerts.json");
    let clock = context.host.clock.clone();
    let now = clock.wall();

    let mut evaluator = Evaluator::new(config);
    let last = context.lifecycle.kept::<LastEvaluator>();
    let previous = last.lock().clone();
    match previous {
        Some(previous) => evaluator.resume(previous, now),
        None => evaluator.restore(saved::read(&file, now), now),
    }

    let (publish, evaluations) =
        watch::channel(Arc::new(Evaluation { alerts: evaluator.list(), ..Default::default() }));
    let silences = Silences::start(context, config.interval, data_dir);
    let receivers = notify::start(config, context, &evaluations, &silences)?;

    let task = Task {
        context: context.clone(),
        evaluator,
        last,
        publish,
        file,
        saved_at: Wall::default(),
        is_saving_failing: false,
    };
    context.host.tasks.critical("operator-alerts", task.run(config.interval));
    Ok(Alerts { evaluations, receivers, silences, labels: config.common_labels(), clock })
}

impl Alerts {
    /// Firing alerts, then pending ones, then those resolved in the last 15 minutes; the most severe first.
    pub fn list(&self) -> Vec<Alert> {
        self.evaluations.borrow().alerts.clone()
    }

    /// Those that have not ended, oldest first.
    pub fn silences(&self) -> Vec<Silence> {
        self.silences.active()
    }
}

struct Task {
    context: Context,
    evaluator: Evaluator,
    last: Arc<LastEvaluator>,
    publish: watch::Sender<Arc<Evaluation>>,
    file: PathBuf,
    saved_at: Wall,
    is_saving_failing: bool,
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
        *self.last.lock() = Some(self.evaluator.clone());

        let sent = || evaluation.alerts.iter().filter(|alert| alert.state != State::Pending);
        // The file's time tells how long a pending alert's condition was seen to hold.
        let mut has_changed = evaluation.has_pending() || self.publish.borrow().has_pending();
        for alert in sent().filter(|alert| alert.since == now) {
            has_changed = true;
            match alert.state {
                State::Firing => tracing::warn!(alert = alert.name, summary = alert.summary, "alert firing"),
                _ => tracing::info!(alert = alert.name, summary = alert.summary, "alert resolved"),
            }
        }
        if has_changed || (sent().count() > 0 && now >= evaluator::after(self.saved_at, saved::REFRESH)) {
            self.saved_at = now;
            let error = saved::write(&self.file, &evaluation.alerts, now).err();
            let was_failing = std::mem::replace(&mut self.is_saving_failing, error.is_some());
            if let Some(error) = error.filter(|_| !was_failing) {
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
