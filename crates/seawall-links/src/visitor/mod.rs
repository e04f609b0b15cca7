//! What a request says about a visitor. Rules and analytics read it; none of it is stored as it is.

mod device;
mod geo;
mod language;

use std::net::IpAddr;

use http::header::{ACCEPT, ACCEPT_LANGUAGE, USER_AGENT};
use http::{HeaderMap, HeaderValue};

pub use device::{Device, Platform};
pub use geo::{Country, Geo, GeoConfig};

const ID_LEN: usize = 32;

/// One request for a short link.
#[derive(Debug, Clone, Copy)]
pub struct Visit<'a> {
    pub code: &'a str,
    /// As sent, without the port.
    pub host: &'a str,
    pub query: Option<&'a str>,
    pub headers: &'a HeaderMap,
    /// The client's address, behind trusted proxies.
    pub address: IpAddr,
}

impl<'a> Visit<'a> {
    #[must_use]
    pub fn user_agent(&self) -> &'a [u8] {
        self.headers.get(USER_AGENT).map_or(&[], HeaderValue::as_bytes)
    }

    /// The id that all attempts of one client request share. A malformed one is ignored.
    pub(crate) fn id(&self) -> Option<&'a str> {
        let id = self.headers.get(seawall_cluster::VISIT_ID)?.to_str().ok()?;
        (id.len() == ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
    }

    /// Whether a balancer has sent an earlier attempt of the request.
    pub(crate) fn is_retry(&self) -> bool {
        self.headers.get(seawall_policy::retry::HEADER).is_some_and(|number| number != "1")
    }

    /// The language that the visitor prefers most.
    #[must_use]
    pub fn language(&self) -> Option<&'a str> {
        language::preferred(self.headers.get(ACCEPT_LANGUAGE)?.to_str().ok()?)
    }

    /// Whether the visitor's language is `range` or a variant of it.
    #[must_use]
    pub fn prefers(&self, range: &str) -> bool {
        self.language().is_some_and(|tag| language::matches(range, tag))
    }
}

/// Whether the client is a browser that navigates, and so gets a page instead of JSON.
#[must_use]
pub fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains("text/html"))
}
