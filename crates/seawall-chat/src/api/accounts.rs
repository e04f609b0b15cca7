//! Routes of the account pages, and the operator's endpoints for invite and reset links.

mod directory;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::response::Response;
use axum::routing::{get, post};
use http::StatusCode;
use seawall_accounts::{Accounts, Link, System};
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use serde_json::json;

use self::directory::Users;
use super::context::{HandlerResult, Reply};
use super::errors;
use crate::config::Config;
use crate::error::ApiError;
use crate::id::Id;
use crate::owner::decide::{raw, users};
use crate::service::Service;
use crate::storage::Storage;

static SYSTEM: System = System {
    name: crate::config::NAME,
    title: "Seawall chat",
    home: "/app",
    cookie: "seawall_chat",
    name_label: "Username",
    name_hint: "2 to 32 characters. You log in with it, and others mention you by it.",
    has_groups: true,
    statements: seawall_accounts::statements!("chat", "chat_users WHERE NOT bot"),
};

pub(crate) fn open(service: &Service, config: &Config, listen: SocketAddr, host: &Host) -> Arc<Accounts> {
    let shards = service.storage.shards.clone();
    Accounts::new(&SYSTEM, Box::new(Users::new(service)), shards, config.sign_up, listen, host)
}

pub(crate) fn routes(accounts: Arc<Accounts>, storage: Arc<Storage>) -> Router {
    Router::new()
        .route("/login", get(page).post(page))
        .route("/login/sso", get(page))
        .route("/logout", post(page))
        .route("/join", get(page).post(page))
        .route("/invite/{code}", get(page).post(page))
        .route("/reset/{code}", get(page).post(page))
        .route("/account", get(page).post(page))
        .route("/account/session", get(page))
        .route("/api/admin/invites", post(invite))
        .route("/api/admin/users/{user_id}/password-reset", post(reset).layer(Extension(storage)))
        .method_not_allowed_fallback(async || errors::response(&ApiError::WrongMethod))
        .with_state(accounts)
        .merge(seawall_net::page::assets())
}

async fn page(State(accounts): State<Arc<Accounts>>, request: Request) -> Response {
    accounts.serve(request).await
}

async fn invite(State(accounts): State<Arc<Accounts>>) -> Response {
    respond(accounts.invite_link().await)
}

async fn reset(
    State(accounts): State<Arc<Accounts>>,
    Extension(storage): Extension<Arc<Storage>>,
    Path(user): Path<String>,
) -> Response {
    match person(&storage, &user).await {
        Ok(user) => respond(accounts.reset_link(user.to_sql()).await),
        Err(error) => errors::response(&error),
    }
}

/// The user with this id, or why it can have no password.
pub(super) async fn person(storage: &Storage, id: &str) -> Result<Id, ApiError> {
    let id = id.parse().map_err(|_| ApiError::UnknownUser)?;
    let account = storage.account(id).await?.ok_or(ApiError::UnknownUser)?;
    if account.user.bot {
        return Err(ApiError::field("user_id", "USER_IS_BOT", "A bot has no password; issue a new token."));
    }
    if account.deactivated_at.is_some() { Err(users::deactivated()) } else { Ok(id) }
}

fn respond(link: Result<Link, Problem>) -> Response {
    link_reply(link).map_or_else(|error| errors::response(&error), Response::from)
}

pub(super) fn link_reply(link: Result<Link, Problem>) -> HandlerResult {
    match link {
        Ok(Link { path, lifetime }) => {
            let body = json!({ "path": path, "expires_in": lifetime.as_secs() });
            Ok(Reply::Created(raw(&body)))
        }
        Err(problem) => Err(match problem.status {
            StatusCode::NOT_FOUND => ApiError::UnknownUser,
            StatusCode::INTERNAL_SERVER_ERROR => ApiError::Internal,
            _ => ApiError::Overloaded,
        }),
    }
}
