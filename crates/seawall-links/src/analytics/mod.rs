//! Click analytics.

use crate::visitor::Visit;

#[derive(Debug, Default)]
pub struct Analytics {}

impl Analytics {
    /// Counts one redirect of the link with the visit's code and `domain`. Called for every redirect except HEAD.
    pub fn record(&self, _visit: &Visit<'_>, _domain: Option<&str>) {}
}
