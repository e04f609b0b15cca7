//! `/v1/cluster`.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use http::StatusCode;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::Api;
use crate::collect::Instance;

pub(super) async fn show(State(api): State<Arc<Api>>) -> Json<Value> {
    let (cluster, lease) = (api.context.cluster.borrow().clone(), &api.context.lease);
    let lease_json = || json!({ "held": lease.is_held(), "holder": lease.holder(), "error": lease.error() });
    Json(json!({
        "operator": lease.name(),
        "lease": lease.is_contending().then(lease_json),
        "error": cluster.error,
        "members": cluster.members,
        "instances": cluster.instances.iter().map(instance).collect::<Vec<_>>(),
    }))
}

fn instance(instance: &Instance) -> Value {
    let degradation = match (&instance.degradation, &instance.degradation_error) {
        (Some(report), _) => {
            json!({ "level": report.level, "reason": instance.degradation_reason(), "pinned": report.pinned })
        }
        (None, Some(error)) => json!({ "error": error }),
        (None, None) => Value::Null,
    };
    json!({
        "system": instance.system,
        "host": instance.host,
        "address": instance.address,
        "health": instance.health.as_str(),
        "state": instance.state,
        "version": instance.version,
        "restarts": instance.restarts,
        "degradation": degradation,
        "passing": instance.is_passing,
        "last_seen": instance.last_seen.map(|at| at.to_string()),
    })
}

pub(super) async fn forget(
    State(api): State<Arc<Api>>,
    address: Result<Path<String>, PathRejection>,
) -> Result<StatusCode, Problem> {
    let Path(address) = address.map_err(|error| Problem::bad_request(error.body_text()))?;
    if api.collector.forget(&address) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(match api.context.cluster.borrow().instance(&address) {
        None => Problem::not_found("no instance has this address"),
        Some(_) => {
            let message = "this instance responds, or the configuration or the registry lists it";
            Problem::new(StatusCode::CONFLICT, "instance_expected", message)
        }
    })
}
