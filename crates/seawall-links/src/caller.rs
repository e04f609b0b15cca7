//! On whose authority a request runs, and which links that covers.
//!
//! A proxy on this machine that adds no header makes its clients look local. So a local caller without a credential has
//! only the links that no key owns.

use std::net::IpAddr;

use http::StatusCode;
use http::request::Parts;
use seawall_net::access::{ClientAddr, Level, Resource, Token};
use seawall_net::problem::Problem;
use seawall_policy::Wall;

use crate::link::{LinkState, StoredLink};

/// The default is an operator, who may use every link. A handler's caller has the level that its route requires.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// The API key's id. It owns the links that this caller creates.
    pub key_id: Option<String>,
    /// Whether other owners' links are hidden. Without a key, that leaves the links that have no owner.
    pub own_links_only: bool,
    /// The only host whose links it may see and create.
    pub domain: Option<String>,
    /// Whether `domain` is the default one, which a link does not name.
    pub is_default_domain: bool,
    /// It has no credential, and is on another machine or is a web page of another site.
    pub is_anonymous: bool,
    pub address: Option<IpAddr>,
}

impl Caller {
    pub(crate) fn operator(request: &Parts) -> Caller {
        Caller {
            address: request.extensions.get::<ClientAddr>().map(|client| client.ip),
            ..Caller::default()
        }
    }

    pub(crate) fn local(request: &Parts) -> Caller {
        Caller { own_links_only: true, ..Caller::operator(request) }
    }

    /// Whether the link exists for this caller. An anonymous one learns no target that a visit would not reveal, and
    /// nothing about a key's links.
    #[must_use]
    pub fn may_access(&self, link: &StoredLink, now: Wall) -> bool {
        if self.is_anonymous {
            return matches!(link.state(now), LinkState::Active | LinkState::Deleted)
                && link.owner.is_none()
                && link.settings.password_hash.is_none()
                && link.settings.max_visits.is_none();
        }
        let is_on_domain = self.domain.is_none()
            || self.domain == link.id.domain
            || (self.is_default_domain && link.id.domain.is_none());
        is_on_domain && (!self.own_links_only || link.owner == self.key_id)
    }

    /// Whether [`Caller::may_access`] holds for every link.
    #[must_use]
    pub fn sees_all_links(&self) -> bool {
        !self.is_anonymous && !self.own_links_only && self.domain.is_none()
    }

    /// Whether it has no credential, and is let in because it is on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.own_links_only && self.key_id.is_none()
    }
}

/// The token's highest level on links' data.
pub(crate) fn level_of(token: &Token) -> Option<Level> {
    [Level::Admin, Level::Write, Level::Read]
        .into_iter()
        .find(|level| token.allows(crate::NAME, *level, Resource::Whole))
}

pub(crate) fn require(level: Level, required: Level) -> Result<(), Problem> {
    if level >= required {
        return Ok(());
    }
    let message =
        format!("this needs the {} level, and you have the {} level", required.as_str(), level.as_str());
    Err(Problem::new(StatusCode::FORBIDDEN, "insufficient_scope", message))
}
