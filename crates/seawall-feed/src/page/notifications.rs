//! The notifications page, and the event stream that counts the unread ones.

use std::collections::HashMap;

use askama::Template;
use axum::response::Response;

use super::context::{PageContext, PageError};
use crate::api::events::event_stream;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{Notification, Timeline};
use crate::service::PAGE_SIZE;
use crate::storage::NotificationKind;

/// Characters of a post or comment that a notification quotes.
const EXCERPT_CHARS: usize = 200;

#[derive(Template)]
#[template(path = "notifications.html")]
struct NotificationsPage {
    is_logged_in: bool,
    now: u32,
    notifications: Timeline<Notification>,
    texts: HashMap<Id, String>,
    read_mark: i64,
}

impl NotificationsPage {
    /// Returns the phrase for a notification, and the URL and an excerpt of what it refers to.
    fn describe(&self, notification: &Notification) -> (&'static str, Option<(String, String)>) {
        let link = |url: &str, text: &str| Some((url.to_owned(), text.to_owned()));
        let (phrase, post, comment) = match notification.kind {
            NotificationKind::Followed => return ("follows you", None),
            NotificationKind::FollowApproved => return ("approved your request to follow them", None),
            NotificationKind::FollowRequested => {
                return ("asked to follow you", link("/@me/requests", "Open your follow requests"));
            }
            NotificationKind::Reported { .. } => {
                return ("filed a report", link("/moderation", "Open the reports"));
            }
            NotificationKind::Reacted { post } => ("reacted to your post", post, None),
            NotificationKind::Commented { post, comment } => ("commented on your post", post, Some(comment)),
            NotificationKind::Shared { post } => ("shared your post", post, None),
            NotificationKind::Mentioned { post, comment } => ("mentioned you", post, comment),
        };
        let url =
            comment.map_or_else(|| format!("/post/{post}"), |comment| format!("/post/{post}#c{comment}"));
        let text = self.texts.get(&comment.unwrap_or(post)).filter(|text| !text.trim().is_empty());
        (
            phrase,
            Some((url, text.map_or("Open the post", String::as_str).chars().take(EXCERPT_CHARS).collect())),
        )
    }

    fn is_unread(&self, notification: &Notification) -> bool {
        notification.id.parse().is_ok_and(|id: i64| id > self.read_mark)
    }
}

pub(super) async fn show(ctx: PageContext) -> Result<Response, PageError> {
    let (user, service, deadline) = (ctx.require_user()?, ctx.call.service(), ctx.call.deadline);
    let before = ctx.query_param("after").map_or(Ok(i64::MAX), |after| after.parse());
    let before = before.map_err(|_| FeedError::Invalid("after: invalid page cursor".to_owned()))?;
    let notifications = service.notifications(user, before, PAGE_SIZE, deadline).await?;
    let targets: Vec<Id> = notifications.items.iter().filter_map(|item| item.kind.targets().last()).collect();
    let (texts, storage) = (service.texts(&targets, deadline).await?, &service.deps().storage);
    let read_mark = storage.read_mark(user).await.map_err(FeedError::from)?;
    let newest = notifications.items.first().and_then(|newest| newest.id.parse::<i64>().ok());
    if let Some(newest) = newest.filter(|newest| *newest > read_mark) {
        // If the store takes no writes, they stay unread.
        drop(storage.mark_read(user, newest, deadline).await);
    }
    ctx.render(&NotificationsPage { is_logged_in: true, now: ctx.now(), notifications, texts, read_mark })
}

/// The stream that `events.js` subscribes to. A new one starts with the unread notifications, at most a page of them.
pub(super) async fn events(ctx: PageContext) -> Result<Response, PageError> {
    let (user, storage) = (ctx.require_user()?, &ctx.call.service().deps().storage);
    let mut last = ctx.query_param("last").filter(|last| !last.is_empty());
    if last.is_none()
        && let Ok(read_mark) = storage.read_mark(user).await
        && let Ok(newest) = storage.notifications_before(user, i64::MAX, PAGE_SIZE + 1).await
    {
        let after = newest.get(PAGE_SIZE).map_or(0, |older| older.id).max(read_mark);
        last = Some(format!("{}-{after}", ctx.now()));
    }
    let token = super::token(ctx.call.headers()).unwrap_or_default();
    Ok(event_stream(&ctx.call, user, token, last.as_deref()))
}
