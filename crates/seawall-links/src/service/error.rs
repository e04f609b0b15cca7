//! Why a link operation failed.

use std::time::Duration;

use crate::link::StoredLink;
use crate::name::{AliasError, Name};
use crate::safety::UrlError;
use crate::storage::StorageError;

#[derive(Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The URL is invalid or not allowed.
    Url(UrlError),
    /// This host of a target is on the domain blocklist.
    Blocklisted(String),
    /// The alias is invalid or reserved.
    Alias(AliasError),
    /// Another field has an invalid value.
    Invalid {
        field: &'static str,
        reason: String,
    },
    /// The domain is none of these.
    UnknownDomain(String),
    /// The caller's key is limited to this domain.
    DomainNotAllowed(String),
    AliasTaken,
    /// The alias belonged to a link that was deleted.
    AliasDeleted,
    /// An imported link exists already, and this restriction of it is not the one to import.
    RestrictionDiffers {
        code: Name,
        field: &'static str,
    },
    /// The idempotency key was used for another request.
    KeyReused,
    /// No link ever had this id, or the caller may not see it.
    NotFound,
    Deleted,
    /// The link has changed since the caller read it, and now has this version.
    VersionConflict(u32),
    /// The client has sent too many wrong passwords, and may try again after this long.
    TooManyAttempts(Duration),
    /// All codes are used up.
    Exhausted,
    Store(StorageError),
}

impl LinkError {
    /// Why a new link cannot have the code of this one.
    pub(crate) fn taken_by(link: &StoredLink) -> LinkError {
        if link.deleted_at.is_some() { LinkError::AliasDeleted } else { LinkError::AliasTaken }
    }
}

impl From<StorageError> for LinkError {
    fn from(error: StorageError) -> LinkError {
        LinkError::Store(error)
    }
}
