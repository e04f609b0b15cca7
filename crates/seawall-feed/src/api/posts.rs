//! API handlers for posts, comments and the home feed.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::problems::{bad_request, problem};
use super::{Api, ApiCall, PageParams, created, json_with_etag, limit, parse_segment};
use crate::error::FeedError;
use crate::home::FeedQuery;
use crate::home::cursor::Cursor;
use crate::id::Id;
use crate::model::Reaction;
use crate::service;

/// Request to create or edit a post.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPost {
    /// At most 5,000 characters.
    #[schema(min_length = 1, max_length = 5000)]
    pub text: String,
    /// Link to attach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 2048, pattern = "^https?://")]
    pub url: Option<String>,
}

/// Request to create a comment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewComment {
    /// At most 2,000 characters.
    #[schema(min_length = 1, max_length = 2000)]
    pub text: String,
}

/// Request to react to a post.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = React)]
pub struct ReactRequest {
    /// The reaction.
    pub reaction: Reaction,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct HomeParams {
    /// The maximum number of items.
    #[param(minimum = 1, maximum = 100, default = 20)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// `latest` orders by time instead of by the ranking model.
    #[param(inline)]
    order: Option<Order>,
}

#[derive(Deserialize, PartialEq, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "ranked")]
enum Order {
    Ranked,
    Latest,
}

pub(super) async fn home(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let params: HomeParams = call.query().await?;
    let user = call.require_user().await?;
    let after = params.after.as_deref().map(Cursor::parse).transpose();
    let query = FeedQuery {
        limit: limit(params.limit)?,
        after: after.map_err(|e| bad_request("bad_query", e.to_string()))?,
        latest: params.order == Some(Order::Latest),
    };
    json_with_etag(call.headers(), &call.service().home(user, query, call.deadline).await)
}

pub(super) async fn post(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let user = call.require_user().await?;
    let body: NewPost = call.json().await?;
    let result = call.service().post(user, body.as_ref(), call.idempotency_key()?, call.deadline).await;
    Ok(created(result.map_err(problem)?))
}

impl NewPost {
    fn as_ref(&self) -> service::NewPost<'_> {
        service::NewPost { text: &self.text, url: self.url.as_deref() }
    }
}

pub(super) async fn show(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let call = ApiCall::new(&api, request)?;
    let result = call.service().get_post(parse_segment(&post)?, call.caller().await?, call.deadline).await;
    json_with_etag(call.headers(), &result.map_err(problem)?)
}

pub(super) async fn edit(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let body: NewPost = call.json().await?;
    let result = call.service().edit(user, post, body.as_ref(), call.deadline).await;
    Ok(Json(result.map_err(problem)?).into_response())
}

pub(super) async fn timeline(
    State(api): State<Arc<Api>>,
    Path(user_ref): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let params: PageParams = call.query().await?;
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await.map_err(problem)?;
    let after = params.after()?;
    let result = call.service().timeline(user, caller, after, limit(params.limit)?, call.deadline).await;
    json_with_etag(call.headers(), &result.map_err(problem)?)
}

pub(super) async fn explain(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let call = ApiCall::new(&api, request)?;
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    Ok(Json(call.service().explain(user, post, call.deadline).await.map_err(problem)?).into_response())
}

pub(super) async fn comments(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let params: PageParams = call.query().await?;
    let (post, caller) = (parse_segment(&post)?, call.caller().await?);
    let after = params.after()?;
    let result = call.service().comments(post, caller, after, limit(params.limit)?, call.deadline).await;
    Ok(Json(result.map_err(problem)?).into_response())
}

pub(super) async fn comment(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let body: NewComment = call.json().await?;
    let result = call.service().comment(user, post, &body.text, call.idempotency_key()?, call.deadline).await;
    Ok(created(result.map_err(problem)?))
}

pub(super) async fn delete_comment(
    State(api): State<Arc<Api>>,
    Path((post, comment)): Path<(String, String)>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let call = ApiCall::new(&api, request)?;
    let (post, comment, user) = (parse_segment(&post)?, parse_segment(&comment)?, call.require_user().await?);
    let result = call.service().delete_comment(user, post, comment, call.deadline).await;
    result.map(|()| StatusCode::NO_CONTENT).map_err(problem)
}

/// A post action that has no request body.
enum PostAction {
    Delete,
    Unreact,
    Share,
    Unshare,
    Hide,
    Unhide,
}

async fn apply_action(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
    action: PostAction,
) -> Result<StatusCode, Problem> {
    let call = ApiCall::new(&api, request)?;
    let (post, user): (Id, Id) = (parse_segment(&post)?, call.require_user().await?);
    let (service, deadline) = (call.service(), call.deadline);
    let result: Result<(), FeedError> = match action {
        PostAction::Delete => service.delete(user, post, deadline).await,
        PostAction::Unreact => service.unreact(user, post, deadline).await,
        PostAction::Share => service.share(user, post, call.idempotency_key()?, deadline).await,
        PostAction::Unshare => service.unshare(user, post, deadline).await,
        PostAction::Hide => service.hide(user, post, deadline).await,
        PostAction::Unhide => service.unhide(user, post, deadline).await,
    };
    result.map(|()| StatusCode::NO_CONTENT).map_err(problem)
}

pub(super) async fn react(
    State(api): State<Arc<Api>>,
    Path(post): Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let mut call = ApiCall::new(&api, request)?;
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let ReactRequest { reaction } = call.json().await?;
    let result = call.service().react(user, post, reaction, call.idempotency_key()?, call.deadline).await;
    result.map(|()| StatusCode::NO_CONTENT).map_err(problem)
}

pub(super) async fn delete(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Delete).await
}

pub(super) async fn unreact(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Unreact).await
}

pub(super) async fn share(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Share).await
}

pub(super) async fn unshare(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Unshare).await
}

pub(super) async fn hide(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Hide).await
}

pub(super) async fn unhide(
    state: State<Arc<Api>>,
    post: Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    apply_action(state, post, request, PostAction::Unhide).await
}
