//! Avatars: the data URI in a change of profile, and Discord's URL for the picture.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use seawall_media::{Error, Key, Media, Purpose, default_avatar};

use super::context::RequestContext;
use super::files::api_error;
use super::{Api, body};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::id::Id;
use crate::patch::Patch;
use crate::storage::files;

const BASE64: &str = ";base64,";
/// No other field of a profile is as long.
const PICTURE_CHARS_MIN: usize = 64;

/// Reads a change of profile. Its new avatar, if any, is stored, and returned as its hash.
pub(super) async fn read_profile(ctx: &mut RequestContext) -> Result<(Form, Patch<String>), ApiError> {
    let (api, unread) = (ctx.api.clone(), ctx.body.take());
    let (media, failed) = (api.media()?, |error| api_error("avatar", error));
    let max = media.config().size_max().div_ceil(3) * 4 + api.body_max;
    let (bytes, _reservation) = media.read_body(&ctx.headers, unread, max).await.map_err(failed)?;
    let (json, picture) = cut_out_picture(bytes);
    let mut form = Form::new(body::read(&ctx.headers, Body::from(json), api.body_max).await?)?;
    let avatar = match form.patch("avatar", |form| form.text("avatar", 0..=api.body_max, TextKind::Lines)) {
        // Some libraries send the current hash back.
        Patch::Set(text) if text.is_empty() || ctx.me.avatar.as_ref() == Some(&text) => Patch::Keep,
        Patch::Set(uri) => {
            let data = uri.strip_prefix("data:").and_then(|uri| uri.split_once(BASE64));
            let mut encoded =
                data.map(|(_, data)| picture.unwrap_or_else(|| data.into())).unwrap_or_default();
            // Padding, and the backslashes by which some encoders escape a slash.
            encoded.retain(|byte| !b"=\\".contains(byte));
            let bytes = STANDARD_NO_PAD.decode(encoded).map_err(|_| failed(Error::NotAPicture))?;
            let stored =
                media.store(files::user(ctx.me.id), Purpose::Avatar, "avatar.png", bytes.into()).await;
            Patch::Set(stored.map_err(failed)?.0.id)
        }
        other => other,
    };
    Ok((form, avatar))
}

/// Separates a data URI's content from the JSON around it. The limit of other bodies then holds for the JSON, which takes
/// many times its size once parsed.
fn cut_out_picture(json: Bytes) -> (Bytes, Option<Vec<u8>>) {
    let Ok(text) = str::from_utf8(&json) else { return (json, None) };
    let starts = text.match_indices(BASE64).map(|(at, _)| at + BASE64.len());
    let mut ranges =
        starts.map(|start| start..text[start..].find('"').map_or(text.len(), |length| start + length));
    match ranges.find(|range| range.len() >= PICTURE_CHARS_MIN) {
        Some(range) => {
            ([&json[..range.start], &json[range.end..]].concat().into(), Some(json[range].to_vec()))
        }
        None => (json.clone(), None),
    }
}

/// Serves `/embed/avatars/{index}.png`, which libraries derive from the id of a user without an avatar.
pub(super) async fn serve_default(Path(name): Path<String>) -> Response {
    let index = name.strip_suffix(".png").and_then(|index| index.parse().ok());
    let Some(png) = index.and_then(default_avatar) else { return Media::not_found() };
    ([(CONTENT_TYPE, "image/png"), (CACHE_CONTROL, "public, max-age=86400")], png).into_response()
}

/// Serves `/avatars/{user}/{hash}.{any extension}`. Clients and embeds keep old URLs, so a hash that is
/// gone leads to the current one.
pub(super) async fn serve(
    State(api): State<Arc<Api>>,
    Path((user, name)): Path<(String, String)>,
    request: Request,
) -> Response {
    let (head, hash) = (request.into_parts().0, name.split('.').next().unwrap_or_default());
    let (Ok(media), Ok(user)) = (api.media(), user.parse::<Id>()) else { return Media::not_found() };
    let Some(key) = Key::parse(&format!("{:016x}{hash}", files::user(user).hk)) else {
        return Media::not_found();
    };
    if let Some(response) = media.serve(&key, hash, None, &head).await {
        return response;
    }
    match api.storage.user(user).await.ok().flatten().and_then(|user| user.avatar) {
        Some(current) if current != hash => Redirect::temporary(&format!("{current}.png")).into_response(),
        _ => Media::not_found(),
    }
}
