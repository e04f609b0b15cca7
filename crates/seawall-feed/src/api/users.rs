//! API handlers for users, follows, blocks and notifications.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode};
use seawall_net::problem::Problem;
use seawall_net::{body, idempotency};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problems::{bad_request, problem};
use super::{Api, ApiCall, PageParams, created, limit};
use crate::error::FeedError;
use crate::model::Author;

/// Sign-up request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// Unique. 2 to 30 characters of a-z, 0-9 and _, starting with a letter.
    #[schema(pattern = "^[a-z][a-z0-9_]{1,29}$")]
    pub handle: String,
    /// Display name, at most 100 characters.
    #[schema(min_length = 1, max_length = 100)]
    pub name: String,
}

/// Sign-up response. The token is shown only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = SignedUp)]
pub struct SignUpResponse {
    /// The new user.
    pub user: Author,
    /// For `Authorization: Bearer`.
    pub token: String,
}

/// Profile update. Omitted fields are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileUpdate {
    /// Display name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 100)]
    pub name: Option<String>,
    /// Bio. An empty string removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 2000)]
    pub about: Option<String>,
}

/// Options for issuing a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TokenOptions {
    /// Revokes all other tokens of the user.
    #[serde(rename = "alone")]
    pub revoke_others: bool,
}

/// A newly issued token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// For `Authorization: Bearer`.
    pub token: String,
}

pub(super) async fn sign_up(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let new_user: NewUser = call.json().await?;
    let account = call
        .service()
        .sign_up(&new_user.handle, &new_user.name, call.idempotency_key()?, call.deadline)
        .await;
    let account = account.map_err(problem)?;
    let mut response = created(SignUpResponse { user: account.user, token: account.token });
    if account.is_replay {
        response.headers_mut().insert(idempotency::REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Returns the token's user and starts warming their feed.
pub(super) async fn login(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let call = ApiCall::new(&api, request)?;
    let user = call.require_user().await?;
    if let Err(error) = call.service().warm(user, call.deadline).await {
        tracing::debug!(%user, %error, "cannot enqueue feed warming");
    }
    Ok(Json(call.service().profile(user, Some(user), call.deadline).await.map_err(problem)?).into_response())
}

pub(super) async fn show(
    State(api): State<Arc<Api>>,
    Path(user_ref): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let call = ApiCall::new(&api, request)?;
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await.map_err(problem)?;
    Ok(Json(call.service().profile(user, caller, call.deadline).await.map_err(problem)?).into_response())
}

pub(super) async fn update_profile(
    State(api): State<Arc<Api>>,
    Path(user_ref): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let user = call.require_user().await?;
    if call.service().resolve_user(&user_ref, Some(user)).await.map_err(problem)? != user {
        return Err(problem(FeedError::NotAuthor));
    }
    let update: ProfileUpdate = call.json().await?;
    let result = call
        .service()
        .update_profile(user, update.name.as_deref(), update.about.as_deref(), call.deadline)
        .await;
    result.map_err(problem)?;
    Ok(Json(call.service().profile(user, Some(user), call.deadline).await.map_err(problem)?).into_response())
}

pub(super) async fn issue_token(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let user = call.require_user().await?;
    let body = call.bytes().await?;
    let options = if body.is_empty() { TokenOptions::default() } else { body::parse(&body)? };
    let token =
        call.service().issue_token(user, options.revoke_others, call.deadline).await.map_err(problem)?;
    Ok(created(Token { token }))
}

pub(super) async fn followers(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    list_follows(state, user_ref, request, true).await
}

pub(super) async fn follows(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    list_follows(state, user_ref, request, false).await
}

async fn list_follows(
    State(api): State<Arc<Api>>,
    Path(user_ref): Path<String>,
    request: Request,
    are_followers: bool,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let params: PageParams = call.query().await?;
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await.map_err(problem)?;
    let (after, limit) = (params.after()?, limit(params.limit)?);
    let users = call.service().list_follows(user, are_followers, after, limit, call.deadline).await;
    Ok(Json(users.map_err(problem)?).into_response())
}

#[derive(Clone, Copy)]
enum RelationAction {
    Follow,
    Unfollow,
    Block,
    Unblock,
}

async fn change_relation(
    State(api): State<Arc<Api>>,
    Path(user_ref): Path<String>,
    request: Request,
    action: RelationAction,
) -> Result<StatusCode, Problem> {
    let call = ApiCall::new(&api, request)?;
    let user = call.require_user().await?;
    let (service, deadline) = (call.service(), call.deadline);
    let other = service.resolve_user(&user_ref, Some(user)).await.map_err(problem)?;
    let result = match action {
        RelationAction::Follow => service.follow(user, other, call.idempotency_key()?, deadline).await,
        RelationAction::Unfollow => service.unfollow(user, other, deadline).await,
        RelationAction::Block => service.block(user, other, deadline).await,
        RelationAction::Unblock => service.unblock(user, other, deadline).await,
    };
    result.map(|()| StatusCode::NO_CONTENT).map_err(problem)
}

pub(super) async fn follow(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    change_relation(state, user_ref, request, RelationAction::Follow).await
}

pub(super) async fn unfollow(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    change_relation(state, user_ref, request, RelationAction::Unfollow).await
}

pub(super) async fn block(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    change_relation(state, user_ref, request, RelationAction::Block).await
}

pub(super) async fn unblock(
    state: State<Arc<Api>>,
    user_ref: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    change_relation(state, user_ref, request, RelationAction::Unblock).await
}

pub(super) async fn notifications(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let params: PageParams = call.query().await?;
    let user = call.require_user().await?;
    let before = match params.after.as_deref().map(str::parse) {
        None => i64::MAX,
        Some(Ok(before)) => before,
        Some(Err(_)) => {
            return Err(bad_request("bad_query", "after: pass the `next` value of the previous page"));
        }
    };
    let page = call.service().notifications(user, before, limit(params.limit)?, call.deadline).await;
    Ok(Json(page.map_err(problem)?).into_response())
}
