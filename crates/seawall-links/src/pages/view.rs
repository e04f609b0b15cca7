//! A link as the pages show it, and the URLs of its pages.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use http::request::Parts;
use seawall_net::access::Level;
use url::form_urlencoded;

use super::zone::Zone;
use super::{HOME, Page, PageError};
use crate::api::Api;
use crate::link::{LinkId, LinkState, StoredLink};
use crate::service::{LinkError, Service};
use crate::{keys, name};

/// The states that a list can be filtered by, with their names in a query and their labels.
pub(super) const STATES: [(LinkState, &str, &str); 7] = [
    (LinkState::Active, "active", "Active"),
    (LinkState::Scheduled, "scheduled", "Scheduled"),
    (LinkState::Expired, "expired", "Expired"),
    (LinkState::Disabled, "disabled", "Disabled"),
    (LinkState::Held, "held", "Held for review"),
    (LinkState::Blocked, "blocked", "Blocked"),
    (LinkState::Deleted, "deleted", "Deleted"),
];

pub(super) struct LinkView {
    /// Of the link's page.
    pub(super) path: String,
    /// Without percent-escapes, as browsers show it.
    pub(super) readable_url: String,
    pub(super) short_url: String,
    pub(super) url: String,
    pub(super) title: Option<String>,
    pub(super) tags: Vec<String>,
    pub(super) state: LinkState,
    pub(super) has_password: bool,
    pub(super) created: String,
}

impl LinkView {
    pub(super) fn new(link: &StoredLink, service: &Service, zone: &Zone) -> LinkView {
        LinkView {
            path: path(&link.id),
            readable_url: readable_url(service, &link.id),
            short_url: service.domains.short_url(&link.id),
            url: link.url.clone(),
            title: link.title.clone(),
            tags: link.tags.clone(),
            state: link.state(service.clock.wall()),
            has_password: link.settings.password_hash.is_some(),
            created: zone.date(link.created_at.0),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.title.as_deref().unwrap_or(self.short_name())
    }

    pub(super) fn short_name(&self) -> &str {
        without_scheme(&self.readable_url)
    }

    pub(super) fn state_label(&self) -> &'static str {
        STATES.iter().find(|(state, ..)| *state == self.state).map_or("Deleted", |(.., label)| label)
    }

    pub(super) fn state_class(&self) -> &'static str {
        match self.state {
            LinkState::Active => "good",
            LinkState::Blocked | LinkState::Deleted => "bad",
            _ => "warn",
        }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.state == LinkState::Deleted
    }

    /// Whether the target may be harmful, so that a page must not link to it.
    pub(super) fn is_suspect(&self) -> bool {
        matches!(self.state, LinkState::Held | LinkState::Blocked)
    }

    /// Why the link does not redirect.
    pub(super) fn notice(&self) -> Option<&'static str> {
        Some(match self.state {
            LinkState::Active | LinkState::Deleted => return None,
            LinkState::Scheduled => "This link does not redirect before its start time.",
            LinkState::Expired => {
                "This link has expired. It redirects again if its date or visit limit is extended."
            }
            LinkState::Disabled => "This link is disabled and does not redirect.",
            LinkState::Held => "This link does not redirect until an administrator has reviewed it.",
            LinkState::Blocked => "This link was blocked and does not redirect.",
        })
    }
}

pub(super) fn readable_url(service: &Service, id: &LinkId) -> String {
    name::from_url(&service.domains.short_url(id))
}

pub(super) fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

/// The domains that the user can choose from.
pub(super) fn domains(page: &Page) -> Vec<&str> {
    let is_allowed = |domain: &&str| page.caller.domain.as_ref().is_none_or(|only| only == domain);
    page.service.domains.all().filter(is_allowed).collect()
}

/// Whether a list may lack links because the browser has not signed in.
pub(super) async fn hides_links_of_keys(page: &Page) -> bool {
    page.caller.is_local() && !page.caller.sees_totals(&page.service).await.unwrap_or(false)
}

/// The name of the key with this id, for a user who may list keys.
pub(super) async fn key_name(page: &Page, id: Option<&str>) -> Option<String> {
    let id = id.filter(|_| page.level >= Level::Admin && !page.caller.is_local())?;
    Some(keys::find(&page.service, id).await.map_or_else(|_| id.to_owned(), |key| key.name))
}

/// The link that a [`path`] names.
pub(super) struct InPath(pub(super) LinkId);

impl FromRequestParts<Arc<Api>> for InPath {
    type Rejection = PageError;

    async fn from_request_parts(request: &mut Parts, api: &Arc<Api>) -> Result<InPath, PageError> {
        let text = Path::<String>::from_request_parts(request, api).await.ok();
        Ok(InPath(text.and_then(|text| LinkId::parse(&text)).ok_or(LinkError::NotFound)?))
    }
}

/// The path of a link's page.
pub(super) fn path(id: &LinkId) -> String {
    format!("/admin/links/{}", name::in_segment(&id.to_string()))
}

/// Leaves out parameters without a value.
pub(super) fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let filled = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(filled).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// The list of the links with this tag.
pub(super) fn tag_path(tag: &str) -> String {
    with_query(HOME, &[("tag", tag)])
}
