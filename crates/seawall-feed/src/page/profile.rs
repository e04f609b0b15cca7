//! Pages for profiles, follower lists and notifications.

use std::sync::Arc;

use askama::Template;
use axum::extract::{FromRequest, Path, Request, State};
use axum::response::Response;

use super::context::{Form, PageContext, PageError, redirect};
use super::view::{Card, cards};
use crate::api::{Api, not_found};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{Author, Notification, Timeline, User};
use crate::service::{PAGE_SIZE, check_handle};
use crate::storage::NotificationKind;

#[derive(Template)]
#[template(path = "profile.html")]
struct ProfilePage<'a> {
    is_logged_in: bool,
    user: &'a User,
    is_me: bool,
    cards: Vec<Card<'a>>,
    next: Option<String>,
}

#[derive(Template)]
#[template(path = "users.html")]
struct UserListPage {
    is_logged_in: bool,
    user: Author,
    are_followers: bool,
    users: Timeline<Author>,
}

#[derive(Template)]
#[template(path = "notifications.html")]
struct NotificationsPage {
    is_logged_in: bool,
    now: u32,
    notifications: Timeline<Notification>,
}

impl NotificationsPage {
    /// Returns the phrase for a notification and the post it refers to.
    fn describe(&self, notification: &Notification) -> (&'static str, Option<Id>) {
        match notification.kind {
            NotificationKind::Followed => ("follows you", None),
            NotificationKind::Reacted { post } => ("reacted to", Some(post)),
            NotificationKind::Commented { post, .. } => ("commented on", Some(post)),
            NotificationKind::Shared { post } => ("shared", Some(post)),
        }
    }
}

pub(super) async fn show(Path(user_ref): Path<String>, ctx: PageContext) -> Result<Response, PageError> {
    let (viewer, call) = (ctx.viewer, &ctx.call);
    let user_id = call.service().resolve_user(&user_ref, viewer).await?;
    let user = call.service().profile(user_id, viewer, call.deadline).await?;
    let Timeline { items, next } =
        call.service().timeline(user_id, viewer, ctx.list_cursor()?, PAGE_SIZE, call.deadline).await?;
    ctx.render(&ProfilePage {
        is_logged_in: viewer.is_some(),
        user: &user,
        is_me: viewer == Some(user_id),
        cards: cards(&items, viewer, ctx.now()),
        next,
    })
}

pub(super) async fn list_follows(
    State(api): State<Arc<Api>>,
    Path((user_ref, list)): Path<(String, String)>,
    request: Request,
) -> Result<Response, PageError> {
    let are_followers = match list.as_str() {
        "followers" => true,
        "follows" => false,
        _ => return Err(not_found().await.into()),
    };
    let ctx = PageContext::from_request(request, &api).await?;
    let call = &ctx.call;
    let user_id = call.service().resolve_user(&user_ref, ctx.viewer).await?;
    let user = call.service().profile(user_id, ctx.viewer, call.deadline).await?.author;
    let after = ctx.list_cursor()?;
    let users = call.service().list_follows(user_id, are_followers, after, PAGE_SIZE, call.deadline).await?;
    ctx.render(&UserListPage { is_logged_in: ctx.viewer.is_some(), user, are_followers, users })
}

/// Handles the buttons on a profile page.
pub(super) async fn apply_action(
    Path((user_ref, action)): Path<(String, String)>,
    form: Form,
) -> Result<Response, PageError> {
    let user = form.ctx.require_user()?;
    let (service, deadline) = (form.ctx.call.service(), form.ctx.call.deadline);
    let other = service.resolve_user(&user_ref, Some(user)).await?;
    let result = match action.as_str() {
        "follow" => service.follow(user, other, form.idempotency_key(), deadline).await,
        "unfollow" => service.unfollow(user, other, deadline).await,
        "block" => service.block(user, other, deadline).await,
        "unblock" => service.unblock(user, other, deadline).await,
        _ => return Err(not_found().await.into()),
    };
    Ok(form.respond(result.map(|()| form.return_url(None))))
}

pub(super) async fn update_profile(form: Form) -> Result<Response, PageError> {
    let (user, call) = (form.ctx.require_user()?, &form.ctx.call);
    let (name, about) = (form.field("name"), form.field("about"));
    let result =
        call.service().update_profile(user, Some(name.trim()), Some(about.trim()), call.deadline).await;
    Ok(form.respond(result.map(|()| "/@me".to_owned())))
}

/// Redirects to a profile, ignoring case and a leading `@` in the handle.
pub(super) async fn find(ctx: PageContext) -> Result<Response, PageError> {
    let handle = ctx.query_param("handle").unwrap_or_default().trim().trim_start_matches('@').to_lowercase();
    check_handle(&handle).map_err(|_| FeedError::UserNotFound)?;
    Ok(redirect(&format!("/@{handle}")))
}

pub(super) async fn notifications(ctx: PageContext) -> Result<Response, PageError> {
    let (user, call) = (ctx.require_user()?, &ctx.call);
    let before = ctx.query_param("after").map_or(Ok(i64::MAX), |after| after.parse());
    let before = before.map_err(|_| FeedError::Invalid("after: invalid page cursor".to_owned()))?;
    let notifications = call.service().notifications(user, before, PAGE_SIZE, call.deadline).await?;
    ctx.render(&NotificationsPage { is_logged_in: true, now: ctx.now(), notifications })
}
