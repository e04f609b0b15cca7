//! On whose authority a request runs, and which links that covers.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use seawall_net::access::ClientAddr;
use seawall_net::problem::Problem;
use seawall_policy::Wall;

use crate::api::Api;
use crate::link::{LinkState, StoredLink};

/// The default is an operator, who may use every link. The server has checked the caller's level already.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caller {
    /// The API key's id. It owns the links that this caller creates.
    pub key_id: Option<String>,
    /// Whether other owners' links are hidden.
    pub own_links_only: bool,
    /// The only host that it may create links for.
    pub domain: Option<String>,
    /// A client on another machine that has no credential.
    pub is_anonymous: bool,
    pub address: Option<IpAddr>,
}

impl Caller {
    /// Whether the link exists for this caller. An anonymous one learns no target that a visit would not reveal.
    #[must_use]
    pub fn may_access(&self, link: &StoredLink, now: Wall) -> bool {
        if self.is_anonymous {
            return matches!(link.state(now), LinkState::Active | LinkState::Deleted)
                && link.settings.password_hash.is_none()
                && link.settings.max_visits.is_none();
        }
        !self.own_links_only || link.owner == self.key_id
    }
}

impl FromRequestParts<Arc<Api>> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Api>) -> Result<Caller, Problem> {
        let address = parts.extensions.get::<ClientAddr>().map(|client| client.ip);
        Ok(Caller { address, ..Caller::default() })
    }
}
