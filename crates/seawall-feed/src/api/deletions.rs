//! API handlers for deleting accounts.

use axum::extract::Path;
use axum::response::Response;
use http::StatusCode;
use seawall_net::problem::Problem;

use super::{ApiCall, PageParams, limit, ok};
use crate::erasure::with_progress;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::Timeline;
use crate::storage::StoredDeletion;

pub(super) async fn delete_own(Path(user_ref): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let user = call.service().token_owner(call.token()).await?;
    if call.service().resolve_user(&user_ref, Some(user)).await? != user {
        return Err(FeedError::NotAuthor.into());
    }
    delete(&call, user).await
}

pub(super) async fn delete_any(Path(user_ref): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    delete(&call, resolve(&call, &user_ref).await?).await
}

pub(super) async fn show(Path(user_ref): Path<String>, call: ApiCall) -> Result<Response, Problem> {
    let found = call.service().deps().storage.deletion(resolve(&call, &user_ref).await?).await;
    report(&call, found.map_err(FeedError::from)?.ok_or(FeedError::UserNotFound)?).await
}

pub(super) async fn list(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let after = params.after_id()?;
    let limit = limit(params.limit)?;
    let storage = &call.service().deps().storage;
    let page = storage.deletions(after, limit).await.map_err(FeedError::from)?;
    let next = page.get(limit - 1).map(|last| last.user.to_string());
    Ok(ok(Timeline { items: with_progress(storage, &page).await?, next }))
}

/// Resolves a user for the operator, for whom `me` is no user.
pub(super) async fn resolve(call: &ApiCall, user_ref: &str) -> Result<Id, FeedError> {
    if user_ref == "me" {
        Err(FeedError::UserNotFound)
    } else {
        call.service().resolve_user(user_ref, None).await
    }
}

async fn delete(call: &ApiCall, user: Id) -> Result<Response, Problem> {
    let mut response = report(call, call.service().delete_account(user, call.deadline).await?).await?;
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

async fn report(call: &ApiCall, deletion: StoredDeletion) -> Result<Response, Problem> {
    Ok(ok(with_progress(&call.service().deps().storage, &[deletion]).await?.pop()))
}
