//! Decides where a visit goes, from a cache entry. No I/O.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use seawall_net::problem::Problem;
use url::{Position, Url, form_urlencoded};

use crate::api::problems;
use crate::link::{LinkState, Rule};
use crate::resolution::{Resolution, Variant};
use crate::service::Service;
use crate::visitor::{Platform, Visit};

/// Proxies start to refuse response headers at 8 KiB.
const LOCATION_LEN_MAX: usize = 8192;

/// Where to send a visitor.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) location: Bytes,
    pub(super) status: StatusCode,
    /// The domain of the link that was chosen.
    pub(super) domain: Option<String>,
    pub(super) version: u32,
    /// How long every visitor would get this same response.
    pub(super) valid_for: Duration,
    pub(super) has_password: bool,
    pub(super) max_visits: Option<u32>,
    /// No visit is left, so only a request that has used one already may pass.
    pub(super) is_exhausted: bool,
    /// Another attempt of this request has used the visit, and counts the click.
    pub(super) is_replay: bool,
}

impl Target {
    /// Whether the store must be asked before the visitor may pass.
    pub(super) fn is_restricted(&self) -> bool {
        self.has_password || self.max_visits.is_some()
    }
}

#[inline]
pub(super) fn decide(
    resolution: Resolution,
    visit: &Visit<'_>,
    service: &Service,
) -> Result<Target, Problem> {
    let mut target = match resolution {
        Resolution::Link(location) => Target {
            location,
            status: StatusCode::FOUND,
            domain: None,
            version: 0,
            valid_for: Duration::MAX,
            has_password: false,
            max_visits: None,
            is_exhausted: false,
            is_replay: false,
        },
        Resolution::Variants(json) => from_variants(&json, visit, service)?,
        Resolution::Deleted => return Err(problems::link_deleted()),
        Resolution::NotFound => {
            service.abuse.scanning.count_unknown(visit.address, visit.code, service.clock.now());
            return Err(problems::link_not_found());
        }
    };
    if service.abuse.blocks(&target.location) {
        return Err(blocked());
    }
    // A purge names only the exact short URL.
    let is_exact = || visit.query.is_none() && service.domains.is_authority(visit.headers);
    if service.notifications.purges() && !is_exact() {
        target.valid_for = Duration::ZERO;
    }
    Ok(target)
}

fn from_variants(json: &[u8], visit: &Visit<'_>, service: &Service) -> Result<Target, Problem> {
    let variants: Vec<Variant> = serde_json::from_slice(json)
        .map_err(|error| Problem::internal(&format!("invalid cache entry: {error}")))?;
    let host = visit.host.trim_end_matches('.');
    let on_host = variants
        .into_iter()
        .filter(|link| link.domain.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(host)));
    let Variant { domain, url, state, version, settings } =
        on_host.max_by_key(|link| link.domain.is_some()).ok_or_else(problems::link_not_found)?;
    let now = service.clock.wall();
    // The stored state is `Expired` only if no visit is left. Another attempt of this request may have used the last.
    let is_exhausted = state == LinkState::Expired
        && settings.state_at(LinkState::Active, now) == LinkState::Active
        && visit.id().is_some()
        && !service.storage.shards().get(0).is_read_only();
    if !is_exhausted {
        check_state(settings.state_at(state, now))?;
    }
    // One listed target stops the link for every visitor.
    if settings
        .rules
        .iter()
        .flat_map(|rule| [&rule.url, &url])
        .any(|url| service.abuse.blocks(url.as_bytes()))
    {
        return Err(blocked());
    }

    let url =
        settings.rules.iter().find(|rule| applies(rule, visit, service)).map_or(url, |rule| rule.url.clone());
    let location = match visit.query.filter(|query| settings.forward_query && !query.is_empty()) {
        Some(query) => with_query(&url, query)?,
        None => url,
    };
    let (has_password, max_visits) = (settings.password_hash.is_some(), settings.max_visits);
    let valid_for = match settings.expires_at_ms {
        _ if has_password || max_visits.is_some() || !settings.rules.is_empty() => Duration::ZERO,
        // A cache that ignores the query would give every visitor the first one's, and a purge names one URL.
        _ if settings.forward_query => Duration::ZERO,
        Some(at) => Duration::from_millis(at.abs_diff(now.0)),
        None => Duration::MAX,
    };
    let status =
        settings.redirect_status.and_then(|status| status.try_into().ok()).unwrap_or(StatusCode::FOUND);
    Ok(Target {
        location: location.into(),
        status,
        domain,
        version,
        valid_for,
        has_password,
        max_visits,
        is_exhausted,
        is_replay: false,
    })
}

fn check_state(state: LinkState) -> Result<(), Problem> {
    Err(match state {
        LinkState::Active => return Ok(()),
        LinkState::Scheduled => {
            Problem::new(StatusCode::NOT_FOUND, "link_not_active", "this link is not active yet")
        }
        LinkState::Expired => problems::link_expired(),
        LinkState::Disabled => Problem::new(StatusCode::GONE, "link_disabled", "this link is disabled"),
        LinkState::Held => {
            Problem::new(StatusCode::FORBIDDEN, "link_held", "this link is waiting for a review")
        }
        LinkState::Blocked => blocked(),
        LinkState::Deleted => problems::link_deleted(),
    })
}

fn blocked() -> Problem {
    Problem::new(StatusCode::GONE, "link_blocked", "this link was blocked because it may be harmful")
}

fn applies(rule: &Rule, visit: &Visit<'_>, service: &Service) -> bool {
    let has_device = || {
        let platform = Platform::of(visit.user_agent());
        rule.devices.iter().any(|device| platform.is(*device))
    };
    let has_country = |found: [u8; 2]| rule.countries.iter().any(|country| country.as_bytes() == found);
    (rule.devices.is_empty() || has_device())
        && (rule.languages.is_empty() || rule.languages.iter().any(|language| visit.prefers(language)))
        && (rule.countries.is_empty() || service.geo.country(visit).is_some_and(has_country))
}

/// Adds a visit's parameters to `target`, in place of those with the same names. Both keep their encoding.
fn with_query(target: &str, query: &str) -> Result<String, Problem> {
    let mut url = Url::parse(target).map_err(|_| Problem::internal("a stored URL is invalid"))?;
    let given: HashSet<_> = form_urlencoded::parse(query.as_bytes()).map(|(name, _)| name).collect();
    let is_kept =
        |pair: &&str| form_urlencoded::parse(pair.as_bytes()).any(|(name, _)| !given.contains(&name));
    let pairs: Vec<&str> =
        url.query().unwrap_or_default().split('&').filter(is_kept).chain([query]).collect();
    url.set_query(Some(&pairs.join("&")));
    // The parser would encode a `^` in the path.
    let before_query = target.split(['?', '#']).next().unwrap_or_default();
    let location = format!("{before_query}{}", &url[Position::AfterPath..]);
    if location.len() > LOCATION_LEN_MAX {
        let message = format!("with this query, the link's target would exceed {LOCATION_LEN_MAX} bytes");
        return Err(Problem::new(StatusCode::URI_TOO_LONG, "target_too_long", message));
    }
    Ok(location)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_query_replaces_parameters_and_stays_in_the_query() {
        for (target, query, expected) in [
            ("https://x.org/p", "a=1", "https://x.org/p?a=1"),
            ("https://x.org/^p#?", "a=1", "https://x.org/^p?a=1#?"),
            ("https://x.org/p?a=0&b=%2F+c#top", "a=1&a=2", "https://x.org/p?b=%2F+c&a=1&a=2#top"),
            ("https://x.org/p?%61=0&flag", "a", "https://x.org/p?flag&a"),
            ("https://x.org/", "@evil.org/#\"é", "https://x.org/?@evil.org/%23%22%C3%A9"),
        ] {
            assert_eq!(with_query(target, query).unwrap(), expected);
        }
        assert_eq!(with_query("https://x.org/", &"a".repeat(LOCATION_LEN_MAX)).unwrap_err().status, 414);
    }
}
