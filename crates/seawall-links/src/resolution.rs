//! The result of looking up a code, and its encoding in the cache.
//!
//! One cache entry covers the code on every domain, so a redirect needs one lookup whatever its host.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::link::{LinkState, Settings, StoredLink};

/// TTL of negative cache entries. Clients get the same value: 404 with `max-age=10`.
pub const NOT_FOUND_TTL: Duration = Duration::from_secs(10);

/// The result of looking up a code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// The usual case: one link, which sends everyone to this URL.
    Link(Bytes),
    /// A JSON array with a [`Variant`] for each link that has the code.
    Variants(Bytes),
    Deleted,
    /// No link ever had this code.
    NotFound,
}

/// What a redirect needs to know of one link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variant {
    pub domain: Option<String>,
    pub url: String,
    /// See [`StoredLink::stored_state`].
    pub state: LinkState,
    pub version: u32,
    /// A password's hash is empty here, so that it never reaches Redis.
    pub settings: Settings,
}

impl From<&StoredLink> for Variant {
    fn from(link: &StoredLink) -> Variant {
        let password_hash = link.settings.password_hash.as_ref().map(|_| String::new());
        Variant {
            domain: link.id.domain.clone(),
            url: link.url.clone(),
            state: link.stored_state(),
            version: link.version,
            settings: Settings { password_hash, ..link.settings.clone() },
        }
    }
}

impl Resolution {
    /// `links` are all those with one code.
    #[must_use]
    pub fn of(links: &[StoredLink]) -> Resolution {
        match links {
            [] => Resolution::NotFound,
            [link] if link.id.domain.is_none() && link.deleted_at.is_some() => Resolution::Deleted,
            [link]
                if link.id.domain.is_none()
                    && link.stored_state() == LinkState::Active
                    && link.settings == Settings::default() =>
            {
                Resolution::Link(Bytes::copy_from_slice(link.url.as_bytes()))
            }
            _ => {
                let variants: Vec<Variant> = links.iter().map(Variant::from).collect();
                // Strings, numbers and lists always serialise.
                Resolution::Variants(serde_json::to_vec(&variants).unwrap_or_default().into())
            }
        }
    }
}

/// Cache encoding: a URL starts with `h`, variants with `[`, a deleted link is empty, and an unknown one `None`.
impl From<Resolution> for Option<Bytes> {
    fn from(resolution: Resolution) -> Option<Bytes> {
        match resolution {
            Resolution::Link(bytes) | Resolution::Variants(bytes) => Some(bytes),
            Resolution::Deleted => Some(Bytes::new()),
            Resolution::NotFound => None,
        }
    }
}

impl From<Option<Bytes>> for Resolution {
    #[inline]
    fn from(value: Option<Bytes>) -> Resolution {
        let Some(bytes) = value else { return Resolution::NotFound };
        match bytes.first() {
            None => Resolution::Deleted,
            Some(b'[') => Resolution::Variants(bytes),
            Some(_) => Resolution::Link(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Wall;

    use super::*;
    use crate::link::LinkId;

    #[test]
    fn cache_encoding_round_trips_and_holds_no_password_hash() {
        let plain = StoredLink::new(LinkId::parse("abc").unwrap(), "http://x/".to_owned(), Wall(1));
        let deleted = StoredLink { deleted_at: Some(Wall(2)), ..plain.clone() };
        let mut protected = plain.clone();
        protected.settings.password_hash = Some("$argon2id$".to_owned());
        for links in [vec![], vec![plain], vec![deleted], vec![protected]] {
            let encoded = Option::<Bytes>::from(Resolution::of(&links));
            assert!(!format!("{encoded:?}").contains("argon2"));
            assert_eq!(Resolution::from(encoded), Resolution::of(&links));
        }
    }
}
