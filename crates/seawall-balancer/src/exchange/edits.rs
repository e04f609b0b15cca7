//! The changes to a backend's response that depend on the request.

use seawall_proxy::Fields;

use super::authentication::Identity;
use super::variables::{Variables, keep_on_site};
use crate::config::{LocationRewrite, Route};

pub(super) struct ResponseEdits {
    /// Prefixes of URLs, with their replacements.
    locations: Vec<(String, String)>,
    /// Only if it has cookies for the client.
    identity: Option<Identity>,
}

impl ResponseEdits {
    /// `None` if there is nothing to change.
    pub(super) fn new(
        route: &Route,
        variables: &Variables<'_>,
        identity: Option<&Identity>,
    ) -> Option<Box<ResponseEdits>> {
        let identity = identity.filter(|identity| !identity.cookies.is_empty()).cloned();
        if route.rewrite_location.is_empty() && identity.is_none() {
            return None;
        }

        let render = |LocationRewrite { from, to }: &LocationRewrite| {
            (variables.render(from), keep_on_site(to.as_str(), variables.render(to)))
        };
        Some(Box::new(ResponseEdits {
            locations: route.rewrite_location.iter().map(render).collect(),
            identity,
        }))
    }

    pub(super) fn apply(&self, fields: &mut Fields) {
        if let Some(location) = fields.get_str("location").and_then(|url| self.rewrite_url(url)) {
            fields.set("location", location);
        }
        if let Some(refresh) = fields.get_str("refresh").and_then(|value| self.rewrite_refresh(value)) {
            fields.set("refresh", refresh);
        }
        if let Some(identity) = &self.identity {
            identity.set_cookies(fields);
        }
    }

    fn rewrite_url(&self, url: &str) -> Option<String> {
        self.locations.iter().find_map(|(from, to)| {
            let rest = url.strip_prefix(from.as_str())?;
            Some(keep_on_site(to, format!("{to}{rest}")))
        })
    }

    fn rewrite_refresh(&self, value: &str) -> Option<String> {
        const MARKER: &str = "url=";

        let (delay, url) = value.split_at(value.to_ascii_lowercase().find(MARKER)? + MARKER.len());
        Some(format!("{delay}{}", self.rewrite_url(url)?))
    }
}
