//! Reads the form of a post with pictures.

use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::context::{PageContext, PageError};
use crate::pictures::{self, PICTURES_MAX};

/// The field that holds a stored picture's id. A form that is shown again after an error keeps it.
pub(super) const PICTURE: &str = "picture";
/// For the post, once its pictures are stored.
const POST_TIMEOUT: Duration = Duration::from_secs(5);

/// Stores the form's files, and returns its fields with a [`PICTURE`] for each.
pub(super) async fn read_form(ctx: &mut PageContext) -> Result<Vec<(String, String)>, PageError> {
    let (user, body, api) = (ctx.require_user()?, ctx.call.take_body(), ctx.call.api.clone());
    let (deps, headers) = (api.service.deps(), ctx.call.headers());
    api.service.check_write(user)?;
    let expected = pictures::expected(user, PICTURES_MAX, api.body_max);
    let received = deps.media.read_form(headers, body, expected).await.map_err(Problem::from)?;
    // An upload may outlast its account, whose erasure waits only for ordinary requests.
    api.service.authenticate(super::token(headers).unwrap_or_default()).await?;
    ctx.call.deadline = ctx.call.deadline.min(Deadline::after(deps.clock.now(), POST_TIMEOUT));
    let texts =
        received.fields.into_iter().map(|(name, text)| (name, String::from_utf8_lossy(&text).into_owned()));
    Ok(texts.chain(received.files.into_iter().map(|(_, key, _)| (PICTURE.to_owned(), key.id))).collect())
}
