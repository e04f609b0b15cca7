//! Sends alerts to receivers.
//!
//! There is no queue. After each evaluation, a receiver's task compares the current alerts with what it has
//! delivered, and sends the difference. A failure therefore needs no retry of its own, a slow receiver delays no
//! other, and a receiver that comes back gets the present state.
//!
//! Every operator sends to Alertmanager, which merges alerts with equal labels. Only the lease holder sends to a
//! webhook. Without a holder every operator does, because the registry's failure is itself worth an alert. An operator
//! that takes over cannot know what was delivered, and sends the current alerts again.

mod alertmanager;
mod chat;
mod deliveries;
mod pagerduty;
mod receiver;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::host::Fault;
use seawall_net::telemetry::Gauge;
use seawall_policy::Mono;
use tokio::sync::watch;

use self::deliveries::{Deliveries, as_seen_by};
pub(super) use self::receiver::Receiver;
use self::receiver::{Kind, SendError};
use super::silences::Silences;
use super::{Config, Evaluation};
use crate::Context;

/// The wait after a failure doubles from a second up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A longer `Retry-After` would outlast the list of resolved alerts.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// Rejected messages in one round, after which the receiver is taken to reject all.
const REJECTIONS_MAX: usize = 8;
/// Time for an operator that has just started to learn who holds the lease.
const START_DELAY: Duration = Duration::from_secs(3);

/// By [`Receiver::identity`]. Kept over reloads, which therefore send nothing again.
type AllDeliveries = Mutex<BTreeMap<String, Arc<Mutex<Deliveries>>>>;

pub(super) fn start(
    config: &Config,
    context: &Context,
    evaluations: &watch::Receiver<Arc<Evaluation>>,
    silences: &Silences,
) -> Result<Vec<Arc<Receiver>>, Fault> {
    let receivers = Receiver::all(config, context)?;
    if !config.webhooks.is_empty() {
        context.lease.contend();
    }

    let host = &context.host;
    let failing = host.metrics.gauges::<[(&str, String); 1]>(
        "alert_receiver_failing",
        "1 if the last request to a receiver of alerts failed",
    );
    failing.clear();

    let kept = context.lifecycle.kept::<AllDeliveries>();
    let mut earlier = std::mem::take(&mut *kept.lock());
    for receiver in &receivers {
        let deliveries = earlier.remove(&receiver.identity()).unwrap_or_default();
        kept.lock().insert(receiver.identity(), deliveries.clone());

        let notifier = Notifier {
            context: context.clone(),
            receiver: receiver.clone(),
            silences: silences.clone(),
            deliveries,
            failing: failing.get_or_create(&[("receiver", receiver.name.clone())]).clone(),
            started: host.clock.now(),
        };
        host.tasks.critical("alert-receiver", notifier.run(evaluations.clone()));
    }
    Ok(receivers)
}

/// The task of one receiver.
struct Notifier {
    context: Context,
    receiver: Arc<Receiver>,
    silences: Silences,
    deliveries: Arc<Mutex<Deliveries>>,
    failing: Gauge,
    started: Mono,
}

impl Notifier {
    async fn run(self, mut evaluations: watch::Receiver<Arc<Evaluation>>) {
        let mut pause = Duration::ZERO;
        loop {
            let evaluation = evaluations.borrow_and_update().clone();
            let error = self.send_due(&evaluation).await.err();
            pause = error.as_ref().map_or(Duration::ZERO, |error| next_pause(pause, error));
            self.report(error);

            tokio::select! {
                biased;
                _ = self.context.host.tasks.stopping() => return,
                () = tokio::time::sleep(pause), if !pause.is_zero() => {}
                Ok(()) = evaluations.changed(), if pause.is_zero() => {}
            }
        }
    }

    fn is_sender(&self) -> bool {
        if matches!(self.receiver.kind, Kind::Alertmanager { .. }) {
            return true;
        }

        let Context { host, lease, .. } = &self.context;
        let is_starting = host.clock.now().since(self.started) < START_DELAY;
        let is_vacant = lease.holder().is_none() && !is_starting && !host.tasks.is_stopping();
        lease.is_held() || is_vacant
    }

    async fn send_due(&self, evaluation: &Evaluation) -> Result<(), SendError> {
        if !self.is_sender() || !self.silences.is_loaded() {
            return Ok(());
        }

        let host = &self.context.host;
        let silences = self.silences.active();
        let kind = &self.receiver.kind;
        let current = as_seen_by(kind, &evaluation.alerts, &silences, host.clock.wall());
        let messages = self.deliveries.lock().due(kind, &current, &silences, host.clock.now());

        let mut rejections = Vec::new();
        for alerts in messages {
            let id = self.deliveries.lock().message_id(&alerts, host.seed);
            match self.receiver.send(&alerts, &id).await {
                Ok(()) => self.deliveries.lock().record(&alerts, host.clock.now()),
                // A message that the receiver rejects must not hold back the others.
                Err(error @ SendError::Rejected(_)) if rejections.len() < REJECTIONS_MAX => {
                    rejections.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        rejections.pop().map_or(Ok(()), Err)
    }

    fn report(&self, error: Option<SendError>) {
        let error = error.map(|error| error.to_string());
        self.failing.set(error.is_some().into());

        let receiver = self.receiver.name.as_str();
        let previous = std::mem::replace(&mut *self.receiver.last_error.lock(), error.clone());
        match (previous, error) {
            (None, Some(error)) => tracing::warn!(receiver, error, "cannot send alerts, retrying"),
            (Some(_), None) => tracing::info!(receiver, "sending alerts works again"),
            _ => {}
        }
    }
}

fn next_pause(last: Duration, error: &SendError) -> Duration {
    let backoff = (last * 2).clamp(Duration::from_secs(1), BACKOFF_MAX);
    match error {
        SendError::Throttled { retry_after, .. } => (*retry_after).clamp(backoff, RETRY_AFTER_MAX),
        _ => backoff,
    }
}

/// At most `bytes_max` of `text`, on one line.
fn one_line(text: &str, bytes_max: usize) -> String {
    let mut line = text.replace(char::is_control, " ");
    if line.len() > bytes_max {
        let end = (0..=bytes_max - '…'.len_utf8()).rfind(|end| line.is_char_boundary(*end));
        line.truncate(end.unwrap_or_default());
        line.push('…');
    }
    line
}
