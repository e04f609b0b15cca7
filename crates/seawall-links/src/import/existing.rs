//! Decides whether a stored link with the same code and URL can stand for an imported one.
//!
//! If it cannot, the imported link is rejected. Creating a second one would make a repeated import undo edits: a link
//! that was disabled since would come back under another code.

use crate::api::import::ImportLink;
use crate::link::StoredLink;

/// The restriction in which `stored` differs too much. `imported` is the validated form of `given`.
pub(super) fn differing_restriction(
    stored: &StoredLink,
    imported: &StoredLink,
    given: &ImportLink,
) -> Option<&'static str> {
    if given.review.is_some() && stored.review.is_none() {
        return Some("review");
    }
    if let Some(field) = weaker_restriction(stored, imported) {
        return Some(field);
    }
    if imported.settings.max_visits.is_some() && visits_left(stored) > visits_left(imported) {
        return Some("visits");
    }

    // Without a code, only the URL says that the two are one link. A stricter one that was never edited is another row's.
    weaker_restriction(imported, stored).filter(|_| given.code.is_none() && stored.version == 0)
}

/// A setting by which `link` admits a visitor whom `other` refuses.
fn weaker_restriction(link: &StoredLink, other: &StoredLink) -> Option<&'static str> {
    let link = &link.settings;
    let other = &other.settings;

    // A link that was disabled for want of its password is enabled once it has one.
    let is_closed = link.disabled || link.password_hash.is_some();
    let settings = [
        ("disabled", other.disabled && !is_closed),
        ("password", other.password_hash.is_some() && !is_closed),
        ("not_before", link.not_before_ms < other.not_before_ms),
        ("expires_at", link.expires_at_ms.unwrap_or(i64::MAX) > other.expires_at_ms.unwrap_or(i64::MAX)),
        ("max_visits", link.max_visits.unwrap_or(u32::MAX) > other.max_visits.unwrap_or(u32::MAX)),
    ];
    settings.into_iter().find_map(|(field, is_weaker)| is_weaker.then_some(field))
}

fn visits_left(link: &StoredLink) -> Option<u32> {
    link.settings.max_visits.map(|max| max.saturating_sub(link.visits))
}
