//! The result of looking up a name, and its encoding in the cache.

use std::time::Duration;

use bytes::Bytes;

use crate::storage::StoredLink;

/// TTL of negative cache entries. Clients get the same value: 404 with `max-age=10`.
pub const NOT_FOUND_TTL: Duration = Duration::from_secs(10);

/// The result of looking up a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// A live link and its target URL.
    Link(Bytes),
    Deleted,
    /// No link ever had this name.
    NotFound,
}

/// Cache encoding: the URL (never empty) for a live link, empty bytes for a deleted one, `None` if not found.
impl From<Resolution> for Option<Bytes> {
    fn from(resolution: Resolution) -> Option<Bytes> {
        match resolution {
            Resolution::Link(url) => Some(url),
            Resolution::Deleted => Some(Bytes::new()),
            Resolution::NotFound => None,
        }
    }
}

impl From<Option<Bytes>> for Resolution {
    #[inline]
    fn from(value: Option<Bytes>) -> Resolution {
        match value {
            Some(url) if !url.is_empty() => Resolution::Link(url),
            Some(_) => Resolution::Deleted,
            None => Resolution::NotFound,
        }
    }
}

impl From<Option<StoredLink>> for Resolution {
    fn from(found: Option<StoredLink>) -> Resolution {
        match found {
            Some(StoredLink { deleted_at: Some(_), .. }) => Resolution::Deleted,
            Some(link) => Resolution::Link(Bytes::from(link.url)),
            None => Resolution::NotFound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_encoding_round_trips() {
        for resolution in [Resolution::Link("http://x/".into()), Resolution::Deleted, Resolution::NotFound] {
            assert_eq!(Resolution::from(Option::<Bytes>::from(resolution.clone())), resolution);
        }
    }
}
