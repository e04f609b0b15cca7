//! Pages for profiles and lists of users.

use std::sync::Arc;

use askama::Template;
use axum::extract::{FromRequest, Path, Request, State};
use axum::response::Response;

use super::context::{Form, PageContext, PageError};
use super::view::{Card, cards};
use crate::api::{Api, not_found};
use crate::id::Id;
use crate::model::{Author, Timeline, User};
use crate::service::{ListCursor, PAGE_SIZE, REQUESTED_BY};

#[derive(Template)]
#[template(path = "profile.html")]
struct ProfilePage<'a> {
    is_logged_in: bool,
    user: &'a User,
    is_me: bool,
    may_moderate: bool,
    offers_requests: bool,
    cards: Vec<Card<'a>>,
    next: Option<String>,
}

impl ProfilePage<'_> {
    /// Why the page has no posts.
    fn empty_text(&self) -> &'static str {
        if !self.may_moderate && self.user.you.is_some_and(|you| you.block) {
            "You block this account, so its posts are hidden."
        } else if self.user.locked && !self.is_me && !self.user.you.is_some_and(|you| you.follow) {
            "This account is locked. Only approved followers see its posts."
        } else if self.user.posts > 0 {
            "No posts to show."
        } else {
            "No posts yet."
        }
    }
}

#[derive(Template)]
#[template(path = "users.html")]
struct UserListPage {
    is_logged_in: bool,
    user: Author,
    heading: &'static str,
    /// The action and the label of each button beside a user.
    buttons: Vec<(&'static str, &'static str)>,
    users: Timeline<Author>,
}

pub(super) async fn show(Path(user_ref): Path<String>, ctx: PageContext) -> Result<Response, PageError> {
    let (viewer, call) = (ctx.viewer, &ctx.call);
    let user_id = call.service().resolve_user(&user_ref, viewer).await?;
    let user = call.service().profile(user_id, viewer, call.deadline).await?;
    let Timeline { items, next } =
        call.service().timeline(user_id, viewer, ctx.list_cursor()?, PAGE_SIZE, call.deadline).await?;
    let is_me = viewer == Some(user_id);
    let offers_requests = is_me && (user.locked || has_requests(&ctx, user_id).await);

    ctx.render(&ProfilePage {
        is_logged_in: viewer.is_some(),
        user: &user,
        is_me,
        offers_requests,
        may_moderate: ctx.is_moderator(),
        cards: cards(&ctx, &items).await,
        next,
    })
}

/// Whether follow requests wait, as they may after unlocking.
async fn has_requests(ctx: &PageContext, user: Id) -> bool {
    let waiting =
        ctx.call.service().list_users(user, REQUESTED_BY, ListCursor::FIRST, 1, ctx.optional_deadline());
    waiting.await.is_ok_and(|users| !users.items.is_empty())
}

pub(super) async fn list_users(
    State(api): State<Arc<Api>>,
    Path((user_ref, list)): Path<(String, String)>,
    request: Request,
) -> Result<Response, PageError> {
    let (list, heading) = match list.as_str() {
        "followers" => ("followed_by", "Followers of"),
        "follows" => ("follows", "Followed by"),
        // Only users themselves see these lists.
        "hidden" if user_ref == "me" => {
            return super::own_data::list_hidden(PageContext::from_request(request, &api).await?).await;
        }
        "blocks" if user_ref == "me" => ("blocks", "Blocked by"),
        "mutes" if user_ref == "me" => ("mutes", "Muted by"),
        "requests" if user_ref == "me" => (REQUESTED_BY, "Requests to follow"),
        _ => return Err(not_found().await.into()),
    };
    let ctx = PageContext::from_request(request, &api).await?;
    let call = &ctx.call;
    let user_id = call.service().resolve_user(&user_ref, ctx.viewer).await?;
    let user = call.service().profile(user_id, ctx.viewer, call.deadline).await?.author;
    let after = ctx.list_cursor()?;
    let users = call.service().list_users(user_id, list, after, PAGE_SIZE, call.deadline).await?;
    let buttons = match list {
        "blocks" => vec![("unblock", "Unblock")],
        "mutes" => vec![("unmute", "Unmute")],
        REQUESTED_BY => vec![("approve", "Approve"), ("remove", "Reject")],
        "followed_by" if ctx.viewer == Some(user_id) => vec![("remove", "Remove")],
        _ => Vec::new(),
    };
    ctx.render(&UserListPage { is_logged_in: ctx.viewer.is_some(), user, heading, buttons, users })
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
        "approve" => service.approve_follow(user, other, deadline).await,
        "remove" => service.remove_follower(user, other, deadline).await,
        "block" => service.block(user, other, deadline).await,
        "mute" => service.mute(user, other, deadline).await,
        "unmute" => service.unmute(user, other, deadline).await,
        "unblock" => service.unblock(user, other, deadline).await,
        _ => return Err(not_found().await.into()),
    };
    Ok(form.respond(result.map(|()| form.return_url(None))))
}

pub(super) async fn update_profile(form: Form) -> Result<Response, PageError> {
    let (user, call) = (form.ctx.require_user()?, &form.ctx.call);
    let (name, about) = (form.field("name"), form.field("about"));
    // A browser omits an unchecked box. A form that did not show the lock as set must not remove it.
    let is_checked = !form.field("locked").is_empty();
    let was_checked = !form.field("was_locked").is_empty();
    let locked = (is_checked != was_checked).then_some(is_checked);

    let result = call
        .service()
        .update_profile(user, Some(name.trim()), Some(about.trim()), locked, call.deadline)
        .await;
    Ok(form.respond(result.map(|()| "/@me".to_owned())))
}
