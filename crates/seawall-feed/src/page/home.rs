//! The home page: the feed and the form for new posts.

use askama::Template;
use axum::response::Response;

use super::context::{Form, PageContext, PageError};
use super::view::{Card, cards};
use crate::cache::message::Order;
use crate::error::FeedError;
use crate::home::FeedQuery;
use crate::home::cursor::Cursor;
use crate::id::Id;
use crate::model::{FeedPage, User};
use crate::service::{NewPost, PAGE_SIZE, TEXT_MAX};

/// Users suggested below a feed that does not fill its first page.
const SUGGESTIONS: usize = 5;

#[derive(Template)]
#[template(path = "home.html")]
struct HomePage<'a> {
    is_logged_in: bool,
    home: &'a FeedPage,
    cards: Vec<Card<'a>>,
    people: Vec<User>,
    /// Posts by `people`, in place of an empty feed.
    recent: Vec<Card<'a>>,
    is_first: bool,
    /// The reader requested chronological order.
    latest: bool,
    /// The post that the reader just hid.
    hidden: Option<Id>,
    text_max: usize,
    picture_bytes_max: u64,
}

impl HomePage<'_> {
    /// Whether the feed is chronological although the reader requested ranking.
    fn is_unranked(&self) -> bool {
        !self.latest && self.home.order == Order::Latest && !self.cards.is_empty() && !self.home.stale
    }

    fn is_degraded(&self) -> bool {
        self.home.stale || self.home.level > 0
    }
}

pub(super) async fn home(ctx: PageContext) -> Result<Response, PageError> {
    let reader = ctx.require_user()?;
    let after = ctx.query_param("after").map(|after| Cursor::parse(&after)).transpose();
    let after = after.map_err(|error| FeedError::Invalid(error.to_string()))?;
    let (is_first, latest) =
        (after.is_none(), ctx.query_param("order").is_some_and(|order| order == "latest"));
    let query = FeedQuery { limit: PAGE_SIZE, after, latest };
    let (service, deadline) = (ctx.call.service(), ctx.call.deadline);
    let home = service.home(reader, query, deadline).await;
    let (mut people, mut recent) = (Vec::new(), Vec::new());
    if is_first && home.next.is_none() && home.level == 0 && !home.stale {
        let deadline = ctx.optional_deadline();
        people = service.suggest_people(reader, SUGGESTIONS, deadline).await.unwrap_or_default();
        if home.items.is_empty() {
            recent = service.recent_posts(reader, &people, deadline).await.unwrap_or_default();
        }
    }
    ctx.render(&HomePage {
        is_logged_in: true,
        cards: cards(&ctx, &home.items).await,
        people,
        recent: cards(&ctx, &recent).await,
        home: &home,
        is_first,
        latest,
        hidden: ctx.query_param("hidden").and_then(|post| post.parse().ok()),
        text_max: TEXT_MAX,
        picture_bytes_max: service.deps().media.config().size_max,
    })
}

pub(super) async fn create_post(form: Form) -> Result<Response, PageError> {
    let (user, call) = (form.ctx.require_user()?, &form.ctx.call);
    let (text, url) = (form.field("text"), form.field("url"));
    let pictures = form.pictures();
    let new_post = NewPost {
        text: &text,
        url: Some(url.trim()).filter(|url| !url.is_empty()),
        pictures: Some(&pictures),
    };
    let result = call.service().post(user, new_post, form.idempotency_key(), call.deadline).await;
    Ok(form.respond(result.map(|_| form.return_url(None))))
}
