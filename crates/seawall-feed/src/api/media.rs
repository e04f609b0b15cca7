//! Serves a picture to those who may read its post.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use seawall_media::{Key, Media};

use super::ApiCall;
use super::problems::problem;
use crate::error::FeedError;
use crate::id::Id;

enum Access {
    /// Anyone may read it, so a shared cache may keep it.
    Public,
    Private,
    Denied,
}

pub(crate) async fn serve(Path((key, name)): Path<(String, String)>, call: ApiCall) -> Response {
    let Some(key) = Key::parse(&key) else { return Media::not_found() };
    let is_public = match access(&call, &key).await {
        Ok(Access::Public) => true,
        Ok(Access::Private) => false,
        Ok(Access::Denied) | Err(FeedError::Unauthenticated | FeedError::Suspended) => {
            return Media::not_found();
        }
        Err(error) => return ([(CACHE_CONTROL, "no-store")], problem(error)).into_response(),
    };

    let served = call.service().deps().media.serve(&key, &name, None, call.head()).await;
    let mut response = served.unwrap_or_else(Media::not_found);
    if !is_public && response.status().as_u16() < 400 {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    }
    response
}

async fn access(call: &ApiCall, key: &Key) -> Result<Access, FeedError> {
    let service = call.service();
    let is_open = !call.api.is_private;
    if !is_open && viewer(call).await?.is_none() {
        return Ok(Access::Denied);
    }

    let Some((_, subject)) = service.deps().media.table().find(key).await? else { return Ok(Access::Denied) };
    // Only its uploader knows the URL yet. No CDN may keep it, because its post may not be public.
    let Some(subject) = subject else { return Ok(Access::Private) };
    let Ok(subject) = Id::try_from(subject) else { return Ok(Access::Denied) };
    if is_open && service.shows_files_of(None, subject, call.deadline).await? {
        return Ok(Access::Public);
    }

    // Any process serves pictures, so the post or a change of followers may have gone through another graph follower.
    service.deps().graph.sync(call.deadline).await?;
    let is_shown = service.shows_files_of(viewer(call).await?, subject, call.deadline).await?;
    Ok(if is_shown { Access::Private } else { Access::Denied })
}

/// The user of the bearer token or of the pages' cookie.
async fn viewer(call: &ApiCall) -> Result<Option<Id>, FeedError> {
    let token = seawall_net::auth::bearer(call.headers()).or_else(|| crate::page::token(call.headers()));
    match token {
        Some(token) => call.service().authenticate(token).await.map(Some),
        None => Ok(None),
    }
}
