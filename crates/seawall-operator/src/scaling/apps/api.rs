//! `/v1/apps`. A request only changes the plan in the registry, so any operator can take it.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::plan::{Plan, RequestError};
use super::view::{AppStatus, Deploy, DeployKind};
use super::{App, UpdateError};
use crate::records::Condition;
use crate::scaling::Scaling;
use crate::scaling::api::parse;

type Name = Result<Path<String>, PathRejection>;

impl Scaling {
    /// The applications on all hosts of this region. From memory, so that it works without the registry.
    pub fn apps(&self) -> Vec<AppStatus> {
        self.apps.values().map(|app| app.status()).collect()
    }

    /// Begins a deploy of what each host's configuration defines now.
    pub async fn deploy(&self, name: &str) -> Result<Deploy, Problem> {
        let at = self.context.host.clock.wall();
        let update =
            self.app(name)?.update(Condition::version, move |plan, _| plan.deploy(DeployKind::Deploy, at));
        accepted(name, update.await)
    }

    /// Begins a return to the previous release. During a deploy, it cancels and returns that deploy instead.
    pub async fn rollback(&self, name: &str) -> Result<Deploy, Problem> {
        let at = self.context.host.clock.wall();
        let update =
            self.app(name)?.update(Condition::version, move |plan, reports| plan.roll_back(reports, at));
        accepted(name, update.await)
    }

    fn app(&self, name: &str) -> Result<&App, Problem> {
        match self.apps.get(name) {
            Some(app) => Ok(app),
            None if self.config.group.contains_key(name) => {
                Err(Problem::not_found(format!("{name} is not an application whose processes Seawall runs")))
            }
            None => {
                let names: Vec<&str> = self.apps.keys().map(String::as_str).collect();
                let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                Err(Problem::not_found(format!(
                    "no such application (known: {known}); a new one needs a reload of `seawall up`"
                )))
            }
        }
    }
}

fn accepted(app: &str, result: Result<Plan, UpdateError>) -> Result<Deploy, Problem> {
    let deploy = result.map_err(problem)?.deploys.into_iter().next().unwrap_or_default();
    tracing::info!(
        app,
        release = deploy.to,
        state = deploy.state.name(),
        "an admin has requested a change of release"
    );
    Ok(deploy)
}

fn problem(error: UpdateError) -> Problem {
    let message = error.to_string();
    let code = match error {
        UpdateError::NoPlan | UpdateError::NotWritten(_) => return Problem::unavailable(message),
        UpdateError::OutcomeUnknown(_) => return Problem::outcome_unknown(message),
        UpdateError::Refused(RequestError::InProgress(_)) => "deploy_in_progress",
        UpdateError::Refused(RequestError::NoPrevious) => "no_previous_release",
        UpdateError::Refused(RequestError::Identical(_)) => "same_release",
    };
    Problem::new(StatusCode::CONFLICT, code, message)
}

pub(in crate::scaling) fn routes() -> Router<Scaling> {
    Router::new()
        .route("/v1/apps", get(list))
        .route("/v1/apps/{name}", get(show))
        .route("/v1/apps/{name}/deploy", post(deploy))
        .route("/v1/apps/{name}/rollback", post(rollback))
}

async fn list(State(scaling): State<Scaling>) -> Json<Value> {
    Json(json!({ "apps": scaling.apps() }))
}

async fn show(State(scaling): State<Scaling>, name: Name) -> Result<Json<AppStatus>, Problem> {
    Ok(Json(scaling.app(&parse(name)?)?.status()))
}

async fn deploy(State(scaling): State<Scaling>, name: Name) -> Result<Json<Deploy>, Problem> {
    scaling.deploy(&parse(name)?).await.map(Json)
}

async fn rollback(State(scaling): State<Scaling>, name: Name) -> Result<Json<Deploy>, Problem> {
    scaling.rollback(&parse(name)?).await.map(Json)
}
