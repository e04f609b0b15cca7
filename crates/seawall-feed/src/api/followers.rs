//! API handlers with which a user decides who follows them.

use std::sync::Arc;

use axum::extract::Path;
use axum::response::Response;
use http::StatusCode;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;

use super::routes::{action, page};
use super::{Api, ApiCall, PageParams, limit, ok};
use crate::model::Author;
use crate::service::REQUESTED_BY;

pub(super) fn add_routes(routes: &mut Routes<Arc<Api>>) {
    let summary = "List the users that ask to follow the caller";
    let op = Operation::new("get", "/api/v1/follow-requests", "getFollowRequests", summary);
    routes.add(page::<Author>(op), requests);

    let path = "/api/v1/followers/{who}";
    routes.add(action("put", path, "approveFollower", "Approve a request to follow the caller"), approve);
    routes.add(action("delete", path, "removeFollower", "Reject a request, or remove a follower"), remove);
}

async fn requests(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let user = call.require_user().await?;
    let limit = limit(params.limit)?;
    Ok(ok(call.service().list_users(user, REQUESTED_BY, params.after()?, limit, call.deadline).await?))
}

async fn approve(Path(user_ref): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let user = call.require_user().await?;
    let other = call.service().resolve_user(&user_ref, Some(user)).await?;
    call.service().approve_follow(user, other, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove(Path(user_ref): Path<String>, call: ApiCall) -> Result<StatusCode, Problem> {
    let user = call.require_user().await?;
    let other = call.service().resolve_user(&user_ref, Some(user)).await?;
    call.service().remove_follower(user, other, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}
