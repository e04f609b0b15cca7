//! API handlers for reports and moderation. Moderators call them under `/moderation`, the operator under `/operator`.

use std::sync::Arc;

use axum::extract::Path;
use axum::response::Response;
use http::{Method, StatusCode};
use seawall_net::body;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use serde::Deserialize;
use utoipa::IntoParams;

use super::routes::{OPERATOR, action};
use super::{Api, ApiCall, OPERATOR_PATHS, PageParams, deletions, limit, ok, parse_segment};
use crate::id::Id;
use crate::model::{Author, Timeline};
use crate::report::{NewReport, Report};
use crate::service::{Moderator, Reported};
use crate::storage::UserFlag;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ReportParams {
    /// Lists the closed reports instead of the open ones.
    closed: Option<bool>,
    /// The maximum number of items.
    #[param(minimum = 1, maximum = 100, default = 20)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
}

/// An operation for moderators, and the same one for the operator.
macro_rules! for_both {
    ($new:path, $method:literal, $path:literal, $id:literal, $summary:literal) => {
        [
            $new($method, concat!("/api/v1/moderation", $path), $id, $summary),
            $new($method, concat!("/api/v1/operator", $path), concat!($id, "AsOperator"), $summary)
                .security(OPERATOR),
        ]
    };
}

pub(super) fn add_routes(routes: &mut Routes<Arc<Api>>) {
    let report = |path, id, summary| action("post", path, id, summary).optional_body::<NewReport>();
    routes.add(report("/api/v1/users/{who}/report", "reportUser", "Report an account"), report_user);
    routes.add(report("/api/v1/posts/{id}/report", "reportPost", "Report a post"), report_post);
    let path = "/api/v1/posts/{id}/comments/{comment}/report";
    routes.add(report(path, "reportComment", "Report a comment"), report_comment);

    for op in for_both!(Operation::new, "get", "/reports", "getReports", "List reports") {
        routes.add(
            op.query::<ReportParams>().returns::<Timeline<Report>>(200, "A page, newest first."),
            reports,
        );
    }
    for op in for_both!(action, "post", "/reports/{report}/dismiss", "dismissReport", "Dismiss a report") {
        routes.add(op, dismiss);
    }
    for op in for_both!(action, "delete", "/posts/{id}", "removePost", "Remove any post") {
        routes.add(op, remove_post);
    }
    for op in
        for_both!(action, "delete", "/posts/{id}/comments/{comment}", "removeComment", "Remove any comment")
    {
        routes.add(op, remove_comment);
    }
    for op in for_both!(action, "delete", "/users/{who}/avatar", "removeAnyAvatar", "Remove any avatar") {
        routes.add(op, remove_avatar);
    }

    let users = |op: Operation| op.query::<PageParams>().returns::<Timeline<Author>>(200, "A page, by id.");
    for op in for_both!(Operation::new, "get", "/suspensions", "getSuspensions", "List suspended accounts") {
        routes.add(users(op), |call: ApiCall| list_users(call, UserFlag::Suspended));
    }
    for op in for_both!(action, "put", "/suspensions/{who}", "suspend", "Suspend an account") {
        routes.add(op, set_suspended);
    }
    for op in for_both!(action, "delete", "/suspensions/{who}", "unsuspend", "Lift a suspension") {
        routes.add(op, set_suspended);
    }

    let op = Operation::new("get", "/api/v1/operator/moderators", "getModerators", "List the moderators");
    routes.add(users(op.security(OPERATOR)), |call: ApiCall| list_users(call, UserFlag::Moderator));
    let path = "/api/v1/operator/moderators/{who}";
    routes.add(
        action("put", path, "addModerator", "Make a user a moderator").security(OPERATOR),
        set_moderator,
    );
    routes.add(action("delete", path, "removeModerator", "End that role").security(OPERATOR), set_moderator);
}

/// The server has already authorised a request for one of the operator's paths.
async fn moderator(call: &ApiCall) -> Result<Moderator, Problem> {
    if call.head().uri.path().starts_with(OPERATOR_PATHS) {
        return Ok(Moderator::OPERATOR);
    }
    Ok(call.service().moderator(call.require_user().await?).await?)
}

async fn report_user(Path(user_ref): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let reporter = call.require_user().await?;
    let user = call.service().resolve_user(&user_ref, Some(reporter)).await?;
    file_report(call, reporter, Reported::User(user)).await
}

async fn report_post(Path(post): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let reporter = call.require_user().await?;
    file_report(call, reporter, Reported::Post(parse_segment(&post)?)).await
}

async fn report_comment(
    Path((post, comment)): Path<(String, String)>,
    call: ApiCall,
) -> Result<StatusCode, Problem> {
    let reporter = call.require_user().await?;
    let reported = Reported::Comment { post: parse_segment(&post)?, comment: parse_segment(&comment)? };
    file_report(call, reporter, reported).await
}

async fn file_report(mut call: ApiCall, reporter: Id, reported: Reported) -> Result<StatusCode, Problem> {
    let bytes = call.bytes().await?;
    let report = if bytes.is_empty() { NewReport::default() } else { body::parse(&bytes)? };
    call.service().report(reporter, reported, report, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn reports(mut call: ApiCall) -> Result<Response, Problem> {
    let by = moderator(&call).await?;
    let params: ReportParams = call.query().await?;
    let after = params.after.as_deref().map(parse_segment::<Id>).transpose()?;
    let are_closed = params.closed == Some(true);
    Ok(ok(call.service().reports(by, are_closed, after, limit(params.limit)?, call.deadline).await?))
}

async fn dismiss(Path(report): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let by = moderator(&call).await?;
    call.service().dismiss_report(by, parse_segment(&report)?, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove_post(Path(post): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let by = moderator(&call).await?;
    call.service().remove(by, parse_segment(&post)?, None, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove_comment(
    Path((post, comment)): Path<(String, String)>,
    call: ApiCall,
) -> Result<StatusCode, Problem> {
    let by = moderator(&call).await?;
    call.service().remove(by, parse_segment(&post)?, Some(parse_segment(&comment)?), call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove_avatar(Path(user_ref): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let by = moderator(&call).await?;
    let user = deletions::resolve(&call, &user_ref).await?;
    call.service().remove_any_avatar(by, user, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list_users(mut call: ApiCall, flag: UserFlag) -> Result<Response, Problem> {
    let by = moderator(&call).await?;
    let params: PageParams = call.query().await?;
    Ok(ok(call
        .service()
        .flagged_users(by, flag, params.after_id()?, limit(params.limit)?, call.deadline)
        .await?))
}

async fn set_suspended(
    method: Method,
    Path(user_ref): Path<String>,
    call: ApiCall,
) -> Result<StatusCode, Problem> {
    let by = moderator(&call).await?;
    let user = deletions::resolve(&call, &user_ref).await?;
    call.service().set_suspended(by, user, method == Method::PUT, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_moderator(
    method: Method,
    Path(user_ref): Path<String>,
    call: ApiCall,
) -> Result<StatusCode, Problem> {
    let user = deletions::resolve(&call, &user_ref).await?;
    call.service().set_moderator(user, method == Method::PUT, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
