//! Tells other services about changes to links.

use seawall_store::Op;

use crate::link::StoredLink;

#[derive(Debug, Default)]
pub struct Notifications {}

impl Notifications {
    /// Statements to commit together with a change. `before` is `None` for a new link.
    #[must_use]
    pub fn on_change(&self, _hk: i64, _before: Option<&StoredLink>, _after: &StoredLink) -> Vec<Op> {
        Vec::new()
    }
}
