//! The page of a single post, with its comments and action buttons.

use askama::Template;
use axum::extract::Path;
use axum::response::Response;

use super::context::{Form, PageContext, PageError};
use super::view::{Card, cards};
use crate::api::not_found;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{Comment, Explanation, Item, Reaction, Timeline};
use crate::service::{PAGE_SIZE, TEXT_MAX};

#[derive(Template)]
#[template(path = "post.html")]
struct PostPage<'a> {
    is_logged_in: bool,
    card: Card<'a>,
    comments: Timeline<Comment>,
}

impl PostPage<'_> {
    fn may_report(&self, comment: &Comment) -> bool {
        self.card.viewer.is_some_and(|viewer| viewer != comment.author.id)
    }

    /// A comment can be deleted by its author or by the post's author.
    fn may_delete(&self, comment: &Comment) -> bool {
        self.card.is_mine() || self.card.viewer == Some(comment.author.id)
    }
}

#[derive(Template)]
#[template(path = "explanation.html")]
struct ExplanationPage {
    is_logged_in: bool,
    post: Id,
    explanation: Explanation,
}

#[derive(Template)]
#[template(path = "edit.html")]
struct EditPage<'a> {
    is_logged_in: bool,
    item: &'a Item,
    text_max: usize,
}

/// Asks before deleting a post, or one of its comments.
#[derive(Template)]
#[template(path = "delete.html")]
struct DeletePage {
    is_logged_in: bool,
    post: Id,
    comment: Option<Id>,
}

pub(super) fn parse_id(text: &str) -> Result<Id, FeedError> {
    text.parse().map_err(|error| FeedError::Invalid(format!("{text:?}: {error}")))
}

pub(super) async fn show(Path(post): Path<String>, ctx: PageContext) -> Result<Response, PageError> {
    let (post, viewer, call) = (parse_id(&post)?, ctx.viewer, &ctx.call);
    let after = ctx.list_cursor()?;
    let items = [call.service().open_post(post, viewer, call.deadline).await?];
    let comments = call.service().comments(post, viewer, after, PAGE_SIZE, call.deadline).await?;
    let card = cards(&ctx, &items).await.pop().ok_or(FeedError::PostNotFound(post))?;
    let card = Card { is_full_text: true, ..card };
    ctx.render(&PostPage { is_logged_in: viewer.is_some(), card, comments })
}

pub(super) async fn explain(Path(post): Path<String>, ctx: PageContext) -> Result<Response, PageError> {
    let (post, reader, call) = (parse_id(&post)?, ctx.require_user()?, &ctx.call);
    let explanation = match call.service().explain(reader, post, call.deadline).await {
        Ok(explanation) => explanation,
        // The post may have left the feed since the page was rendered.
        Err(FeedError::PostNotFound(_)) => Explanation {
            words: vec!["It is not in your home feed.".to_owned()],
            points: Vec::new(),
            model: 0,
        },
        Err(error) => return Err(error.into()),
    };
    ctx.render(&ExplanationPage { is_logged_in: true, post, explanation })
}

/// Shows the form that edits or deletes a post.
pub(super) async fn show_form(
    Path((post, action)): Path<(String, String)>,
    ctx: PageContext,
) -> Result<Response, PageError> {
    let (post, user) = (parse_id(&post)?, ctx.require_user()?);
    let item = ctx.call.service().get_post(post, Some(user), ctx.call.deadline).await?;
    let comment = ctx.query_param("comment").map(|comment| parse_id(&comment)).transpose()?;
    match action.as_str() {
        "delete" if comment.is_some() || item.author.id == user => {
            ctx.render(&DeletePage { is_logged_in: true, post, comment })
        }
        "edit" if item.author.id == user => {
            ctx.render(&EditPage { is_logged_in: true, item: &item, text_max: TEXT_MAX })
        }
        "delete" | "edit" => Err(FeedError::NotAuthor.into()),
        _ => Err(not_found().await.into()),
    }
}

/// Handles the buttons below a post.
pub(super) async fn apply_action(
    Path((post, action)): Path<(String, String)>,
    form: Form,
) -> Result<Response, PageError> {
    let (post, user) = (parse_id(&post)?, form.ctx.require_user()?);
    let (service, deadline) = (form.ctx.call.service(), form.ctx.call.deadline);
    let return_url = form.return_url(Some(post));
    let result = match action.as_str() {
        "react" => {
            let reaction = Reaction::from_name(&form.field("reaction")).unwrap_or_default();
            service.react(user, post, reaction, form.idempotency_key(), deadline).await.map(|()| return_url)
        }
        "unreact" => service.unreact(user, post, deadline).await.map(|()| return_url),
        "share" => service.share(user, post, form.idempotency_key(), deadline).await.map(|()| return_url),
        "unshare" => service.unshare(user, post, deadline).await.map(|()| return_url),
        // The post is no longer there to return to, so offer an undo instead.
        "hide" => service.hide(user, post, deadline).await.map(|()| format!("/?hidden={post}")),
        "unhide" => service.unhide(user, post, deadline).await.map(|()| format!("/post/{post}")),
        "edit" => {
            let (text, url) = (form.field("text"), form.field("url"));
            let content = crate::service::NewPost {
                text: &text,
                url: Some(url.trim()).filter(|url| !url.is_empty()),
                pictures: None,
            };
            service.edit(user, post, content, deadline).await.map(|_| format!("/post/{post}"))
        }
        "delete" => service.delete(user, post, deadline).await.map(|()| "/".to_owned()),
        "comment" => {
            let result =
                service.comment(user, post, &form.field("text"), form.idempotency_key(), deadline).await;
            result.map(|_| format!("/post/{post}#comments"))
        }
        "uncomment" => {
            let comment = parse_id(&form.field("comment"))?;
            let result = service.delete_comment(user, post, comment, deadline).await;
            result.map(|()| format!("/post/{post}#comments"))
        }
        _ => return Err(not_found().await.into()),
    };
    Ok(form.respond(result))
}
