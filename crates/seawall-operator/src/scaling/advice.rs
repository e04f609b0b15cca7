//! Evaluates the triggers of what is never scaled automatically: the database, Redis and the registry.

use std::sync::Arc;

use seawall_policy::autoscale::{self, Core, Observation, Policy, Reading};

use super::config::Config;
use super::queries::{self, Query};
use super::{Advice, AdviceState, Board};
use crate::Context;

/// Each has the preset `SUBJECT-advice`.
const SUBJECTS: [&str; 3] = ["database", "redis", "registry"];
/// The action of the rule that proposes a split, and its metric.
pub(super) const SPLIT: &str = "split-shard";
pub(super) const STORAGE: &str = "storage";

pub(super) fn policy(subject: &str) -> Option<Policy> {
    autoscale::preset(&format!("{subject}-advice")).filter(|_| SUBJECTS.contains(&subject))
}

/// The metrics that take a query.
pub(super) fn metric_names(subject: &str) -> Option<Vec<String>> {
    Some(policy(subject)?.metrics().into_iter().filter(|name| *name != STORAGE).map(str::to_owned).collect())
}

/// Redis's metrics are those of redis_exporter, if it is scraped.
fn built_in(subject: &str, metric: &str, window: &str) -> Option<String> {
    let rate = |name| format!("rate({name}_seconds_total{window})");
    Some(match (subject, metric) {
        ("database", "connection_usage") => {
            format!("{} / (seawall_store_readers > 0)", rate("seawall_store_readers_busy"))
        }
        ("redis", "memory") => "redis_memory_used_bytes / (redis_memory_max_bytes > 0)".to_owned(),
        ("redis", "cpu") => format!("{} + {}", rate("redis_cpu_user"), rate("redis_cpu_sys")),
        ("registry", "watches") => "seawall_registry_watchers".to_owned(),
        ("registry", _) => return queries::of_system(subject, metric, window, None),
        _ => return None,
    })
}

/// One rule, with a core of its own so that each has its own state.
struct Trigger {
    subject: &'static str,
    core: Core,
    queries: Vec<Query>,
}

impl Trigger {
    fn all(config: &Config) -> Vec<Trigger> {
        let (window, mut triggers) = (queries::window(config), Vec::new());
        for subject in SUBJECTS {
            let query = |metric: &str| {
                let own = config.advice.get(subject).and_then(|queries| queries.get(metric)).cloned();
                Query::new(metric, own.or_else(|| built_in(subject, metric, &window)))
            };
            for rule in policy(subject).unwrap_or_default().advice {
                let mut policy = Policy::default();
                policy.advice.push(rule);
                let queries = policy.metrics().into_iter().map(query).collect();
                triggers.push(Trigger { subject, core: Core::new(&policy), queries });
            }
        }
        triggers
    }

    /// A metric's value is that of the worst server.
    fn evaluate(&mut self, context: &Context, storage: &Result<f64, String>) -> Advice {
        let (mut observation, mut values) = (Observation::new(1), Vec::new());
        for query in &self.queries {
            let (metric, subject) = (&query.metric, self.subject);
            let worst = query.series(context).into_iter().map(|(_, value)| value).reduce(f64::max);
            let no_data = || format!("no data; see operator.scaling.advice.{subject}.{metric}");
            values.push(match if metric == STORAGE { storage.clone() } else { worst.ok_or_else(no_data) } {
                Ok(value) => {
                    observation = observation.with(metric, Reading::group(value));
                    format!("{metric} is {}", super::view::show(metric, value))
                }
                Err(cause) => format!("{metric} is unknown ({cause})"),
            });
        }
        let firing = self.core.step(context.host.clock.now(), &observation).advice.pop();
        let rule = &self.core.policy().advice[0];
        let (state, reason) = match firing {
            Some(advice) => (AdviceState::Firing, advice.reason),
            None if observation.metrics.is_empty() => (AdviceState::Unknown, values.join(", ")),
            None => (AdviceState::Ok, format!("{}; the trigger is {}", values.join(", "), rule.when)),
        };
        Advice { name: format!("{}/{}", self.subject, rule.action), state, reason, action: rule.text.clone() }
    }
}

pub(super) async fn run(context: Context, config: Arc<Config>, board: Arc<Board>) {
    let (mut triggers, mut firing) = (Trigger::all(&config), Vec::new());
    loop {
        let storage = board.state().storage.clone();
        let mut advice: Vec<_> =
            triggers.iter_mut().map(|trigger| trigger.evaluate(&context, &storage)).collect();
        advice.sort_by_key(|advice| advice.state);
        let was_firing = std::mem::take(&mut firing);
        for Advice { name, reason, action, .. } in advice.iter().filter(|a| a.state == AdviceState::Firing) {
            if !was_firing.contains(name) {
                tracing::warn!(trigger = name, reason, action, "scaling advice");
            }
            firing.push(name.clone());
        }
        board.state().advice = advice;
        if !context.host.tasks.sleep(config.interval).await {
            return;
        }
    }
}
