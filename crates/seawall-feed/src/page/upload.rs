//! Reads the form of a post with pictures, or of an avatar.

use seawall_media::Purpose;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::context::{PageContext, PageError};
use crate::pictures::{self, PICTURES_MAX};

/// The field that holds a stored picture's id. A form that is shown again after an error keeps it.
pub(super) const PICTURE: &str = "picture";

/// Stores the form's files, and returns its fields with a [`PICTURE`] for each.
pub(super) async fn read_form(ctx: &mut PageContext) -> Result<Vec<(String, String)>, PageError> {
    let (user, body, api) = (ctx.require_user()?, ctx.call.take_body(), ctx.call.api.clone());
    let (deps, headers) = (api.service.deps(), ctx.call.headers());
    api.service.check_write(user)?;
    let expected = if ctx.call.head().uri.path() == crate::avatars::FORM_PATH {
        pictures::expected(user, Purpose::ProfilePicture, 1, api.body_max)
    } else {
        pictures::expected(user, Purpose::Picture, PICTURES_MAX, api.body_max)
    };
    let received = deps.media.read_form(headers, body, expected).await.map_err(Problem::from)?;
    // An upload may outlast its account, whose erasure waits only for ordinary requests.
    api.service.authenticate(super::token(headers).unwrap_or_default()).await?;
    ctx.call.deadline =
        ctx.call.deadline.min(Deadline::after(deps.clock.now(), pictures::AFTER_UPLOAD_TIMEOUT));
    let texts =
        received.fields.into_iter().map(|(name, text)| (name, String::from_utf8_lossy(&text).into_owned()));
    Ok(texts.chain(received.files.into_iter().map(|(_, key, _)| (PICTURE.to_owned(), key.id))).collect())
}
