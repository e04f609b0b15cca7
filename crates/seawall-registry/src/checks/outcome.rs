//! The result of running a check once.

use serde::{Deserialize, Serialize};

use crate::machine::Status;

/// A check's node and id.
pub(super) type Key = (String, String);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// `None` if the checker itself failed, which says nothing about the target.
    pub(super) status: Option<Status>,
    pub(super) output: String,
}

impl Outcome {
    pub(super) fn new(status: Status, output: String) -> Outcome {
        Outcome { status: Some(status), output }
    }

    pub(super) fn critical(output: String) -> Outcome {
        Outcome::new(Status::Critical, output)
    }

    pub(super) fn inconclusive(output: String) -> Outcome {
        Outcome { status: None, output }
    }
}
