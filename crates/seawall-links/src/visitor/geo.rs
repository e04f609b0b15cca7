//! A visitor's country.

use super::Visit;

/// A code of ISO 3166-1, in upper case.
pub type Country = [u8; 2];

#[derive(Debug, Default)]
pub struct Geo {}

impl Geo {
    /// Whether any source of countries is configured.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        false
    }

    #[must_use]
    pub fn country(&self, _visit: &Visit<'_>) -> Option<Country> {
        None
    }
}
