//! `POST /api/v1/import`: imports a batch of links, keeping their codes and creation times.

use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Json};
use seawall_net::body;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Api, ItemError, problem, problems};
use crate::caller::Caller;
use crate::edit::{LinkUpdate, TIMES_MS};
use crate::link::Review;

/// Maximum links per request. Even with maximum-length URLs they fit in one store transaction.
pub const LINKS_MAX: usize = 100;
/// Largest request body, in bytes.
pub const BODY_MAX: usize = 1 << 20;
/// Largest click count. The sum over a billion links stays within 63 bits.
pub const CLICKS_MAX: u64 = u32::MAX as u64;
/// Accepted creation times: the years 1970 to 9999.
pub const CREATED_AT_MS: RangeInclusive<i64> = TIMES_MS;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// At most [`LINKS_MAX`].
    pub links: Vec<ImportLink>,
    /// Check each link against the rules and the stored links, but write nothing.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportLink {
    pub url: String,
    /// Its code; derived from the URL when left out.
    pub code: Option<String>,
    /// When it was created, in milliseconds since 1970; now when left out.
    pub created_at_ms: Option<i64>,
    /// One of the server's domains; the default one when left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// Its title, tags and settings. They are not applied to a link that exists; if that lacks one of these
    /// restrictions, this link is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<Box<LinkUpdate>>,
    /// How many of `max_visits` are used up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visits: Option<u32>,
    /// Its clicks so far. The link's lifetime clicks are raised to this, also if it exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clicks: Option<u64>,
    /// Keeps a held or blocked link closed. An approval cannot be imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub review: Option<Review>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportResponse {
    /// One per link, in the order of the request.
    pub results: Vec<ImportResult>,
    /// What this server cannot keep of the links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// What happened to one link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportResult {
    pub status: ImportStatus,
    /// The link's code, unless it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Why it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ItemError>,
}

/// The outcome for one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportStatus {
    /// It is new.
    Created,
    /// Its code already points to its URL; the stored link is unchanged.
    Existing,
    /// It was not stored.
    Rejected,
}

pub(crate) async fn import(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    caller: Caller,
    request: Request,
) -> Result<Json<ImportResponse>, Problem> {
    let (head, body) = request.into_parts();
    let bytes = body::read(&head.headers, body, BODY_MAX).await?;
    let ImportRequest { links, dry_run } = body::parse(&bytes)?;
    if links.len() > LINKS_MAX {
        let message = format!("links: send at most {LINKS_MAX} in one request, not {}", links.len());
        return Err(problems::bad_request("bad_body", message));
    }
    if let Some(ms) =
        links.iter().filter_map(|link| link.created_at_ms).find(|ms| !CREATED_AT_MS.contains(ms))
    {
        let message = format!("created_at_ms: {ms} is not in the years 1970 to 9999");
        return Err(problems::bad_request("bad_body", message));
    }
    let imported = crate::import::import(&api.service, &links, dry_run, &caller, deadline).await;
    let results = imported.map_err(|error| problem(error.into()))?.into_iter().map(|result| match result {
        Ok((name, status)) => ImportResult { status, code: Some(name.to_string()), error: None },
        Err(error) => {
            ImportResult { status: ImportStatus::Rejected, code: None, error: Some(problem(error).into()) }
        }
    });
    let note = api.service.analytics.import_note(links.iter());
    Ok(Json(ImportResponse { results: results.collect(), note }))
}
