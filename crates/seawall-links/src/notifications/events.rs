//! What a change to a link sends.

use bytes::Bytes;
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::link::{StoredLink, Verdict};

/// What a webhook can subscribe to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventType {
    #[serde(rename = "link.created")]
    Created,
    #[serde(rename = "link.updated")]
    Updated,
    #[serde(rename = "link.deleted")]
    Deleted,
    #[serde(rename = "link.held")]
    Held,
    #[serde(rename = "link.blocked")]
    Blocked,
    #[serde(rename = "link.clicks")]
    Clicks,
}

/// Every change is one of created, updated and deleted, so those three suffice to keep a copy. A new verdict adds one.
pub(super) fn of(before: Option<&StoredLink>, after: &StoredLink) -> impl Iterator<Item = EventType> {
    let change = match before {
        None => EventType::Created,
        Some(_) if after.deleted_at.is_some() => EventType::Deleted,
        Some(before) if before.deleted_at.is_some() => EventType::Created,
        Some(_) => EventType::Updated,
    };
    let verdict = |link: &StoredLink| link.review.as_ref().map(|review| review.verdict);
    let review = match verdict(after).filter(|new| before.and_then(verdict) != Some(*new)) {
        Some(Verdict::Held) => Some(EventType::Held),
        Some(Verdict::Blocked) => Some(EventType::Blocked),
        Some(Verdict::Approved) | None => None,
    };
    std::iter::once(change).chain(review)
}

/// Whether a visit can get another response after the edit.
pub(super) fn changes_response(before: &StoredLink, after: &StoredLink) -> bool {
    before.url != after.url
        || before.settings != after.settings
        || before.stored_state() != after.stored_state()
}

/// The body that Standard Webhooks recommends.
pub(super) fn payload(event: &impl Serialize, at: Wall, data: &Value) -> Bytes {
    json!({ "type": event, "timestamp": at.to_string(), "data": data }).to_string().into()
}
