//! API handlers for posts, comments and the home feed.

use axum::extract::Path;
use axum::response::Response;
use http::StatusCode;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ApiCall, PageParams, created, json_with_etag, limit, ok, parse_segment};
use crate::model::{NewPicture, Reaction};
use crate::service;

/// Request to create or edit a post.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPost {
    /// At most 5,000 characters. May be empty in a post with pictures.
    #[serde(default)]
    #[schema(max_length = 5000)]
    pub text: String,
    /// Link to attach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 2048, pattern = "^https?://")]
    pub url: Option<String>,
    /// Uploaded pictures to show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 4)]
    pub pictures: Option<Vec<NewPicture>>,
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

pub(super) async fn post(mut call: ApiCall) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    let body: NewPost = call.json().await?;
    Ok(created(call.service().post(user, body.as_ref(), call.idempotency_key()?, call.deadline).await?))
}

impl NewPost {
    fn as_ref(&self) -> service::NewPost<'_> {
        service::NewPost { text: &self.text, url: self.url.as_deref(), pictures: self.pictures.as_deref() }
    }
}

pub(super) async fn show(Path(post): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let result = call.service().open_post(parse_segment(&post)?, call.caller().await?, call.deadline).await;
    json_with_etag(call.headers(), &result?)
}

pub(super) async fn edit(Path(post): Path<String>, mut call: ApiCall) -> Result<Response, Problem> {
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let body: NewPost = call.json().await?;
    Ok(ok(call.service().edit(user, post, body.as_ref(), call.deadline).await?))
}

pub(super) async fn timeline(Path(user_ref): Path<String>, mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let caller = call.caller().await?;
    let user = call.service().resolve_user(&user_ref, caller).await?;
    let after = params.after()?;
    let result = call.service().timeline(user, caller, after, limit(params.limit)?, call.deadline).await;
    json_with_etag(call.headers(), &result?)
}

pub(super) async fn explain(Path(post): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    Ok(ok(call.service().explain(user, post, call.deadline).await?))
}

pub(super) async fn comments(Path(post): Path<String>, mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let (post, caller) = (parse_segment(&post)?, call.caller().await?);
    let after = params.after()?;
    Ok(ok(call.service().comments(post, caller, after, limit(params.limit)?, call.deadline).await?))
}

pub(super) async fn comment(Path(post): Path<String>, mut call: ApiCall) -> Result<Response, Problem> {
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let body: NewComment = call.json().await?;
    Ok(created(call.service().comment(user, post, &body.text, call.idempotency_key()?, call.deadline).await?))
}

pub(super) async fn delete_comment(
    Path((post, comment)): Path<(String, String)>,
    call: ApiCall,
) -> Result<StatusCode, Problem> {
    let (post, comment, user) = (parse_segment(&post)?, parse_segment(&comment)?, call.require_user().await?);
    call.service().delete_comment(user, post, comment, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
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
    Path(post): Path<String>,
    call: ApiCall,
    action: PostAction,
) -> Result<StatusCode, Problem> {
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let (service, deadline) = (call.service(), call.deadline);
    match action {
        PostAction::Delete => service.delete(user, post, deadline).await?,
        PostAction::Unreact => service.unreact(user, post, deadline).await?,
        PostAction::Share => service.share(user, post, call.idempotency_key()?, deadline).await?,
        PostAction::Unshare => service.unshare(user, post, deadline).await?,
        PostAction::Hide => service.hide(user, post, deadline).await?,
        PostAction::Unhide => service.unhide(user, post, deadline).await?,
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn react(Path(post): Path<String>, mut call: ApiCall) -> Result<StatusCode, Problem> {
    let (post, user) = (parse_segment(&post)?, call.require_user().await?);
    let ReactRequest { reaction } = call.json().await?;
    call.service().react(user, post, reaction, call.idempotency_key()?, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Delete).await
}

pub(super) async fn unreact(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Unreact).await
}

pub(super) async fn share(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Share).await
}

pub(super) async fn unshare(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Unshare).await
}

pub(super) async fn hide(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Hide).await
}

pub(super) async fn unhide(post: Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    apply_action(post, call, PostAction::Unhide).await
}
