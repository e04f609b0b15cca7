//! API handlers for users, follows, blocks and notifications.

use axum::extract::Path;
use axum::response::Response;
use http::{HeaderValue, StatusCode};
use seawall_net::problem::Problem;
use seawall_net::{body, idempotency};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problems::bad_request;
use super::{ApiCall, PageParams, created, limit, ok};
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
    /// Whether only approved followers may read the user's posts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locked: Option<bool>,
}

/// Options for issuing a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TokenOptions {
    /// Revokes the user's other tokens, logins and invite links, and a password that was set with a token.
    #[serde(rename = "alone")]
    pub revoke_others: bool,
}

/// A newly issued token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// For `Authorization: Bearer`.
    pub token: String,
}

pub(super) async fn sign_up(call: ApiCall) -> Result<Response, Problem> {
    call.require_open_sign_up()?;
    create_account(call, false).await
}

pub(super) async fn create(call: ApiCall) -> Result<Response, Problem> {
    create_account(call, true).await
}

async fn create_account(mut call: ApiCall, is_operator: bool) -> Result<Response, Problem> {
    let NewUser { handle, name } = call.json().await?;
    let account = call
        .service()
        .create_account(&handle, &name, call.idempotency_key()?, is_operator, call.deadline)
        .await?;
    let mut response = created(SignUpResponse { user: account.user, token: account.token });
    if account.is_replay {
        response.headers_mut().insert(idempotency::REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Returns the token's user and starts warming their feed.
pub(super) async fn login(call: ApiCall) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    call.service().warm(user, call.deadline).await;
    Ok(ok(call.service().profile(user, Some(user), call.deadline).await?))
}

pub(super) async fn show(Path(user_ref): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await?;
    Ok(ok(call.service().profile(user, caller, call.deadline).await?))
}

pub(super) async fn update_profile(
    Path(user_ref): Path<String>,
    mut call: ApiCall,
) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    if call.service().resolve_user(&user_ref, Some(user)).await? != user {
        return Err(FeedError::NotAuthor.into());
    }
    let ProfileUpdate { name, about, locked } = call.json().await?;
    call.service().update_profile(user, name.as_deref(), about.as_deref(), locked, call.deadline).await?;
    Ok(ok(call.service().profile(user, Some(user), call.deadline).await?))
}

pub(super) async fn issue_token(mut call: ApiCall) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    let body = call.bytes().await?;
    let options = if body.is_empty() { TokenOptions::default() } else { body::parse(&body)? };
    let token = call.service().issue_token(user, call.token(), options.revoke_others, call.deadline).await?;
    Ok(created(Token { token }))
}

pub(super) async fn followers(user_ref: Path<String>, call: ApiCall) -> Result<Response, Problem> {
    list_follows(user_ref, call, "followed_by").await
}

pub(super) async fn follows(user_ref: Path<String>, call: ApiCall) -> Result<Response, Problem> {
    list_follows(user_ref, call, "follows").await
}

async fn list_follows(
    Path(user_ref): Path<String>,
    mut call: ApiCall,
    list: &'static str,
) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await?;
    let (after, limit) = (params.after()?, limit(params.limit)?);
    Ok(ok(call.service().list_users(user, list, after, limit, call.deadline).await?))
}

#[derive(Clone, Copy)]
enum RelationAction {
    Follow,
    Unfollow,
    Block,
    Unblock,
    Mute,
    Unmute,
}

async fn change_relation(
    Path(user_ref): Path<String>,
    call: ApiCall,
    action: RelationAction,
) -> Result<StatusCode, Problem> {
    let user = call.require_user().await?;
    let (service, deadline) = (call.service(), call.deadline);
    let other = service.resolve_user(&user_ref, Some(user)).await?;
    match action {
        RelationAction::Follow => service.follow(user, other, call.idempotency_key()?, deadline).await?,
        RelationAction::Unfollow => service.unfollow(user, other, deadline).await?,
        RelationAction::Block => service.block(user, other, deadline).await?,
        RelationAction::Unblock => service.unblock(user, other, deadline).await?,
        RelationAction::Mute => service.mute(user, other, deadline).await?,
        RelationAction::Unmute => service.unmute(user, other, deadline).await?,
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn follow(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Follow).await
}

pub(super) async fn unfollow(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Unfollow).await
}

pub(super) async fn block(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Block).await
}

pub(super) async fn unblock(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Unblock).await
}

pub(super) async fn mute(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Mute).await
}

pub(super) async fn unmute(user_ref: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    change_relation(user_ref, call, RelationAction::Unmute).await
}

pub(super) async fn notifications(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let user = call.require_user().await?;
    let before = params.after.as_deref().map_or(Ok(i64::MAX), str::parse::<i64>);
    let before =
        before.map_err(|_| bad_request("bad_query", "after: pass the `next` value of the previous page"))?;
    Ok(ok(call.service().notifications(user, before, limit(params.limit)?, call.deadline).await?))
}
