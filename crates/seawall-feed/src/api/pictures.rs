//! The API handler that uploads a picture.

use axum::response::Response;
use seawall_media::{Purpose, is_multipart};
use seawall_net::problem::Problem;

use super::problems::bad_request;
use super::{ApiCall, created};
use crate::pictures;

/// Takes the picture as the body, or as the one file of a form.
pub(super) async fn upload(mut call: ApiCall) -> Result<Response, Problem> {
    let user = call.require_user().await?;
    call.service().check_write(user)?;
    let body = call.take_body();
    let (media, headers) = (&call.service().deps().media, call.headers());
    let (key, file) = if is_multipart(headers) {
        let mut received =
            media.read_form(headers, body, pictures::expected(user, 1, call.api.body_max)).await?;
        let (_, key, file) =
            received.files.pop().ok_or_else(|| bad_request("invalid", "the form has no file"))?;
        (key, file)
    } else {
        let (bytes, _reservation) = media.read_body(headers, body, media.config().size_max()).await?;
        media.store(pictures::owner(user), Purpose::Picture, "", bytes).await?
    };
    Ok(created(pictures::to_model(media, key, &file, String::new())))
}
