//! The page for finding people: search results, or suggestions.

use askama::Template;
use axum::response::Response;
use url::form_urlencoded::byte_serialize;

use super::context::{PageContext, PageError, redirect};
use super::view::{Card, cards};
use crate::error::FeedError;
use crate::model::User;
use crate::service::{PAGE_SIZE, check_handle};

#[derive(Template)]
#[template(path = "find.html")]
struct FindPage<'a> {
    is_logged_in: bool,
    query: &'a str,
    people: Vec<User>,
    recent: Vec<Card<'a>>,
    next_url: Option<String>,
}

pub(super) async fn find(ctx: PageContext) -> Result<Response, PageError> {
    // Redirects to a profile, ignoring case and a leading `@`.
    if let Some(handle) = ctx.query_param("handle") {
        let handle = handle.trim().trim_start_matches('@').to_lowercase();
        check_handle(&handle).map_err(|_| FeedError::UserNotFound)?;
        return Ok(redirect(&format!("/@{handle}")));
    }
    let (user, service, deadline) = (ctx.require_user()?, ctx.call.service(), ctx.call.deadline);
    let query = ctx.query_param("q").unwrap_or_default();
    let mut next_url = None;
    let (people, recent) = if query.trim().is_empty() {
        let people = service.suggest_people(user, PAGE_SIZE / 2, deadline).await?;
        let recent = service.recent_posts(user, &people, deadline).await?;
        (people, recent)
    } else {
        let after = ctx.query_param("after");
        let found = service.search_people(user, &query, after.as_deref(), PAGE_SIZE, deadline).await?;
        let encoded: String = byte_serialize(query.as_bytes()).collect();
        next_url = found.next.map(|next| format!("/find?q={encoded}&after={next}"));
        (found.items, Vec::new())
    };
    ctx.render(&FindPage {
        is_logged_in: true,
        query: query.trim(),
        people,
        next_url,
        recent: cards(&ctx, &recent).await,
    })
}
