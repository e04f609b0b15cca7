//! Attachments: reads the files of a request and the fields that describe them, and serves them.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use http::{HeaderMap, Method};
use seawall_media::{Error, Expected, Key, Media, Purpose, clean_name, is_multipart};
use serde_json::{Value, json};

use super::context::{ChannelAccess, HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{Api, body, errors};
use crate::attachments::{self, ATTACHMENTS_MAX, AttachmentEdit, IS_SPOILER};
use crate::error::ApiError;
use crate::form::{Form, TextKind};
use crate::id::Id;
use crate::patch::Patch;
use crate::permissions::Permissions;
use crate::storage::{self, ChannelLocation};

/// Maximum characters of a description, a title, or a name before it is shortened.
const TEXT_MAX: usize = 1024;

pub(super) fn register(table: &mut RouteTable) {
    table.get("/files/limits", Bucket::Reads, limits);
}

async fn limits(ctx: RequestContext) -> HandlerResult {
    let size_max = ctx.api.media()?.config().size_max;
    let total_max = size_max * ATTACHMENTS_MAX as u64;
    Ok(Reply::Json(json!({ "size_max": size_max, "files_max": ATTACHMENTS_MAX, "total_max": total_max })))
}

pub(super) async fn serve(
    State(api): State<Arc<Api>>,
    Path((key, name)): Path<(String, String)>,
    request: Request,
) -> Response {
    let head = request.into_parts().0;
    let Some((media, key)) = api.media.as_ref().zip(Key::parse(&key)) else { return Media::not_found() };

    let signed_for = match head.uri.query() {
        None => None,
        Some(query) => match api.storage.existing_signer().await {
            Ok(signer) => signer.and_then(|signer| signer.verify(&key, query, api.clock.wall())),
            Err(error) => return errors::response(&error.into()),
        },
    };
    media.serve(&key, &name, signed_for, &head).await.unwrap_or_else(Media::not_found)
}

/// Whether a request may carry a file, and so gets the time for one.
pub(crate) fn is_upload(request: &Request) -> bool {
    let path = request.uri().path();
    let is_profile =
        request.method() == Method::PATCH && (path.ends_with("/users/@me") || path.ends_with("/users/%40me"));
    path.starts_with("/api/") && (is_profile || is_multipart(request.headers()))
}

impl Api {
    pub(super) fn media(&self) -> Result<&Arc<Media>, ApiError> {
        self.media.as_ref().ok_or(ApiError::NotFound)
    }
}

/// `field` is the one that holds the file.
pub(super) fn api_error(field: &str, error: Error) -> ApiError {
    let code = match error {
        Error::TooLarge(_) => return ApiError::TooLarge,
        Error::TooManyFiles(0) => return ApiError::MissingPermissions,
        Error::TooManyFiles(_) => return attachments::too_many(),
        Error::Busy | Error::Storage(_) => return ApiError::Overloaded,
        Error::Malformed => return body::malformed(),
        Error::TooManyPixels(_) | Error::NotAPicture => "IMAGE_INVALID",
        // Not a 5xx, whose message libraries hide behind their retries.
        Error::Misconfigured(_) | Error::NoMarker(_) | Error::NotClaimed => "FILES_NOT_SUPPORTED",
    };
    ApiError::field(field, code, error.to_string())
}

impl RequestContext {
    /// Like [`RequestContext::form`], for a member's message in the channel of the path. Without ATTACH_FILES there,
    /// nothing is stored.
    pub(super) async fn form_with_files(&mut self) -> Result<Form, ApiError> {
        if !is_multipart(&self.headers) {
            return self.message_form().await;
        }
        let target = self.channel().await.and_then(|access| {
            let files_max = match &access {
                ChannelAccess::Guild { permissions, .. } if !permissions.has(Permissions::ATTACH_FILES) => 0,
                _ => ATTACHMENTS_MAX,
            };
            Ok((access.location(), self.id("channel_id")?, files_max))
        });
        Box::pin(self.api.read_files(&self.headers, self.body.take(), target)).await
    }

    /// The same for the token of a webhook or an interaction in `channel`.
    pub(super) async fn token_form_with_files(&mut self, channel: Id) -> Result<Form, ApiError> {
        if !is_multipart(&self.headers) {
            return self.message_form().await;
        }
        let location = self.api.storage.channel_location(channel).await?.ok_or(ApiError::UnknownChannel);
        let target = location.map(|location| (location, channel, ATTACHMENTS_MAX));
        Box::pin(self.api.read_files(&self.headers, self.body.take(), target)).await
    }
}

impl Api {
    /// `target` is the channel, and how many files the caller may send there.
    pub(super) async fn read_files(
        &self,
        headers: &HeaderMap,
        unread: Body,
        target: Result<(ChannelLocation, Id, usize), ApiError>,
    ) -> Result<Form, ApiError> {
        let (location, channel, files_max) = match target {
            Ok(target) => target,
            Err(error) => {
                self.media()?.discard(headers, unread);
                return Err(error);
            }
        };
        let (owner, text_bytes_max) = (storage::files::owner(location, channel), self.body_max);
        let expected = Expected { owner, purpose: Purpose::Attachment, files_max, text_bytes_max };
        let received = self.media()?.read_form(headers, unread, expected).await;
        let received = received.map_err(|error| api_error("attachments", error))?;
        let mut form = Form::new(body::from_fields(received.fields)?)?;
        // Ids ascend within a message. Below the time, they have 16 bits of a key and a position.
        let [.., high, low] = self.keys.next();
        let first = Id::at(self.clock.wall()).0 | u64::from(u16::from_be_bytes([high, low])) << 4;
        for (position, (field, key, file)) in (0..).zip(received.files) {
            let number = field.strip_prefix("files[").and_then(|rest| rest.strip_suffix(']')?.parse().ok());
            let signature = self.storage.signer().await?.sign(&key, self.clock.wall());
            let attachment =
                attachments::to_json(Id(first + position), &file, self.storage.files_origin(), &signature);
            form.files.push((Id(number.unwrap_or(position)), attachment));
        }
        Ok(form)
    }
}

/// The attachments of a new message. Call it before parsing the embeds and components, whose references it resolves.
pub(super) fn parse_new(form: &mut Form) -> Vec<Value> {
    let AttachmentEdit { kept, added } = parse_edit(form).unwrap_or_default();
    if kept.is_some_and(|kept| !kept.is_empty()) {
        form.add_error("attachments", "ATTACHMENT_NOT_FOUND", "Each id must be the n of a part files[n].");
    }
    added
}

/// Like [`parse_new`], for an edit; `None` if it leaves the attachments alone.
pub(super) fn parse_edit(form: &mut Form) -> Option<AttachmentEdit> {
    let mut files = std::mem::take(&mut form.files);
    let mut parse_entry = |entry: &mut Form| {
        entry.unsupported(&["duration_secs", "waveform", "uploaded_filename"]);
        let id = entry.id("id");
        let id = entry.required("id", id)?;
        let mut existing = json!({ "id": id });
        let new = files.iter_mut().find(|(number, _)| *number == id).map(|(_, attachment)| attachment);
        let is_new = new.is_some();
        describe(entry, new.unwrap_or(&mut existing));
        (!is_new).then_some(existing)
    };
    let kept = match form
        .patch("attachments", |form| form.objects("attachments", 0..=ATTACHMENTS_MAX, &mut parse_entry))
    {
        Patch::Keep => None,
        Patch::Clear => Some(Vec::new()),
        Patch::Set(kept) => Some(kept),
    };
    let added: Vec<Value> = files.into_iter().map(|(_, attachment)| attachment).collect();
    for key in ["embeds", "components"] {
        form.peek_mut(key).into_iter().for_each(|value| attachments::resolve_references(value, &added));
    }
    (kept.is_some() || !added.is_empty()).then_some(AttachmentEdit { kept, added })
}

fn describe(entry: &mut Form, attachment: &mut Value) {
    if let Some(name) = entry.text("filename", 0..=TEXT_MAX, TextKind::Lines) {
        attachment["filename"] = clean_name(&name).into();
    }
    for field in ["description", "title"] {
        if let Some(text) = entry.text(field, 0..=TEXT_MAX, TextKind::Lines) {
            attachment[field] = text.into();
        }
    }
    if let Some(is_spoiler) = entry.bool("is_spoiler") {
        attachment["flags"] = (if is_spoiler { IS_SPOILER } else { 0 }).into();
    }
}
