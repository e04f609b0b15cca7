//! The API's JSON types for reports to the moderators.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::Id;
use crate::model::{Author, Picture};

/// Request to report an account, a post or a comment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewReport {
    /// What is wrong.
    pub category: ReportCategory,
    /// An explanation for the moderators.
    #[schema(max_length = 1000)]
    pub note: String,
}

/// Why something was reported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReportCategory {
    /// Unwanted advertising, or repeated content.
    Spam,
    /// It breaks the server's rules.
    Violation,
    /// It breaks the law.
    Legal,
    /// Something else.
    #[default]
    Other,
}

impl ReportCategory {
    pub const ALL: [ReportCategory; 4] = [Self::Spam, Self::Violation, Self::Legal, Self::Other];

    /// The name in JSON, in forms and in the store.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Spam => "spam",
            Self::Violation => "violation",
            Self::Legal => "legal",
            Self::Other => "other",
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Spam => "Spam",
            Self::Violation => "Against the rules",
            Self::Legal => "Illegal",
            Self::Other => "Something else",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<ReportCategory> {
        Self::ALL.into_iter().find(|category| category.name() == name)
    }
}

/// How a report was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Resolution {
    /// Nothing was done.
    Dismissed,
    /// The post or comment was removed.
    Removed,
    /// The account was suspended.
    Suspended,
}

impl Resolution {
    /// The name in JSON and in the store.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Dismissed => "dismissed",
            Self::Removed => "removed",
            Self::Suspended => "suspended",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Resolution> {
        [Self::Dismissed, Self::Removed, Self::Suspended].into_iter().find(|known| known.name() == name)
    }
}

/// A report, as moderators see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Report {
    /// Report id. Increases with time.
    pub id: Id,
    /// When it was filed, in Unix seconds.
    pub at: u32,
    /// The user who filed it.
    pub reporter: Author,
    /// The reported account, or the author of the reported post or comment.
    pub user: Author,
    /// The reported post, or the one that has the reported comment.
    pub post: Option<Id>,
    /// The reported comment.
    pub comment: Option<Id>,
    /// What is wrong.
    pub category: ReportCategory,
    /// The reporter's explanation.
    pub note: String,
    /// The post, comment or bio as it was when it was reported. Empty once the report is closed.
    pub text: String,
    /// The reported post's current pictures, while the report is open.
    pub pictures: Vec<Picture>,
    /// Null while the report is open.
    pub resolution: Option<Resolution>,
    /// The moderator who closed it. Null for the operator and for a deleted account.
    pub closed_by: Option<Author>,
}
