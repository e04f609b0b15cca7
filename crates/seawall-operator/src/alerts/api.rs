//! `/v1/alerts`.

use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, State};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::future::join_all;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::notify::Receiver;
use super::{Alert, Alerts, Severity, Silence};

const TEST_ALERT: &str = "SeawallTest";

impl Alerts {
    pub fn routes(&self) -> Router {
        Router::new()
            .route("/v1/alerts", get(list))
            .route("/v1/alerts/test", post(test_receivers))
            .route("/v1/alerts/silences", post(add_silence))
            .route("/v1/alerts/silences/{id}", delete(remove_silence))
            .with_state(self.clone())
    }

    pub(crate) fn to_json(&self) -> Value {
        let evaluation = self.evaluations.borrow().clone();
        let silences = self.silences();
        let receivers =
            self.receivers.iter().map(|own| json!({ "name": own.name, "error": *own.last_error.lock() }));
        let errors = evaluation.errors.iter().map(|(name, error)| json!({ "name": name, "error": error }));
        json!({
            "evaluated_at": evaluation.at.map(|at| at.to_string()),
            "alerts": evaluation.alerts.iter().map(|alert| listed(alert, &silences)).collect::<Value>(),
            "silences": silences.iter().map(Silence::to_json).collect::<Value>(),
            "failing_rules": errors.collect::<Value>(),
            "receivers": receivers.collect::<Value>(),
        })
    }
}

fn listed(alert: &Alert, silences: &[Silence]) -> Value {
    let matching = silences.iter().filter(|silence| silence.matches(alert));
    let mut json = alert.to_json();
    json["silenced_by"] = matching.map(|silence| silence.id.as_str()).collect();
    json
}

/// From memory, so that it works without the registry.
async fn list(State(alerts): State<Alerts>) -> Json<Value> {
    Json(alerts.to_json())
}

/// Sends no resolution: one that follows at once would keep Alertmanager and PagerDuty from notifying anyone.
async fn test_receivers(State(alerts): State<Alerts>) -> Result<Json<Value>, Problem> {
    if alerts.receivers.is_empty() {
        return Err(Problem::not_found(
            "the operator has no receiver; add [[operator.alerts.webhooks]] and reload",
        ));
    }

    let id = new_id()?;
    let now = alerts.clock.wall();
    let severity = Severity::Warning;
    let alert = Alert {
        name: TEST_ALERT.into(),
        severity,
        state: super::State::Firing,
        labels: alerts
            .labels
            .with("alertname", TEST_ALERT)
            .with("severity", severity.as_str())
            .with("test", &id),
        summary: "This is a test. Alerts reach this receiver.".into(),
        action: String::new(),
        value: 1.0,
        since: now,
        starts_at: now,
    };

    let mut requests = Vec::new();
    for receiver in &alerts.receivers {
        requests.push(send_test(receiver, &alert, &id));
    }
    let results = join_all(requests).await;
    Ok(Json(json!({ "receivers": results })))
}

async fn send_test(receiver: &Receiver, alert: &Alert, id: &str) -> Value {
    let message_id = format!("msg_{id}");
    let error = receiver.send(&[alert], &message_id).await.err();
    json!({ "name": receiver.name, "error": error.map(|error| error.to_string()) })
}

async fn add_silence(
    State(alerts): State<Alerts>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json<Value>, Problem> {
    let body = body.map_err(|error| Problem::bad_request(error.body_text()))?;
    let request = serde_json::from_slice(&body).map_err(|error| Problem::bad_request(error.to_string()))?;
    let silence = Silence::new(request, new_id()?, alerts.clock.wall())?;

    alerts.silences.add(&silence).await?;
    tracing::info!(id = silence.id, matchers = ?silence.matchers, "silence added");

    let mut json = silence.to_json();
    json["matching_alerts"] = alerts.list().iter().filter(|alert| silence.matches(alert)).count().into();
    Ok(Json(json))
}

async fn remove_silence(
    State(alerts): State<Alerts>,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<Value>, Problem> {
    let Path(id) = id.map_err(|error| Problem::bad_request(error.body_text()))?;
    let silence = alerts.silences.remove(&id).await?;
    tracing::info!(id, "silence removed");
    Ok(Json(silence.to_json()))
}

fn new_id() -> Result<String, Problem> {
    let id = seawall_net::random::hex_id().map_err(|error| Problem::internal(&error.to_string()))?;
    Ok(id[..12].to_owned())
}
