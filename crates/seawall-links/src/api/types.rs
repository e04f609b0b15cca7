//! The bodies of requests and responses, shared with the command line.

use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::edit::LinkUpdate;
use crate::link::{LinkState, Review, Rule};

/// A new link.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateLink {
    /// The target: absolute, http or https.
    pub url: String,
    /// The requested name, instead of a generated code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// One of the server's domains. Without one, the link works on all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before: Option<String>,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_visits: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// 301, 302 (the default), 307 or 308.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirect_status: Option<u16>,
    /// Whether a visit's query parameters are added to the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_query: Option<bool>,
    /// The first that matches is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<Vec<Rule>>,
}

impl CreateLink {
    /// Everything but the URL, the alias and the domain.
    #[must_use]
    pub fn properties(&self) -> LinkUpdate {
        let link = self.clone();
        LinkUpdate {
            url: None,
            title: link.title.map(Some),
            tags: link.tags,
            disabled: link.disabled,
            not_before: link.not_before.map(Some),
            expires_at: link.expires_at.map(Some),
            max_visits: link.max_visits.map(Some),
            password: link.password.map(Some),
            redirect_status: link.redirect_status.map(Some),
            forward_query: link.forward_query,
            rules: link.rules,
            version: None,
        }
    }
}

/// Times are RFC 3339 in UTC with milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Link {
    pub code: String,
    pub short_url: String,
    /// The normalized target: `HTTP://Example.org` is stored as `http://example.org/`.
    pub url: String,
    pub created_at: String,
    pub updated_at: Option<String>,
    /// `null` for the default domain.
    pub domain: Option<String>,
    pub title: Option<String>,
    pub tags: Vec<String>,
    pub state: LinkState,
    pub disabled: bool,
    pub not_before: Option<String>,
    pub expires_at: Option<String>,
    pub max_visits: Option<u32>,
    /// What is left of `max_visits`.
    pub visits_left: Option<u32>,
    pub has_password: bool,
    pub redirect_status: u16,
    pub forward_query: bool,
    pub rules: Vec<Rule>,
    /// The id of the API key that owns it.
    pub owner: Option<String>,
    pub review: Option<Review>,
    /// Grows with every edit.
    pub version: u32,
    /// Lifetime clicks, without bots, when a link is read or listed. `null` if they are unknown.
    pub clicks: Option<u64>,
}

/// One page of links. It may be short, or empty, although there is a next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListPage {
    pub links: Vec<Link>,
    /// Cursor to pass as `after` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Present if the request had no valid credential, and one could show more links.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// Why one item of a batch failed: the error that a request for it alone would have got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ItemError {
    pub code: String,
    pub message: String,
}

impl From<Problem> for ItemError {
    fn from(problem: Problem) -> ItemError {
        ItemError { code: problem.code.to_owned(), message: problem.message }
    }
}

/// The domains that links can be created for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DomainList {
    /// The default one first.
    pub domains: Vec<String>,
}

/// The links most visited through this process, over roughly the last million visits; older visits count
/// less.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HotLinks {
    /// Most visited first.
    pub links: Vec<HotLink>,
}

/// One frequently visited link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HotLink {
    pub code: String,
    /// Its share of the visits served from the in-process cache, from 0 to 1. For a caller that does not see every link,
    /// its share among the listed ones.
    pub share: f64,
}
