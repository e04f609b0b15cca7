//! Pages and forms for a user's hidden posts, avatar, export and account deletion.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};
use http::StatusCode;
use seawall_accounts::{clear_storage, set_login_cookie};
use seawall_net::page::sentence;

use super::context::{Form, PageContext, PageError, html};
use super::upload::PICTURE;
use super::view::{Card, cards};
use crate::accounts::SYSTEM;
use crate::api::Api;
use crate::model::Timeline;
use crate::service::PAGE_SIZE;

#[derive(Template)]
#[template(path = "hidden.html")]
struct HiddenPage<'a> {
    is_logged_in: bool,
    cards: Vec<Card<'a>>,
    next: Option<String>,
}

#[derive(Template)]
#[template(path = "export.html")]
struct ExportPage {
    is_logged_in: bool,
}

#[derive(Template)]
#[template(path = "delete_account.html")]
struct DeletionPage {
    is_logged_in: bool,
    handle: String,
    has_password: bool,
    error: Option<String>,
}

#[derive(Template)]
#[template(path = "account_deleted.html")]
struct DeletedPage {
    is_logged_in: bool,
}

pub(super) fn router() -> Router<Arc<Api>> {
    Router::new()
        .route("/me/avatar", post(change_avatar))
        .route("/me/export", get(show_export).post(download))
        .route("/me/delete", get(show_deletion).post(delete_account))
}

pub(super) async fn list_hidden(ctx: PageContext) -> Result<Response, PageError> {
    let user = ctx.require_user()?;
    let after = ctx.list_cursor()?;
    let Timeline { items, next } =
        ctx.call.service().hidden_posts(user, after, PAGE_SIZE, ctx.call.deadline).await?;
    ctx.render(&HiddenPage { is_logged_in: true, cards: cards(&ctx, &items).await, next })
}

async fn change_avatar(form: Form) -> Result<Response, PageError> {
    let user = form.ctx.require_user()?;
    let call = &form.ctx.call;
    let result = if form.field("do") == "remove" {
        call.service().remove_avatar(user, call.deadline).await
    } else {
        call.service().set_avatar(user, &form.field(PICTURE), call.deadline).await
    };
    Ok(form.respond(result.map(|()| "/@me".to_owned())))
}

async fn show_export(ctx: PageContext) -> Result<Response, PageError> {
    ctx.require_user()?;
    ctx.render(&ExportPage { is_logged_in: true })
}

async fn download(form: Form) -> Result<Response, PageError> {
    let user = form.ctx.require_user()?;
    let call = &form.ctx.call;
    Ok(crate::export::respond(call, user, super::token(call.headers()).unwrap_or_default()).await?)
}

async fn deletion_page(ctx: &PageContext) -> Result<DeletionPage, PageError> {
    let user = ctx.require_user()?;
    let handle = ctx.call.service().author(user, ctx.call.deadline).await?.handle;
    let has_password = ctx.call.api.accounts.confirms_by_password(user.to_sql()).await?;
    Ok(DeletionPage { is_logged_in: true, handle, has_password, error: None })
}

async fn show_deletion(ctx: PageContext) -> Result<Response, PageError> {
    Ok(html(StatusCode::OK, &deletion_page(&ctx).await?))
}

/// It does not use [`Form::respond`], whose error page would contain the password.
async fn delete_account(form: Form) -> Result<Response, PageError> {
    let user = form.ctx.require_user()?;
    let call = &form.ctx.call;
    let mut page = deletion_page(&form.ctx).await?;

    let input = form.field("confirmation");
    let confirmed = call.api.accounts.confirm(user.to_sql(), &page.handle, &input, call.head()).await;
    if let Err(problem) = confirmed {
        page.error = Some(sentence(&problem.message));
        return Ok(html(problem.status, &page));
    }

    call.service().delete_account(user, call.deadline).await?;
    let mut response = html(StatusCode::OK, &DeletedPage { is_logged_in: false });
    set_login_cookie(SYSTEM.cookie, "", call.head(), response.headers_mut());
    clear_storage(response.headers_mut());
    Ok(response)
}
