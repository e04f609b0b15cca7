//! The body of `PUT /api/v1/links/{code}/review`, shared with the command line. The response is the link.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::link::Verdict;

/// In characters.
pub const REASON_LEN_MAX: usize = 512;

/// An administrator's decision on a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReviewRequest {
    pub verdict: Verdict,
    /// One line. The link's owner can read it; visitors cannot.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Makes the request fail with 409 unless the link still has this version, so that a target is not approved unseen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}
