//! The form that reports something, and the moderators' pages.
//!
//! A link names its target in the query, and a form in the same fields: `user`, or `post` with an optional `comment`.

use askama::Template;
use axum::extract::Path;
use axum::response::Response;

use super::context::{Form, PageContext, PageError};
use super::post::parse_id;
use crate::api::not_found;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{Author, Timeline};
use crate::report::{NewReport, Report, ReportCategory};
use crate::service::{PAGE_SIZE, Reported};
use crate::storage::UserFlag;

#[derive(Template)]
#[template(path = "report.html")]
struct ReportPage {
    is_logged_in: bool,
    target: Target,
}

/// Asks before a removal or a suspension.
#[derive(Template)]
#[template(path = "moderate.html")]
struct ConfirmPage {
    is_logged_in: bool,
    target: Target,
    /// `None` for a post or comment.
    account: Option<Author>,
    is_suspension: bool,
}

#[derive(Template)]
#[template(path = "moderation.html")]
struct ModerationPage {
    is_logged_in: bool,
    now: u32,
    tab: &'static str,
    reports: Vec<Report>,
    /// The reports' posts that are deleted, or that the moderator may not open.
    hidden_posts: Vec<Id>,
    suspended: Vec<Author>,
    next: Option<String>,
}

impl ModerationPage {
    fn is_hidden(&self, report: &Report) -> bool {
        report.post.is_some_and(|post| self.hidden_posts.contains(&post))
    }
}

/// A target as a form shows and submits it.
struct Target {
    noun: &'static str,
    fields: Vec<(&'static str, Id)>,
    url: String,
    /// Selects a post or comment in a page.
    selector: String,
}

impl From<Reported> for Target {
    fn from(reported: Reported) -> Target {
        match reported {
            Reported::User(user) => Target {
                noun: "account",
                fields: vec![("user", user)],
                url: format!("/@{user}"),
                selector: String::new(),
            },
            Reported::Post(post) => Target {
                noun: "post",
                fields: vec![("post", post)],
                url: format!("/post/{post}"),
                selector: format!("#p{post}"),
            },
            Reported::Comment { post, comment } => Target {
                noun: "comment",
                fields: vec![("post", post), ("comment", comment)],
                url: format!("/post/{post}"),
                selector: format!("#c{comment}"),
            },
        }
    }
}

/// `value` returns an empty string for a missing field.
fn parse_target(value: impl Fn(&str) -> String) -> Result<Reported, FeedError> {
    let id = |name: &str| parse_id(&value(name));
    match ["user", "post", "comment"].map(|name| !value(name).is_empty()) {
        [true, false, false] => Ok(Reported::User(id("user")?)),
        [false, true, false] => Ok(Reported::Post(id("post")?)),
        [false, true, true] => Ok(Reported::Comment { post: id("post")?, comment: id("comment")? }),
        _ => Err(FeedError::Invalid("name one account, post or comment".to_owned())),
    }
}

fn linked_target(ctx: &PageContext) -> Result<Reported, FeedError> {
    parse_target(|name| ctx.query_param(name).unwrap_or_default())
}

fn submitted_target(form: &Form) -> Result<Reported, FeedError> {
    parse_target(|name| form.field(name).into_owned())
}

pub(super) async fn show_report_form(ctx: PageContext) -> Result<Response, PageError> {
    ctx.require_user()?;
    ctx.render(&ReportPage { is_logged_in: true, target: linked_target(&ctx)?.into() })
}

pub(super) async fn report(form: Form) -> Result<Response, PageError> {
    let user = form.ctx.require_user()?;
    let reported = submitted_target(&form)?;
    let category = ReportCategory::from_name(&form.field("category"));
    let category = category.ok_or_else(|| FeedError::Invalid("choose what is wrong".to_owned()))?;
    let report = NewReport { category, note: form.field("text").into_owned() };

    let result = form.ctx.call.service().report(user, reported, report, form.ctx.call.deadline).await;
    Ok(form.respond(result.map(|()| Target::from(reported).url)))
}

pub(super) async fn show(ctx: PageContext) -> Result<Response, PageError> {
    let service = ctx.call.service();
    let by = service.moderator(ctx.require_user()?).await?;
    let after = ctx.query_param("after").as_deref().map(parse_id).transpose()?;
    let tab = match ctx.query_param("tab").as_deref() {
        None | Some("open") => "open",
        Some("closed") => "closed",
        Some("suspended") => "suspended",
        Some(_) => return Err(FeedError::NotFound("list").into()),
    };

    let page = ModerationPage {
        is_logged_in: true,
        now: ctx.now(),
        tab,
        reports: Vec::new(),
        hidden_posts: Vec::new(),
        suspended: Vec::new(),
        next: None,
    };
    if tab == "suspended" {
        let Timeline { items, next } =
            service.flagged_users(by, UserFlag::Suspended, after, PAGE_SIZE, ctx.call.deadline).await?;
        return ctx.render(&ModerationPage { suspended: items, next, ..page });
    }
    let Timeline { items, next } =
        service.reports(by, tab == "closed", after, PAGE_SIZE, ctx.call.deadline).await?;
    let hidden_posts = hidden_posts(&ctx, ctx.require_user()?, &items).await;
    ctx.render(&ModerationPage { reports: items, hidden_posts, next, ..page })
}

/// A post that cannot be checked keeps its link.
async fn hidden_posts(ctx: &PageContext, viewer: Id, reports: &[Report]) -> Vec<Id> {
    let deadline = ctx.optional_deadline();
    let mut hidden = Vec::new();
    for report in reports {
        let Some(post) = report.post else { continue };
        let Ok(reader) = ctx.call.service().reader_of_post(Some(viewer), post, deadline).await else { break };
        match ctx.call.service().visible_author(reader, post, deadline).await {
            Ok(_) => {}
            Err(FeedError::PostNotFound(_)) => hidden.push(post),
            Err(_) => break,
        }
    }
    hidden
}

pub(super) async fn confirm(Path(action): Path<String>, ctx: PageContext) -> Result<Response, PageError> {
    let service = ctx.call.service();
    service.moderator(ctx.require_user()?).await?;
    let reported = linked_target(&ctx)?;

    let account = match (action.as_str(), reported) {
        ("suspend" | "remove-avatar", Reported::User(user)) => {
            Some(service.author(user, ctx.call.deadline).await?)
        }
        ("remove", Reported::Post(_) | Reported::Comment { .. }) => None,
        _ => return Err(not_found().await.into()),
    };
    ctx.render(&ConfirmPage {
        is_logged_in: true,
        target: reported.into(),
        account,
        is_suspension: action == "suspend",
    })
}

pub(super) async fn apply_action(Path(action): Path<String>, form: Form) -> Result<Response, PageError> {
    let service = form.ctx.call.service();
    let deadline = form.ctx.call.deadline;
    let by = service.moderator(form.ctx.require_user()?).await?;

    let result = if action == "dismiss" {
        service.dismiss_report(by, parse_id(&form.field("report"))?, deadline).await
    } else {
        match (action.as_str(), submitted_target(&form)?) {
            ("remove", Reported::Post(post)) => service.remove(by, post, None, deadline).await,
            ("remove", Reported::Comment { post, comment }) => {
                service.remove(by, post, Some(comment), deadline).await
            }
            ("suspend", Reported::User(user)) => service.set_suspended(by, user, true, deadline).await,
            ("remove-avatar", Reported::User(user)) => service.remove_any_avatar(by, user, deadline).await,
            ("unsuspend", Reported::User(user)) => service.set_suspended(by, user, false, deadline).await,
            _ => return Err(not_found().await.into()),
        }
    };
    let url = if action == "unsuspend" { "/moderation?tab=suspended" } else { "/moderation" };
    Ok(form.respond(result.map(|()| url.to_owned())))
}
