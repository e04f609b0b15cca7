//! Abuse protection.

mod types;

use crate::caller::Caller;
use crate::link::StoredLink;
use crate::service::LinkError;

pub use types::{REASON_LEN_MAX, ReviewRequest};

#[derive(Debug, Default)]
pub struct Abuse {}

impl Abuse {
    /// Checks a link that is about to be created or imported, or whose targets are about to change. May set its review.
    pub async fn screen(&self, _link: &mut StoredLink, _caller: &Caller) -> Result<(), LinkError> {
        Ok(())
    }

    /// Whether a visitor must not be sent to this normalised URL. Called for every redirect.
    #[must_use]
    pub fn blocks(&self, _url: &[u8]) -> bool {
        false
    }
}
