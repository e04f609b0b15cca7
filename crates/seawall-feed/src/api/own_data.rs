//! API handlers for the caller's blocks, hidden posts, avatar and export.

use std::sync::Arc;

use axum::response::Response;
use http::StatusCode;
use seawall_media::Purpose;
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_policy::deadline::Deadline;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};

use super::routes::{action, page};
use super::{Api, ApiCall, PageParams, limit, ok};
use crate::model::{Author, Item, User};
use crate::pictures::AFTER_UPLOAD_TIMEOUT;
use crate::{avatars, export};

const BYTES: &str = "application/octet-stream";

pub(super) fn add_routes(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("get", "/api/v1/blocks", "getBlocks", "List the users that the caller blocks");
    routes.add(page::<Author>(op), blocks);

    let op =
        Operation::new("get", "/api/v1/hidden", "getHidden", "List the posts that the caller has hidden");
    routes.add(page::<Item>(op), hidden);

    let op = Operation::new("put", avatars::API_PATH, "setAvatar", "Set the caller's avatar")
        .description("A JPEG, PNG, GIF or WebP file, as the body or in a form. Its middle square is kept.")
        .body_as(BYTES, binary(BYTES));
    routes.add(op.returns::<User>(200, "The new profile."), set_avatar);
    routes.add(
        action("delete", avatars::API_PATH, "removeAvatar", "Remove the caller's avatar"),
        remove_avatar,
    );

    let op = Operation::new("post", "/api/v1/users/me/export", "exportUser", "Download the caller's data");
    let description = "JSON files and pictures. If the export fails later, the response is aborted.";
    routes.add(op.returns_as(200, description, export::MEDIA_TYPE, binary(export::MEDIA_TYPE)), download);
}

fn binary(media_type: &str) -> RefOr<Schema> {
    ObjectBuilder::new().schema_type(Type::String).content_media_type(media_type).into()
}

async fn blocks(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let user = call.require_user().await?;
    let limit = limit(params.limit)?;
    Ok(ok(call.service().list_users(user, "blocks", params.after()?, limit, call.deadline).await?))
}

async fn hidden(mut call: ApiCall) -> Result<Response, Problem> {
    let params: PageParams = call.query().await?;
    let user = call.require_user().await?;
    let limit = limit(params.limit)?;
    Ok(ok(call.service().hidden_posts(user, params.after()?, limit, call.deadline).await?))
}

async fn set_avatar(mut call: ApiCall) -> Result<Response, Problem> {
    let (key, _) = super::pictures::receive(&mut call, Purpose::ProfilePicture).await?;
    // An upload may outlast its token.
    let user = call.require_user().await?;

    let service = call.service();
    let deadline = call.deadline.min(Deadline::after(service.deps().clock.now(), AFTER_UPLOAD_TIMEOUT));
    service.set_avatar(user, &key.id, deadline).await?;
    Ok(ok(service.profile(user, Some(user), deadline).await?))
}

async fn remove_avatar(call: ApiCall) -> Result<StatusCode, Problem> {
    let user = call.require_user().await?;
    call.service().remove_avatar(user, call.deadline).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn download(call: ApiCall) -> Result<Response, Problem> {
    let user = call.service().token_owner(call.token()).await?;
    export::respond(&call, user, call.token()).await
}
