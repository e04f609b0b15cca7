//! A link as it is stored: its identity, its target, and the settings that decide what a visitor gets.

use std::fmt;

use percent_encoding::percent_decode_str;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::abuse::Signals;
use crate::name::Name;
use crate::visitor::Device;

/// Identifies a link. Displayed and stored as `code` or `code@domain`.
///
/// A link without a domain is served on every host, except where a link for that host has the same code.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LinkId {
    pub code: Name,
    /// A canonical host name.
    pub domain: Option<String>,
}

impl LinkId {
    /// Parses the displayed form.
    #[must_use]
    pub fn parse(text: &str) -> Option<LinkId> {
        let (code, domain) = text.split_once('@').map_or((text, None), |(code, domain)| (code, Some(domain)));
        if domain.is_some_and(|domain| domain.is_empty() || !domain.bytes().all(|b| b.is_ascii_graphic())) {
            return None;
        }
        Some(LinkId { code: Name::parse(code)?, domain: domain.map(str::to_owned) })
    }
}

impl From<Name> for LinkId {
    fn from(code: Name) -> LinkId {
        LinkId { code, domain: None }
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.domain {
            Some(domain) => write!(f, "{}@{domain}", self.code),
            None => self.code.fmt(f),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredLink {
    pub id: LinkId,
    pub url: String,
    pub created_at: Wall,
    pub updated_at: Option<Wall>,
    pub deleted_at: Option<Wall>,
    pub title: Option<String>,
    pub tags: Vec<String>,
    /// The id of the API key that created it, or that it was transferred to.
    pub owner: Option<String>,
    pub settings: Settings,
    pub review: Option<Review>,
    pub follow_up: Option<FollowUp>,
    /// Visits counted against [`Settings::max_visits`]. Links without a limit do not count here.
    pub visits: u32,
    /// The number of edits so far.
    pub version: u32,
}

impl StoredLink {
    /// A link with default settings.
    #[must_use]
    pub fn new(id: LinkId, url: String, created_at: Wall) -> StoredLink {
        StoredLink {
            id,
            url,
            created_at,
            updated_at: None,
            deleted_at: None,
            title: None,
            tags: Vec::new(),
            owner: None,
            settings: Settings::default(),
            review: None,
            follow_up: None,
            visits: 0,
            version: 0,
        }
    }

    /// Every URL that a visitor can be sent to.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.url.as_str()).chain(self.settings.rules.iter().map(|rule| rule.url.as_str()))
    }

    /// What a search looks in, in lower case. Stored signatures depend on it.
    pub(crate) fn searched_text(&self) -> String {
        let title = self.title.as_deref().unwrap_or_default();
        let text = [self.id.code.as_str(), &self.url, &decoded(&self.url), title, &self.tags.join(" ")];
        text.join(" ").to_lowercase()
    }

    /// The state that does not depend on the time.
    #[must_use]
    pub fn stored_state(&self) -> LinkState {
        match self.review.as_ref().map(|review| review.verdict) {
            _ if self.deleted_at.is_some() => LinkState::Deleted,
            Some(Verdict::Blocked) => LinkState::Blocked,
            Some(Verdict::Held) => LinkState::Held,
            _ if self.settings.disabled => LinkState::Disabled,
            _ if self.settings.max_visits.is_some_and(|max| self.visits >= max) => LinkState::Expired,
            _ => LinkState::Active,
        }
    }

    #[must_use]
    pub fn state(&self, now: Wall) -> LinkState {
        self.settings.state_at(self.stored_state(), now)
    }
}

/// A URL as people write it. Both encodings keep runs of ASCII letters whole, so the store's filter still finds it.
fn decoded(url: &str) -> String {
    let text = percent_decode_str(url).decode_utf8_lossy();
    match url.split(['/', ':']).nth(3).filter(|host| host.contains("xn--")) {
        Some(host) => text.replacen(host, &url::quirks::domain_to_unicode(host), 1),
        None => text.into_owned(),
    }
}

/// Whether a link redirects, or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    #[default]
    Active,
    /// Before `not_before`.
    Scheduled,
    /// After `expires_at`, or `max_visits` is reached.
    Expired,
    Disabled,
    /// Waiting for an administrator's review.
    Held,
    /// Taken down by an administrator.
    Blocked,
    Deleted,
}

/// The name that the API uses.
impl fmt::Display for LinkState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// What changes a redirect. Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// In milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_visits: Option<u32>,
    /// An Argon2id hash in the PHC string format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    /// `None` for 302.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirect_status: Option<u16>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forward_query: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
}

impl Settings {
    /// Applies the link's period of validity to its [stored state](StoredLink::stored_state).
    #[must_use]
    pub fn state_at(&self, stored: LinkState, now: Wall) -> LinkState {
        match stored {
            LinkState::Active if self.expires_at_ms.is_some_and(|at| now.0 >= at) => LinkState::Expired,
            LinkState::Active if self.not_before_ms.is_some_and(|at| now.0 < at) => LinkState::Scheduled,
            state => state,
        }
    }
}

/// Sends some visitors to another URL. A visitor must match one entry of each list that is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Language tags, compared with the visitor's first choice. `de` also matches `de-CH`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub languages: Vec<String>,
    /// Two-letter codes of ISO 3166-1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub countries: Vec<String>,
    pub url: String,
}

/// The result of checking a link for abuse. Only an administrator can change it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Review {
    pub verdict: Verdict,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Does not redirect until an administrator decides.
    Held,
    Blocked,
    Approved,
}

impl Verdict {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Held => "held",
            Verdict::Blocked => "blocked",
            Verdict::Approved => "approved",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Verdict> {
        [Verdict::Held, Verdict::Blocked, Verdict::Approved].into_iter().find(|v| v.as_str() == text)
    }
}

/// What is left to check of a link. It is stored in the link's row, so it is committed with the link and moves with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowUp {
    /// When the sweep looks at the link next.
    pub due_at: Wall,
    /// The reputation service has yet to judge its targets.
    pub needs_lookup: bool,
    /// The service has judged them, and is asked again. A hold of such a link is the service's, and ends with its match.
    pub needs_recheck: bool,
    /// Its signals, if a surge of clicks would bring it to the threshold.
    pub watched: Option<Signals>,
}

impl FollowUp {
    /// `None` if nothing is left.
    pub(crate) fn if_needed(self) -> Option<FollowUp> {
        (self.needs_lookup || self.needs_recheck || self.watched.is_some()).then_some(self)
    }
}
