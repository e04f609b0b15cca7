//! Sends alerts to receivers.
//!
//! There is no queue. After each evaluation, a receiver's task compares the current alerts with what it has
//! delivered, and sends the difference. A failure therefore needs no retry of its own, a slow receiver delays no
//! other, and a receiver that comes back gets the present state.

mod alertmanager;
mod webhook;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use seawall_net::host::{Fault, Host};
use seawall_policy::{Mono, Wall};
use seawall_store::outbox::{Endpoint, Failure};
use tokio::sync::watch;

use self::alertmanager::Alertmanager;
use self::webhook::Webhook;
use super::{Alert, Config, Evaluation, State};
use crate::Context;
use crate::tsdb::Labels;

/// For one request, as in Prometheus.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The wait after a failure doubles from a second up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// A receiver's name, which has no path because that may be secret, and why its last request failed.
pub(super) type Status = (String, watch::Receiver<Option<String>>);

enum Kind {
    Alertmanager(Alertmanager),
    Webhook(Webhook),
}

/// What the two kinds of receiver share.
struct Receiver {
    host: Host,
    endpoint: Endpoint,
    url: Uri,
    /// The address of this operator's console.
    console: String,
    /// The state in which each current alert was last delivered: since when it had that state, and when it was sent.
    delivered: BTreeMap<Labels, (Wall, Mono)>,
}

pub(super) fn start(
    config: &Config,
    context: &Context,
    evaluations: &watch::Receiver<Arc<Evaluation>>,
) -> Result<Vec<Status>, Fault> {
    let (host, mut statuses) = (&context.host, Vec::new());
    let console = format!("{}://{}", host.node().scheme(), context.lease.name());
    let failing = host.metrics.gauges::<[(&str, String); 1]>(
        "alert_receiver_failing",
        "1 if the last request to a receiver of alerts failed",
    );
    let mut add = |key: &str, number: usize, url: &str, ca_file: &Option<PathBuf>, kind: Kind| {
        let invalid = |reason: String| Fault::new(format!("operator.alerts.{key}s: {reason}")).and_final();
        let endpoint = Endpoint::new(url, ca_file.clone(), host)
            .map_err(|fault| invalid(seawall_net::host::chain(&fault)))?;
        let url = url.parse::<Uri>().map_err(|error| invalid(error.to_string()))?;
        let name =
            format!("{key} {} ({})", number + 1, url.authority().map_or("", |authority| authority.as_str()));
        let receiver = Receiver {
            host: host.clone(),
            endpoint,
            url,
            console: console.clone(),
            delivered: BTreeMap::new(),
        };
        let (error, gauge) =
            (watch::Sender::new(None), failing.get_or_create(&[("receiver", name.clone())]).clone());
        statuses.push((name.clone(), error.subscribe()));
        let report = move |failure: Option<String>| {
            match (error.send_replace(failure.clone()), &failure) {
                (None, Some(error)) => tracing::warn!(receiver = name, error, "cannot send alerts, retrying"),
                (Some(_), None) => tracing::info!(receiver = name, "sending alerts works again"),
                _ => {}
            }
            gauge.set(failure.is_some().into());
        };
        host.tasks.critical("alert-receiver", receiver.run(kind, evaluations.clone(), Box::new(report)));
        Ok::<(), Fault>(())
    };
    for (number, own) in config.alertmanagers.iter().enumerate() {
        add(
            "alertmanager",
            number,
            &own.url,
            &own.ca_file,
            Kind::Alertmanager(Alertmanager::new(own, config.interval)),
        )?;
    }
    for (number, own) in config.webhooks.iter().enumerate() {
        add("webhook", number, &own.url, &own.ca_file, Kind::Webhook(Webhook::new(own, context)))?;
    }
    Ok(statuses)
}

impl Receiver {
    async fn run(
        mut self,
        mut kind: Kind,
        mut evaluations: watch::Receiver<Arc<Evaluation>>,
        report: Box<dyn Fn(Option<String>) + Send>,
    ) {
        let (tasks, mut backoff) = (self.host.tasks.clone(), Duration::ZERO);
        loop {
            let evaluation = evaluations.borrow_and_update().clone();
            let alerts: Vec<_> =
                evaluation.alerts.iter().filter(|alert| alert.state != State::Pending).collect();
            let still_known = |alert: &&Alert| self.delivered.remove_entry(&alert.labels);
            self.delivered = alerts.iter().filter_map(still_known).collect();
            let result = match &mut kind {
                Kind::Alertmanager(alertmanager) => alertmanager.notify(&mut self, &alerts).await,
                Kind::Webhook(webhook) => webhook.notify(&mut self, &alerts).await,
            };
            backoff = if result.is_ok() {
                Duration::ZERO
            } else {
                (backoff * 2).clamp(Duration::from_secs(1), BACKOFF_MAX)
            };
            report(result.err());
            tokio::select! {
                _ = tasks.stopping() => return,
                () = tokio::time::sleep(backoff), if !backoff.is_zero() => {}
                Ok(()) = evaluations.changed(), if backoff.is_zero() => {}
            }
        }
    }

    /// How long ago the alert was delivered in its present state.
    fn delivered_ago(&self, alert: &Alert) -> Option<Duration> {
        let (since, sent_at) = self.delivered.get(&alert.labels)?;
        (*since == alert.since).then(|| self.host.clock.now().since(*sent_at))
    }

    /// Posts `body`, which reports `alerts`.
    async fn post(
        &mut self,
        head: http::request::Builder,
        body: String,
        alerts: &[&Alert],
    ) -> Result<(), String> {
        let request: Request<Bytes> = head
            .header(CONTENT_TYPE, "application/json")
            .body(body.into())
            .map_err(|error| error.to_string())?;
        let response = tokio::time::timeout(TIMEOUT, self.endpoint.send(request)).await;
        let response = response.map_err(|_| format!("no response within {TIMEOUT:?}"))?;
        let clock = &self.host.clock;
        response
            .and_then(|response| Failure::check_status(&response, clock.wall()))
            .map_err(|error| error.to_string())?;
        self.delivered.extend(alerts.iter().map(|alert| (alert.labels.clone(), (alert.since, clock.now()))));
        Ok(())
    }

    fn to_json(&self, alert: &Alert, ends_at: &str) -> serde_json::Value {
        let mut json = alert.common_json();
        json["startsAt"] = alert.starts_at.to_string().into();
        json["endsAt"] =
            if alert.state == State::Resolved { alert.since.to_string() } else { ends_at.to_owned() }.into();
        json["generatorURL"] = format!("{}/console/alerts", self.console).into();
        json
    }
}
