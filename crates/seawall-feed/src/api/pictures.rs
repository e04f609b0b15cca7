//! The API handler that uploads a picture.

use axum::response::Response;
use seawall_media::{File, Key, Purpose, is_multipart};
use seawall_net::problem::Problem;

use super::problems::bad_request;
use super::{ApiCall, created};
use crate::pictures;

pub(super) async fn upload(mut call: ApiCall) -> Result<Response, Problem> {
    let (key, file) = receive(&mut call, Purpose::Picture).await?;
    Ok(created(pictures::to_model(&call.service().deps().media, key, &file, String::new())))
}

/// Stores the caller's picture, which is the body or the one file of a form.
pub(super) async fn receive(call: &mut ApiCall, purpose: Purpose) -> Result<(Key, File), Problem> {
    let user = call.require_user().await?;
    call.service().check_write(user)?;
    let body = call.take_body();
    let media = &call.service().deps().media;
    let headers = call.headers();

    if is_multipart(headers) {
        let expected = pictures::expected(user, purpose, 1, call.api.body_max);
        let mut received = media.read_form(headers, body, expected).await?;
        let (_, key, file) =
            received.files.pop().ok_or_else(|| bad_request("invalid", "the form has no file"))?;
        return Ok((key, file));
    }

    let (bytes, _reservation) = media.read_body(headers, body, media.config().size_max()).await?;
    Ok(media.store(pictures::owner(user), purpose, "", bytes).await?)
}
